//! Scripts that inject the faults of directed plans in a fixed order. The plan's clients run meanwhile.

use super::faults::{DAY_US, RegionCut};
use super::{World, linearizable};
use crate::invariants::durability::regions;
use crate::mutation::Mutation;
use crate::plan::{MS, PARTITION_BITS, Script};
use bytes::Bytes;
use mks_logic::cluster::{ChangeRequest, CopiesRule, Entry};
use mks_logic::model::id::{Key, NodeId};
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;

const NODE: NodeId = NodeId(1);

impl World {
    pub(crate) fn run_script(&mut self, script: Script) {
        match script {
            Script::MoveBackAndForth => move_back_and_forth(self),
            Script::MoveAway => move_away(self),
            Script::ShrinkAndGrow => shrink_and_grow(self),
            Script::SetOneClockAhead => set_one_clock_ahead(self),
            Script::CorruptUnreadRecord => corrupt_unread_record(self),
            Script::ReturnToOldDisk => return_to_old_disk(self),
            Script::ReadAfterRepair => linearizable::scripts::read_after_repair(self),
            Script::ReadAfterRestart => linearizable::scripts::read_after_restart(self),
            Script::ReadAfterMove => linearizable::scripts::read_after_move(self),
            Script::ReadFromOldStore => linearizable::losses::read_from_old_store(self),
            Script::ReadAfterLostQuorum => linearizable::losses::read_after_lost_quorum(self),
            Script::ReadAfterLostRecord => linearizable::losses::read_after_lost_record(self),
            Script::InterruptTransactions => linearizable::interruptions::interrupt_transactions(self),
            Script::MoveInCutRegion => move_in_cut_region(self),
            Script::CutRegionForADay => cut_region_for_a_day(self),
            Script::SwitchAfterMissedDeletes => switch_after_missed_deletes(self),
        }
    }
}

fn set_weight(world: &mut World, weight: u32) {
    world.propose(Entry::Change { request: ChangeRequest::Weight { node: NODE, weight }, seen: None });
}

/// Moves many partitions away from one node and back, again and again.
fn move_back_and_forth(world: &mut World) {
    for weight in [10, 400].repeat(3) {
        world.advance(250 * MS);
        set_weight(world, weight);
    }
}

/// Moves most partitions away from one node, once their keys have values.
fn move_away(world: &mut World) {
    world.advance(300 * MS);
    set_weight(world, 10);
}

/// Gives all keyspaces this rule for their N. An entry is refused if its epoch has passed, so each is repeated.
fn set_copies_rule(world: &mut World, rule: CopiesRule) {
    for _ in 0..50 {
        let state = &world.sim.log.state;
        let Some((_, keyspace)) = state.keyspaces.iter().find(|(id, _)| state.copies_rules.get(id) != Some(&rule))
        else {
            return;
        };
        world.propose(Entry::AlterWithRule { keyspace: keyspace.clone(), seen: state.epoch, validator: None, rule });
        world.advance(world.sim.plan.lag_us);
    }
}

/// Shrinks three nodes to two or one, and grows them again. A node restarts during each step, and the next step begins
/// whether or not the data has moved.
fn shrink_and_grow(world: &mut World) {
    set_copies_rule(world, CopiesRule::DEFAULT);
    let request = |world: &mut World, request| {
        world.propose(Entry::Change { request, seen: None });
        let (before_us, after_us) = (world.rng.between(MS, 100 * MS), world.rng.between(MS, 700 * MS));
        world.advance(before_us);
        let node = world.sim.any_running(&mut world.rng);
        node.into_iter().for_each(|node| world.crash(node, false, 30 * MS));
        world.advance(after_us);
    };
    world.advance(100 * MS);
    for node in world.rng.between(2, 4)..=3 {
        request(world, ChangeRequest::Leave { node: NodeId(node), dead: false });
    }
    if world.sim.plan.mutation == Some(Mutation::CopiesStay) {
        world.advance(2_000 * MS);
        set_copies_rule(world, CopiesRule::Chosen);
    }
    for node in [4, 5].map(NodeId) {
        world.machine(node).gone = false;
        world.start(node);
        world.advance(200 * MS);
        request(world, ChangeRequest::Accept { node });
    }
}

/// Sets the clock of one node an hour ahead for a while.
fn set_one_clock_ahead(world: &mut World) {
    world.advance(100 * MS);
    world.set_ahead(NODE, 500 * MS, 0);
}

/// Corrupts a record of the temporary keyspace, which no client reads.
fn corrupt_unread_record(world: &mut World) {
    // The first call creates the keyspace, and the second one writes to it.
    for _ in 0..2 {
        world.churn_keyspace(1);
        world.advance(300 * MS);
    }
    let number = world.rng.draw();
    world.machine(NODE).disk.flip(number);
}

/// Copies the disk of one node early in the load, and starts the node on that copy once tombstone GC has run.
fn return_to_old_disk(world: &mut World) {
    for after_us in [500 * MS, 7_000 * MS] {
        world.advance(after_us);
        world.old_disk(NODE, 20 * MS, 0);
    }
}

/// Moves partitions within the last region while it is cut off. Soon after the cut, their new owners must have the
/// writes for which the former owner has hints.
fn move_in_cut_region(world: &mut World) {
    let node = NodeId(world.sim.plan.nodes);
    world.advance(50 * MS);
    world.cut_region(node, 8_000 * MS, RegionCut::default());
    world.advance(2_000 * MS);
    let request = match world.rng.chance(50) {
        true => ChangeRequest::Leave { node, dead: false },
        false => ChangeRequest::Weight { node, weight: 10 },
    };
    world.propose(Entry::Change { request, seen: None });
    world.advance(5_000 * MS);
    // Otherwise tombstone GC would compare all owners after the cut.
    world.sim.log.stalled_until = world.sim.now_us + 7_000 * MS;
    world.advance(6_000 * MS);
    // A node that has left took its own hints along. Those writes wait for the next periodic comparison.
    let sim = &world.sim;
    let has_lost_hints = |key: &Key| {
        let mut records = sim.machines.iter().map(|machine| machine.disk.record(&key.engine_key(PARTITION_BITS)));
        sim.machine(node).gone && records.any(|record| record.versions().iter().any(|one| one.dot.node == node))
    };
    let keys: Vec<Key> = sim.keys.iter().filter(|key| !has_lost_hints(key)).cloned().collect();
    world.sim.check_owners_are_equal(&keys).unwrap_or_else(|text| world.violate(regions::NAME, text));
}

/// Cuts the first region off from the others and from the leader. A day is skipped in the middle of the cut.
fn cut_region_for_a_day(world: &mut World) {
    world.advance(1_000 * MS);
    world.cut_region(NODE, 6_000 * MS, RegionCut { lacks_leader: true, ..RegionCut::default() });
    world.advance(3_000 * MS);
    world.skip_time(DAY_US);
    world.advance(3_000 * MS);
}

/// Node 2 misses deletes. After the switch to erasing deletes, node 3 misses puts. These two nodes then answer reads.
fn switch_after_missed_deletes(world: &mut World) {
    let [one, two, three] = [1, 2, 3].map(NodeId);
    let cut = |world: &mut World, node, other, lasts_ms| {
        world.cut(node, other, lasts_ms * MS, 0);
        world.cut(other, node, lasts_ms * MS, 0);
    };
    let send_all = |world: &mut World, node, operation: fn(Key, Bytes) -> Operation| {
        for key in world.sim.keys.clone() {
            let value = Bytes::copy_from_slice(&world.clients.value().to_be_bytes());
            world.send_and_wait(node, (Request::new(operation(key, value)), Vec::new()));
        }
        world.advance(50 * MS);
    };
    world.advance(200 * MS);
    send_all(world, one, |key, value| Operation::Put { key, value });
    cut(world, two, three, 700);
    send_all(world, three, |key, _| Operation::Delete { key });
    world.sim.log.begin_erasing().into_iter().for_each(|entry| world.propose(entry));
    world.advance(100 * MS);
    cut(world, one, three, 1_000);
    send_all(world, one, |key, value| Operation::Put { key, value });
    world.crash(one, false, 2_000 * MS);
    world.advance(800 * MS);
    send_all(world, two, |key, _| Operation::Get { key });
}
