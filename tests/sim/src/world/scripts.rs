//! Scripts that inject the faults of directed plans in a fixed order. The plan's clients run meanwhile.

use super::{World, linearizable};
use crate::plan::{MS, Script};
use mks_logic::cluster::{ChangeRequest, Entry};
use mks_logic::model::id::NodeId;

const NODE: NodeId = NodeId(1);

impl World {
    pub(crate) fn run_script(&mut self, script: Script) {
        match script {
            Script::MoveBackAndForth => move_back_and_forth(self),
            Script::MoveAway => move_away(self),
            Script::SetOneClockAhead => set_one_clock_ahead(self),
            Script::CorruptUnreadRecord => corrupt_unread_record(self),
            Script::ReturnToOldDisk => return_to_old_disk(self),
            Script::ReadAfterRepair => linearizable::scripts::read_after_repair(self),
            Script::ReadAfterRestart => linearizable::scripts::read_after_restart(self),
            Script::ReadAfterMove => linearizable::scripts::read_after_move(self),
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
