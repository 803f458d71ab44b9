//! Runs with a linearizable keyspace: their clients, and the faults and deliberate bugs of Paxos.
//!
//! These runs take their cluster and their faults from an ordinary seed, and add the faults that hurt Paxos most:
//! proposals that reach only some owners, and repairs that spread such proposals at the worst moment.

mod bugs;
mod copies;
mod clients;
mod offers;
mod transactions;
mod transaction_bugs;
pub(crate) mod scripts;
pub(crate) mod losses;
pub(crate) mod interruptions;

pub(crate) use bugs::PaxosBugState;
pub(crate) use clients::RegisterClients;

use super::World;
use super::event::Frame;
use crate::fault::Fault;
use crate::plan::{MS, PARTITION_BITS, part};
use crate::rng::Rng;
use crate::sim_state::Phase;
use mks_logic::cluster::RingDigest;
use mks_logic::model::context::Context;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::port::Durability;
use mks_logic::protocol::job::Draft;
use mks_logic::protocol::message::{Message, PaxosAsk, Tag};
use mks_logic::protocol::write::{Write, WriteOrigin};
use std::ops::Range;

/// The tickets that these clients use.
pub(crate) const TICKETS: Range<u64> = 1 << 58..1 << 59;
/// In runs with crashes: the share of repairs after which the repaired owner restarts.
const RESTART_PERCENT: u64 = 25;

/// The message with which read repair sends a version to an owner.
fn repair(key: Key, version: Version) -> Message {
    let superseded = Context::default();
    let ring_digest = RingDigest::default();
    let durability = Durability::Os;
    Message::Write {
        tag: Tag(0),
        ring_digest,
        write: Write::new(key, version, superseded, WriteOrigin::Repair, durability),
    }
}

impl World {
    /// Sometimes breaks the connection on which a proposal is about to be sent, so that the proposal is lost.
    pub(crate) fn may_lose_proposal(&mut self, from: NodeId, to: NodeId, message: &Message) {
        if self.sim.phase != Phase::Safety {
            return;
        }
        let Some(plan) = self.sim.plan.paxos else { return };
        let Message::Paxos { key, ask: PaxosAsk::Accept { version, .. }, .. } = message else { return };
        let is_lost = if plan.bursts {
            let at = self.sim.keys.iter().position(|known| known == key).unwrap_or_default();
            let is_new = version.revision() > Some(Hlc(version.written.0 - Draft::COMMANDS_MAX as u64));
            is_new && Rng::new(self.sim.plan.seed, part::PAXOS + ((2 + at as u64) << 32)).chance(plan.lost_percent)
        } else {
            self.registers.rng.chance(plan.lost_percent)
        };
        if is_lost {
            self.break_stream(from, to);
        }
    }

    /// Sometimes sends a random owner's record of a key to another owner, as read repair would.
    fn may_repair(&mut self, key: usize) {
        let rng = &mut self.registers.rng;
        let key = self.sim.keys[key].clone();
        let owners = self.sim.owners(&key);
        let (from, to) = (rng.pick(&owners), rng.pick(&owners));
        let is_due = self.sim.plan.paxos.is_some_and(|plan| rng.chance(plan.repair_percent));
        let machine = self.sim.machine(from);
        let stored = machine.disk.record(&key.engine_key(PARTITION_BITS)).into_versions().pop();
        let Some(version) = stored else { return };
        if !is_due || from == to || machine.node.is_none() {
            return;
        }
        let is_news =
            self.sim.machine(to).disk.record(&key.engine_key(PARTITION_BITS)).latest() < Some(version.written);
        self.send(from, to, Frame::Message(Box::new(repair(key, version))));
        // A restart makes the owner forget that the version came by repair.
        if is_news && self.sim.plan.faults.has(Fault::Kill) && self.registers.rng.chance(RESTART_PERCENT) {
            self.die_soon(to, 2 * self.sim.plan.delay_us + 3 * MS);
        }
    }

    /// Reads and writes every key after the faults have ended. Each request must succeed.
    pub(crate) fn probe_registers(&mut self, nodes: &[NodeId]) {
        for key in 0..self.sim.keys.len() {
            for (i, writes) in [false, true, false].into_iter().enumerate() {
                self.advance(20 * MS);
                self.probe(nodes[(key + i) % nodes.len()], key, writes);
            }
        }
        self.probe_transactions(nodes);
    }
}
