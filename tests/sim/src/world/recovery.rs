//! Destroys most machines, and lets the survivors begin a new epoch log.

use super::World;
use super::event::Event;
use crate::mutation::Mutation;
use crate::plan::MS;
use mks_logic::cluster::{LEVEL, Survivor, Survivors};
use mks_logic::model::id::{Epoch, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::port::Durability;
use std::collections::BTreeSet;
use std::sync::Arc;

impl World {
    /// Chooses at most half of the members. Of several surviving regions, each is complete: a run adds too few nodes
    /// to fill one up.
    fn choose_survivors(&self, node: NodeId, number: u64) -> BTreeSet<NodeId> {
        let (state, plan) = (&self.sim.log.state, &self.sim.plan);
        let members = || state.members.keys().copied().filter(|id| !self.sim.machine(*id).gone);
        let is_neighbor = |id: &NodeId| plan.region_of(*id) == plan.region_of(node);
        if plan.regions.is_some() && number.is_multiple_of(2) {
            return members().filter(is_neighbor).collect();
        }
        let drawn = members().filter(is_neighbor).filter(|id| *id == node || number >> (8 + id.0) & 1 == 1);
        drawn.take(members().count().div_ceil(2)).collect()
    }

    /// Loses the majority once in a run, after a part of the load.
    pub(super) fn lose_majority(&mut self, node: NodeId, number: u64) {
        let answer =
            |id| (id, Survivor { last: self.sim.machine(id).applied, hears_leader: false, level: LEVEL, lacks: None });
        let survivors = Survivors(self.choose_survivors(node, number).into_iter().map(answer).collect());
        let latest = survivors.ahead_of(0, &BTreeSet::new()).map(|id| Arc::clone(&self.sim.machine(id).state));
        let is_due = self.sim.log.recovery.is_none() && self.clients.sent > self.sim.plan.operations / 4;
        if !is_due {
            return;
        }
        let Some(base) = latest else { return };
        let clock = Hlc::from_ms(self.sim.plan.start_ms + self.sim.now_us / MS + self.sim.plan.skew_ms);
        let (mut state, entry) = survivors.recovery(&base, 2, clock);
        if state.apply(&entry).is_err() {
            return;
        }
        match self.sim.plan.mutation {
            Some(Mutation::SurvivorsUnmerged) => state.rebuilds.latest.clear(),
            Some(Mutation::EpochsReused) => state.epoch = Epoch(base.epoch.0 + 1),
            _ => {}
        }
        self.note(|| format!("LOG {entry:?} on {}", base.epoch));
        for id in Vec::from_iter(self.sim.present().map(|machine| machine.id).filter(|id| !state.has_living(*id))) {
            self.retire(id);
        }
        // The machine of a node that the survivors have never heard of can't be a spare one again.
        self.sim.unusable.extend(self.sim.machines.iter().filter(|it| it.applied > 0).map(|machine| machine.id));
        self.heap.retain(|scheduled| !matches!(scheduled.event, Event::Propose(_)));
        self.sim.node_lost = true;
        self.sim.log.recovery = Some((self.sim.log.entries.len(), base));
        self.sim.log.state = Arc::new(state);
        self.accept_losses();
        self.record_entry(entry, true);
    }

    /// Ends the process of a survivor, and gives its machine the first state of the new log.
    pub(super) fn follow_recovery(&mut self, id: NodeId) {
        let Some((at, _)) = self.sim.log.recovery.clone() else { return };
        self.crash(id, false, 20 * MS);
        // The order to restart is a durable write. If that fails, the next process tries again.
        self.machine(id).disk.open();
        if self.machine(id).ports().store.apply(Vec::new(), Durability::Sync).is_err() {
            return;
        }
        let state = Arc::clone(&self.sim.log.states[at]);
        let machine = self.machine(id);
        (machine.state, machine.applied) = (state, at + 1);
        machine.unsynced.clear();
        self.check(|invariant, sim| invariant.survived(sim, id));
    }
}
