//! Deliberate bugs, which prove that the invariants detect errors (mutation testing).
//!
//! The simulator injects a bug by changing the inputs and effects of nodes, so the product code contains none of them.

use crate::log::KEYSPACE;
use crate::sim_state::SimState;
use crate::world::World;
use bytes::Bytes;
use mks_logic::cluster::ring::Ring;
use mks_logic::cluster::{Copies, State};
use mks_logic::index::digest::{Digests, difference};
use mks_logic::index::metadata::{RecordMeta, Row};
use mks_logic::model::context::Context;
use mks_logic::model::id::{KeyspaceId, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::port::{Durability, Merged, Store};
use mks_logic::protocol::job::{ApplyAction, JobId, PluginInput, PluginJob, PluginOutput, WriteJob};
use std::collections::BTreeMap;
use std::sync::Arc;

macro_rules! mutations {
    ($($(#[$doc:meta])* $mutation:ident, $name:literal;)*) => {
        /// A deliberate bug that some invariant must catch.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Mutation { $($(#[$doc])* $mutation,)* }

        impl Mutation {
            pub const ALL: &'static [Self] = &[$(Self::$mutation,)*];

            /// The name for `--mutation`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$mutation => $name,)* }
            }
        }
    };
}

mutations! {
    /// An owner acknowledges a write before its disk has committed the write.
    AckBeforeCommit, "ack-before-commit";
    /// The coordinator counts a refusal as an acknowledgement.
    RefusalAsAck, "refusal-as-ack";
    /// Client writes lose their `fresh` flag, so replicas never refuse a stale timestamp.
    NoFreshMark, "no-fresh-mark";
    /// Writes lose their `ordered` flag. A write that a majority has stored is then refused as stale and gets a new
    /// timestamp.
    OrderForgotten, "order-forgotten";
    /// A restarted node keeps its incarnation, and counts its dots from 1 again.
    SameIncarnation, "same-incarnation";
    /// The coordinator counts one owner's acknowledgement twice.
    AckTwice, "ack-twice";
    /// Owners accept writes of any epoch.
    AnyEpoch, "any-epoch";
    /// Reads use a quorum that is too small by one.
    ReadQuorumShort, "read-quorum-short";
    /// Writes use a quorum that is too small by one.
    WriteQuorumShort, "write-quorum-short";
    /// The metadata cache survives a power cut.
    StaleMetadata, "stale-metadata";
    /// An fsync reports success but persists nothing.
    NoSync, "no-sync";
    /// One node's resolver keeps the earliest write instead of the latest.
    WrongWinner, "wrong-winner";
    /// One node skips entries of the epoch log.
    LogGap, "log-gap";
    /// One node computes a different ring than the other nodes in the same epoch.
    ForkedTable, "forked-table";
    /// A node sends each reply twice.
    ReplyTwice, "reply-twice";
    /// Ticks come late, so nodes miss deadlines.
    LateTick, "late-tick";
    /// A replicated write loses the set of dots that it supersedes.
    WriteWithoutContext, "write-without-context";
    /// A context keeps only the highest counter of each coordinator, so it covers writes that the client never saw.
    PlainMaximum, "plain-maximum";
    /// A coordinator replicates a write with the dot of the previous write.
    OldName, "old-name";
    /// The scrub checks no records.
    NoScrub, "no-scrub";
    /// Hints count towards W although the client did not request a sloppy quorum.
    HintsCount, "hints-count";
    /// A hint that counts towards W is not synced, so a power cut loses it.
    HintNotSynced, "hint-not-synced";
    /// A node acknowledges a hint without storing it.
    HintNotKept, "hint-not-kept";
    /// A restarted node does not load its stored hints.
    HintsForgotten, "hints-forgotten";
    /// A hint is deleted before its owner has acknowledged it.
    HintDroppedEarly, "hint-dropped-early";
    /// While a partition moves, one quorum of the union of the old and the new owners is enough.
    UnionQuorum, "union-quorum";
    /// A new owner reports that it has a partition before it has fetched the partition.
    CutoverBeforeSync, "cutover-before-sync";
    /// An anti-entropy session counts for a move although the old owner has not reached the epoch of the move.
    DeadSession, "dead-session";
    /// An owner applies a data type operation twice.
    ApplyTwice, "apply-twice";
    /// A data type operation uses only the state that the coordinator read, and overwrites the state on the
    /// coordinator's disk.
    ApplyBlind, "apply-blind";
    /// A data type operation uses only the state on the coordinator's disk, and ignores the other owners.
    ApplyUnread, "apply-unread";
    /// The retry of a data type operation applies the operation again.
    ApplyAgain, "apply-again";
    /// Owners store no receipts of operations.
    NoReceipts, "no-receipts";
    /// A view of a data type uses only the first sibling.
    ViewUnjoined, "view-unjoined";
    /// A resolver that merges on reads receives only the first sibling.
    MergeOne, "merge-one";
    /// If the resolver fails during a read, the client gets an empty value.
    MergeNothing, "merge-nothing";
    /// A node keeps the data of a partition that it no longer owns.
    NothingDropped, "nothing-dropped";
    /// A node keeps the data of dropped keyspaces.
    DroppedKept, "dropped-kept";
    /// The name of a dropped keyspace is used again before all members have applied the drop.
    NameFreedEarly, "name-freed-early";
    /// An owner purges the tombstones of a closed epoch before all owners have confirmed the partition.
    PurgeEarly, "purge-early";
    /// A node reports an epoch as drained while it still has hints of that epoch.
    DrainedWithHints, "drained-with-hints";
    /// An owner confirms a partition for tombstone GC without comparing it.
    ConfirmUnseen, "confirm-unseen";
    /// Owners accept late copies of writes from closed epochs.
    ClosedTaken, "closed-taken";
    /// A node reports that it has deleted its moved partitions while it still stores them.
    RidEarly, "rid-early";
    /// A purge checks only the epoch of a tombstone against the GC watermark, and ignores the timestamp.
    EpochAlone, "epoch-alone";
    /// A new replication factor takes effect when the change begins. Quorums count only the new owners, which fetch no
    /// data.
    CopiesAtOnce, "copies-at-once";
    /// A node keeps grouping its digests and record lists by the initial replication factor of each keyspace.
    UngroupedDigests, "ungrouped-digests";
    /// The versions that a write replaces stay in the digests.
    NothingSubtracted, "nothing-subtracted";
    /// Frames omit the sender's wall clock, so nodes check each other's time by the hybrid clock.
    NoWallClock, "no-wall-clock";
    /// A node trusts the wall clock of every peer.
    AnyClock, "any-clock";
    /// An owner gives each received write a timestamp from its own clock, so joined values differ between owners.
    JoinNewTimestamp, "join-new-timestamp";
    /// The leader raises the level without checking the releases of the members.
    LevelUnasked, "level-unasked";
    /// A truncated page counts as the whole range.
    RangeShort, "range-short";
    /// Owners omit tombstones from their pages, so stale owners resurrect deleted keys.
    RangeNoTombstones, "range-no-tombstones";
    /// Owners report that their page matches the coordinator's page, without comparing the digests.
    RangeNoDigests, "range-no-digests";
    /// A scan skips some buckets.
    ScanSkipsBucket, "scan-skips-bucket";
    /// A node that does not own a partition answers a scan from its own disk.
    ScanOldOwner, "scan-old-owner";
    /// The cursor of a watcher passes an entry of the change log that it has not received.
    FollowSkips, "follow-skips";
    /// A watcher treats epochs above the GC watermark as complete.
    SinceEarly, "since-early";
    /// A watcher keeps its keys although tombstones that it has not seen were purged.
    PurgedUnseen, "purged-unseen";
    /// A resume token covers changes that were lost with the connection before they reached the client.
    TokenAhead, "token-ahead";
    /// A session token does not list the writes of its client.
    SessionForgets, "session-forgets";
    /// A read of a session keeps waiting for a key whose tombstone was purged.
    SessionWaitsForPurged, "session-waits-for-purged";
    /// A node keeps the grants that a role had when the node first saw it.
    GrantsCached, "grants-cached";
    /// A node ignores the revocation of certificates.
    RevokedKeyAccepted, "revoked-key-accepted";
}

impl SimState {
    /// The replication factor of each keyspace, by which a node in `state` groups its digests.
    pub(crate) fn copies_known(&self, state: &State) -> Vec<(KeyspaceId, u8)> {
        let state = if self.plan.mutation == Some(Mutation::UngroupedDigests) { &self.initial_state } else { state };
        state.all_copies_max().collect()
    }
}

impl World {
    /// Applies the deliberate bugs that change the input of a plugin call.
    pub(crate) fn mutate_plugin_input(&self, job: &mut PluginJob) {
        match (&mut job.input, self.sim.plan.mutation) {
            (PluginInput::View { states, .. }, Some(Mutation::ViewUnjoined)) => states.truncate(1),
            (PluginInput::Merge(siblings), Some(Mutation::MergeOne)) => siblings.values.truncate(1),
            _ => {}
        }
    }

    /// Applies the deliberate bugs that change the output of a plugin call.
    pub(crate) fn mutate_plugin_output(&self, output: PluginOutput) -> PluginOutput {
        match (output, self.sim.plan.mutation) {
            (PluginOutput::Merge(Err(_)), Some(Mutation::MergeNothing)) => {
                PluginOutput::Merge(Ok(Merged::Value(Bytes::new())))
            }
            (output, _) => output,
        }
    }

    /// For [`Mutation::NothingSubtracted`]: returns the rows of the records that a group commit is about to change.
    pub(crate) fn rows_before(&self, id: NodeId, group: &[WriteJob]) -> BTreeMap<Vec<u8>, Vec<Row>> {
        if self.sim.plan.mutation != Some(Mutation::NothingSubtracted) {
            return BTreeMap::new();
        }
        let machine = self.sim.machine(id);
        let keys = group.iter().map(|job| job.key.engine_key(machine.state.partition_bits));
        keys.map(|key| (key.clone(), RecordMeta::of(&machine.disk.record(&key)).rows)).collect()
    }

    /// For [`Mutation::NothingSubtracted`]: adds the rows that a group commit replaced back to the digests.
    pub(crate) fn add_again(&self, id: NodeId, before: BTreeMap<Vec<u8>, Vec<Row>>) {
        if before.is_empty() {
            return;
        }
        let (machine, mut deltas) = (self.sim.machine(id), Vec::new());
        for (key, mut rows) in before {
            let after = RecordMeta::of(&machine.disk.record(&key)).rows;
            rows.retain(|row| !after.contains(row));
            difference(&key, KEYSPACE, &[], &rows, &mut deltas);
        }
        let done = machine.disk.apply(machine.digests.stage(deltas), Durability::Os);
        machine.digests.finish(done.is_ok());
    }

    /// Applies [`Mutation::CopiesAtOnce`] to the cluster state that a node receives.
    pub(crate) fn copy_at_once(&self, state: &mut Arc<State>) {
        let begun = state.change.iter().flat_map(|change| change.copies.clone()).collect::<Vec<_>>();
        if self.sim.plan.mutation != Some(Mutation::CopiesAtOnce) || begun.is_empty() {
            return;
        }
        let keyspaces = &mut Arc::make_mut(state).keyspaces;
        for (id, Copies { n, r, w }) in begun {
            if let Some(keyspace) = keyspaces.get_mut(&id) {
                (keyspace.n, keyspace.r, keyspace.w) = (n, r, w);
            }
        }
    }

    /// Applies [`Mutation::ForkedTable`] to the cluster state that node 1 receives.
    pub(crate) fn fork(&self, id: NodeId, state: &mut Arc<State>) {
        let Some(ring) = state.ring.as_ref().filter(|_| id == NodeId(1)) else { return };
        if self.sim.plan.mutation != Some(Mutation::ForkedTable) {
            return;
        }
        let mut candidates = state.candidates();
        candidates.iter_mut().for_each(|candidate| candidate.weight *= candidate.node.0 as u32);
        let other = Ring::solve(state.partition_bits, ring.width(), &candidates, None);
        Arc::make_mut(state).ring = other.ok();
    }

    /// Applies the deliberate bugs that change a write job. Most of them concern data type operations.
    pub(crate) fn mutate_write(&mut self, id: NodeId, job: &mut WriteJob) {
        let joined = self.sim.plan.workload.is_joined();
        if joined && self.sim.plan.mutation == Some(Mutation::JoinNewTimestamp) {
            let now_us = self.sim.now_us;
            job.version.written = Hlc::from_ms(self.machine(id).now(now_us).wall_ms);
        }
        // A receipt would reveal the duplicate, so these bugs drop the receipt.
        let twice = [Mutation::NoReceipts, Mutation::ApplyTwice, Mutation::ApplyAgain];
        if self.sim.plan.mutation.is_some_and(|mutation| twice.contains(&mutation)) {
            job.receipt = None;
        }
        let Some(apply) = &mut job.apply else { return };
        match self.sim.plan.mutation {
            Some(Mutation::ApplyTwice) => {
                let clock_ms = job.allocate_dot.map(|clock| clock + 1);
                // The duplicate has the same timestamp, so a fresh write would be refused as stale.
                (job.fresh, job.allocate_dot) = (false, clock_ms);
                let twin =
                    WriteJob { job: JobId(u64::MAX), allocate_dot: clock_ms.map(|clock| clock - 1), ..job.clone() };
                self.machine(id).waiting.push(twin);
            }
            Some(Mutation::ApplyBlind) => {
                let machine = self.machine(id);
                let held = machine.disk.record(&job.key.engine_key(machine.state.partition_bits));
                job.superseded.unite(&held.context());
            }
            Some(Mutation::ApplyUnread) => {
                apply.seen.clear();
                job.superseded = Context::default();
            }
            Some(Mutation::ApplyAgain) => {
                // A retry does not carry its operation, so repeat the last recorded operation.
                let done = &mut self.machine(id).operations;
                match &apply.action {
                    ApplyAction::Operate(operation) => done.push(operation.clone()),
                    ApplyAction::Dedup => {}
                    ApplyAction::Rewrite(_) => {
                        apply.action = done.last().cloned().map_or(apply.action.clone(), ApplyAction::Operate)
                    }
                }
            }
            _ => {}
        }
    }
}
