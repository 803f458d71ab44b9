//! Simulates a rolling upgrade: machines get the new release one by one, under load.

use crate::mutation::Mutation;
use crate::plan::MS;
use crate::world::World;
use mks_logic::cluster::{Entry, LEVEL};

impl World {
    /// Restarts one more node with the new release. The Raft leader then raises the cluster's feature level if all
    /// members support it.
    pub(crate) fn upgrade(&mut self) {
        let old = self.sim.present().find(|machine| machine.level < LEVEL).map(|machine| machine.id);
        if let Some(id) = old {
            self.machine(id).level = LEVEL;
            self.crash(id, false, 20 * MS);
        }
        if let Some(entry) = self.level_entry() {
            self.propose(entry);
        }
    }

    fn level_entry(&self) -> Option<Entry> {
        let unasked = self.sim.plan.mutation == Some(Mutation::LevelUnasked);
        self.sim.log.state.level_entry(|node, boot_id| {
            let machine = self.sim.machine(node);
            let answers = machine.node.is_some() && machine.boot_id == boot_id;
            if unasked { Some(LEVEL) } else { answers.then_some(machine.level) }
        })
    }
}
