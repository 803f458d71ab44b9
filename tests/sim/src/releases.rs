//! Simulates a rolling upgrade: machines get the new release one by one, under load.

use crate::fault::Fault;
use crate::mutation::Mutation;
use crate::plan::{MS, Plan, part};
use crate::rng::Rng;
use crate::world::World;
use mks_logic::cluster::{Entry, LEVEL};

/// Share of runs that begin with an older release.
const RELEASES_PERCENT: u64 = 15;

impl Plan {
    /// Makes some runs test a rolling upgrade, by starting all machines with an older release. Skips runs that test
    /// delayed hints, because they need node 1 to stay up.
    pub(crate) fn releases(mut self) -> Self {
        if !self.delete_once && Rng::new(self.seed, part::RELEASES).chance(RELEASES_PERCENT) {
            self.faults = self.faults.with(Fault::Releases);
        }
        self
    }
}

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
