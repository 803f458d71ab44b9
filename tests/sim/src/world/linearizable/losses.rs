//! Scripts in which one owner misses a write, and faults then take the write from the others. A read may fail, but must
//! not miss it.

use super::scripts::PAUSE_US;
use crate::plan::MS;
use crate::world::World;
use mks_logic::cluster::{ChangeRequest, Entry};
use mks_logic::model::id::NodeId;

const OWNERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// For [`World::damage`]: the store is back at its earlier state. The next two bits choose the cause.
const EARLIER_STATE: u64 = 2;

/// One owner with the write is down. The other has lost the end of its journal, or is a snapshot that is rebuilt.
pub(crate) fn read_from_old_store(world: &mut World) {
    let [stale, old, down] = OWNERS;
    world.write_without(stale, old);
    world.crash(down, false, 3_000 * MS);
    let cause = world.rng.below(3);
    world.damage(old, 10 * MS, cause << 2 | EARLIER_STATE);
    world.cut_off_only(down);
    world.keep_reading(stale);
}

/// Both owners with the write have lost the ends of their journals.
pub(crate) fn read_after_lost_quorum(world: &mut World) {
    let [stale, first, second] = OWNERS;
    world.write_without(stale, first);
    for owner in [first, second] {
        world.damage(owner, 10 * MS, EARLIER_STATE);
    }
    world.net.pairs().into_iter().for_each(|(from, to)| world.net.stream(from, to).cuts = 0);
    world.keep_reading(stale);
}

/// One owner with the write is declared dead, and the record of the other is damaged.
pub(crate) fn read_after_lost_record(world: &mut World) {
    let [dead, damaged, stale] = world.sim.owners(&world.sim.keys[0])[..] else { return };
    world.advance(PAUSE_US);
    world.cut_off_only(stale);
    world.send_and_await(dead, 0, true);
    world.retire(dead);
    let number = world.rng.draw();
    world.machine(damaged).disk.flip(number);
    world.machine(damaged).disk.drop_cache();
    world.sim.node_lost = true;
    world.propose(Entry::Change { request: ChangeRequest::Leave { node: dead, dead: true }, seen: None });
    world.cut_off_only(dead);
    for node in [damaged, stale].repeat(5) {
        world.advance(PAUSE_US);
        world.send_and_await(node, 0, false);
    }
}

impl World {
    fn send_and_await(&mut self, node: NodeId, key: usize, writes: bool) {
        self.send_scripted(node, key, writes);
        self.await_step(|world| world.registers.waiting() == 0);
    }

    /// Writes each key twice through `via`. In between, copies all disks, and cuts `stale` off.
    fn write_without(&mut self, stale: NodeId, via: NodeId) {
        let write_all = |world: &mut Self| {
            world.advance(PAUSE_US);
            (0..world.sim.keys.len()).for_each(|key| world.send_and_await(via, key, true));
        };
        write_all(self);
        self.sim.machines.iter_mut().for_each(|machine| machine.damage.earlier = Some(machine.disk.copy()));
        self.cut_off_only(stale);
        write_all(self);
    }

    fn keep_reading(&mut self, node: NodeId) {
        let until_us = self.sim.now_us + 2_000 * MS;
        while self.sim.now_us < until_us && self.violation.is_none() {
            self.advance(30 * MS);
            (0..self.sim.keys.len()).for_each(|key| self.send_scripted(node, key, false));
        }
        self.await_step(|world| world.registers.waiting() == 0);
    }
}
