//! Copies a machine's disk, and later starts a process on that copy: in place of the node, or as a clone beside it.
//!
//! The process asks every peer that it can reach, as a real node does before it starts. Some are far away. Without
//! a mark keeper among them no store can tell, so the simulator then leaves the copy off.

use crate::excuse::Excuse;
use crate::mocks::machine::Machine;
use crate::mutation::Mutation;
use crate::rng::Rng;
use crate::world::World;
use mks_logic::cluster::{DiskMark, KEEPER_WAIT_MS};
use mks_logic::model::id::NodeId;

/// The round trip of the longest supported link, and how many of them a first call takes.
const ROUND_TRIP_MS_MAX: u64 = 500;
const FIRST_CALL_ROUND_TRIPS: u64 = 4;

impl World {
    /// Lets `by` remember the disk mark in a frame of `from`.
    pub(crate) fn observe_mark(&mut self, from: NodeId, by: NodeId, mark: DiskMark) {
        let Machine { state, marks, .. } = self.machine(by);
        marks.keeper.observe(state, from, mark);
        if state.members.get(&from).is_some_and(|member| member.boot_id == mark.boot_id) {
            // A frame with a later mark may have overtaken this one.
            let heard = marks.heard.entry(from).or_default();
            *heard = mark.batches.max(*heard);
        }
    }

    /// Records the start of a process on the machine's own disk. No peer may refuse it, reachable or not.
    pub(crate) fn show_disk(&mut self, id: NodeId) {
        let Machine { boot_id, disk, marks, .. } = self.machine(id);
        marks.history = marks.history.next(id.0.into(), *boot_id, disk.fsyncs());
        let history = &self.sim.machine(id).marks.history;
        if let Some(peer) = self.sim.machines.iter().find(|peer| peer.marks.keeper.is_old_copy(id, history)) {
            self.violate("mark-keepers", format!("{} refuses the true disk of {id}", peer.id));
        }
    }

    /// Copies the disk of a machine, or starts the copy that it has. An odd `number` lets the original keep running.
    pub(crate) fn old_disk(&mut self, id: NodeId, lasts: u64, number: u64) {
        let Machine { disk, marks, .. } = self.machine(id);
        let Some((copy, history)) = marks.copy.take() else {
            marks.copy = Some((disk.copy(), marks.history.clone()));
            return;
        };
        let is_clone = !number.is_multiple_of(2);
        if !is_clone {
            self.crash(id, false, lasts);
        }
        let shown = history.next(id.0.into(), number.into(), copy.fsyncs());
        let is_hasty = self.sim.plan.mutation == Some(Mutation::SlowKeeperSkipped);
        let wait_ms = if is_hasty { 700 } else { KEEPER_WAIT_MS };
        let mut has_keeper = false;
        let mut is_refused = false;
        for peer in self.reachable_peers(id) {
            let Machine { state, marks, .. } = self.sim.machine(peer);
            // A mark keeper forgets a node that has left. The epoch log refuses every directory of such a node.
            if !state.members.contains_key(&id) {
                continue;
            }
            has_keeper |= marks.heard.get(&id).is_some_and(|fsyncs| *fsyncs > copy.fsyncs());
            let round_trip_ms = Rng::new(self.sim.plan.seed ^ number, peer.0).below(ROUND_TRIP_MS_MAX + 1);
            is_refused |= FIRST_CALL_ROUND_TRIPS * round_trip_ms <= wait_ms && marks.keeper.is_old_copy(id, &shown);
        }
        self.sim.excuses(Excuse::NoKeeper, !has_keeper);
        self.count_for("mark-keepers");
        if has_keeper != is_refused {
            self.violate(
                "mark-keepers",
                format!("a copy of {id} has a keeper: {has_keeper}, is refused: {is_refused}"),
            );
        }
        if is_refused && !is_clone && self.sim.plan.mutation == Some(Mutation::OldDiskServes) {
            self.machine(id).disk.roll_back_to(&copy);
        }
    }

    fn reachable_peers(&mut self, id: NodeId) -> Vec<NodeId> {
        let runs = |machine: &&Machine| machine.node.is_some() && machine.paused_until <= self.sim.now_us;
        let mut peers: Vec<NodeId> = self.sim.machines.iter().filter(runs).map(|machine| machine.id).collect();
        peers.retain(|peer| *peer != id && self.net.stream(id, *peer).cuts + self.net.stream(*peer, id).cuts == 0);
        peers
    }
}
