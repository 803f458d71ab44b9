//! Anti-entropy: compares this node's partitions with their other owners, and serves the comparisons that they start.
//!
//! [`crate::replica::sync`] has the protocol of one comparison. This module schedules comparisons, limits their number
//! and bandwidth, and connects them to peers and the disk.

mod demands;
mod disputes;
mod link;
mod missing;
mod schedule;
mod serve;
#[cfg(test)]
mod tests;

use super::budget::Budget;
use crate::cluster::Keyspace;
use crate::index::digest::{Age, Range};
use crate::model::context::Context;
use crate::model::id::{Epoch, Key, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::record::Record;
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::Version;
use crate::node::owner::OwnerWrite;
use crate::node::{Cause, JobFor, Node, Step};
use crate::port::{Durability, Resolve, ResolverHash};
use crate::protocol::event::Effect;
use crate::protocol::exchange::{Found, SyncAnswer, SyncAsk, Work};
use crate::protocol::job::{CompareJob, Job};
use crate::protocol::message::{Message, Tag, WriteOutcome};
use crate::replica::sync::{End, Session, SessionStats, SyncAction};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use demands::Demands;
use disputes::Disputes;
use missing::MissedWrites;
use serve::ServedRequest;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A partition, and the peer with which anti-entropy compares it.
pub(crate) type Pair = (PartitionId, NodeId);

/// Maximum number of retries of an on-demand anti-entropy comparison. A comparison is retried after a transient
/// failure, or if it used up its allowed number of requests before finishing.
const RETRIES_MAX: u8 = 64;

/// Anti-entropy statistics since this process started, for metrics and for the progress of `mks repair`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SyncStats {
    /// On-demand comparisons that are queued or running, one for each pair of (partition, other owner).
    pub demanded: u64,
    /// The number of anti-entropy comparisons in progress.
    pub running: u64,
    /// The number of anti-entropy comparisons that found no difference.
    pub clean: u64,
    /// Comparisons that repaired all differences they found.
    pub repaired: u64,
    /// Comparisons that were refused, timed out or lost their connection. They are retried.
    pub failed: u64,
    /// The number of on-demand comparisons that were given up. An operator's request or a missed write starts such a
    /// comparison.
    pub given_up: u64,
    /// The number of anti-entropy comparisons that found different resolver plugins on the peer. An operator must
    /// intervene.
    pub plugin_drift: u64,
    /// Pairs of (partition, other owner) whose last comparison found different resolver plugins.
    pub drifting: u64,
    /// Approximate bytes that anti-entropy has sent and received.
    pub bytes: u64,
    /// Records sent to other owners.
    pub records_sent: u64,
    /// Records received from other owners.
    pub records_received: u64,
}

/// A running anti-entropy comparison that this node initiated.
#[derive(Debug)]
struct Running {
    pair: Pair,
    remaining: Remaining,
    /// The partition move or tombstone GC task that needs this comparison. `None` for ordinary anti-entropy.
    purpose: Option<Purpose>,
    session: Session,
    /// The number of versions in the peer's last anti-entropy batch that this node received but failed to store.
    missed: usize,
    waits: WaitingFor,
    /// When the anti-entropy comparison times out if the disk or the other owner has not responded.
    deadline: MonoUs,
}

/// The remaining work of comparing one partition with a peer. Anti-entropy compares up to three groups of records in
/// turn ([`Age`]): those written in older cluster epochs, in the previous epoch and in the current epoch.
#[derive(Debug, Default)]
struct Remaining {
    ages: VecDeque<Age>,
    /// The retries left if an operator or a missed write triggered this anti-entropy comparison; otherwise `None`.
    demanded: Option<u8>,
    /// Whether this node failed to store any version that it received from the peer during this comparison.
    is_refused: bool,
}

/// The goal of an anti-entropy comparison that is part of a partition move, of tombstone GC or of a backup. Such a
/// comparison covers all records in one pass, regardless of when they were written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// This node gains the partition and fetches its records.
    Fetch,
    /// This node no longer owns the partition, and sends its records to a current owner. Covers only the keyspaces with
    /// at least this replication factor.
    HandOver(u8),
    /// Tombstone GC needs the owners in sync before it purges the tombstones written up to this cluster epoch.
    Gc(Epoch),
    /// The backup attempt with this id needs the other owner's records on this node.
    Pack(u64),
}

/// The event that a running anti-entropy comparison needs before it can continue.
#[derive(Debug)]
enum WaitingFor {
    /// Anti-entropy waits for the local disk. `Disk(0)` waits for one read, and any other `Disk(n)` for `n` writes.
    Disk(usize),
    /// Anti-entropy waits until the rate limit allows sending this request.
    Budget(SyncAsk),
    /// Anti-entropy waits for the other owner's response to this request.
    Answer(SyncAsk),
}

/// A sentinel for the scheduled time of an anti-entropy comparison. It means that the comparison is already running,
/// and is never due.
const IN_PROGRESS: MonoUs = MonoUs::MAX;

/// The anti-entropy state of this node.
#[derive(Debug, Default)]
pub(crate) struct AntiEntropy {
    /// The (partition, peer) pairs that anti-entropy compares. Each value is the lowest replication factor N for which
    /// both this node and the peer are among the partition's first N owners.
    pairs: BTreeMap<Pair, u8>,
    due: BTreeSet<(MonoUs, Pair)>,
    demands: Demands,
    /// The (partition, other owner) pairs with missed writes that hinted handoff won't deliver. Anti-entropy repairs
    /// these first, and retries until it succeeds.
    missing: MissedWrites,
    drifting: BTreeSet<Pair>,
    disputes: Disputes,
    running: BTreeMap<Tag, Running>,
    served: BTreeMap<Tag, ServedRequest>,
    budget: Budget,
    /// When each partition last received a client write.
    last_write: BTreeMap<PartitionId, MonoUs>,
    stats: SyncStats,
}

impl Node {
    /// Anti-entropy statistics since this process started.
    #[must_use]
    pub fn sync_stats(&self) -> SyncStats {
        let in_progress =
            self.anti_entropy.running.values().filter(|running| running.remaining.demanded.is_some()).count();
        let demanded = (self.anti_entropy.demands.len() + in_progress) as u64;
        let (running, drifting) = (self.anti_entropy.running.len() as u64, self.sync_drifting());
        SyncStats { demanded, running, drifting, ..self.anti_entropy.stats }
    }

    /// Notes a client write to a partition. Periodic anti-entropy then skips the partition's records of the current
    /// epoch for `sync_quiet_ms`.
    pub(crate) fn sync_note_write(&mut self, now: MonoUs, partition: PartitionId) {
        self.anti_entropy.last_write.insert(partition, now);
    }

    /// Recomputes the (partition, other owner) pairs that anti-entropy compares. Runs after the ring or the keyspaces
    /// may have changed.
    pub(crate) fn sync_cluster(&mut self, step: &mut Step<'_>) {
        let widest = self.state.widest();
        let mut pairs = BTreeMap::new();
        for partition in 0..self.state.ring.as_ref().map_or(0, |ring| ring.partitions()) {
            let partition = PartitionId(partition as u16);
            let owners = self.state.all_owners(partition, widest);
            if !owners.contains(&self.me) {
                continue;
            }
            for owner in owners.into_iter().filter(|owner| *owner != self.me) {
                if let Some(copies) = self.copies_shared_with(partition, owner) {
                    pairs.insert((partition, owner), copies);
                }
            }
        }
        self.sync_abort_stale(step);
        if pairs == self.anti_entropy.pairs {
            return;
        }
        self.anti_entropy.due.retain(|(_, pair)| pairs.contains_key(pair));
        self.anti_entropy.missing.retain(|pair| pairs.contains_key(pair));
        self.anti_entropy.demands.retain(|pair| pairs.contains_key(pair));
        let of = |partition: PartitionId| (partition, NodeId(0))..=(partition, NodeId(u64::MAX));
        self.anti_entropy.last_write.retain(|partition, _| pairs.range(of(*partition)).next().is_some());
        let known: BTreeSet<Pair> = self.anti_entropy.pairs.keys().copied().collect();
        for pair in pairs.keys().filter(|pair| !known.contains(pair)) {
            // Start at a random point of the anti-entropy period, so that nodes that boot together do not compare
            // together.
            let after = self.serial.random_below(self.limits.sync_period_ms * 1_000);
            self.anti_entropy.due.insert((step.now.mono_us + after, *pair));
        }
        self.anti_entropy.pairs = pairs;
    }

    /// Aborts outdated anti-entropy comparisons. A comparison is outdated once the cluster's epoch or the partition's
    /// GC watermark advances. On-demand comparisons restart at once; the others are rescheduled.
    fn sync_abort_stale(&mut self, step: &mut Step<'_>) {
        let epoch = self.state.epoch;
        let old = |(tag, running): (&Tag, &Running)| {
            let (range, hands_over) = (running.session.range(), matches!(running.purpose, Some(Purpose::HandOver(_))));
            // Restart an anti-entropy comparison that began before the partition's latest tombstone purge. It could
            // bring deleted records back.
            let watermark_moved = range.purged != self.state.watermark(range.partition).epoch && !hands_over;
            (range.epoch != epoch || watermark_moved).then_some(*tag)
        };
        for tag in self.anti_entropy.running.iter().filter_map(old).collect::<Vec<_>>() {
            self.sync_restart(step, tag);
        }
    }

    fn sync_restart(&mut self, step: &Step<'_>, tag: Tag) {
        if let Some(retries) = self.anti_entropy.running.get(&tag).and_then(|running| running.remaining.demanded)
            && let Some(running) = self.anti_entropy.running.remove(&tag)
        {
            self.anti_entropy.demands.push(running.pair, retries);
            self.sync_missing_ended(step.now.mono_us, running.pair, false);
        } else {
            self.sync_abort(step, tag);
        }
    }

    /// Whether this node is comparing the given partition with the given owner.
    pub(crate) fn sync_is_running(&self, pair: Pair) -> bool {
        self.anti_entropy.running.values().any(|running| running.pair == pair)
    }

    /// Schedules the next periodic comparison of a partition with one owner, one period from now, with jitter.
    fn sync_reschedule(&mut self, step: &Step<'_>, pair: Pair) {
        let period = self.limits.sync_period_ms * 1_000;
        let after = period - period / 8 + self.serial.random_below(period / 4);
        if self.anti_entropy.pairs.contains_key(&pair) && self.anti_entropy.due.iter().all(|(_, known)| *known != pair)
        {
            self.anti_entropy.due.insert((step.now.mono_us + after, pair));
        }
    }

    fn sync_start(&mut self, step: &mut Step<'_>, pair: Pair, demanded: Option<u8>) {
        // Postpone anti-entropy while this node lacks a resolver plugin. A comparison would only report that the
        // owners' plugins differ.
        if demanded.is_none() && self.state.keyspaces.values().any(|keyspace| lacks_plugin(keyspace, step.resolve)) {
            return self.sync_reschedule(step, pair);
        }
        let now = step.now.mono_us;
        let quiet = self.limits.sync_quiet_ms * 1_000;
        let last_write = self.anti_entropy.last_write.get(&pair.0);
        let mut ages: VecDeque<Age> = Age::ALL.into();
        if demanded.is_none() && last_write.is_some_and(|at| at + quiet > now) {
            ages.pop_back();
        }
        self.sync_next_age(step, pair, Remaining { ages, demanded, is_refused: false });
    }

    fn sync_next_age(&mut self, step: &mut Step<'_>, pair: Pair, mut remaining: Remaining) {
        let (Some(age), Some(&copies_min)) = (remaining.ages.pop_front(), self.anti_entropy.pairs.get(&pair)) else {
            self.sync_missing_ended(step.now.mono_us, pair, !remaining.is_refused);
            self.sync_reschedule(step, pair);
            return;
        };
        let Some(purged) = self.comparable_epoch(pair.0) else {
            self.sync_missing_ended(step.now.mono_us, pair, false);
            self.sync_reschedule(step, pair);
            return;
        };
        let (epoch, closed) = (self.state.epoch, Epoch(0));
        let range = Range { partition: pair.0, copies_min, epoch, age, purged, closed };
        self.sync_session(step, pair, range, remaining, None);
    }

    fn sync_session(
        &mut self,
        step: &mut Step<'_>,
        pair: Pair,
        range: Range,
        remaining: Remaining,
        purpose: Option<Purpose>,
    ) {
        let tag = self.next_tag();
        let nonce = self.serial.random_below(u64::MAX);
        let (plugins_hash, bits) = (self.sync_plugins_hash(step.resolve, range.copies_min), self.state.partition_bits);
        let (session, turn) = Session::new(range, plugins_hash, nonce, self.limits.sync_steps_max, bits);
        let session = if matches!(purpose, Some(Purpose::HandOver(_))) { session.push_only() } else { session };
        let deadline = step.now.mono_us + self.limits.sync_answer_ms * 1_000;
        let (missed, waits) = (0, WaitingFor::Disk(0));
        self.anti_entropy.running.insert(tag, Running { pair, remaining, purpose, session, missed, waits, deadline });
        self.sync_advance(step, tag, turn);
    }

    /// Starts a comparison of all of a partition's records with one other owner. Partition moves and tombstone GC use
    /// such comparisons. Returns false if the comparison can't start yet.
    pub(crate) fn sync_start_full(&mut self, step: &mut Step<'_>, pair: Pair, purpose: Purpose) -> bool {
        let (shared, comparable) = (self.anti_entropy.pairs.get(&pair).copied(), self.comparable_epoch(pair.0));
        let (copies_min, purged, closed) = match purpose {
            Purpose::Fetch | Purpose::Pack(_) => (shared, comparable, Epoch(0)),
            // A handover only sends records, so it can't bring purged ones back to this node. The two nodes need not
            // have purged alike.
            Purpose::HandOver(copies) => (Some(copies), Some(Epoch(0)), Epoch(0)),
            Purpose::Gc(closed) => (shared, comparable, closed),
        };
        let may = copies_min.zip(purged).filter(|_| !self.sync_is_running(pair) && self.sync_has_capacity());
        let Some((copies_min, purged)) = may else { return false };
        let (epoch, age) = (self.state.epoch, Age::Any);
        let range = Range { partition: pair.0, copies_min, epoch, age, purged, closed };
        self.sync_session(step, pair, range, Remaining::default(), Some(purpose));
        true
    }

    /// Whether a partition move or tombstone GC may start another anti-entropy comparison. They must leave one of the
    /// `sync_sessions_max` sessions free for ordinary anti-entropy, unless that limit is 1.
    pub(crate) fn sync_has_capacity(&self) -> bool {
        let (running, max) = (&self.anti_entropy.running, self.limits.sync_sessions_max);
        let with_purpose = running.values().filter(|running| running.purpose.is_some()).count();
        running.len() < max && with_purpose < max.saturating_sub(1).max(1)
    }

    fn sync_advance(&mut self, step: &mut Step<'_>, tag: Tag, turn: SyncAction) {
        let Some(running) = self.anti_entropy.running.get_mut(&tag) else { return };
        running.deadline = step.now.mono_us + self.limits.sync_answer_ms * 1_000;
        let range = running.session.range();
        match turn {
            SyncAction::Ask(ask) => {
                if self.anti_entropy.budget.is_ready(step.now.mono_us, self.limits.sync_bytes_per_second) {
                    self.sync_send_request(step, tag, ask);
                } else {
                    running.waits = WaitingFor::Budget(ask);
                }
            }
            SyncAction::Work(work) => {
                running.waits = WaitingFor::Disk(0);
                self.sync_read(step, tag, work);
            }
            SyncAction::Merge(records) => {
                running.waits = WaitingFor::Disk(0);
                let (jobs, missed) = self.sync_merge(step, tag, range, records);
                match self.anti_entropy.running.get_mut(&tag) {
                    Some(running) if jobs > 0 => (running.waits, running.missed) = (WaitingFor::Disk(jobs), missed),
                    Some(running) => {
                        let turn = running.session.merged(missed);
                        self.sync_advance(step, tag, turn);
                    }
                    None => {}
                }
            }
            SyncAction::Done(end) => self.sync_done(step, tag, end),
        }
    }

    fn sync_send_request(&mut self, step: &mut Step<'_>, tag: Tag, ask: SyncAsk) {
        let rate = self.pace.rate(self.limits.sync_bytes_per_second, self.limits.background_percent_min);
        let Some(running) = self.anti_entropy.running.get_mut(&tag) else { return };
        self.anti_entropy.budget.spend(step.now.mono_us, ask.bytes(), rate);
        running.deadline = step.now.mono_us + self.limits.sync_answer_ms * 1_000;
        running.waits = WaitingFor::Answer(ask.clone());
        let peer = running.pair.1;
        let ring_digest = self.ring_digests.of(self.state.epoch);
        self.send(step, peer, Message::Sync { tag, ring_digest, ask });
    }

    fn sync_read(&mut self, step: &mut Step<'_>, tag: Tag, work: Work) {
        let job = self.new_job(JobFor::Sync(tag));
        let bytes_max = self.limits.sync_message_bytes_max;
        step.out.push(Effect::Disk(Job::Compare(CompareJob { job, work, bytes_max })));
    }

    /// Handles the other owner's response. Ignores a response that no comparison waits for.
    pub(crate) fn sync_answered(&mut self, step: &mut Step<'_>, from: NodeId, tag: Tag, answer: SyncAnswer) {
        let Some(running) = self.anti_entropy.running.get_mut(&tag).filter(|running| running.pair.1 == from) else {
            return;
        };
        if !matches!(running.waits, WaitingFor::Answer(_)) {
            return;
        }
        let WaitingFor::Answer(ask) = core::mem::replace(&mut running.waits, WaitingFor::Disk(0)) else {
            return impossible();
        };
        let rate = self.pace.rate(self.limits.sync_bytes_per_second, self.limits.background_percent_min);
        self.anti_entropy.budget.spend(step.now.mono_us, answer.bytes(), rate);
        let turn = running.session.answered(&ask, answer);
        self.sync_retag(step, tag, turn);
    }

    /// Gives an anti-entropy session a new request id (tag), and runs the session's next step. A late or duplicate
    /// response has the old tag, and so matches no request.
    fn sync_retag(&mut self, step: &mut Step<'_>, tag: Tag, turn: SyncAction) {
        let next = self.next_tag();
        if let Some(running) = self.anti_entropy.running.remove(&tag) {
            self.anti_entropy.running.insert(next, running);
        }
        self.sync_advance(step, next, turn);
    }

    /// Handles the result of a disk read for a comparison that this node initiated or serves.
    pub(crate) fn sync_read_done(&mut self, step: &mut Step<'_>, tag: Tag, found: Found) {
        if self.anti_entropy.served.contains_key(&tag) {
            self.serve_found(step, tag, found);
        } else if let Some(running) = self.anti_entropy.running.get_mut(&tag) {
            let turn = running.session.found(found);
            self.sync_advance(step, tag, turn);
        }
    }

    /// Handles the result of storing one version that anti-entropy received from another owner.
    pub(crate) fn sync_written(&mut self, step: &mut Step<'_>, tag: Tag, outcome: &WriteOutcome) {
        if self.anti_entropy.served.contains_key(&tag) {
            self.serve_written(step, tag, outcome);
        } else if let Some(running) = self.anti_entropy.running.get_mut(&tag)
            && let WaitingFor::Disk(left @ 1..) = &mut running.waits
        {
            running.missed += usize::from(!outcome.is_stored());
            *left -= 1;
            if *left == 0 {
                let turn = running.session.merged(core::mem::take(&mut running.missed));
                self.sync_advance(step, tag, turn);
            }
        }
    }

    /// Passes the records that anti-entropy received to the writer thread. Returns the number of writes submitted, and
    /// the number of versions skipped because this node is not allowed to store them.
    fn sync_merge(
        &mut self,
        step: &mut Step<'_>,
        tag: Tag,
        range: Range,
        records: Vec<(Key, Record)>,
    ) -> (usize, usize) {
        let (mut jobs, mut left_out) = (0, 0);
        for (key, record) in records {
            let place = key.place(self.state.partition_bits);
            let durability = self.state.keyspaces.get(&key.keyspace).map(|keyspace| keyspace.durability);
            let admitted = if place.partition == range.partition { self.admit(&key).ok() } else { None };
            let Some((policy, durability)) = admitted.zip(durability) else {
                left_out += record.versions().len();
                continue;
            };
            // If anti-entropy keeps repairing the same record, the conflict resolver may be nondeterministic. Count
            // such repairs only for resolver plugins, because the built-in resolvers are tested with each release.
            if policy.role.resolves_on_write() && self.state.plugins.contains_key(&policy.resolver) {
                let period_us = self.limits.sync_period_ms * 1_000;
                self.anti_entropy.disputes.note(step.now.mono_us, period_us, &key, &record);
            }
            // Flush the records received for a partition move. The sender deletes its own copy once this node reports
            // that it has the partition.
            let durability = if range.age == Age::Any { Durability::Sync } else { durability };
            let replaces = self.scrub.distrusts(place);
            let (versions, superseded) = record.into_parts();
            let all = versions.len();
            let is_valid = |v: &Version| v.epoch <= self.state.epoch && v.written <= Hlc::LAST;
            let taken: Vec<Version> = versions.into_iter().filter(is_valid).collect();
            left_out += all - taken.len();
            jobs += taken.len();
            let mut beside = Vec::new();
            for version in taken {
                let (key, dot) = (key.clone(), version.dot);
                let plain = OwnerWrite::plain(key, version, Context::default(), false, durability);
                // Each received version is a separate write. Attach the record's superseded dots only to the last of
                // these writes. The dots delete old versions, which must stay until all their replacements are stored.
                let asked = if beside.len() + 1 == all && !superseded.is_empty() {
                    OwnerWrite { replaces, superseded: superseded.clone(), required_dots: beside.clone(), ..plain }
                } else {
                    OwnerWrite { replaces, ..plain }
                };
                beside.push(dot);
                self.write_local(step, JobFor::Sync(tag), asked, policy);
            }
        }
        (jobs, left_out)
    }

    fn sync_done(&mut self, step: &mut Step<'_>, tag: Tag, end: End) {
        let Some(mut running) = self.anti_entropy.running.remove(&tag) else { return };
        let (tally, stats) = (running.session.stats(), &mut self.anti_entropy.stats);
        stats.bytes += tally.bytes;
        stats.records_sent += tally.sent;
        stats.records_received += tally.received;
        self.stats.repairs[Cause::Sync as usize] += tally.sent + tally.received;
        let is_demanded = running.remaining.demanded.is_some();
        let comes_again = running.purpose.is_some() || matches!(running.remaining.demanded, Some(1..));
        match end {
            End::Clean => stats.clean += 1,
            End::Repaired => stats.repaired += 1,
            End::PluginDrift => stats.plugin_drift += 1,
            end if end.is_transient() && comes_again => {}
            End::Partial | End::StepLimit | End::Refused(_) | End::Unready | End::InvalidAnswer => {
                stats.failed += 1;
                stats.given_up += u64::from(is_demanded);
            }
        }
        self.sync_note_drift(running.pair, end);
        if let Some(purpose) = running.purpose {
            self.sync_report_end(step, running.pair, purpose, (Some(end), tally));
            return;
        }
        running.remaining.is_refused |= !running.session.stored_all();
        let is_whole = running.remaining.demanded.is_some() && running.remaining.ages.is_empty();
        // Scrub repairs damaged records by requesting an anti-entropy comparison. Report success to scrub only if all
        // versions received from the peer were stored. Otherwise scrub must request another comparison.
        if matches!(end, End::Clean | End::Repaired) && is_whole && !running.remaining.is_refused {
            let (partition, owner) = running.pair;
            self.scrub_compared(step, partition, owner);
        }
        match (end, running.remaining.demanded) {
            (End::Clean | End::Repaired, _) => self.sync_next_age(step, running.pair, running.remaining),
            (end, Some(retries @ 1..)) if end.is_transient() => {
                match end {
                    End::StepLimit => self.anti_entropy.demands.push(running.pair, retries - 1),
                    _ => self.anti_entropy.demands.postpone(step.now.mono_us, running.pair, retries - 1),
                }
                self.sync_reschedule(step, running.pair);
            }
            _ => {
                self.sync_missing_ended(step.now.mono_us, running.pair, false);
                self.sync_reschedule(step, running.pair);
            }
        }
    }

    /// Ends a comparison that timed out or lost its connection.
    fn sync_failed(&mut self, step: &Step<'_>, tag: Tag) {
        let Some(Running { pair, remaining, .. }) = self.anti_entropy.running.get(&tag) else { return };
        match remaining.demanded {
            // A timeout takes much longer than a refusal. Keep only a quarter of the remaining retries, to limit the
            // total time.
            Some(retries @ 1..) => self.anti_entropy.demands.postpone(step.now.mono_us, *pair, retries / 4),
            Some(0) => self.anti_entropy.stats.given_up += 1,
            None => {}
        }
        self.anti_entropy.stats.failed += u64::from(!matches!(remaining.demanded, Some(1..)));
        self.sync_abort(step, tag);
    }

    fn sync_abort(&mut self, step: &Step<'_>, tag: Tag) {
        if let Some(running) = self.anti_entropy.running.remove(&tag) {
            if let Some(purpose) = running.purpose {
                self.sync_report_end(step, running.pair, purpose, (None, running.session.stats()));
                return;
            }
            self.sync_missing_ended(step.now.mono_us, running.pair, false);
            self.sync_reschedule(step, running.pair);
        }
    }

    fn sync_report_end(
        &mut self,
        step: &Step<'_>,
        pair: Pair,
        purpose: Purpose,
        (end, tally): (Option<End>, SessionStats),
    ) {
        match purpose {
            Purpose::Fetch | Purpose::HandOver(_) => self.move_compared(step, pair, purpose, end, tally),
            Purpose::Gc(_) => self.gc_compared(step, pair, end),
            Purpose::Pack(attempt) => self.pack_compared(step, attempt, pair, end),
        }
    }

    /// Hashes the resolvers of all keyspaces with N >= `copies_min`, even empty ones. Two owners run anti-entropy only
    /// if their hashes match. They are in the same epoch, so they know the same keyspaces.
    ///
    /// A node that lacks a resolver plugin mixes in its own id, so that it matches no peer.
    fn sync_plugins_hash(&self, resolve: &dyn Resolve, copies_min: u8) -> u64 {
        let shared = self.state.keyspaces.iter().filter(|(id, _)| self.state.copies_max(**id) >= copies_min);
        shared.fold(0, |hash, (id, keyspace)| {
            let resolver = keyspace.policy().resolver;
            let hash =
                if lacks_plugin(keyspace, resolve) { xxh3_64_with_seed(&self.me.0.to_le_bytes(), hash) } else { hash };
            xxh3_64_with_seed(&resolver.0, hash ^ u64::from(id.0))
        })
    }

    /// Returns the lowest replication factor N for which both this node and `peer` are among the partition's first N
    /// owners. Returns `None` if either node is not an owner.
    fn copies_shared_with(&self, partition: PartitionId, peer: NodeId) -> Option<u8> {
        let copies = |node| self.state.copies_at(node, partition);
        Some(copies(self.me)?.max(copies(peer)?))
    }
}

/// Whether this node lacks the resolver plugin that the keyspace runs on writes. CRDT and merge-on-read plugins don't
/// count, because anti-entropy never runs them.
fn lacks_plugin(keyspace: &Keyspace, resolve: &dyn Resolve) -> bool {
    let resolver = keyspace.policy().resolver;
    keyspace.role.resolves_on_write() && resolver != ResolverHash::NONE && !resolve.has(resolver)
}
