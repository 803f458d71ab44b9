//! The state of a run that invariants can inspect.

pub mod expiry;
pub mod coverage;
mod regions;
mod writes;

use crate::fault::{IllNode, Illness};
use crate::history::History;
use crate::history::backups::Backup;
use crate::mocks::log::Log;
use crate::mocks::machine::Machine;
use crate::mutation::Mutation;
use crate::plan::{PARTITION_BITS, Plan};
use crate::rng::Rng;
use coverage::Tally;
use expiry::ClockErrors;
use mks_logic::cluster::{Loss, MemberState, State};
use mks_logic::model::holds::Holds;
use mks_logic::model::id::{Epoch, Key, KeyspaceId, NodeId, PartitionId, RegionId};
use mks_logic::model::time::{Clocks, Hlc};
use mks_logic::node::Node;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The phase of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Clients send requests while faults are injected.
    Safety,
    /// Faults have ended, and the cluster recovers.
    Recovery,
    /// The final phase of a run: the cluster has recovered, and all requests must succeed.
    Liveness,
}

/// The state of a run that invariants can inspect.
#[derive(Debug)]
pub struct SimState {
    /// The simulator's global clock, which has no skew or drift, in microseconds.
    pub now_us: u64,
    pub plan: Plan,
    pub phase: Phase,
    /// The simulated servers, indexed by node id minus 1.
    pub machines: Vec<Machine>,
    /// The simulated epoch log.
    pub log: Log,
    /// The cluster state at the start of the run.
    pub initial_state: Arc<State>,
    /// All keys that the workload uses.
    pub keys: Vec<Key>,
    pub history: History,
    /// The complete backups, oldest first.
    pub backups: Vec<Backup>,
    /// The number of requests without a reply at the end of the run.
    pub waiting: usize,
    /// The number of watching clients that failed to catch up within the time limit after the faults ended.
    pub watchers_behind: usize,
    /// Whether a member has been declared dead in this run. The data on that member's disk counts as lost.
    pub node_lost: bool,
    /// The machines that had followed the epoch log when its majority was lost.
    pub unusable: BTreeSet<NodeId>,
    /// Whether two machines have rebuilt their stores at the same time.
    pub has_damaged_two: bool,
    /// The latest loss that the cluster has recorded for each keyspace.
    pub losses: BTreeMap<KeyspaceId, Loss>,
    /// After a region was lost: the other regions that had the keyspaces then.
    pub survivors: Option<Vec<RegionId>>,
    /// Whether each region must have all acknowledged writes by now.
    pub have_regions_converged: bool,
    /// Whether at least two machines have ever had a wall clock far ahead in this run. Never reset, because some nodes
    /// may not notice when the clocks are corrected.
    pub many_ahead: bool,
    /// The lowest write quorum W that any of the workload's keyspaces has had in this run.
    pub w_min: u8,
    /// The total idle time that the simulator jumped over. The global clock `now_us` includes this time.
    pub skipped_us: u64,
    /// For each key, the latest timestamp that tombstone GC has purged.
    pub purged: BTreeMap<Key, Hlc>,
    /// The run does not end until tombstone GC has reached this epoch in every partition.
    pub gc_goal: Option<Epoch>,
    pub ill: Option<IllNode>,
    pub clock_errors: ClockErrors,
    /// The time at which faults ended; `u64::MAX` until then.
    pub healed_us: u64,
    /// The start time of the run's final check, or `u64::MAX` before it starts. The check reads every key through every
    /// node.
    pub final_reads_us: u64,
    pub tally: Tally,
}

impl SimState {
    /// The owners of a key in the latest cluster state. While the key's partition moves between nodes, the result has
    /// both the old and the new owners.
    #[must_use]
    pub fn owners(&self, key: &Key) -> Vec<NodeId> {
        let state = &self.log.state;
        state.owners_of(key.place(state.partition_bits).partition, key.keyspace).all().into_vec()
    }

    /// Checks that all owners of each of `keys` store the same record.
    pub(crate) fn check_owners_are_equal(&self, keys: &[Key]) -> Result<(), String> {
        for key in keys {
            let (owners, engine_key) = (self.owners(key), key.engine_key(PARTITION_BITS));
            let records: Vec<_> = owners.iter().map(|owner| self.machine(*owner).disk.record(&engine_key)).collect();
            // One owner may have purged what another one is about to.
            let now_ms = self.plan.start_ms + self.now_us / 1_000;
            let is_absent = records.iter().all(|record| record.is_absent(now_ms));
            let is_being_purged = is_absent && self.purged.contains_key(key);
            if !is_being_purged && records.windows(2).any(|pair| pair[0].digest() != pair[1].digest()) {
                return Err(format!("the owners {owners:?} of {key:?} hold {records:?}"));
            }
        }
        Ok(())
    }

    /// What transactions keep in the latest version of `key` on any of its owners.
    pub(crate) fn latest_holds(&self, key: &Key) -> Holds {
        let stored = |owner| self.machine(owner).disk.record(&key.engine_key(PARTITION_BITS)).into_versions();
        let latest = self.owners(key).into_iter().flat_map(stored).max_by_key(|version| version.written);
        latest.map(|version| version.holds().clone()).unwrap_or_default()
    }

    /// A key that has an intent or a note.
    pub(crate) fn unsettled_key(&self) -> Option<(&Key, Holds)> {
        let keys = self.keys.iter().filter(|_| self.plan.has_transactions());
        keys.map(|key| (key, self.latest_holds(key))).find(|(_, holds)| holds.is_unsettled())
    }

    /// Whether a machine may still join the cluster.
    pub(crate) fn is_unused(&self, node: NodeId) -> bool {
        let state = &self.log.state;
        !state.members.contains_key(&node) && !state.removed.contains_key(&node) && !self.unusable.contains(&node)
    }

    /// The illness that `node` has now.
    #[must_use]
    pub fn illness_of(&self, node: NodeId) -> Option<Illness> {
        self.ill.filter(|ill| ill.node == node && self.now_us < ill.until_us).map(|ill| ill.illness)
    }

    /// The nodes to which clients send requests. A frozen one would soon hold up all clients.
    #[must_use]
    pub fn serving(&self) -> Vec<NodeId> {
        let running = self.machines.iter().filter(|machine| machine.node.is_some()).map(|machine| machine.id);
        running.filter(|node| self.illness_of(*node) != Some(Illness::Frozen)).collect()
    }

    /// Whether a purged tombstone supersedes the write with timestamp `written`. `key` is an index into `keys`.
    #[must_use]
    pub fn is_purged(&self, key: usize, written: Hlc) -> bool {
        self.purged.get(&self.keys[key]).is_some_and(|purged| written <= *purged)
    }

    /// The machines that are in service, including crashed machines that will restart.
    pub fn present(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| !machine.gone)
    }

    /// Picks a running node.
    pub(crate) fn any_running(&self, rng: &mut Rng) -> Option<NodeId> {
        let running = self.present().filter(|machine| machine.node.is_some());
        let nodes: Vec<NodeId> = running.map(|machine| machine.id).collect();
        (!nodes.is_empty()).then(|| rng.pick(&nodes))
    }

    /// Checks that all requested membership changes and all partition moves are complete on every node.
    ///
    /// The error describes the pending membership change, or the node that has not finished its partition moves.
    pub fn check_stable(&self) -> Result<(), String> {
        let state = &self.log.state;
        if state.change.is_some() || state.has_pending_requests() || !state.wanted.is_empty() {
            return Err(format!(
                "{:?} is in progress, of {} requested changes {} are complete, and {:?} is wanted",
                state.change, state.requested_changes, state.planned_changes, state.wanted
            ));
        }
        if let Some((node, member)) = state.members.iter().find(|(_, member)| member.state == MemberState::Leaving) {
            return Err(format!("{node} is still {}", member.state.name()));
        }
        if let Some(machine) = self.present().find(|machine| machine.is_rebuilding(state)) {
            return Err(format!("{} still rebuilds: {:?}", machine.id, machine.node.as_ref().map(Node::moves)));
        }
        if let Some(region) = state.regions.list.iter().find(|region| region.is_leaving) {
            return Err(format!("{region:?} is still there"));
        }
        if let Some(machine) = self.present().find(|machine| state.removed.contains_key(&machine.id)) {
            return Err(format!("{} has not applied its own removal", machine.id));
        }
        for machine in self.present() {
            let moves = machine.node.as_ref().map(Node::moves).unwrap_or_default();
            // Check that the node has applied all membership changes. Count the changes instead of comparing epoch log
            // indexes, which unrelated entries keep raising.
            let behind = (machine.state.changes, machine.state.change.is_some()) != (state.changes, false);
            if behind || !moves.is_empty() {
                return Err(format!("{} still moves {moves:?}", machine.id));
            }
        }
        Ok(())
    }

    #[must_use]
    pub fn machine(&self, id: NodeId) -> &Machine {
        &self.machines[id.0 as usize - 1]
    }

    /// The hybrid logical clock and the wall clock that `node` attaches to an outgoing message.
    pub(crate) fn clocks(&self, node: &Node, wall_ms: u64) -> Clocks {
        let hybrid = node.clock().max(Hlc::from_ms(wall_ms));
        if self.plan.mutation == Some(Mutation::NoWallClock) { hybrid.into() } else { Clocks { hybrid, wall_ms } }
    }

    /// Returns each keyspace's replication factor, for anti-entropy. With the injected bug `UngroupedDigests`, returns
    /// the initial factors instead of the current ones.
    pub(crate) fn copies_known(&self, state: &State) -> Vec<(KeyspaceId, u8)> {
        let state = if self.plan.mutation == Some(Mutation::UngroupedDigests) { &self.initial_state } else { state };
        state.all_copies_max().collect()
    }

    /// Describes the work that tombstone GC has left before the run can end. Returns `None` if no work remains.
    #[must_use]
    pub fn pending_gc(&self) -> Option<String> {
        let state = &self.log.state;
        let goal = self.gc_goal?;
        let mut partitions = (0..1 << PARTITION_BITS).map(PartitionId);
        if let Some(partition) = partitions.find(|partition| state.watermark(*partition).epoch < goal) {
            let watermark = state.watermark(partition);
            let closed = state.closed();
            let waits = state.awaits(partition);
            let nodes = self.present().map(|machine| (machine.id, machine.node.as_ref().map(Node::gc_progress)));
            let nodes: Vec<_> = nodes.collect();
            return Some(format!(
                "{partition} has the watermark {watermark:?}, below {goal}; {closed:?} is closed, awaiting {waits:?}: \
                 {nodes:?}"
            ));
        }
        let busy = |node: &Node| {
            let progress = node.gc_progress();
            progress.confirming + progress.purging > 0 || progress.undrained.is_some()
        };
        let late =
            |machine: &&Machine| machine.applied < self.log.entries.len() || machine.node.as_ref().is_none_or(busy);
        let late = self.present().find(late)?;
        Some(format!("{} is not done: {:?}", late.id, late.node.as_ref().map(Node::gc_progress)))
    }
}
