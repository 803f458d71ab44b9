//! The coordinator's state machine for one quorum read, with digest reads, hedging and read repair.
//!
//! The coordinator requests the record from one owner, and digests from R - 1 others. If a digest differs, it requests
//! that owner's record too. It queries more owners when an owner refuses, a connection breaks, or answers are slow
//! (hedging).
//!
//! After the reply, owners whose record differs from the merged record get the versions that they lack (read repair,
//! DDIA chapter 5).

use crate::coordinator::quorum::{QuorumOptions, Spread, Tally, Verdict};
use crate::model::context::Context;
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::record::Record;
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::Version;
use crate::port::{Policy, Resolve};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::message::{ReadOutcome, Refused, Want};
use crate::replica::{self, Reading};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// The digest of the empty record.
const ABSENT: u64 = 0;

/// What one owner has returned to the coordinator of a read so far.
#[derive(Clone, Debug)]
enum OwnerResponse {
    Nothing,
    Digest(u64),
    Record(u64, Record),
    Refused,
}

#[derive(Clone, Debug)]
struct OwnerProgress {
    node: NodeId,
    response: OwnerResponse,
    /// The latest request to this owner. `None`: the owner was not queried.
    asked: Option<Want>,
    /// Whether the connection to the owner broke while a request was in flight.
    lost: bool,
    /// The digest of the record in the last read repair for this owner. Prevents sending the same repair twice.
    repaired: Option<u64>,
}

impl OwnerProgress {
    /// Returns the digest that this owner reported, if any. Returns `None` while its full record is being fetched, so
    /// that read repair waits to see exactly what the owner lacks.
    fn reported_digest(&self) -> Option<u64> {
        match self.response {
            OwnerResponse::Record(digest, _) => Some(digest),
            OwnerResponse::Digest(digest) => (self.lost || !self.is_pending(Want::Record)).then_some(digest),
            OwnerResponse::Nothing | OwnerResponse::Refused => None,
        }
    }

    /// Returns what read repair must send to this owner: the versions that it lacks, and the dots of overwritten
    /// versions for it to delete.
    ///
    /// If it lacks none, returns all versions. That makes it rerun conflict resolution and drop any losing versions.
    ///
    /// If it lacks several, returns no dots. Versions travel in separate messages, so the dots could delete an old
    /// version whose replacement was lost in transit.
    fn missing_versions(&self, merged: &Record) -> (Vec<Version>, Context) {
        let all = merged.versions();
        let is_missing = |v: &&Version| !matches!(&self.response, OwnerResponse::Record(_, record) if record.holds(v));
        let missing: Vec<Version> = all.iter().filter(is_missing).cloned().collect();
        let superseded = if missing.len() > 1 { Context::default() } else { merged.superseded().clone() };
        (if missing.is_empty() { all.to_vec() } else { missing }, superseded)
    }

    /// If this owner has returned its full record, and not just a digest, returns the digest of that record.
    fn record_digest(&self) -> Option<u64> {
        match self.response {
            OwnerResponse::Record(digest, _) => Some(digest),
            OwnerResponse::Nothing | OwnerResponse::Digest(_) | OwnerResponse::Refused => None,
        }
    }

    /// Whether a request of the kind `want` (full record or digest) was sent to this owner and is still unanswered.
    fn is_pending(&self, want: Want) -> bool {
        let open = match self.response {
            OwnerResponse::Nothing => true,
            OwnerResponse::Digest(_) => want == Want::Record,
            OwnerResponse::Record(..) | OwnerResponse::Refused => false,
        };
        open && self.asked == Some(want)
    }
}

/// Which versions the reply of a read has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shown {
    /// Those that a client sees.
    Values,
    /// The [rivals](replica::rivals) for a resolver.
    Rivals,
    /// All, also tombstones and expired values.
    Stored,
}

/// The coordinator's state of one read in progress.
#[derive(Clone, Debug)]
pub struct ReadOp {
    pub key: Key,
    /// How long the read waits before it asks all owners, in microseconds.
    pub hedge_after_us: u64,
    policy: Policy,
    needed: u8,
    owners: Vec<OwnerProgress>,
    refusals: BTreeSet<Refused>,
    spread: Spread,
    began: (MonoUs, Epoch),
    shown: Shown,
    options: QuorumOptions,
    timestamp_min: Hlc,
}

/// A read repair: the versions that one owner lacks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Repair {
    pub owner: NodeId,
    /// Whether the owner has no record of the key.
    pub absent: bool,
    /// The versions that read repair sends to the owner. They are not new writes, so they keep their timestamps.
    pub versions: Vec<Version>,
    /// The dots (ids) of the older versions that the owner must delete when it applies this read repair.
    pub superseded: Context,
}

/// What the coordinator must do after an owner has answered a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadStep {
    /// Wait for more answers.
    Wait,
    /// The coordinator must send a request to each of these owners, for either the record or its digest.
    Ask(Vec<(NodeId, Want)>),
    /// Send this reply to the client.
    Done(Reply),
}

impl ReadOp {
    /// Creates a read of `key` with the quorum `needed`. `owners` must be sorted by expected latency. The first owner
    /// is asked for its record, and the next `needed - 1` for their digests.
    #[must_use]
    pub fn new(key: Key, owners: impl IntoIterator<Item = NodeId>, needed: u8, policy: Policy) -> Self {
        let want = |i| match i {
            0 => Some(Want::Record),
            i if i < usize::from(needed) => Some(Want::Digest),
            _ => None,
        };
        let owner = |(i, node)| OwnerProgress {
            node,
            response: OwnerResponse::Nothing,
            asked: want(i),
            lost: false,
            repaired: None,
        };
        let owners = owners.into_iter().enumerate().map(owner).collect();
        let refusals = BTreeSet::new();
        let spread = Spread::default();
        let began = (0, Epoch(0));
        Self {
            key,
            hedge_after_us: 0,
            policy,
            needed,
            owners,
            refusals,
            spread,
            began,
            shown: Shown::Values,
            options: QuorumOptions::default(),
            timestamp_min: Hlc::ZERO,
        }
    }

    /// Makes the read quorum span the zones and regions that `spread` requires. Queries more owners if necessary.
    #[must_use]
    pub fn spread(self, spread: Spread) -> Self {
        let mut op = Self { spread, ..self };
        if spread.zones_min > 1 || spread.regions[0] != 0 {
            // Request digests from more owners until enough zones and all regions are covered.
            while let Some(i) = op.next_owner() {
                op.owners[i].asked = Some(Want::Digest);
            }
        }
        op
    }

    /// Records when the read began, as a monotonic time and a cluster epoch.
    #[must_use]
    pub fn began(self, began: (MonoUs, Epoch)) -> Self {
        Self { began, ..self }
    }

    #[must_use]
    pub fn showing(self, shown: Shown) -> Self {
        Self { shown, ..self }
    }

    #[must_use]
    pub const fn shown(&self) -> Shown {
        self.shown
    }

    /// Records what the client demands of the quorum, for a restart of the read.
    #[must_use]
    pub fn with_options(self, options: QuorumOptions) -> Self {
        Self { options, ..self }
    }

    /// Makes the read wait for a version whose timestamp is at least `timestamp_min`. This provides session guarantees:
    /// see [`crate::protocol::session`].
    #[must_use]
    pub fn at_least(self, timestamp_min: Hlc) -> Self {
        Self { timestamp_min, ..self }
    }

    /// The lowest timestamp that the read may return. The client's session token sets this limit.
    #[must_use]
    pub const fn timestamp_min(&self) -> Hlc {
        self.timestamp_min
    }

    /// Whether a read quorum has answered, but only with versions older than the client's session token allows.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.latest() < self.timestamp_min && self.tally().verdict() == Verdict::Won
    }

    fn latest(&self) -> Hlc {
        self.records().filter_map(Record::latest).max().unwrap_or(Hlc::ZERO)
    }

    /// What the client demands of the quorum.
    #[must_use]
    pub const fn options(&self) -> QuorumOptions {
        self.options
    }

    /// Whether `owners` holds the same nodes, in any order, as the key's replica set with which this read began.
    #[must_use]
    pub fn is_for(&self, owners: &[NodeId]) -> bool {
        self.owners.len() == owners.len() && self.owners.iter().all(|owner| owners.contains(&owner.node))
    }

    /// Returns the time and the cluster epoch at which the read began. The read uses the owners and the R of that
    /// epoch.
    #[must_use]
    pub fn begun(&self) -> (MonoUs, Epoch) {
        self.began
    }

    /// The next owner to query, if the queried owners that can still answer are too few or span too few zones.
    fn next_owner(&self) -> Option<usize> {
        let in_play = |o: &OwnerProgress| o.asked.is_some() && !o.lost && !matches!(o.response, OwnerResponse::Refused);
        let slots = self.owners.iter().enumerate().fold(0, |slots, (i, o)| slots | u32::from(in_play(o)) << i);
        let tally = self.tally();
        if tally.suffices(slots, &self.spread) {
            return None;
        }
        let unasked = (0..self.owners.len()).filter(|i| self.owners[*i].asked.is_none());
        tally.next_to_ask(slots, unasked)
    }

    /// The requests that have not been answered, with their owners.
    pub fn unanswered(&self) -> impl Iterator<Item = (NodeId, Want)> + '_ {
        self.owners.iter().filter_map(|o| o.asked.filter(|want| o.is_pending(*want)).map(|want| (o.node, want)))
    }

    /// The owners that may still answer, whether they were asked yet or not.
    pub fn outstanding(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.owners.iter().filter(|o| o.asked.is_none_or(|want| o.is_pending(want))).map(|o| o.node)
    }

    /// Handles an owner's answer, and returns the next step.
    pub fn answered(&mut self, node: NodeId, outcome: ReadOutcome, resolve: &dyn Resolve, wall_ms: u64) -> ReadStep {
        if self.record_answer(node, outcome) { self.next_step(resolve, wall_ms) } else { ReadStep::Wait }
    }

    /// Records an answer that arrives after the reply to the client. [`Self::repairs`] then returns any new read
    /// repairs.
    pub fn answered_late(&mut self, node: NodeId, outcome: ReadOutcome) {
        self.record_answer(node, outcome);
    }

    /// Stores an owner's answer. Returns false if `node` is not an owner.
    fn record_answer(&mut self, node: NodeId, outcome: ReadOutcome) -> bool {
        let Some(owner) = self.owners.iter_mut().find(|o| o.node == node) else { return false };
        owner.lost = false;
        match outcome {
            ReadOutcome::Record(record) => owner.response = OwnerResponse::Record(record.digest(), record),
            ReadOutcome::Digest(digest)
                if matches!(owner.response, OwnerResponse::Nothing | OwnerResponse::Refused) =>
            {
                owner.response = OwnerResponse::Digest(digest);
            }
            ReadOutcome::Digest(_) => {}
            // The read's epoch is outdated. The client already has its reply, so count this as a refusal instead of
            // restarting the read.
            ReadOutcome::StaleEpoch { .. } => owner.response = OwnerResponse::Refused,
            ReadOutcome::Refused(refused) => {
                owner.response = OwnerResponse::Refused;
                self.refusals.insert(refused);
            }
        }
        true
    }

    /// Handles a broken connection to an owner. If an answer was pending, queries another owner if one is left.
    pub fn lost(&mut self, node: NodeId) -> ReadStep {
        match self.owners.iter_mut().find(|o| o.node == node && o.asked.is_some_and(|want| o.is_pending(want))) {
            Some(owner) => {
                owner.lost = true;
                self.ask(false)
            }
            None => ReadStep::Wait,
        }
    }

    /// Hedges a slow read: queries all owners that have not been queried yet.
    pub fn hedge(&mut self) -> ReadStep {
        self.ask(true)
    }

    /// Counts the owners that returned a record, or a digest that matches a returned record.
    fn tally(&self) -> Tally {
        let mut tally = Tally::new(self.owners.len(), self.needed).spread(self.spread);
        for (i, owner) in self.owners.iter().enumerate() {
            match &owner.response {
                OwnerResponse::Record(..) => tally.ack(i),
                OwnerResponse::Digest(digest) if self.holds(*digest) => tally.ack(i),
                OwnerResponse::Refused => tally.refuse(i),
                OwnerResponse::Nothing | OwnerResponse::Digest(_) => {}
            }
        }
        tally
    }

    fn holds(&self, digest: u64) -> bool {
        self.owners.iter().any(|o| o.record_digest() == Some(digest))
    }

    fn next_step(&mut self, resolve: &dyn Resolve, wall_ms: u64) -> ReadStep {
        let tally = self.tally();
        match tally.verdict() {
            Verdict::Won if self.is_behind() => self.ask(true),
            Verdict::Won => ReadStep::Done(self.answer(resolve, wall_ms)),
            Verdict::Lost => ReadStep::Done(Err(tally.lost(false, &self.refusals))),
            Verdict::Pending => self.ask(false),
        }
    }

    /// Returns the read requests that the coordinator must still send to reach the quorum. If `all_owners` is true, the
    /// requests go to all remaining owners (a hedged read).
    fn ask(&mut self, all_owners: bool) -> ReadStep {
        let mut asks = Vec::new();
        let mut put = |owner: &mut OwnerProgress, want| {
            owner.asked = Some(want);
            asks.push((owner.node, want));
        };
        let held: SmallVec<u64, 4> = self.owners.iter().filter_map(OwnerProgress::record_digest).collect();
        if held.is_empty() {
            // No owner has sent the full record yet, so make sure that one is asked for it. When hedging, ask another
            // one too: an owner may answer digests quickly from its cache, yet be slow to read the record from disk.
            if all_owners || !self.owners.iter().any(|o| o.is_pending(Want::Record) && !o.lost) {
                let known = self
                    .owners
                    .iter()
                    .position(|o| matches!(o.response, OwnerResponse::Digest(_)) && o.reported_digest().is_some());
                let unasked = || self.owners.iter().position(|o| o.asked.is_none());
                if let Some(i) = known.or_else(unasked) {
                    put(&mut self.owners[i], Want::Record);
                }
            }
        } else {
            // In a quorum read, some owners send only a digest of their record. If a digest matches none of the full
            // records received so far, request that owner's full record.
            let mismatched =
                |o: &&mut OwnerProgress| matches!(o.response, OwnerResponse::Digest(d) if !held.contains(&d));
            self.owners
                .iter_mut()
                .filter(mismatched)
                .filter(|o| o.asked != Some(Want::Record))
                .for_each(|o| put(o, Want::Record));
        }
        if all_owners {
            self.owners.iter_mut().filter(|o| o.asked.is_none()).for_each(|o| put(o, Want::Digest));
        }
        while let Some(i) = self.next_owner() {
            let owner = &mut self.owners[i];
            owner.asked = Some(Want::Digest);
            asks.push((owner.node, Want::Digest));
        }
        if asks.is_empty() { ReadStep::Wait } else { ReadStep::Ask(asks) }
    }

    fn records(&self) -> impl Iterator<Item = &Record> {
        self.owners.iter().filter_map(|o| match &o.response {
            OwnerResponse::Record(_, record) => Some(record),
            OwnerResponse::Nothing | OwnerResponse::Digest(_) | OwnerResponse::Refused => None,
        })
    }

    fn answer(&self, resolve: &dyn Resolve, wall_ms: u64) -> Reply {
        let reading = Reading::of(resolve, self.policy, self.records().cloned());
        let context = self.policy.kind.is_causal().then(|| reading.record.context());
        let versions = if self.policy.kind.has_data_type() || self.shown == Shown::Stored {
            // Tombstones and expired versions are needed to decide which states count as deleted.
            reading.record.into_versions()
        } else if self.shown == Shown::Rivals {
            replica::rivals(self.policy, &self.key, reading.record.into_versions(), wall_ms)?
        } else {
            reading.into_values(&self.key, wall_ms)?
        };
        Ok(Answer::Found { versions, context, latest: self.latest() })
    }

    /// Returns a read repair for each owner whose record differs from the merge of all returned records. An owner is
    /// repaired once per merged record. Repairs include tombstones and expired versions: clients don't see them, but
    /// owners store them.
    pub fn repairs(&mut self, resolve: &dyn Resolve) -> Vec<Repair> {
        let mut digests = self.owners.iter().filter_map(OwnerProgress::reported_digest);
        let first = digests.next();
        if digests.all(|digest| Some(digest) == first) {
            return Vec::new();
        }
        let merged = replica::merge(resolve, self.policy, self.records().cloned());
        if merged.is_empty() {
            return Vec::new();
        }
        let digest = merged.digest();
        let differs = |o: &&mut OwnerProgress| {
            o.repaired != Some(digest) && o.reported_digest().is_some_and(|reported| reported != digest)
        };
        let repair = |owner: &mut OwnerProgress| {
            owner.repaired = Some(digest);
            let absent = owner.reported_digest() == Some(ABSENT);
            let (versions, superseded) = owner.missing_versions(&merged);
            Repair { owner: owner.node, absent, versions, superseded }
        };
        self.owners.iter_mut().filter(differs).map(repair).collect()
    }

    /// The size of the values that the read holds in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.records().map(Record::value_bytes).sum()
    }

    /// The error for a read that reaches its deadline.
    #[must_use]
    pub fn timed_out(&self) -> OpError {
        if self.is_behind() {
            return OpError::BehindSession;
        }
        // An owner has answered even if no record with its digest has arrived.
        let mut tally = self.tally();
        let digests = self.owners.iter().enumerate().filter(|(_, o)| matches!(o.response, OwnerResponse::Digest(_)));
        digests.for_each(|(owner, _)| tally.ack(owner));
        tally.timed_out(false)
    }
}

#[cfg(test)]
mod tests;
