//! Damages the store of a machine, and takes its next process through the steps that precede the logic of a rebuild.
//!
//! No key is damaged on two machines at once, so no acknowledged write may get lost, unless the plan loses copies.

use crate::mocks::disk::{Disk, Unreadable};
use crate::mocks::log;
use crate::mocks::machine::Machine;
use crate::mutation::Mutation;
use crate::plan::PARTITION_BITS;
use crate::world::World;
use bytes::Bytes;
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use mks_logic::salvage::order::Order;
use mks_logic::salvage::{Condition, Salvage, floor};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The chance that a process which waits for the epoch log is restarted, each time that it looks.
const RESTART_PERCENT: u64 = 15;

/// What a start makes of a store that is back at an `earlier` state. `None`: it notices nothing.
fn condition_of_old_store(
    machine: &Machine,
    earlier: &Disk,
    cause: u64,
    mutation: Option<Mutation>,
) -> Option<Condition> {
    let (found, synced) = (earlier.fsyncs(), machine.disk.fsyncs());
    let lost_floor = (mutation == Some(Mutation::LostFloorIgnored)).then_some(0);
    match cause % 4 {
        // The journal has lost its end, and perhaps its floor is lost too.
        0 if (1..synced).contains(&found) => floor::check(found, Some(synced)).err().map(|_| Condition::Outdated),
        1 if (1..synced).contains(&found) => floor::check(found, lost_floor).err().map(|_| Condition::Outdated),
        // A snapshot passes its own checks, but an operator asks for a rebuild.
        2 => {
            let trusted = (mutation == Some(Mutation::RequestTrustsDisk)).then_some(Condition::Exact);
            let is_outdated = Order::by_hand(Some(&machine.state), machine.id, None).is_outdated;
            trusted.or(Some(if is_outdated { Condition::Outdated } else { Condition::Exact }))
        }
        _ => Some(Condition::Outdated),
    }
}

impl World {
    /// Damages the store of `id`, as `number` selects, and replaces it by its salvage.
    pub(crate) fn damage(&mut self, id: NodeId, lasts: u64, number: u64) {
        let state = &self.sim.log.state;
        if !state.has_living(id) || self.sim.machine(id).gone || self.sim.w_min < 2 {
            return;
        }
        let all: BTreeSet<Bytes> = self.sim.keys.iter().map(|key| key.engine_key(PARTITION_BITS).into()).collect();
        let is_partial = number % 4 < 2;
        let is_hit = |(at, _): &(usize, &Bytes)| !is_partial || number >> (8 + at % 28 * 2) & 3 == 0;
        let keys: BTreeSet<Bytes> = all.iter().enumerate().filter(is_hit).map(|(_, key)| key.clone()).collect();
        for machine in &mut self.sim.machines {
            if !machine.is_rebuilding(state) {
                machine.damage.keys.clear();
            }
        }
        let others = self.sim.machines.iter().filter(|other| other.id != id && other.is_rebuilding(state));
        let lost_elsewhere = Vec::from_iter(others.map(|other| other.damage.keys.clone()));
        let spared = if self.sim.plan.loses_copies { &[][..] } else { &lost_elsewhere };
        let takes_second_copy =
            |keys: &BTreeSet<Bytes>| spared.iter().any(|lost| !is_partial || !lost.is_disjoint(keys));
        if takes_second_copy(&keys) {
            return;
        }
        self.crash(id, false, lasts);
        let mutation = self.sim.plan.mutation;
        let machine = self.machine(id);
        let now = machine.disk.copy();
        let (old, condition) = match (number % 4, machine.damage.earlier.take()) {
            (0 | 1, earlier) => {
                machine.damage.earlier = earlier;
                (now.copy(), Condition::Exact)
            }
            (2, Some(earlier)) => match condition_of_old_store(machine, &earlier, number >> 2, mutation) {
                Some(condition) => (earlier, condition),
                None => return machine.disk.roll_back_to(&earlier),
            },
            _ => (Disk::default(), Condition::Outdated),
        };
        machine.damage.earlier.get_or_insert(now);
        let unreadable = Unreadable { disk: &old, keys: if is_partial { keys.clone() } else { BTreeSet::new() } };
        let new = Disk::default();
        let salvage = Salvage::copy(&unreadable, condition, &new, &mut |_| Ok(()));
        let salvage = salvage.and_then(|salvage| salvage.write(&new).map(|()| salvage)).expect("a new disk works");
        // A record between two damaged ones may be lost with them.
        let is_lost = |key: &&Bytes| machine.disk.record(key) != new.record(key);
        let keys = &keys | &all.iter().filter(is_lost).cloned().collect();
        if takes_second_copy(&keys) {
            return;
        }
        machine.disk.replace_by_salvage(&new, &keys);
        machine.unsynced.clear();
        machine.damage.keys.extend(keys);
        machine.damage.boot_id = None;
        machine.damage.salvage = Some(salvage.clone());
        self.sim.has_damaged_two |= !lost_elsewhere.is_empty();
        self.note(|| format!("{id} has a new store: {salvage:?}"));
    }

    /// Whether the process of `id` may start its logic. A salvaged store must first be in the epoch log.
    pub(crate) fn has_reported_salvage(&mut self, id: NodeId) -> bool {
        let Some(mut salvage) = self.machine(id).damage.salvage.clone() else { return true };
        let state = Arc::clone(&self.sim.log.state);
        if state.removed.contains_key(&id) {
            self.retire(id);
            return false;
        }
        let mut boot_id = self.machine(id).damage.boot_id;
        if boot_id.is_some() && self.node_rng.chance(RESTART_PERCENT) {
            boot_id = None;
        }
        // The late request of an earlier process may have fenced this one.
        let boot_id =
            boot_id.filter(|boot_id| !state.superseded.get(&id).is_some_and(|fenced| fenced.contains(boot_id)));
        if !boot_id.is_some_and(|boot_id| state.rebuilds.has_begun(id, boot_id)) {
            let boot_id = boot_id.unwrap_or_else(|| self.draw_boot_id());
            let now_us = self.sim.now_us;
            let machine = self.machine(id);
            (machine.boot_id, machine.damage.boot_id) = (boot_id, Some(boot_id));
            let begin = salvage.begin_entry(id, boot_id, machine.now(now_us).wall_ms);
            let is_admitted = state.members[&id].boot_id == boot_id;
            self.propose(if is_admitted { begin } else { log::open(id, boot_id) });
            return false;
        }
        if self.sim.plan.mutation == Some(Mutation::SalvageUnsifted) {
            salvage.condition = Condition::Exact;
        }
        let applied = self.sim.log.entries.len();
        let machine = self.machine(id);
        (machine.state, machine.applied) = (Arc::clone(&state), applied);
        let is_finished = salvage.finish(&machine.disk, &state, id).is_ok();
        machine.disk.open();
        if is_finished {
            machine.damage.salvage = None;
        }
        is_finished
    }

    /// Injects the bugs in which a rebuilt node does not know that it is in doubt.
    pub(crate) fn ignore_being_in_doubt(&self, id: NodeId, state: &mut Arc<State>) {
        if matches!(self.sim.plan.mutation, Some(Mutation::RebuiltReadsEarly | Mutation::RebuiltVotesEarly)) {
            Arc::make_mut(state).rebuilds.latest.remove(&id);
        }
    }
}
