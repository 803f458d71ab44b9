//! Runs in which one owner is a quorum (R = W = 1), so that a node which is cut off keeps applying operations.
//!
//! Clients also retry operations that have succeeded, as if the reply had been lost. Their reads ask all owners.

use crate::fault::{Fault, FaultSet};
use crate::mutation::Mutation;
use crate::plan::{MS, Plan, part};
use crate::rng::Rng;
use crate::workloads::Workload;
use crate::world::{Local, World};
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::Input;
use mks_logic::protocol::message::{Message, WriteOutcome};

/// Share of the runs with counters in which one owner is a quorum.
const LONE_OWNERS_PERCENT: u64 = 10;

impl Plan {
    pub(crate) fn lone_owners(self) -> Self {
        let is_chosen = Rng::new(self.seed, part::LONE_OWNERS).chance(LONE_OWNERS_PERCENT);
        if self.workload == Workload::Counts && is_chosen { self.with_lone_owners() } else { self }
    }

    /// Isolates nodes for long enough that gossip declares them dead.
    pub(crate) fn with_lone_owners(self) -> Self {
        let faults = FaultSet::default().with(Fault::Isolate);
        let plan = Self { quorums: (3, 1, 1), faults, spares: 0, sloppy_percent: 0, ..self.without_endings() };
        let plan = Self { load_us: 12_000 * MS, every_us: 4_000 * MS, lasting_us: 14_000 * MS, ..plan };
        Self { operations: 300, clients: 4, think_us: 200 * MS, lists: false, watched: false, ..plan }
    }

    /// The quorum that a read needs to see every acknowledged write, if the keyspace's R is too small for that.
    pub(crate) fn full_read_quorum(&self) -> Option<u8> {
        let (n, r, w) = self.quorums;
        (r + w <= n).then_some(n)
    }
}

impl World {
    /// For [`Mutation::CutOffOwnerSkipped`]: answers a question about a retry in the name of each node that is away.
    pub(crate) fn answer_for_absent_owners(&mut self, id: NodeId, message: &Message) {
        let (Message::Dedup { tag, .. }, Some(Mutation::CutOffOwnerSkipped)) = (message, self.sim.plan.mutation) else {
            return;
        };
        let machine = self.sim.machine(id);
        let Some(node) = &machine.node else { return };
        let clock = self.sim.clocks(node, machine.now(self.sim.now_us).wall_ms);
        let away: Vec<NodeId> =
            node.peers().filter(|(_, alive, linked, _)| !alive && !linked).map(|peer| peer.0).collect();
        for from in away {
            let message = Message::Written { tag: *tag, outcome: WriteOutcome::DedupAnswer(None) };
            self.local(id, 0, Local::Input(Box::new(Input::Peer { from, clock, message })));
        }
    }
}
