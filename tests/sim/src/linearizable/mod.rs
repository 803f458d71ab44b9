//! Runs with a linearizable keyspace: their plans, their clients, and the faults and deliberate bugs of Paxos.
//!
//! These runs take their cluster and their faults from an ordinary seed, and add the faults that hurt Paxos most:
//! proposals that reach only some owners, and repairs that spread such proposals at the worst moment.

pub mod check;
mod bugs;
mod copies;
mod clients;
pub(crate) mod scripts;

pub(crate) use bugs::Bugs;
pub(crate) use clients::{RegisterClients, TICKETS};

use crate::fault::{Fault, FaultSet};
use crate::log::PARTITION_BITS;
use crate::network::Frame;
use crate::plan::{MS, Plan, part};
use crate::rng::Rng;
use crate::sim_state::Phase;
use crate::workloads::Workload;
use crate::world::World;
use mks_logic::cluster::{Copies, RingDigest};
use mks_logic::model::context::Context;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::port::Durability;
use mks_logic::protocol::job::Draft;
use mks_logic::protocol::message::{Message, PaxosAsk, Tag};

/// In runs with crashes: the share of repairs after which the repaired owner restarts.
const RESTART_PERCENT: u64 = 25;

/// The parameters that only runs with a linearizable keyspace have.
#[derive(Clone, Copy, Debug)]
pub struct PaxosPlan {
    /// Whether the keyspace has a data type: a counter that lists its increments.
    pub typed: bool,
    /// The share of proposals whose connection breaks before they arrive. In a run with bursts, the share of keys for
    /// which that happens to every new value.
    pub lost_percent: u64,
    /// The share of requests after which one node's record of a key is copied to an owner, as a repair would do.
    pub repair_percent: u64,
    /// Whether all writers work on one key at a time, and later only read it. Unfinished rounds then stay on the disks
    /// through restarts and moves.
    pub bursts: bool,
    /// In a run with bursts: the share of requests that read an earlier key, and so end its unfinished rounds.
    pub revisit_percent: u64,
    /// The share of writes whose retry overtakes their first attempt.
    pub overlap_percent: u64,
    /// Whether some clients have wrong clocks, or request ids without a time.
    pub wrong_clocks: bool,
}

impl PaxosPlan {
    /// Plain registers, without any further fault.
    pub(crate) const REGISTERS: Self = Self {
        typed: false,
        lost_percent: 0,
        repair_percent: 0,
        bursts: false,
        revisit_percent: 0,
        overlap_percent: 0,
        wrong_clocks: false,
    };
}

impl Plan {
    /// Derives a run with a linearizable keyspace from a seed.
    #[must_use]
    pub fn linearizable(seed: u64) -> Self {
        let (mut plan, mut rng) = (Self::draw(seed), Rng::new(seed, part::PAXOS));
        let (typed, bursts) = (rng.chance(20), rng.chance(40));
        let (lost_percent, repair_percent) = (rng.pick(&[0, 0, 5, 20, 50]), rng.pick(&[0, 0, 10, 50]));
        let lost_percent = if bursts { 20 + lost_percent } else { lost_percent };
        plan.paxos = Some(PaxosPlan {
            typed,
            lost_percent,
            repair_percent,
            bursts,
            revisit_percent: rng.pick(&[2, 10, 30]),
            ..PaxosPlan::REGISTERS
        });
        let Copies { n, r, w } = Copies::majority(plan.quorums.0);
        (plan.quorums, plan.durability) = ((n, r, w), Durability::Sync);
        if plan.workload != Workload::Tombstones {
            plan.workload = Workload::Registers;
        }
        // Such a keyspace exists only after an upgrade has ended, and its mock plugins are built in.
        plan.faults = plan.faults.without(FaultSet::default().with(Fault::Releases).with(Fault::Quarantine));
        (plan.neighbour, plan.delete_once) = (false, false);
        (plan.watched, plan.ttl_ms) = if typed { (false, 0) } else { (plan.watched, plan.ttl_ms) };
        if bursts {
            (plan.keys, plan.lists, plan.watched) = (rng.between(15, 40), false, false);
            // Tombstone GC would soon make all owners equal, so delay it in half of these runs.
            plan.epoch_us = rng.pick(&[plan.epoch_us, plan.load_us.min(3_000 * MS)]);
            if rng.chance(40) {
                plan = plan.with_only(rng.pick(&[Fault::Kill, Fault::Members]));
            }
        }
        plan.hot_key().round_jumps()
    }

    /// Leaves a single class of faults, so that unfinished rounds are not settled by accident before it strikes.
    fn with_only(self, fault: Fault) -> Self {
        let (faults, spares) = (FaultSet::default().with(fault), if fault == Fault::Members { 2 } else { 0 });
        let (load_us, every_us, lasting_us, lag_us) = (2_500 * MS, 2_000 * MS, 50 * MS, 5 * MS);
        let plan =
            Self { faults, spares, load_us, every_us, lasting_us, lag_us, epoch_us: load_us, behind_us: 0, ..self };
        Self { workload: Workload::Registers, quorums: (3, 2, 2), operations: 400, rests: false, ttl_ms: 0, ..plan }
    }
}

/// The message with which read repair sends a version to an owner.
fn repair(key: Key, version: Version) -> Message {
    let (superseded, ring_digest, durability) = (Context::default(), RingDigest::default(), Durability::Os);
    Message::Write {
        tag: Tag(0),
        key,
        version,
        superseded,
        fresh: false,
        ordered: false,
        restores: false,
        ring_digest,
        durability,
        receipt: None,
    }
}

impl World {
    /// Sometimes breaks the connection on which a proposal is about to be sent, so that the proposal is lost.
    pub(crate) fn may_lose_proposal(&mut self, from: NodeId, to: NodeId, message: &Message) {
        let Some(plan) = self.sim.plan.paxos.filter(|_| self.sim.phase == Phase::Safety) else { return };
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
        let (rng, key) = (&mut self.registers.rng, self.sim.keys[key].clone());
        let owners = self.sim.owners(&key);
        let (from, to) = (rng.pick(&owners), rng.pick(&owners));
        let is_due = self.sim.plan.paxos.is_some_and(|plan| rng.chance(plan.repair_percent));
        let machine = self.sim.machine(from);
        let stored = machine.disk.record(&key.engine_key(PARTITION_BITS)).into_versions().pop();
        let Some(version) = stored.filter(|_| is_due && from != to && machine.node.is_some()) else { return };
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
    }
}
