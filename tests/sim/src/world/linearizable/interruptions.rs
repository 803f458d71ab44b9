//! A script that stops the coordinators of transactions between two rounds, while other requests meet their keys.
//!
//! Random faults seldom strike in these few milliseconds.

use super::clients::PendingCall;
use super::copies::ABANDONED;
use super::scripts::PAUSE_US;
use crate::plan::MS;
use crate::world::World;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::Ticket;
use mks_logic::protocol::operation::transaction::ItemAction;
use mks_logic::protocol::request::Request;

const REPEATS: usize = 2;
/// Long enough for the owners to settle a transaction.
const SETTLED_US: u64 = 2_600 * MS;
/// Long enough for another transaction to run meanwhile.
const HELD_US: u64 = 150 * MS;

/// The two keys of a transaction, and two nodes that own as few of them as possible.
#[derive(Clone, Copy)]
struct Cast {
    pivot: usize,
    other: usize,
    coordinator: NodeId,
    rival: NodeId,
}

pub(crate) fn interrupt_transactions(world: &mut World) {
    let scenes = [stop_before_commit, stop_after_commit, overtake_retry, write_between_reads];
    for scene in scenes.repeat(REPEATS) {
        world.advance(PAUSE_US);
        let cast = world.draw_cast();
        scene(world, cast);
        world.await_step(|world| world.registers.waiting() == 0);
        let read = world.read_of(cast.rival, cast);
        world.send_and_settle(read);
    }
}

/// A backup may begin between the intent of the pivot and that of the other key.
fn stop_before_commit(world: &mut World, cast: Cast) {
    let write = world.write_of(cast.coordinator, cast, false);
    world.send_request(write);
    world.await_intent(cast.pivot, true);
    let pause_us = world.rng.pick(&[400 * MS, 700 * MS, SETTLED_US]);
    world.suspend(cast.coordinator, pause_us);
}

/// Only the pivot's note says that the other key's intent counts. A plain write replaces the pivot's value.
fn stop_after_commit(world: &mut World, cast: Cast) {
    let write = world.write_of(cast.coordinator, cast, false);
    world.send_request(write);
    world.await_intent(cast.pivot, true);
    world.await_intent(cast.pivot, false);
    world.suspend(cast.coordinator, SETTLED_US);
    for writes in [false, true] {
        world.advance(20 * MS);
        world.send_scripted(cast.rival, cast.pivot, writes);
    }
}

/// A retry stages the pivot. The late first attempt commits that intent, and stops before it clears the note. The retry
/// then stages the other key, or finds that its condition no longer holds.
fn overtake_retry(world: &mut World, cast: Cast) {
    let read = world.read_of(cast.rival, cast);
    world.send_and_settle(read);
    let transfer = world.rng.chance(50).then(|| world.next_transfer(0, cast.coordinator)).flatten();
    let mut write = transfer.unwrap_or_else(|| world.write_of(cast.coordinator, cast, false));
    let first = write.request.clone();
    write.request = Request { retried: true, ..first.clone() };
    world.send_request(write);
    world.await_intent(cast.pivot, true);
    world.suspend(cast.coordinator, HELD_US);
    world.submit(cast.rival, Ticket(ABANDONED.start + world.registers.sent), first);
    world.await_intent(cast.other, true);
    world.await_intent(cast.other, false);
    world.suspend(cast.rival, 2 * HELD_US);
    world.advance(20 * MS);
    world.send_scripted(world.sim.owners(&world.sim.keys[cast.other])[0], cast.other, false);
}

/// A consistent read finds the pivot absent in both rounds. It has a value while the other key is read twice.
fn write_between_reads(world: &mut World, cast: Cast) {
    let [to_pivot, to_other] = [cast.pivot, cast.other].map(|key| world.sim.owners(&world.sim.keys[key])[0]);
    let delete = world.write_of(cast.rival, cast, true);
    world.send_and_settle(delete);
    world.advance(20 * MS);
    for (slow, deletes) in [(to_other, false), (to_pivot, true)] {
        world.net.stream(cast.coordinator, slow).slow_us = HELD_US;
        if deletes {
            world.advance(HELD_US - 40 * MS);
        } else {
            let read = world.read_of(cast.coordinator, cast);
            world.send_request(read);
            world.advance(20 * MS);
        }
        world.net.stream(cast.coordinator, slow).slow_us = 0;
        let write = world.write_of(cast.rival, cast, deletes);
        world.send_request(write);
        world.advance(50 * MS);
    }
}

impl World {
    fn draw_cast(&mut self) -> Cast {
        let keys = self.sim.plan.keys;
        let pivot = self.rng.below(keys) as usize;
        let other = (pivot + self.rng.between(1, keys) as usize) % keys as usize;
        let owners = [pivot, other].map(|key| self.sim.owners(&self.sim.keys[key]));
        let mut nodes = self.sim.serving();
        nodes.sort_by_key(|node| owners.iter().filter_map(|all| all.iter().rev().position(|own| own == node)).max());
        Cast { pivot, other, coordinator: nodes[0], rival: nodes[1] }
    }

    fn read_of(&mut self, node: NodeId, Cast { pivot, other, .. }: Cast) -> PendingCall {
        let items = [pivot, other].map(|key| self.item(None, key, false));
        self.begin_transaction(Some(0), node, items.into())
    }

    /// A transaction that puts both keys, or deletes the pivot and puts the other key.
    fn write_of(&mut self, node: NodeId, Cast { pivot, other, .. }: Cast, deletes: bool) -> PendingCall {
        let items = [(pivot, deletes), (other, false)].map(|(key, deletes)| {
            loop {
                let (item, event) = self.item(None, key, true);
                if deletes == (item.action == ItemAction::Delete) {
                    break (item, event);
                }
            }
        });
        self.begin_transaction(Some(0), node, items.into())
    }

    /// Waits until the latest version of a key has an intent, or has none.
    fn await_intent(&mut self, key: usize, has_intent: bool) {
        let is_there = |world: &Self| world.sim.latest_holds(&world.sim.keys[key]).intent.is_some() == has_intent;
        self.advance_while(self.sim.now_us + HELD_US, |world| !is_there(world));
    }

    fn suspend(&mut self, node: NodeId, for_us: u64) {
        self.machine(node).paused_until = self.sim.now_us + for_us;
    }
}
