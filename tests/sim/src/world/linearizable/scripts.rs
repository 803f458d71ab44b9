//! Scripts that lead a linearizable key into a state that random faults reach only once in hundreds of runs.
//!
//! 1. The key's first owner proposes a value, and only its own disk stores it.
//! 2. The second owner does the same with a higher ballot, which the third owner has promised.
//! 3. The first value reaches a majority of the disks, by a repair or a move.
//! 4. A client reads the key while the second owner is cut off.
//!
//! Paxos has not chosen the first value. So the read may return it only after a new round.

use super::repair;
use crate::mocks::log;
use crate::plan::{MS, PARTITION_BITS};
use crate::world::World;
use crate::world::event::Frame;
use mks_logic::cluster::{ChangeRequest, Entry, State};
use mks_logic::model::id::NodeId;
use mks_logic::model::version::Version;

/// Long enough for nodes to start, to connect, and to notice a broken connection.
pub(super) const PAUSE_US: u64 = 300 * MS;
/// The longest wait for a step of a script. The script then continues, and the run proves less.
const STEP_US: u64 = 5_000 * MS;

/// Read repair brings the first value to the third owner.
pub(crate) fn read_after_repair(world: &mut World) {
    let owners = world.outbid(0);
    world.repair_third(0, &owners);
    world.read_first(0, &owners);
}

/// Read repair brings the first value to the third owner, which then restarts.
pub(crate) fn read_after_restart(world: &mut World) {
    let owners = world.outbid(0);
    world.repair_third(0, &owners);
    world.crash(owners[2], false, 10 * MS);
    world.advance(PAUSE_US);
    world.read_first(0, &owners);
}

/// A spare node joins, replaces the third owner, and fetches the first value.
pub(crate) fn read_after_move(world: &mut World) {
    let spare = NodeId(world.sim.plan.nodes + 1);
    let accept = Entry::Change { request: ChangeRequest::Accept { node: spare }, seen: None };
    let Some(key) = key_that_leaves_its_third_owner(world, spare, &accept) else { return };
    if world.sim.plan.spares == 0 {
        return;
    }
    let owners = world.outbid(key);
    world.machine(spare).gone = false;
    world.start(spare);
    world.advance(PAUSE_US);
    world.propose(accept);
    world.await_step(|world| !world.sim.owners(&world.sim.keys[key]).contains(&owners[2]));
    world.advance(PAUSE_US);
    world.read_first(key, &owners);
}

/// Finds a key whose third owner `spare` will replace, once the entry `accept` has made it a member.
fn key_that_leaves_its_third_owner(world: &World, spare: NodeId, accept: &Entry) -> Option<usize> {
    let mut state = State::clone(&world.sim.log.state);
    state.apply(&log::open(spare, 1)).ok()?;
    state.apply(accept).ok()?;
    state.apply(&state.due()?).ok()?;
    world.sim.keys.iter().position(|key| {
        let owners = state.owners_of(key.place(PARTITION_BITS).partition, key.keyspace);
        owners.next.is_some_and(|next| !next.contains(&owners.old[2]))
    })
}

impl World {
    /// Runs steps 1 and 2 for the key with index `key`, and leaves its second owner cut off. Returns the owners.
    fn outbid(&mut self, key: usize) -> Vec<NodeId> {
        let owners = self.sim.owners(&self.sim.keys[key]);
        self.advance(PAUSE_US);
        for proposer in owners.iter().copied().take(2) {
            self.send_scripted(proposer, key, true);
            self.await_step(|world| world.stored(proposer, key).is_some());
            self.cut_off_only(proposer);
            self.advance(PAUSE_US);
        }
        owners
    }

    fn repair_third(&mut self, key: usize, owners: &[NodeId]) {
        let Some(version) = self.stored(owners[0], key) else { return };
        let message = repair(self.sim.keys[key].clone(), version);
        self.send(owners[0], owners[2], Frame::Message(Box::new(message)));
        self.await_step(|world| world.stored(owners[2], key).is_some());
        self.advance(PAUSE_US);
    }

    fn read_first(&mut self, key: usize, owners: &[NodeId]) {
        self.send_scripted(owners[0], key, false);
        self.await_step(|world| world.registers.waiting() == 0);
    }

    fn stored(&self, node: NodeId, key: usize) -> Option<Version> {
        self.sim.machine(node).disk.record(&self.sim.keys[key].engine_key(PARTITION_BITS)).into_versions().pop()
    }

    pub(super) fn await_step(&mut self, is_done: impl Fn(&Self) -> bool) {
        self.advance_while(self.sim.now_us + STEP_US, |world| !is_done(world));
    }

    /// Cuts all links of `node` until the faults end, and restores all other links.
    pub(super) fn cut_off_only(&mut self, node: NodeId) {
        self.note(|| format!("FAULT only {node} is cut off"));
        for (from, to) in self.net.pairs() {
            let is_cut = from == node || to == node;
            self.net.stream(from, to).cuts = is_cut.into();
            if is_cut {
                self.break_stream(from, to);
            }
        }
    }
}
