//! Checks that a recovery keeps what the survivors had, and uses no number twice.
//!
//! - Its epochs and incarnations are above all those of the old log, also of the entries that no survivor has.
//! - No read quorum of a partition that has lost an owner misses a write or a delete that a surviving owner had.
//! - In the end, each owner has all that any survivor had.
//!
//! `dots` and `tombstone-gc` check that no dot is used twice, and that no purged key returns.

use crate::excuse::Excuse;
use crate::invariants::{Invariant, Verdict, covers_write};
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use mks_logic::model::record::Record;

/// The record of one key on a survivor, when that left the old log.
#[derive(Debug)]
struct Kept {
    node: NodeId,
    key: usize,
    record: Record,
}

#[derive(Debug, Default)]
pub(crate) struct Survivors {
    kept: Vec<Kept>,
}

impl Kept {
    fn is_on(&self, sim: &SimState, owner: NodeId) -> bool {
        let Some(written) = self.record.latest() else { return true };
        let record = sim.machine(owner).disk.record(&sim.keys[self.key].engine_key(PARTITION_BITS));
        let context = (sim.plan.workload.is_causal() && sim.plan.paxos.is_none()).then(|| self.record.context());
        sim.count_checks(1);
        covers_write(sim, &record, written, context.as_ref())
            || sim.excuses(Excuse::Purged, sim.is_purged(self.key, written))
    }

    fn check_read_quorums(&self, sim: &SimState, before: &State) -> Verdict {
        let (key, state) = (&sim.keys[self.key], &sim.log.state);
        let partition = key.place(PARTITION_BITS).partition;
        let owners = before.owners_of(partition, key.keyspace);
        let has_lost_owner = owners.old.iter().any(|owner| state.generation.lost.contains(owner));
        if !has_lost_owner || before.change.is_some() || !owners.old.contains(&self.node) {
            return Ok(());
        }
        for home in state.regions.homes() {
            let owners = state.owners_in(partition, key.keyspace, home);
            let lacks = |owner: &&NodeId| state.is_complete(**owner, partition) && !self.is_on(sim, **owner);
            let lacking = Vec::from_iter(owners.read.iter().filter(lacks));
            if lacking.len() >= owners.r.into() && usize::from(owners.r + owners.w[0]) > owners.read.len() {
                return Err(format!("the read quorum {lacking:?} of {key:?} lacks {self:?}"));
            }
        }
        Ok(())
    }
}

impl Invariant for Survivors {
    fn name(&self) -> &'static str {
        "recovery"
    }

    fn survived(&mut self, sim: &SimState, node: NodeId) -> Verdict {
        let machine = sim.machine(node);
        for (key, engine_key) in sim.keys.iter().map(|key| key.engine_key(PARTITION_BITS)).enumerate() {
            self.kept.push(Kept { node, key, record: machine.disk.record(&engine_key) });
        }
        let last = sim.log.states[..machine.applied - 1].last().unwrap_or(&sim.initial_state);
        let incarnation = last.members.values().map(|member| member.incarnation).max();
        let own = machine.state.members.get(&node).map(|member| member.incarnation);
        if machine.state.epoch <= last.epoch || own.is_some() && own < incarnation {
            return Err(format!("{node} goes on in {} as {own:?}, after {}", machine.state.epoch, last.epoch));
        }
        Ok(())
    }

    fn applied(&mut self, sim: &SimState, _node: NodeId) -> Verdict {
        // A write that one survivor alone has accepted is no acknowledged one, so a later move need not take it along.
        let is_first_ring = |(at, _): &&(usize, _)| sim.log.states[*at].ring == sim.log.state.ring;
        let Some((_, before)) = sim.log.recovery.as_ref().filter(is_first_ring) else { return Ok(()) };
        self.kept.iter().try_for_each(|kept| kept.check_read_quorums(sim, before))
    }

    fn repaired(&mut self, sim: &SimState) -> Verdict {
        for kept in &self.kept {
            if let Some(owner) = sim.owners(&sim.keys[kept.key]).into_iter().find(|owner| !kept.is_on(sim, *owner)) {
                return Err(format!("{owner} lacks {kept:?}"));
            }
        }
        Ok(())
    }
}
