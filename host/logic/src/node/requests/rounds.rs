//! Runs Paxos rounds as the proposer for keys of linearizable keyspaces.
//!
//! A node runs one round for each key at a time. A round serves all requests that were waiting when it began:
//!
//! 1. *Prepare*: a majority of the owners promise a new ballot, and report their versions.
//! 2. *Decide*: [`replica::decide`] applies the requests to the version with the highest ballot.
//! 3. *Accept*: a majority stores the resulting version. The clients then get their replies.
//!
//! Step 3 also asks for the next promise, so the key's next round can skip step 1. A round that changes nothing skips
//! step 3, provided that a majority has accepted the version.

mod leads;

use super::plugin::{check_quarantine, prefer_unknown};
use super::write::expiry_ms;
use crate::cluster::{ATTEMPTS_LEVEL, RingDigest};
use crate::coordinator::quorum::Verdict;
use crate::coordinator::votes::Votes;
use crate::index::digest::key_hash;
use crate::index::receipt::ReceiptId;
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::impossible::impossible;
use crate::model::time::{Hlc, MonoUs};
use crate::model::trail::Attempt;
use crate::model::version::Version;
use crate::node::{Client, JobFor, Kind, Node, Op, Step};
use crate::port::TypeError;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{Action, Command, DecideJob, Decided, Decision, Draft, Job};
use crate::protocol::message::{PaxosAsk, Purged, Tag, Vote};
use crate::protocol::operation::{Condition, Operation};
use crate::protocol::request::Request;
use crate::replica;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use leads::{Lead, Leads};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// After another coordinator has aborted a round, the retry waits for a random time up to this many microseconds.
const BACKOFF_US: u64 = 2_000;
/// After an owner has refused, a round waits this many microseconds for the other owners before it starts again.
const PATIENCE_US: u64 = 20_000;
/// Both waits double with each further failure, at most this many times.
const DOUBLINGS_MAX: u8 = 6;

/// A client's request that waits for a Paxos round of its key.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(super) key: Key,
    command: Command,
}

/// The requests for one key, and the round that runs for that key.
#[derive(Debug, Default)]
struct Queue {
    /// The requests in their order of arrival. Requests that have ended are removed when the next round begins.
    requests: VecDeque<Tag>,
    round: Tag,
    /// The number of rounds that have failed since the last one that succeeded.
    failures: u8,
}

#[derive(Debug)]
struct Round {
    key: Key,
    /// The requests that this round serves.
    requests: Vec<Tag>,
    ballot: Hlc,
    epoch: Epoch,
    /// A hash of the ring of `epoch`, by which the round chose its owners.
    ring_digest: RingDigest,
    votes: Votes,
    stage: Stage,
    /// The next round of the key must have a higher ballot than this.
    outbid: Hlc,
}

#[derive(Debug)]
enum Stage {
    Prepare,
    /// The requests are being applied. `is_fresh` is false if the round has skipped its prepare.
    Decide {
        lead: Lead,
        is_fresh: bool,
    },
    Accept {
        decision: Decision,
        next: Hlc,
        purged: Purged,
    },
}

/// The state of this node as a Paxos proposer.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    queues: BTreeMap<Key, Queue>,
    /// The running rounds, by the tag of their current step. Each step has a new tag, so late answers are ignored.
    running: BTreeMap<Tag, Round>,
    /// When to start each failing round again. A timer is not cancelled if its round succeeds after all.
    retries: BTreeSet<(MonoUs, Tag)>,
    leads: Leads,
}

impl Rounds {
    pub(crate) fn is_running(&self, key: &Key) -> bool {
        self.queues.contains_key(key)
    }

    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    pub(crate) fn next_wake(&self) -> Option<MonoUs> {
        self.retries.first().map(|(at, _)| *at)
    }
}

/// Builds the answer to a linearizable read. `latest` is the ballot of the key's version, even if that is a tombstone.
pub(super) fn found(value: Option<Version>, latest: Hlc) -> Answer {
    Answer::Found { versions: value.into_iter().collect(), context: None, latest }
}

/// Identifies a write across its attempts. The same request id with other content counts as another write.
fn write_id(request: &Request, key: &Key, action: &Action) -> u64 {
    let (kind, content): (u8, &[u8]) = match action {
        Action::Read => return 0,
        Action::Put(value) => (0, value),
        Action::Delete => (1, &[]),
        Action::Apply(operation) => (2, operation),
        Action::PutState(state) => (3, state),
    };
    let (condition, revision) = match request.condition {
        None => (0, 0),
        Some(Condition::Absent) => (1, 0),
        Some(Condition::Present) => (2, 0),
        Some(Condition::Revision(revision)) => (3, revision.0),
    };
    let ReceiptId(id) = ReceiptId::of(request.request_id.unwrap_or_default(), key, content);
    xxh3_64_with_seed(&[kind, condition], id ^ revision)
}

impl Node {
    /// Queues a request for the next Paxos round of its key, and starts that round unless one is running.
    pub(crate) fn join_round(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: &Request,
        key: Key,
    ) -> Result<(), OpError> {
        let now = self.check_coordinates(step.now)?;
        let keyspace = self.keyspace(key.keyspace)?;
        let action = match &request.operation {
            Operation::Put { value, .. } => Action::Put(value.clone()),
            Operation::Delete { .. } => Action::Delete,
            Operation::Apply { operation, .. } => {
                check_quarantine(keyspace).map(|()| Action::Apply(operation.clone()))?
            }
            Operation::PutState { state, .. } => {
                check_quarantine(keyspace).map(|()| Action::PutState(state.clone()))?
            }
            Operation::Get { .. } | Operation::View { .. } => Action::Read,
            Operation::Batch { .. } | Operation::List(_) | Operation::Watch(_) | Operation::Pack(_) => {
                return Err(OpError::Invalid("only a request for one key can be linearizable".into()));
            }
        };
        let sets_expiry = request.ttl_ms.or(request.expires_ms).is_some() || keyspace.ttl_ms != 0;
        let command = Command {
            condition: request.condition,
            expires_ms: (sets_expiry || !matches!(action, Action::Apply(_))).then(|| expiry_ms(request, keyspace, now)),
            id: write_id(request, &key, &action),
            arrival: self.arrival_of(request, now),
            proposed: None,
            connection: request.connection,
            action,
        };
        let (tag, is_running) = (self.next_tag(), self.rounds.is_running(&key));
        self.rounds.queues.entry(key.clone()).or_default().requests.push_back(tag);
        let kind = Kind::Queued(Box::new(Queued { key: key.clone(), command }));
        self.insert_op(tag, Op { waiter, deadline, bytes: request.bytes(), kind });
        if !is_running {
            self.start_round(step, key, Hlc::ZERO);
        }
        Ok(())
    }

    fn command(&self, tag: Tag) -> Option<&Command> {
        match &self.ops.get(&tag)?.kind {
            Kind::Queued(queued) => Some(&queued.command),
            _ => None,
        }
    }

    /// Issues a ballot above `above`.
    fn ballot(&mut self, step: &Step<'_>, above: Hlc) -> Hlc {
        Hlc(self.timestamp(step.now, above.min(Hlc::LAST)).0.next_multiple_of(Draft::COMMANDS_MAX as u64))
    }

    /// Starts the next round of a key, with a ballot above `above`. Does nothing if no request waits.
    fn start_round(&mut self, step: &mut Step<'_>, key: Key, above: Hlc) {
        let Some(queue) = self.rounds.queues.get_mut(&key) else { return };
        queue.requests.retain(|tag| self.ops.contains_key(tag));
        let requests: Vec<Tag> = queue.requests.iter().copied().take(Draft::COMMANDS_MAX).collect();
        let replicas = match self.replica_set(&key, false, (None, None)) {
            Ok(replicas) if !requests.is_empty() => replicas,
            result => {
                let queue = self.rounds.queues.remove(&key).unwrap_or_default();
                let Err(error) = result else { return };
                return queue.requests.into_iter().for_each(|tag| self.finish(step, tag, Err(error.clone())));
            }
        };
        let (epoch, votes) = (self.state.epoch, Votes::new(replicas));
        let (ballot, ring_digest) = (Hlc::ZERO, self.ring_digests.of(epoch));
        let round = Round { key, requests, ballot, epoch, ring_digest, votes, stage: Stage::Prepare, outbid: above };
        match self.rounds.leads.take(&round.key, epoch, step.now.mono_us) {
            Some(lead) => self.decide(step, Round { ballot: lead.ballot, ..round }, lead, false),
            None => self.prepare_round(step, round),
        }
    }

    /// Registers the next step of a round under a new tag.
    fn enter_step(&mut self, round: Round) -> Tag {
        let tag = self.next_tag();
        if let Some(queue) = self.rounds.queues.get_mut(&round.key) {
            queue.round = tag;
        }
        self.rounds.running.insert(tag, round);
        tag
    }

    fn prepare_round(&mut self, step: &mut Step<'_>, round: Round) {
        let (ballot, votes) =
            (self.ballot(step, round.outbid.max(round.ballot)), Votes::new(round.votes.replicas().clone()));
        self.stats.paxos.prepares += 1;
        let tag = self.enter_step(Round { ballot, votes, stage: Stage::Prepare, ..round });
        self.send_round(step, tag, None);
    }

    /// Sends a round's prepare or accept to the owners that have not answered, or only to the given owner.
    fn send_round(&mut self, step: &mut Step<'_>, tag: Tag, only: Option<NodeId>) {
        let Some(round) = self.rounds.running.get(&tag) else { return };
        let ask = match &round.stage {
            Stage::Prepare => PaxosAsk::Prepare { ballot: round.ballot },
            Stage::Accept { decision, next, .. } => PaxosAsk::Accept { version: decision.version.clone(), next: *next },
            Stage::Decide { .. } => return,
        };
        let owners = round.votes.unanswered().filter(|owner| only.is_none_or(|only| only == *owner)).collect();
        let (key, ring) = (round.key.clone(), (round.epoch, round.ring_digest));
        self.ask_owners(step, (tag, &key), ring, owners, |_| ask.clone());
    }

    /// Handles an owner's answer to a prepare or an accept.
    pub(crate) fn round_voted(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, vote: Vote) {
        let Some(round) = self.rounds.running.get_mut(&tag) else { return };
        // An owner may have a later version without having promised its ballot, if a repair brought that version.
        let vote = match (vote, &round.stage) {
            (Vote::Report(report), Stage::Prepare) => match report.version.as_ref().map(|version| version.written) {
                Some(ballot) if ballot >= round.ballot => Vote::Outbid { ballot },
                _ => Vote::Report(report),
            },
            (Vote::Report(_), _) | (Vote::Accepted { .. }, Stage::Prepare) | (_, Stage::Decide { .. }) => return,
            (vote, _) => vote,
        };
        let outbid = if let Vote::Outbid { ballot } = vote { Some(ballot) } else { None };
        let is_refusal = !matches!(vote, Vote::Report(_) | Vote::Accepted { .. });
        if !round.votes.count(owner, vote) {
            return;
        }
        round.outbid = round.outbid.max(outbid.unwrap_or_default());
        let failures = self.rounds.queues.get(&round.key).map_or(0, |queue| queue.failures.min(DOUBLINGS_MAX));
        let wait_us = match round.votes.verdict() {
            Verdict::Won => return self.step_won(step, tag),
            Verdict::Lost if round.votes.is_hopeless() => return self.round_lost(step, tag),
            _ if !is_refusal => return,
            // The first low ballot usually means only that another node coordinated the key before.
            _ if outbid.is_some() && failures == 0 => return self.retry_round(step, tag),
            Verdict::Lost if outbid.is_some() => self.serial.random_below(BACKOFF_US << failures),
            Verdict::Lost | Verdict::Pending => {
                (PATIENCE_US << failures) + self.serial.random_below(BACKOFF_US << failures)
            }
        };
        self.rounds.retries.insert((step.now.mono_us + wait_us, tag));
    }

    /// Continues a round after a majority has answered its prepare or its accept.
    fn step_won(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(mut round) = self.rounds.running.remove(&tag) else { return impossible() };
        let Stage::Accept { decision, next, purged } = core::mem::replace(&mut round.stage, Stage::Prepare) else {
            let (base, purged) = (round.votes.latest().cloned(), round.votes.purged());
            let lead = Lead { ballot: round.ballot, epoch: round.epoch, base, purged };
            return self.decide(step, round, lead, true);
        };
        let partition = self.place_of(&round.key).1;
        let is_cut_off = |owner: &NodeId| *owner != self.me && !self.is_linked(*owner);
        let missed: Vec<NodeId> = round.votes.unanswered().filter(is_cut_off).chain(round.votes.refusers()).collect();
        missed.into_iter().for_each(|owner| self.note_needs_sync((owner, partition, round.epoch)));
        let lead = Lead { ballot: next, epoch: round.epoch, base: Some(decision.version), purged };
        let is_promised = round.votes.has_promised_next();
        self.end_round(step, round, decision.results, is_promised.then_some(lead));
    }

    /// Applies a round's requests to the key's latest version. A data type plugin does that on its own thread.
    fn decide(&mut self, step: &mut Step<'_>, mut round: Round, lead: Lead, is_fresh: bool) {
        round.requests.retain(|tag| self.ops.contains_key(tag));
        let commands: Vec<Command> = round.requests.iter().filter_map(|tag| self.command(*tag).cloned()).collect();
        let needs_plugin =
            commands.iter().any(|command| matches!(command.action, Action::Apply(_) | Action::PutState(_)));
        let plugin = self.keyspace(round.key.keyspace).map(|keyspace| keyspace.policy().resolver).ok();
        let Lead { ballot, epoch, base, purged } = lead.clone();
        debug_assert!(base.as_ref().is_none_or(|base| base.written < ballot), "the ballots of a key rise");
        let key_hash = key_hash(&round.key.engine_key(self.state.partition_bits));
        let draft = Draft {
            key_hash,
            base,
            purged,
            ballot,
            epoch,
            wall_ms: self.time_passed(step.now).unix_ms(),
            trail_writes_max: self.limits.trail_writes_max,
            records_attempts: self.state.level >= ATTEMPTS_LEVEL,
            commands,
        };
        let tag = self.enter_step(Round { stage: Stage::Decide { lead, is_fresh }, ..round });
        match plugin.filter(|_| needs_plugin) {
            Some(plugin) => {
                let job = self.new_job(JobFor::Own(tag));
                step.out.push(Effect::Disk(Job::Decide(Box::new(DecideJob { job, plugin, draft }))));
            }
            None => self.on_decided(step, tag, replica::decide(&draft, None)),
        }
    }

    /// Proposes the version that a round's requests have produced, unless the round can answer without a write.
    pub(crate) fn on_decided(&mut self, step: &mut Step<'_>, tag: Tag, decision: Decision) {
        let Some(mut round) = self.rounds.running.remove(&tag) else { return };
        let Stage::Decide { lead, is_fresh } = core::mem::replace(&mut round.stage, Stage::Prepare) else {
            return impossible();
        };
        if !decision.is_change && !is_fresh {
            // The remembered version may be outdated. A prepare checks that without an fsync.
            return self.prepare_round(step, round);
        }
        if !decision.is_change && round.votes.is_chosen() {
            return self.end_round(step, round, decision.results, Some(lead));
        }
        for (request, result) in round.requests.iter().zip(&decision.results) {
            if let Some(Op { kind: Kind::Queued(queued), .. }) = self.ops.get_mut(request) {
                // Later writes of the same round may have pushed this one out of the trail.
                let applied = if let Decided::Applied { revision, .. } = result { Some(*revision) } else { None };
                let entry = decision.version.trail.as_ref().and_then(|trail| trail.find(queued.command.id));
                queued.command.proposed = queued.command.proposed.or(applied).or(entry.map(|entry| entry.revision));
            }
        }
        let (next, votes) = (self.ballot(step, round.ballot), Votes::new(round.votes.replicas().clone()));
        self.stats.paxos.accepts += 1;
        let tag =
            self.enter_step(Round { votes, stage: Stage::Accept { decision, next, purged: lead.purged }, ..round });
        self.send_round(step, tag, None);
    }

    /// Replies to the requests of a round that has succeeded, and starts the key's next round.
    fn end_round(&mut self, step: &mut Step<'_>, round: Round, results: Vec<Decided>, lead: Option<Lead>) {
        debug_assert_eq!(results.len(), round.requests.len(), "each request of a round has one result");
        // The key's latest ballot goes into session tokens. A round that wrote nothing has not stored its own.
        let latest = lead.as_ref().map_or(Some(round.ballot), |lead| lead.base.as_ref().map(|base| base.written));
        if let Some(lead) = lead {
            self.rounds.leads.insert(round.key.clone(), lead, step.now.mono_us);
        }
        for (tag, result) in round.requests.iter().zip(results) {
            if let Some(command) = self.command(*tag) {
                let reply = self.reply_of(&round, command, result, latest.unwrap_or_default());
                self.finish(step, *tag, reply);
            }
        }
        if let Some(queue) = self.rounds.queues.get_mut(&round.key) {
            queue.failures = 0;
        }
        self.start_round(step, round.key, round.ballot);
    }

    fn reply_of(&self, round: &Round, command: &Command, result: Decided, latest: Hlc) -> Reply {
        let acks = round.votes.acks();
        let is_typed = self.keyspace(round.key.keyspace).is_ok_and(|keyspace| keyspace.typed());
        match result {
            Decided::Read(value) => Ok(found(value.map(|value| Version { written: latest, ..value }), latest)),
            Decided::Applied { revision: written, reply } => Ok(match (&command.action, Some(written)) {
                (Action::Apply(_), revision) => Answer::Applied { written, revision, acks, hints: 0, reply },
                (_, revision) => Answer::Written { written, revision, acks, hints: 0, context: None },
            }),
            Decided::ConditionFailed(current) => {
                // The stored state of a data type means nothing to a client, so return only its revision.
                let shown = |version: Version| {
                    let value = if is_typed { Some(Bytes::new()) } else { version.value };
                    Box::new(Version { value, written: latest, ..version })
                };
                Err(OpError::ConditionFailed { current: current.map(shown) })
            }
            Decided::NotApplied(error @ TypeError::Refused(_)) => Err(OpError::Type { error }),
            Decided::NotApplied(error) => {
                let may_have_run = command.arrival.attempt != Attempt::First || command.proposed.is_some();
                let unknown = may_have_run.then(|| round.votes.timed_out(true));
                let busy = matches!(error, TypeError::NoSpace(_))
                    .then(|| OpError::Busy { operations: self.operations() as u64 });
                Err(prefer_unknown(unknown, busy.unwrap_or(OpError::Type { error })))
            }
            Decided::Forgotten => Err(OpError::Forgotten),
        }
    }

    /// Fails the requests of a round that too many owners have refused, and starts the key's next round.
    fn round_lost(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(round) = self.rounds.running.remove(&tag) else { return impossible() };
        for tag in round.requests {
            let writes = self.command(tag).is_some_and(|command| command.action != Action::Read);
            self.finish(step, tag, Err(round.votes.lost(writes)));
        }
        self.start_round(step, round.key, round.outbid.max(round.ballot));
    }

    /// Abandons a round, and starts a new one with a higher ballot. That is always safe: if the abandoned round's
    /// version is chosen after all, the new round finds its writes in the key's trail.
    fn retry_round(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(round) = self.rounds.running.remove(&tag) else { return };
        if let Some(queue) = self.rounds.queues.get_mut(&round.key) {
            queue.failures = queue.failures.saturating_add(1);
        }
        self.stats.paxos.retries += 1;
        self.start_round(step, round.key, round.outbid.max(round.ballot));
    }

    /// Handles the deadline of a request that waits for a round. Abandons the round if it has no requests left.
    pub(crate) fn queued_timed_out(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: Kind::Queued(queued), .. }) = self.ops.get(&tag) else { return impossible() };
        let (writes, round) =
            (queued.command.action != Action::Read, self.rounds.queues.get(&queued.key).map(|queue| queue.round));
        let round = round.unwrap_or_default();
        let error = self.rounds.running.get(&round).map_or(OpError::NoOwner, |round| round.votes.timed_out(writes));
        self.finish(step, tag, Err(error));
        let is_idle = |round: &Round| !round.requests.iter().any(|tag| self.ops.contains_key(tag));
        if self.rounds.running.get(&round).is_some_and(is_idle) {
            self.retry_round(step, round);
        }
    }

    /// After a reconnect, resends the prepares and accepts that `peer` has not answered.
    pub(crate) fn resend_rounds(&mut self, step: &mut Step<'_>, peer: NodeId) {
        for tag in self.rounds.running.keys().copied().collect::<Vec<_>>() {
            self.send_round(step, tag, Some(peer));
        }
    }

    /// Restarts the rounds that the new cluster state has made hopeless, or may allow to succeed.
    pub(crate) fn rounds_cluster(&mut self, step: &mut Step<'_>) {
        let is_outdated = |round: &Round| {
            round.epoch < self.state.epoch
                && (round.votes.refusers().count() > 0 || !self.is_for_current_owners(&round.key, &round.votes))
        };
        let outdated = self.rounds.running.iter().filter(|(_, round)| is_outdated(round));
        for tag in outdated.map(|(tag, _)| *tag).collect::<Vec<_>>() {
            self.retry_round(step, tag);
        }
    }

    /// Restarts the failing rounds whose wait has ended.
    pub(crate) fn rounds_tick(&mut self, step: &mut Step<'_>) {
        let due = self.rounds.retries.extract_if(..=(step.now.mono_us, Tag(u64::MAX)), |_| true);
        for (_, tag) in due.collect::<Vec<_>>() {
            self.retry_round(step, tag);
        }
    }
}
