//! The coordinator's state machine for one quorum write: a put, a delete or an operation on a data type.
//!
//! The node sends the version to all N owners of the key, and passes each answer to [`WriteOp::answered`], which
//! returns the next [`WriteStep`]. The write succeeds when W owners have stored it. It fails when so few owners are
//! left that W can't be reached. This module only counts and decides: `node::requests::write` sends the messages.
//!
//! Six cases extend this basic flow:
//!
//! - **An owner has a later timestamp.** Last-write-wins would discard the write, so the coordinator retries with a
//!   greater timestamp. Once a majority of the owners, and at least N - W + 1, have stored the write, its timestamp
//!   is final ([`WriteOp::is_ordered`]). The coordinator then asks the owner to merge the write unchanged.
//! - **The keyspace is causal.** The coordinator first stores the write locally, which allocates its dot.
//! - **Deletes erase, and an owner has missed one.** That owner gets the put again, with the cutoff of the delete.
//! - **The partition moves.** The write needs a quorum of the old owners and a quorum of the new owners.
//! - **The quorum is sloppy.** Fallback nodes store hints for unavailable owners, and count towards W.
//! - **The keyspace is regional.** Only the owners of the home region count. The others get the write after the reply.
//!   A write for all regions goes to the others as soon as its timestamp is final.

mod replica_set;
mod fallbacks;
mod reply;

pub use replica_set::ReplicaSet;

use super::quorum::{FALLBACKS_MAX, QuorumOptions, Spread, Tally, Verdict};
use super::retry::WriteIdentity;
use crate::cluster::{Nodes, RingDigest};
use crate::index::dots::Allocated;
use crate::model::erasure::KnownDelete;
use crate::model::id::{Epoch, NodeId};
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{Policy, TypeError};
use crate::protocol::answer::Reply;
use crate::protocol::error::OpError;
use crate::protocol::job::{Apply, ApplyAction};
use crate::protocol::message::{Refused, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::{Request, Turn};
use crate::protocol::write::{Write, WriteOrigin};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use fallbacks::Fallback;

/// Maximum number of times that the coordinator resends a write unchanged after owners reject its timestamp as stale.
/// After that, the coordinator chooses a new timestamp.
const MERGES_MAX: u8 = 8;

/// The progress of a write. Writes to causal keyspaces begin at `NeedsDot`, all others at `Replicating`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WriteStage {
    /// The version has no dot yet. The coordinator's own store must allocate one before any other owner gets the write.
    NeedsDot,
    /// The coordinator is storing the write locally, which gives the write its dot (unique version id).
    AllocatingDot,
    /// The coordinator is sending the write to the owners. If an owner has a later timestamp, the coordinator retries
    /// with a higher timestamp.
    Replicating,
    /// Enough owners have stored the write that its timestamp is final. See [`WriteOp::is_ordered`].
    Ordered,
}

impl WriteStage {
    const fn first(version: &Version) -> Self {
        if version.dot.counter == 0 { Self::NeedsDot } else { Self::Replicating }
    }
}

/// What the client expects in the reply to a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ExpectedAnswer {
    /// The timestamp, and the context if the keyspace has one.
    Written,
    /// The same, unless the touch of a data type has found no value.
    Touched,
    /// The data type's reply to an operation.
    Applied,
    /// That reply, and the answer to a question about the new state.
    AppliedAndViewed,
}

impl ExpectedAnswer {
    const fn of(request: &Request, policy: Policy) -> Self {
        match request.operation {
            Operation::Apply { .. } if request.question.is_some() => Self::AppliedAndViewed,
            Operation::Apply { .. } => Self::Applied,
            Operation::Touch { .. } if policy.kind.has_data_type() => Self::Touched,
            _ => Self::Written,
        }
    }
}

/// The coordinator's state of one write in progress.
#[derive(Clone, Debug)]
pub struct WriteOp {
    /// The current attempt. [`Self::for_owner`] and [`Self::as_repair`] give it the origin with which it is sent.
    pub write: Write,
    /// The operation that the coordinator's own store must still apply. Until then, the version has no value.
    pub apply: Option<Apply>,
    /// The claim with which this attempt has fenced off the earlier ones. Zero for the first attempt.
    pub claim: Hlc,
    /// The write may get a new timestamp only until this Unix time in milliseconds.
    pub until_ms: Option<u64>,
    expected: ExpectedAnswer,
    /// The coordinator's epoch when the request began. For a CRDT operation, that is before its initial read.
    pub began: Epoch,
    /// The owners of the key. Quorum counting identifies each owner by its index in this list.
    pub owners: Nodes,
    /// The conflict resolution policy of the keyspace.
    pub policy: Policy,
    /// Whether the client requested a sloppy quorum.
    pub sloppy: bool,
    /// What the client demands of the quorum.
    pub options: QuorumOptions,
    /// A hash of the ring by which the coordinator routed this write. Each owner compares the hash with that of its own
    /// ring for the same epoch.
    pub ring_digest: RingDigest,
    stage: WriteStage,
    /// The number of counters that the dot allocator jumped over before it chose this write's dot. The write marks them
    /// as superseded, so that the causal context has no gap.
    skipped: u64,
    /// The old and the new owners while the partition moves. See [`ReplicaSet::owner_sets`].
    owner_sets: [u32; 2],
    /// See [`ReplicaSet::home_sets`].
    home_sets: [u32; 2],
    tally: Tally,
    /// How many acknowledgements make the write's timestamp final, as `[old owners, new owners]`. Only the first
    /// applies unless the partition is moving.
    ordering: [u8; 2],
    /// How many times owners have rejected this attempt's timestamp as too old. Limits the resends to [`MERGES_MAX`].
    stale_answers: u8,
    /// The distinct reasons for which nodes refused the current attempt, for the error message.
    refusals: BTreeSet<Refused>,
    /// Bit set of the owners that refused the write for a lasting reason, such as too many siblings. They get no hint.
    refused_permanently: u32,
    /// The fallback nodes of a sloppy quorum, in order of preference.
    fallbacks: Vec<Fallback>,
    spread: Spread,
    /// Whether the wait for slow owners has ended, so that fallback nodes may substitute for them.
    owners_overdue: bool,
    /// The result of the CRDT operation, which the plugin produced for the client.
    plugin_reply: Option<Bytes>,
    /// The answer to the client's question about the new state.
    plugin_answer: Option<Bytes>,
    /// The owners that have judged the put without a delete that another owner knows, as a bit set.
    uninformed: u32,
    /// The owners that were uninformed at some time. They have accepted the timestamp, so they help to order the write.
    uncounted: u32,
    /// Whether an owner's resolver has let a value win over this delete.
    is_overruled: bool,
}

/// What the coordinator must do after a node has answered a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteStep {
    /// Wait for more answers.
    Wait,
    /// The owner has a later timestamp, but this write's timestamp is already final. Resend the write, and tell the
    /// owner to merge it anyway.
    Merge,
    /// A node reported a later timestamp. Retry the write with a greater timestamp.
    Retimestamp {
        /// The retried write must have a timestamp greater than this.
        above: Hlc,
    },
    /// The answering node is in a later epoch. Retry the write when the coordinator has reached that epoch.
    AwaitEpoch { epoch: Epoch },
    /// Send this reply to the client.
    Done(Reply),
}

impl WriteOp {
    /// Creates the state for `write`, which serves `request`.
    #[must_use]
    pub fn new(write: Write, request: &Request, replicas: ReplicaSet, policy: Policy) -> Self {
        let mut op = Self {
            stage: WriteStage::first(&write.version),
            began: write.version.epoch,
            write,
            apply: None,
            claim: Hlc::ZERO,
            until_ms: if let Turn::First { until_ms, .. } = request.turn { Some(until_ms) } else { None },
            expected: ExpectedAnswer::of(request, policy),
            skipped: 0,
            owners: Nodes::new(),
            policy,
            sloppy: request.sloppy,
            options: QuorumOptions::of(request),
            ring_digest: RingDigest::default(),
            owner_sets: [0; 2],
            home_sets: [0; 2],
            tally: Tally::new(0, 0),
            ordering: [0; 2],
            stale_answers: 0,
            refusals: BTreeSet::new(),
            refused_permanently: 0,
            fallbacks: Vec::new(),
            spread: Spread::default(),
            owners_overdue: false,
            plugin_reply: None,
            plugin_answer: None,
            uninformed: 0,
            uncounted: 0,
            is_overruled: false,
        };
        op.set_replicas(replicas);
        op
    }

    /// The write that an owner gets while the client waits.
    #[must_use]
    pub fn for_owner(&self) -> Write {
        let write = self.write.clone();
        if write.is_repeat() || !self.is_ordered() { write } else { Write { origin: WriteOrigin::Ordered, ..write } }
    }

    /// The write that an owner gets after the reply. An owner with a later timestamp must not refuse it, because that
    /// refusal serves only to order a write after those that were acknowledged before it began.
    #[must_use]
    pub fn as_repair(&self) -> Write {
        Write { origin: WriteOrigin::Repair, ..self.write.clone() }
    }

    /// Sets the write's owners and fallback nodes, and resets the count of acknowledgements.
    fn set_replicas(&mut self, replicas: ReplicaSet) {
        self.tally = replicas.tally().spread(replicas.spread);
        let ReplicaSet { owners, owner_sets, ordering, home_sets, spread, fallbacks, .. } = replicas;
        let fallback = |(node, zone)| Fallback::unused(node, zone);
        self.fallbacks = fallbacks.into_iter().filter(|(node, _)| !owners.contains(node)).map(fallback).collect();
        self.fallbacks.truncate(FALLBACKS_MAX);
        self.tally.set_spare(self.fallbacks.len());
        self.owners = owners;
        self.owner_sets = owner_sets;
        self.home_sets = home_sets;
        self.spread = spread;
        self.ordering = ordering;
        self.stale_answers = 0;
        (self.uninformed, self.uncounted) = (0, 0);
        self.is_overruled = false;
    }

    /// Whether the write's timestamp is final. Raising it on a retry could then overwrite a newer write.
    ///
    /// It is final once a majority of the owners, and at least N - W + 1, have stored the write. They overlap every
    /// write quorum, so no write that was acknowledged earlier can have a higher timestamp.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        self.stage == WriteStage::Ordered
    }

    /// Makes this retry resend the `version` of an earlier attempt. `ordered` means that its timestamp is final.
    pub fn resume(&mut self, version: Version, ordered: bool) {
        self.stage = if ordered { WriteStage::Ordered } else { WriteStage::first(&version) };
        self.write.version = version;
    }

    /// Marks the counters that this write's dot skipped as superseded, so that the causal context has no gap. For
    /// example, counter 9 with `skipped` = 3 marks 6 to 8, which no live version uses.
    pub fn supersede_skipped(&mut self, skipped: u64) {
        self.skipped = skipped;
        self.write.superseded.add_preceding(self.write.version.dot, skipped);
    }

    /// Moves this write to the stage in which the coordinator stores it locally to get its dot (unique version id).
    pub fn start_allocating_dot(&mut self) {
        self.stage = WriteStage::AllocatingDot;
    }

    /// Whether the coordinator is storing the write locally, which gives the write its dot (unique version id).
    #[must_use]
    pub fn is_allocating_dot(&self) -> bool {
        self.stage == WriteStage::AllocatingDot
    }

    /// The bytes that this write holds in memory: its key, its values and its causal context.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let seen_bytes = |apply: &Apply| apply.seen.iter().map(Version::value_bytes).sum();
        let value_bytes = self.apply.as_ref().map_or(self.write.version.value_bytes(), seen_bytes);
        self.write.key.partition_key.len() + self.write.key.sort_key.len() + value_bytes + self.write.superseded.bytes()
    }

    /// Whether `replicas` names the same owners as the replica set to which this write is being sent. For a moving
    /// partition, the two must also agree on which owners are old and which are new.
    #[must_use]
    pub fn is_for(&self, replicas: &ReplicaSet) -> bool {
        self.owners == replicas.owners && self.owner_sets == replicas.owner_sets
    }

    /// Whether the version still lacks its dot, because the coordinator has not stored it locally yet.
    #[must_use]
    pub fn lacks_dot(&self) -> bool {
        matches!(self.stage, WriteStage::NeedsDot | WriteStage::AllocatingDot)
    }

    /// Returns the dot, timestamp and expiry that a retry of this write must reuse. If an earlier attempt already
    /// applied the write's CRDT operation, the returned dot is that attempt's dot.
    #[must_use]
    pub fn identity(&self) -> WriteIdentity {
        let identity = WriteIdentity { skipped: self.skipped, ..WriteIdentity::of(&self.write.version) };
        match self.apply {
            Some(Apply { action: ApplyAction::Rewrite(dot), .. }) if self.lacks_dot() => {
                WriteIdentity { dot, ..identity }
            }
            _ => identity,
        }
    }

    /// Whether an earlier attempt has already applied this CRDT operation. If so, a failure of this attempt must not
    /// tell the client that nothing was written.
    #[must_use]
    pub fn is_already_applied(&self) -> bool {
        matches!(self.apply, Some(Apply { action: ApplyAction::Rewrite(_), .. }))
    }

    /// The owners that have not answered the current attempt.
    pub fn unanswered(&self) -> impl Iterator<Item = NodeId> + '_ {
        let open = |(i, node): (usize, &NodeId)| (!self.tally.answered(i)).then_some(*node);
        self.owners.iter().enumerate().filter_map(open)
    }

    /// The owners that count towards the quorum, and have not answered the current attempt.
    pub fn awaited(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_awaited = |i: usize| self.tally.counts(i) && !self.tally.answered(i);
        self.owners.iter().enumerate().filter(move |(i, _)| is_awaited(*i)).map(|(_, node)| *node)
    }

    /// The owners that get a write for all regions only once its timestamp is final. Otherwise their answers could
    /// raise the timestamp of a version that clients at home have read and replaced.
    #[must_use]
    pub fn deferred_owners(&self) -> &[NodeId] {
        match self.home_sets {
            [old, next] if old != 0 && !self.policy.kind.is_causal() && !self.is_ordered() => {
                &self.owners[(old | next).count_ones() as usize..]
            }
            _ => &[],
        }
    }

    /// The owners in other regions, which get the write after the reply.
    #[must_use]
    pub fn remote_owners(&self) -> &[NodeId] {
        &self.owners[usize::from(self.tally.owners())..]
    }

    /// Returns the owners that need a hint. An owner needs none if it has acknowledged, if it has refused permanently,
    /// or if a fallback node already has a hint for it.
    pub fn owners_needing_hints(&self) -> impl Iterator<Item = NodeId> + '_ {
        let needs_no_hint = |i| self.tally.acked(i) || self.tally.hinted(i) || self.refused_permanently & 1 << i != 0;
        self.owners.iter().enumerate().filter(move |(i, _)| !needs_no_hint(*i)).map(|(_, node)| *node)
    }

    /// Counts the owners and fallback nodes that have confirmed storing this write or a write that supersedes it.
    #[must_use]
    pub fn holders(&self) -> u8 {
        self.tally.acks() + self.tally.hints()
    }

    /// Handles an answer that arrives after the reply to the client. Returns true if the owner rejected the timestamp
    /// or epoch as stale. The caller must then resend the write as a repair, which skips those checks.
    pub fn answered_late(&mut self, owner: NodeId, outcome: &WriteOutcome) -> bool {
        matches!(
            self.answered(owner, outcome),
            WriteStep::Merge | WriteStep::Retimestamp { .. } | WriteStep::AwaitEpoch { .. }
        )
    }

    /// Handles the answer of an owner or a fallback node to the current attempt, and returns the next step.
    pub fn answered(&mut self, node: NodeId, outcome: &WriteOutcome) -> WriteStep {
        if self.stage == WriteStage::AllocatingDot && node == self.write.version.dot.node {
            self.stage = WriteStage::NeedsDot;
        }
        let Some(i) = self.owners.iter().position(|o| *o == node) else { return self.fallback_answered(node, outcome) };
        match outcome {
            WriteOutcome::Stored | WriteOutcome::StoredUnseen => self.count_stored(i, KnownDelete::default()),
            WriteOutcome::StoredAfter(delete) => self.count_stored(i, *delete),
            WriteOutcome::Overruled => {
                self.is_overruled = true;
                self.tally.ack(i);
            }
            WriteOutcome::DotAllocated { dot: Allocated { counter, skipped }, .. } => {
                self.write.version.dot.counter = *counter;
                self.stage = WriteStage::Replicating;
                self.supersede_skipped(*skipped);
                self.tally.ack(i);
            }
            WriteOutcome::Applied { version, superseded, reply, answer } => {
                self.write.version = Version::clone(version);
                self.stage = WriteStage::Replicating;
                self.write.superseded = superseded.clone();
                self.plugin_reply = reply.clone();
                self.plugin_answer = answer.clone();
                self.apply = None;
                self.tally.ack(i);
            }
            WriteOutcome::DedupAnswer(_) | WriteOutcome::DedupUnknown { .. } => {}
            WriteOutcome::NotApplied(_) if self.is_already_applied() => {
                return WriteStep::Done(Err(self.quorum_lost()));
            }
            // This node lacks the memory or a free instance to run the CRDT plugin. Report that it is busy, because
            // another owner may be able to coordinate the write.
            WriteOutcome::NotApplied(TypeError::NoSpace(_)) => {
                return WriteStep::Done(Err(self.no_dot_error(Refused::Busy)));
            }
            WriteOutcome::NotApplied(error) => return WriteStep::Done(Err(error.clone().into())),
            WriteOutcome::HasValue(current) => {
                return WriteStep::Done(Err(OpError::ConditionFailed { current: Some(current.clone()) }));
            }
            WriteOutcome::Refused(refused) if self.lacks_dot() => {
                self.refusals.insert(*refused);
                return WriteStep::Done(Err(self.no_dot_error(*refused)));
            }
            WriteOutcome::StaleTimestamp { .. } if self.should_merge() => return WriteStep::Merge,
            // This write must be ordered after all acknowledged writes, but the owner has a later timestamp. So retry
            // with a higher one, instead of counting the answer as an acknowledgement.
            WriteOutcome::StaleTimestamp { latest } => return WriteStep::Retimestamp { above: *latest },
            WriteOutcome::StaleEpoch { current } => return WriteStep::AwaitEpoch { epoch: *current },
            WriteOutcome::Refused(refused) => {
                self.tally.refuse(i);
                self.refused_permanently |= u32::from(!refused.is_transient()) << i;
                self.refusals.insert(*refused);
            }
        }
        // The timestamp is final once a majority of the owners, and at least N - W + 1, have acknowledged. Causal
        // keyspaces don't order writes by timestamp, so they skip this.
        let stored = self.tally.with_acks(self.uncounted);
        let at_home = match self.home_sets {
            [0, 0] => stored,
            sets => stored.joint(sets, self.ordering).spread(Spread::default()),
        };
        if !self.policy.kind.is_causal() && at_home.acked_by(self.ordering) {
            self.stage = WriteStage::Ordered;
        }
        self.next_step()
    }

    /// Counts an owner that has stored the write, and knows the deletes up to `delete`.
    ///
    /// An owner that has missed a delete may have let the deleted value win over a put. So only the owners with the
    /// latest cutoff count. A write quorum includes one that knows the latest acknowledged delete.
    fn count_stored(&mut self, owner: usize, delete: KnownDelete) {
        let carried = KnownDelete::of(&self.write.version);
        if delete > carried {
            delete.add_to(&mut self.write.version);
            let acks = self.tally.take_acks();
            self.uninformed |= acks & !(1 << owner);
            self.uncounted |= acks;
        } else if delete < carried && !self.policy.kind.is_causal() {
            self.uninformed |= u32::from(!self.tally.acked(owner)) << owner;
            self.uncounted |= 1 << owner;
            return;
        }
        self.tally.ack(owner);
    }

    /// Returns the owners that must get the put again, because it now carries a cutoff that they have lacked.
    pub fn take_uninformed(&mut self) -> Nodes {
        let uninformed = core::mem::take(&mut self.uninformed);
        let owners = self.owners.iter().enumerate().filter(|(i, _)| uninformed & 1 << i != 0);
        owners.map(|(_, owner)| *owner).collect()
    }

    /// Counts a "stale timestamp" answer. Returns true if the timestamp is final, so the owner should be asked to merge
    /// the write anyway. Tombstone GC can make it refuse again, hence the limit [`MERGES_MAX`].
    fn should_merge(&mut self) -> bool {
        self.stale_answers = self.stale_answers.saturating_add(1);
        self.is_ordered() && self.stale_answers <= MERGES_MAX
    }

    fn next_step(&self) -> WriteStep {
        match self.tally.verdict() {
            Verdict::Pending => WriteStep::Wait,
            Verdict::Won => WriteStep::Done(Ok(self.answer())),
            Verdict::Lost => WriteStep::Done(Err(self.quorum_lost())),
        }
    }

    /// Starts a new attempt of the write, which sends `version` to the key's current owners. Answers to the previous
    /// attempt no longer count.
    pub fn restart(&mut self, version: Version, replicas: ReplicaSet) {
        let is_final = version.is_touched();
        self.resume(version, is_final);
        self.set_replicas(replicas);
        self.refusals.clear();
        self.refused_permanently = 0;
    }
}

#[cfg(test)]
mod tests;
