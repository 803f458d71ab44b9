//! The node as a Paxos acceptor for the keys that it owns in linearizable keyspaces.
//!
//! The accepted value of a key is its ordinary record, so anti-entropy, scrub and partition moves carry it. Promises
//! stay in memory, and the disk holds only an upper bound for them. So a prepare needs no fsync of its own.
//!
//! A repair may store a version that this owner has promised not to accept. That is safe for writes, but a read must
//! not count it as a vote. The owner therefore reports its *unvoted ballot*, up to which its record is no vote.
//! `docs/design/linearizable.md` has the reasoning.

mod promises;
mod offers;
mod unsettled;
mod drops;

pub(crate) use offers::HeldOffer;

use super::Subsystem;
use super::tombstone_gc::TombstoneGc;
use crate::cluster::Keyspace;
use crate::model::id::{Epoch, Key, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::Version;
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::JobFor;
use crate::node::shared::view::NodeView;
use crate::port::Policy;
use crate::protocol::event::Effect;
use crate::protocol::job::{BoundJob, Job, JobId, ReadJob};
use crate::protocol::message::{Purged, ReadOutcome, Refused, Report, Tag, Vote, Want, WriteOutcome};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use drops::DropReports;
use promises::{KeyHash, Promises};
use unsettled::Unsettled;

/// How far the stored bound is raised above the latest promise: one second. It is raised again after half that time, so
/// a steady stream of promises never waits for the disk.
const BOUND_LEAD: u64 = Hlc::from_ms(1_000).0;

/// The coordinator that waits for a vote, and the tag of its request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoteRecipient {
    pub(crate) node: NodeId,
    pub(crate) tag: Tag,
}

/// A peek or a prepare that has not been answered yet.
#[derive(Debug)]
struct PendingQuery {
    recipient: VoteRecipient,
    hash: KeyHash,
    /// The owner's unvoted ballot for the key when the request arrived.
    unvoted: Hlc,
}

/// A prepare whose promise is made, but whose answer must wait for the disk.
#[derive(Debug)]
struct Prepare {
    query: PendingQuery,
    key: Key,
    ballot: Hlc,
    /// The answer must show all writes of the key up to this disk job.
    after: JobId,
}

/// A write to a linearizable keyspace that is in the disk queue.
#[derive(Debug)]
struct UnsyncedWrite {
    hash: KeyHash,
    /// Set if the write may end an intent or a note of this key.
    held_key: Option<Key>,
    /// `None` for a repair.
    proposal: Option<AcceptedProposal>,
}

/// A proposal that gets this owner's vote once it is on disk.
#[derive(Debug)]
pub(crate) struct AcceptedProposal {
    recipient: VoteRecipient,
    /// Whether this owner has also promised the coordinator's next ballot.
    promised_next: bool,
}

/// The state of this node as a Paxos acceptor.
#[derive(Debug, Default)]
pub(crate) struct Acceptor {
    promises: Promises,
    /// The upper bound of promises that is on disk. `None` until it is loaded.
    bound: Option<Hlc>,
    is_storing_bound: bool,
    /// The highest promise that this node has taken over from previous owners of its partitions.
    inherited: Hlc,
    writes: BTreeMap<JobId, UnsyncedWrite>,
    /// The ballot of each write in `writes`, ordered by key.
    ballots: BTreeMap<(KeyHash, JobId), Hlc>,
    prepares: BTreeMap<(KeyHash, JobId), Prepare>,
    reads: BTreeMap<JobId, PendingQuery>,
    held_offers: Vec<HeldOffer>,
    /// The total size of the values in `held_offers`.
    held_bytes: usize,
    pub(crate) unsettled: Unsettled,
    drop_reports: DropReports,
}

/// How far this node may have purged a partition, and the epoch of that GC watermark.
fn purged_of(view: &NodeView, gc: &TombstoneGc, partition: PartitionId) -> (Epoch, Purged) {
    let watermark = view.state.watermark(partition).max(gc.purged(partition));
    let expired_ms = view.state.horizon(watermark.epoch).map_or(0, |horizon| horizon.expired_ms);
    (watermark.epoch, Purged { written: watermark.clock, expired_ms })
}

impl Acceptor {
    /// `stored` has the versions with an intent or a note.
    pub(crate) fn new(stored: &[(Key, Version)]) -> Self {
        let mut acceptor = Self::default();
        for (key, version) in stored {
            acceptor.unsettled.note(0, key, version.written, version.holds());
        }
        acceptor
    }

    /// The unfinished writes of a key, each with its ballot.
    fn writes_of(&self, hash: KeyHash) -> impl Iterator<Item = (JobId, Hlc)> + '_ {
        self.ballots.range((hash, JobId(0))..=(hash, JobId(u64::MAX))).map(|((_, job), ballot)| (*job, *ballot))
    }

    /// The highest ballot among the unfinished writes of a key.
    fn highest_unsynced(&self, hash: KeyHash) -> Hlc {
        self.writes_of(hash).map(|(_, ballot)| ballot).max().unwrap_or_default()
    }

    /// Whether the promise of a prepare would survive a restart, and the earlier writes of its key are on disk.
    fn is_ready(&self, prepare: &Prepare) -> bool {
        self.bound_covers(prepare.ballot) && self.writes_of(prepare.query.hash).all(|(job, _)| job > prepare.after)
    }

    /// Whether a promise of `ballot` would survive a restart.
    pub(crate) fn bound_covers(&self, ballot: Hlc) -> bool {
        self.bound >= Some(ballot)
    }

    /// The lowest ballot that this node may accept for `key`.
    pub(crate) fn promised(&self, view: &NodeView, key: &Key) -> Hlc {
        self.promises.ballot(KeyHash::of(key, view))
    }

    /// The highest ballot that this node has promised for any key.
    pub(crate) const fn highest_promise(&self) -> Hlc {
        self.promises.highest()
    }

    /// Checks that this node is ready to vote in a keyspace with this policy.
    pub(crate) fn check_may_vote(
        &mut self,
        cx: &mut NodeContext<'_>,
        gc: &TombstoneGc,
        policy: Policy,
    ) -> Result<(), Refused> {
        if !policy.kind.is_linearizable() {
            cx.stats.invalid_messages += 1;
            return Err(Refused::Damaged);
        }
        let is_ready = self.load_promises(cx) && gc.knows_purged() && cx.view.state.has_living(cx.view.me);
        let is_full = self.prepares.len() >= cx.view.limits.disk_jobs_max;
        if is_ready && !is_full { Ok(()) } else { Err(Refused::Busy) }
    }

    /// Checks that a ballot is at least `least`, and fits the clocks. Tombstone GC may have purged earlier ballots.
    fn check_ballot(
        &self,
        cx: &NodeContext<'_>,
        gc: &TombstoneGc,
        from: NodeId,
        hash: KeyHash,
        ballot: Hlc,
        least: Hlc,
    ) -> Result<(), Vote> {
        if ballot > Hlc::LAST || from != cx.view.me && cx.view.is_from_future(cx.now, from, ballot) {
            return Err(Vote::Refused(Refused::TimestampFromFuture));
        }
        let least =
            least.max(self.highest_unsynced(hash)).max(gc.timestamp_lower_bound(cx.view, hash.partition).next());
        if ballot < least { Err(Vote::Outbid { ballot: least }) } else { Ok(()) }
    }

    /// Starts to read a key for a coordinator, without a promise.
    pub(crate) fn peek(&mut self, cx: &mut NodeContext<'_>, recipient: VoteRecipient, key: Key, want: Want) {
        let query = self.query(cx.view, recipient, KeyHash::of(&key, cx.view));
        self.read_for(cx, query, key, want);
    }

    /// Promises `ballot` and starts to read the key, or returns the refusal.
    pub(crate) fn prepare(
        &mut self,
        cx: &mut NodeContext<'_>,
        gc: &TombstoneGc,
        recipient: VoteRecipient,
        key: Key,
        ballot: Hlc,
    ) -> Result<(), Vote> {
        let hash = KeyHash::of(&key, cx.view);
        // Promise each ballot only once, so that two coordinators can't both get a majority for it.
        self.check_ballot(cx, gc, recipient.node, hash, ballot, self.promises.ballot(hash).next())?;
        let prepare = Prepare { query: self.query(cx.view, recipient, hash), key, ballot, after: cx.serial.job() };
        self.promises.promise(hash, ballot, cx.view.state.epoch);
        self.raise_bound(cx, ballot);
        if self.is_ready(&prepare) {
            self.read_for(cx, prepare.query, prepare.key, Want::Record);
        } else {
            self.prepares.insert((hash, prepare.after), prepare);
        }
        Ok(())
    }

    /// Accepts a proposal, or returns the refusal. The caller must store `version`, and call [`Self::vote_after`].
    pub(crate) fn accept(
        &mut self,
        cx: &mut NodeContext<'_>,
        gc: &TombstoneGc,
        recipient: VoteRecipient,
        key: &Key,
        version: &Version,
        next: Hlc,
    ) -> Result<AcceptedProposal, Vote> {
        let hash = KeyHash::of(key, cx.view);
        if version.trail.is_none() || version.dot != Version::REGISTER_DOT {
            cx.stats.invalid_messages += 1;
            return Err(Vote::Refused(Refused::Damaged));
        }
        let has_memory = cx.jobs.has_memory(&cx.view.limits, version.bytes());
        if !has_memory || self.contradicts_drop_report(cx.view, key, version.holds()) {
            return Err(Vote::Refused(Refused::Busy));
        }
        self.check_ballot(cx, gc, recipient.node, hash, version.written, self.promises.ballot(hash))?;
        // The promise of the next ballot only saves a round trip. So decline it, rather than wait for the disk.
        let promises_next = next > version.written && self.bound_covers(next);
        if promises_next {
            self.promises.promise(hash, next, cx.view.state.epoch);
        }
        if self.check_ballot(cx, gc, recipient.node, hash, next, Hlc::ZERO).is_ok() {
            self.raise_bound(cx, next);
        }
        Ok(AcceptedProposal { recipient, promised_next: promises_next })
    }

    /// Holds back the vote for a proposal until the disk job that stores it has ended.
    pub(crate) fn vote_after(&mut self, job: JobId, proposal: AcceptedProposal) {
        if let Some(write) = self.writes.get_mut(&job) {
            write.proposal = Some(proposal);
        }
    }

    /// Tracks a disk job that stores a version in a linearizable keyspace: a proposal, or a repair.
    pub(crate) fn note_write(&mut self, view: &NodeView, job: JobId, key: &Key, version: &Version, is_repair: bool) {
        let (hash, ballot) = (KeyHash::of(key, view), version.written);
        let held_key = self.unsettled.note(view.step_us, key, ballot, version.holds()).then(|| key.clone());
        if is_repair && ballot < self.promises.ballot(hash) {
            self.promises.add_unvoted(hash, ballot, view.state.epoch);
        }
        self.writes.insert(job, UnsyncedWrite { hash, held_key, proposal: None });
        self.ballots.insert((hash, job), ballot);
    }

    /// Records that scrub has restored a record from other owners. The restored version may break a promise.
    pub(crate) fn note_restored(&mut self, view: &NodeView, key: &Key) {
        if view.keyspace(key.keyspace).is_ok_and(Keyspace::is_linearizable) {
            let promises = &mut self.promises;
            let hash = KeyHash::of(key, view);
            promises.add_unvoted(hash, promises.ballot(hash), view.state.epoch);
        }
    }

    /// Handles the end of a write job. Returns the vote to send, if the job stored a proposal.
    pub(crate) fn on_written(
        &mut self,
        cx: &mut NodeContext<'_>,
        job: JobId,
        outcome: &WriteOutcome,
    ) -> Option<(VoteRecipient, Vote)> {
        let UnsyncedWrite { hash, held_key, proposal } = self.writes.remove(&job)?;
        let ballot = self.ballots.remove(&(hash, job)).unwrap_or_default();
        if let Some(key) = held_key.filter(|_| outcome.is_stored()) {
            self.unsettled.stored(&key, ballot);
        }
        if *outcome == WriteOutcome::Refused(Refused::Store) {
            // After a store error the version may be readable, although a power cut could still take it back.
            self.promises.add_unvoted(hash, ballot, cx.view.state.epoch);
        }
        let of_key = self.prepares.range((hash, JobId(0))..=(hash, JobId(u64::MAX)));
        self.resume_prepares(cx, of_key.map(|(at, _)| *at).collect());
        let AcceptedProposal { recipient, promised_next } = proposal?;
        let vote = match outcome {
            WriteOutcome::Stored => Vote::Accepted { promised_next },
            WriteOutcome::StaleTimestamp { latest } => Vote::Outbid { ballot: *latest },
            WriteOutcome::Refused(refused) => Vote::Refused(*refused),
            _ => Vote::Refused(Refused::Store),
        };
        Some((recipient, vote))
    }

    /// Reads the records for those of the waiting prepares that no longer have to wait.
    fn resume_prepares(&mut self, cx: &mut NodeContext<'_>, waiting: Vec<(KeyHash, JobId)>) {
        for at in waiting {
            if self.prepares.get(&at).is_some_and(|prepare| self.is_ready(prepare))
                && let Some(Prepare { query, key, .. }) = self.prepares.remove(&at)
            {
                self.read_for(cx, query, key, Want::Record);
            }
        }
    }

    fn query(&self, view: &NodeView, recipient: VoteRecipient, hash: KeyHash) -> PendingQuery {
        let promises = &self.promises;
        let watermark = view.state.watermark(hash.partition).epoch;
        // A missing record is no vote while another round may be running. That round may have read a value that GC has
        // since purged. An unvoted ballot of 1 is below all real ballots, so it affects only a missing record.
        let of_absence = Hlc(promises.is_contested(hash, watermark).into());
        PendingQuery { recipient, hash, unvoted: promises.unvoted(hash, watermark).max(of_absence) }
    }

    fn read_for(&mut self, cx: &mut NodeContext<'_>, query: PendingQuery, key: Key, want: Want) {
        let job = cx.new_job(JobFor::Acceptor);
        self.reads.insert(job, query);
        cx.out.push(Effect::Disk(Job::Read(ReadJob { job, key, want })));
    }

    /// Returns the answer to a peek or a prepare, with the record that its disk job has read.
    pub(crate) fn on_found(
        &mut self,
        view: &NodeView,
        gc: &TombstoneGc,
        job: JobId,
        outcome: ReadOutcome,
    ) -> Option<(VoteRecipient, Vote)> {
        let Some(PendingQuery { recipient, hash, unvoted }) = self.reads.remove(&job) else { return impossible() };
        let (digest, version) = match outcome {
            ReadOutcome::Record(record) => (record.digest(), record.into_versions().pop()),
            ReadOutcome::Digest(digest) => (digest, None),
            ReadOutcome::StaleEpoch { current } => return Some((recipient, Vote::StaleEpoch { current })),
            ReadOutcome::Refused(refused) => return Some((recipient, Vote::Refused(refused))),
        };
        // The read may have seen a write that began meanwhile. Such a write is no vote before its fsync has ended.
        let (watermark, purged) = purged_of(view, gc, hash.partition);
        let unvoted = unvoted.max(self.promises.unvoted(hash, watermark)).max(self.highest_unsynced(hash));
        Some((recipient, Vote::Report(Box::new(Report { version, digest, unvoted, purged }))))
    }

    /// Whether this node knows the bound of the promises that it made before it restarted. If not, starts to load it.
    /// A cluster without linearizable keyspaces needs no bound.
    pub(crate) fn load_promises(&mut self, cx: &mut NodeContext<'_>) -> bool {
        let is_known = self.bound.is_some() || !cx.view.state.keyspaces.values().any(Keyspace::is_linearizable);
        if !is_known {
            self.store_bound(cx, Hlc::ZERO);
        }
        is_known
    }

    /// Records the epoch by which this node had restarted, once it has its bound and its incarnation.
    fn note_restart(&mut self, cx: &mut NodeContext<'_>) {
        if self.load_promises(cx) && cx.view.incarnation.0 != 0 {
            self.promises.restarted_by(cx.view.state.epoch);
        }
    }

    /// Raises the stored bound if `ballot` is above it, or close to it.
    fn raise_bound(&mut self, cx: &mut NodeContext<'_>, ballot: Hlc) {
        if self.bound.is_some_and(|bound| bound.0 < ballot.0 + BOUND_LEAD / 2) {
            self.store_bound(cx, Hlc(ballot.0 + BOUND_LEAD));
        }
    }

    fn store_bound(&mut self, cx: &mut NodeContext<'_>, raise_to: Hlc) {
        if !core::mem::replace(&mut self.is_storing_bound, true) {
            let job = cx.new_job(JobFor::Acceptor);
            cx.out.push(Effect::Disk(Job::Bound(BoundJob { job, raise_to })));
        }
    }

    /// Handles the end of the disk job that loads or raises the bound. `stored` is `None` if the store failed.
    /// Returns the coordinators whose prepares and offers have failed with it.
    pub(crate) fn on_bound_stored(&mut self, cx: &mut NodeContext<'_>, stored: Option<Hlc>) -> Vec<VoteRecipient> {
        self.is_storing_bound = false;
        let Some(bound) = stored else {
            let prepares = core::mem::take(&mut self.prepares).into_values().map(|prepare| prepare.query.recipient);
            return prepares.chain(self.take_held_offers().into_iter().map(|offer| offer.recipient)).collect();
        };
        if self.bound.replace(bound).is_none() {
            self.promises.recover(bound);
            self.note_restart(cx);
        }
        if self.highest_promise() > bound {
            self.raise_bound(cx, self.highest_promise());
        }
        self.resume_prepares(cx, self.prepares.keys().copied().collect());
        Vec::new()
    }

    /// Takes over the promises of `source`, from which this node has just fetched a partition.
    pub(crate) fn inherit_promises(&mut self, view: &NodeView, partition: PartitionId, source: NodeId) {
        let promised = view.peers.get(&source).map_or(Hlc::ZERO, |peer| peer.promised.min(Hlc::LAST));
        if promised > Hlc::ZERO && view.state.keyspaces.values().any(Keyspace::is_linearizable) {
            self.inherited = self.inherited.max(promised);
            self.promises.inherit(partition, promised, view.state.epoch);
        }
    }

    /// Whether the promises that this node took over from other owners would survive a restart. If not, starts to store
    /// them.
    pub(crate) fn store_inherited(&mut self, cx: &mut NodeContext<'_>) -> bool {
        let inherited = self.inherited;
        let is_stored = self.bound.unwrap_or_default() >= inherited;
        if !is_stored {
            self.store_bound(cx, if self.bound.is_some() { inherited } else { Hlc::ZERO });
        }
        is_stored
    }
}

impl Subsystem for Acceptor {
    type Neighbors<'a> = ();
    type Preconditions<'a> = ();

    fn next_wake(&self, view: &NodeView, (): Self::Preconditions<'_>) -> Option<MonoUs> {
        self.next_drop_check(view)
    }

    fn tick(&mut self, cx: &mut NodeContext<'_>, _: &mut Self::Neighbors<'_>) {
        self.report_for_drops(cx);
    }

    fn on_state_change(&mut self, cx: &mut NodeContext<'_>, _: &mut Self::Neighbors<'_>) {
        self.note_restart(cx);
        self.renew_drop_reports(cx);
    }
}
