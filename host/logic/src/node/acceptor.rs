//! The node as a Paxos acceptor for the keys that it owns in linearizable keyspaces.
//!
//! The accepted value of a key is its ordinary record, so anti-entropy, scrub and partition moves carry it. Promises
//! stay in memory, and the disk holds only an upper bound for them. So a prepare needs no fsync of its own.
//!
//! A repair may store a version that this owner has promised not to accept. That is safe for writes, but a read must
//! not count it as a vote. The owner therefore reports its *doubt*: the ballot up to which its record is no vote.
//! `docs/design/linearizable.md` has the reasoning.

mod promises;

use super::owner::OwnerWrite;
use super::{JobFor, Node, Step};
use crate::cluster::Keyspace;
use crate::model::context::Context;
use crate::model::id::{Epoch, Key, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{Durability, Policy};
use crate::protocol::event::Effect;
use crate::protocol::job::{BoundJob, Job, JobId, ReadJob};
use crate::protocol::message::{
    Message, PaxosAsk, Purged, ReadOutcome, Refused, Report, Tag, Vote, Want, WriteOutcome,
};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use promises::{KeyHash, Promises};

/// How far the stored bound is raised above the latest promise: one second. It is raised again after half that time, so
/// a steady stream of promises never waits for the disk.
const BOUND_LEAD: u64 = Hlc::from_ms(1_000).0;

/// The coordinator that waits for a vote, and the tag of its request.
type Asker = (NodeId, Tag);

/// A peek or a prepare that has not been answered yet.
#[derive(Debug)]
struct Query {
    asker: Asker,
    hash: KeyHash,
    /// The owner's doubt about the key when the request arrived.
    doubt: Hlc,
}

/// A prepare whose promise is made, but whose answer must wait for the disk.
#[derive(Debug)]
struct Prepare {
    query: Query,
    key: Key,
    ballot: Hlc,
    /// The answer must show all writes of the key up to this disk job.
    after: JobId,
}

/// A write to a linearizable keyspace that is in the disk queue.
#[derive(Debug)]
struct Unsynced {
    hash: KeyHash,
    /// For a proposal: its coordinator, and whether this owner has promised that coordinator's next ballot.
    proposal: Option<(Asker, bool)>,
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
    writes: BTreeMap<JobId, Unsynced>,
    /// The ballot of each write in `writes`, ordered by key.
    ballots: BTreeMap<(KeyHash, JobId), Hlc>,
    prepares: BTreeMap<(KeyHash, JobId), Prepare>,
    reads: BTreeMap<JobId, Query>,
}

impl Acceptor {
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
        self.bound >= Some(prepare.ballot) && self.writes_of(prepare.query.hash).all(|(job, _)| job > prepare.after)
    }

    /// The highest ballot that this node has promised for any key.
    pub(crate) const fn highest_promise(&self) -> Hlc {
        self.promises.highest()
    }
}

impl Node {
    /// Serves a coordinator's Paxos request. The coordinator may be this node.
    pub(crate) fn serve_paxos(&mut self, step: &mut Step<'_>, asker: Asker, key: Key, epoch: Epoch, ask: PaxosAsk) {
        let hash = KeyHash::of(&key, self.state.partition_bits);
        let served = self.admit_paxos(step, &key, epoch).and_then(|policy| match ask {
            PaxosAsk::Peek(want) => {
                let query = self.query(asker, hash);
                self.read_for(step, query, key, want);
                Ok(())
            }
            PaxosAsk::Prepare { ballot } => self.prepare(step, asker, (key, hash), ballot),
            PaxosAsk::Accept { version, next } => self.accept(step, asker, (key, hash), (version, next), policy),
        });
        if let Err(refusal) = served {
            self.vote(step, asker, refusal);
        }
    }

    fn vote(&mut self, step: &mut Step<'_>, (node, tag): Asker, vote: Vote) {
        if node == self.me {
            self.on_voted(step, tag, node, vote);
        } else {
            self.send(step, node, Message::Voted { tag, vote });
        }
    }

    /// Checks that this node may vote on `key` in the coordinator's `epoch`.
    fn admit_paxos(&mut self, step: &mut Step<'_>, key: &Key, epoch: Epoch) -> Result<Policy, Vote> {
        let current = self.state.epoch;
        let policy = match self.admit(key) {
            _ if !self.accepts_epoch(epoch) => return Err(Vote::StaleEpoch { current }),
            Err(Refused::NotOwner | Refused::UnknownKeyspace) if epoch < current => {
                return Err(Vote::StaleEpoch { current });
            }
            admitted => admitted.map_err(Vote::Refused)?,
        };
        if !self.keyspace(key.keyspace).is_ok_and(Keyspace::is_linearizable) {
            self.stats.invalid_messages += 1;
            return Err(Vote::Refused(Refused::Damaged));
        }
        let is_ready = self.load_promises(step) && self.knows_purged() && self.state.has_living(self.me);
        let is_full = self.acceptor.prepares.len() >= self.limits.disk_jobs_max;
        if is_ready && !is_full && !self.scrub.may_lack_writes(key) {
            Ok(policy)
        } else {
            Err(Vote::Refused(Refused::Busy))
        }
    }

    /// Checks that a ballot is at least `least`, and fits the clocks. Tombstone GC may have purged earlier ballots.
    fn check_ballot(&self, step: &Step<'_>, from: NodeId, hash: KeyHash, ballot: Hlc, least: Hlc) -> Result<(), Vote> {
        if ballot > Hlc::LAST || from != self.me && self.is_from_future(step.now, from, ballot) {
            return Err(Vote::Refused(Refused::TimestampFromFuture));
        }
        let least =
            least.max(self.acceptor.highest_unsynced(hash)).max(self.timestamp_lower_bound(hash.partition).next());
        if ballot < least { Err(Vote::Outbid { ballot: least }) } else { Ok(()) }
    }

    fn prepare(
        &mut self,
        step: &mut Step<'_>,
        asker: Asker,
        (key, hash): (Key, KeyHash),
        ballot: Hlc,
    ) -> Result<(), Vote> {
        // Promise each ballot only once, so that two coordinators can't both get a majority for it.
        self.check_ballot(step, asker.0, hash, ballot, self.acceptor.promises.ballot(hash).next())?;
        let prepare = Prepare { query: self.query(asker, hash), key, ballot, after: self.serial.job() };
        self.acceptor.promises.promise(hash, ballot, self.state.epoch);
        self.raise_bound(step, ballot);
        if self.acceptor.is_ready(&prepare) {
            self.read_for(step, prepare.query, prepare.key, Want::Record);
        } else {
            self.acceptor.prepares.insert((hash, prepare.after), prepare);
        }
        Ok(())
    }

    fn accept(
        &mut self,
        step: &mut Step<'_>,
        asker: Asker,
        (key, hash): (Key, KeyHash),
        (version, next): (Version, Hlc),
        policy: Policy,
    ) -> Result<(), Vote> {
        if version.trail.is_none() || version.dot != Version::REGISTER_DOT {
            self.stats.invalid_messages += 1;
            return Err(Vote::Refused(Refused::Damaged));
        }
        if self.jobs.large_bytes() >= self.limits.operations_bytes_max {
            return Err(Vote::Refused(Refused::Busy));
        }
        self.check_ballot(step, asker.0, hash, version.written, self.acceptor.promises.ballot(hash))?;
        // The promise of the next ballot only saves a round trip. So decline it, rather than wait for the disk.
        let promises_next = next > version.written && self.acceptor.bound >= Some(next);
        if promises_next {
            self.acceptor.promises.promise(hash, next, self.state.epoch);
        }
        if self.check_ballot(step, asker.0, hash, next, Hlc::ZERO).is_ok() {
            self.raise_bound(step, next);
        }
        let write = OwnerWrite::plain(key, version, Context::default(), true, Durability::Sync);
        self.write_local(step, JobFor::Acceptor, write, policy);
        if let Some(write) = self.acceptor.writes.get_mut(&self.serial.last_job()) {
            write.proposal = Some((asker, promises_next));
        }
        Ok(())
    }

    /// Tracks a disk job that stores a version with `ballot` in a linearizable keyspace: a proposal, or a repair.
    pub(crate) fn note_register_write(&mut self, job: JobId, key: &Key, ballot: Hlc, is_repair: bool) {
        let (acceptor, hash) = (&mut self.acceptor, KeyHash::of(key, self.state.partition_bits));
        if is_repair && ballot < acceptor.promises.ballot(hash) {
            acceptor.promises.add_doubt(hash, ballot, self.state.epoch);
        }
        acceptor.writes.insert(job, Unsynced { hash, proposal: None });
        acceptor.ballots.insert((hash, job), ballot);
    }

    /// Records that scrub has restored a record from other owners. The restored version may break a promise.
    pub(crate) fn note_restored(&mut self, key: &Key) {
        if self.keyspace(key.keyspace).is_ok_and(Keyspace::is_linearizable) {
            let (promises, hash) = (&mut self.acceptor.promises, KeyHash::of(key, self.state.partition_bits));
            promises.add_doubt(hash, promises.ballot(hash), self.state.epoch);
        }
    }

    /// Handles the end of a write job. Does nothing unless the job wrote to a linearizable keyspace.
    pub(crate) fn register_written(&mut self, step: &mut Step<'_>, job: JobId, outcome: &WriteOutcome) {
        let Some(Unsynced { hash, proposal }) = self.acceptor.writes.remove(&job) else { return };
        let ballot = self.acceptor.ballots.remove(&(hash, job)).unwrap_or_default();
        if *outcome == WriteOutcome::Refused(Refused::Store) {
            // After a store error the version may be readable, although a power cut could still take it back.
            self.acceptor.promises.add_doubt(hash, ballot, self.state.epoch);
        }
        let of_key = self.acceptor.prepares.range((hash, JobId(0))..=(hash, JobId(u64::MAX)));
        self.resume_prepares(step, of_key.map(|(at, _)| *at).collect());
        let Some((asker, promised_next)) = proposal else { return };
        let vote = match outcome {
            WriteOutcome::Stored => Vote::Accepted { promised_next },
            WriteOutcome::StaleTimestamp { latest } => Vote::Outbid { ballot: *latest },
            WriteOutcome::Refused(refused) => Vote::Refused(*refused),
            _ => Vote::Refused(Refused::Store),
        };
        self.vote(step, asker, vote);
    }

    /// Reads the records for those of the waiting prepares that no longer have to wait.
    fn resume_prepares(&mut self, step: &mut Step<'_>, waiting: Vec<(KeyHash, JobId)>) {
        for at in waiting {
            if self.acceptor.prepares.get(&at).is_some_and(|prepare| self.acceptor.is_ready(prepare))
                && let Some(Prepare { query, key, .. }) = self.acceptor.prepares.remove(&at)
            {
                self.read_for(step, query, key, Want::Record);
            }
        }
    }

    fn query(&self, asker: Asker, hash: KeyHash) -> Query {
        let (promises, watermark) = (&self.acceptor.promises, self.state.watermark(hash.partition).epoch);
        // A missing record is no vote while another round may be running. That round may have read a value that GC has
        // since purged. A doubt of 1 is below all real ballots, so it affects only a missing record.
        let of_absence = Hlc(promises.is_contested(hash, watermark).into());
        Query { asker, hash, doubt: promises.doubt(hash, watermark).max(of_absence) }
    }

    fn read_for(&mut self, step: &mut Step<'_>, query: Query, key: Key, want: Want) {
        let job = self.new_job(JobFor::Acceptor);
        self.acceptor.reads.insert(job, query);
        step.out.push(Effect::Disk(Job::Read(ReadJob { job, key, want })));
    }

    /// Answers a peek or a prepare with the record that its disk job has read.
    pub(crate) fn register_found(&mut self, step: &mut Step<'_>, job: JobId, outcome: ReadOutcome) {
        let Some(Query { asker, hash, doubt }) = self.acceptor.reads.remove(&job) else { return impossible() };
        let (digest, version) = match outcome {
            ReadOutcome::Record(record) => (record.digest(), record.into_versions().pop()),
            ReadOutcome::Digest(digest) => (digest, None),
            ReadOutcome::StaleEpoch { current } => return self.vote(step, asker, Vote::StaleEpoch { current }),
            ReadOutcome::Refused(refused) => return self.vote(step, asker, Vote::Refused(refused)),
        };
        // The read may have seen a write that began meanwhile. Such a write is no vote before its fsync has ended.
        let watermark = self.state.watermark(hash.partition).max(self.gc.purged(hash.partition));
        let doubt =
            doubt.max(self.acceptor.promises.doubt(hash, watermark.epoch)).max(self.acceptor.highest_unsynced(hash));
        let expired_ms = self.state.horizon(watermark.epoch).map_or(0, |horizon| horizon.expired_ms);
        let purged = Purged { written: watermark.clock, expired_ms };
        self.vote(step, asker, Vote::Report(Box::new(Report { version, digest, doubt, purged })));
    }

    /// Whether this node knows the bound of the promises that it made before it restarted. If not, starts to load it.
    /// A cluster without linearizable keyspaces needs no bound.
    pub(crate) fn load_promises(&mut self, step: &mut Step<'_>) -> bool {
        let is_known = self.acceptor.bound.is_some() || !self.state.keyspaces.values().any(Keyspace::is_linearizable);
        if !is_known {
            self.store_bound(step, Hlc::ZERO);
        }
        is_known
    }

    /// Updates the acceptor after the cluster state has changed.
    pub(crate) fn acceptor_cluster(&mut self, step: &mut Step<'_>) {
        if self.load_promises(step) && self.incarnation.0 != 0 {
            self.acceptor.promises.restarted_by(self.state.epoch);
        }
    }

    /// Raises the stored bound if `ballot` is above it, or close to it.
    fn raise_bound(&mut self, step: &mut Step<'_>, ballot: Hlc) {
        if self.acceptor.bound.is_some_and(|bound| bound.0 < ballot.0 + BOUND_LEAD / 2) {
            self.store_bound(step, Hlc(ballot.0 + BOUND_LEAD));
        }
    }

    fn store_bound(&mut self, step: &mut Step<'_>, raise_to: Hlc) {
        if !core::mem::replace(&mut self.acceptor.is_storing_bound, true) {
            let job = self.new_job(JobFor::Acceptor);
            step.out.push(Effect::Disk(Job::Bound(BoundJob { job, raise_to })));
        }
    }

    /// Handles the end of the disk job that loads or raises the bound. `stored` is `None` if the store failed.
    pub(crate) fn bound_stored(&mut self, step: &mut Step<'_>, stored: Option<Hlc>) {
        self.acceptor.is_storing_bound = false;
        let Some(bound) = stored else {
            for prepare in core::mem::take(&mut self.acceptor.prepares).into_values() {
                self.vote(step, prepare.query.asker, Vote::Refused(Refused::Store));
            }
            return;
        };
        if self.acceptor.bound.replace(bound).is_none() {
            self.acceptor.promises.recover(bound);
            self.acceptor_cluster(step);
        }
        if self.acceptor.highest_promise() > bound {
            self.raise_bound(step, self.acceptor.highest_promise());
        }
        self.resume_prepares(step, self.acceptor.prepares.keys().copied().collect());
    }

    /// Takes over the promises of `source`, from which this node has just fetched a partition.
    pub(crate) fn inherit_promises(&mut self, partition: PartitionId, source: NodeId) {
        let promised = self.peers.get(&source).map_or(Hlc::ZERO, |peer| peer.promised.min(Hlc::LAST));
        if promised > Hlc::ZERO && self.state.keyspaces.values().any(Keyspace::is_linearizable) {
            self.acceptor.inherited = self.acceptor.inherited.max(promised);
            self.acceptor.promises.inherit(partition, promised, self.state.epoch);
        }
    }

    /// Whether the promises that this node took over from other owners would survive a restart. If not, starts to store
    /// them.
    pub(crate) fn store_inherited(&mut self, step: &mut Step<'_>) -> bool {
        let inherited = self.acceptor.inherited;
        let is_stored = self.acceptor.bound.unwrap_or_default() >= inherited;
        if !is_stored {
            self.store_bound(step, if self.acceptor.bound.is_some() { inherited } else { Hlc::ZERO });
        }
        is_stored
    }
}
