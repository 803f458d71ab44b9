//! The second cluster of a run with backups, and a client that sends it one request at a time.

use crate::clients::numbers;
use crate::fault::{Fault, FaultSet};
use crate::invariants;
use crate::invariants::durability::backups::ShownValues;
use crate::plan::{DEADLINE_MS, MS, Plan};
use crate::rng::Rng;
use crate::sim_state::Phase;
use crate::trace::Retention;
use crate::workloads::Workload;
use crate::world::World;
use crate::world::event::Event;
use bytes::Bytes;
use mks_logic::coordinator::retry::uuid_v7;
use mks_logic::model::context::Context;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;

/// The faults that may disturb a restore.
const FAULTS: [Fault; 13] = [
    Fault::Break,
    Fault::Cut,
    Fault::OneWay,
    Fault::Isolate,
    Fault::Late,
    Fault::Kill,
    Fault::PowerCut,
    Fault::Restart,
    Fault::Pause,
    Fault::DiskError,
    Fault::LogLag,
    Fault::Epoch,
    Fault::Members,
];
/// The largest offset of a node's wall clock from those of its cluster.
pub(super) const SKEW_MS: u64 = 50;
/// The time in which a request must succeed after the faults have ended.
const PATIENCE_US: u64 = 20_000 * MS;
/// The first value that clients of this cluster write. The first cluster has only lower ones.
const VALUES: u64 = 1 << 40;

/// What a quorum read of a key has returned.
#[derive(Debug, Default)]
pub(super) struct Read {
    pub(super) shown: ShownValues,
    pub(super) revision: Option<Hlc>,
    pub(super) context: Option<Context>,
}

pub(super) struct TargetCluster {
    pub(super) world: World,
    pub(super) rng: Rng,
    /// The workload whose operations fit the keyspaces.
    pub(super) workload: Workload,
    /// When the faults end.
    pub(super) calm_us: u64,
}

impl TargetCluster {
    /// Starts a cluster without faults, whose nodes are connected.
    pub(super) fn new(plan: Plan, mut rng: Rng, source: &mut World) -> Self {
        let workload = if plan.is_typed() && plan.paxos.is_some() { Workload::Counts } else { plan.workload };
        let mut world = World::checked_by(invariants::of_nodes(), plan, Retention::Nothing);
        world.trace = std::mem::take(&mut source.trace);
        let line = format!("RESTORE into {}", world.sim.plan);
        world.note(|| line);
        world.sim.machines.iter_mut().for_each(|machine| machine.skew_ms = rng.around(SKEW_MS));
        world.advance(world.sim.plan.idle_us + 100 * MS);
        Self { world, rng, workload, calm_us: u64::MAX }
    }

    /// Injects random faults for a limited time.
    pub(super) fn begin_faults(&mut self) {
        let percent = self.rng.pick(&[0, 20, 20, 50]);
        let chosen: Vec<Fault> = FAULTS.into_iter().filter(|_| self.rng.chance(percent)).collect();
        let faults = chosen.into_iter().fold(FaultSet::default(), FaultSet::with);
        self.world.sim.plan.faults = faults;
        self.calm_us = self.world.sim.now_us + self.world.sim.plan.load_us;
        for fault in faults.iter() {
            let first = self.rng.below(self.world.sim.plan.every_us);
            self.world.schedule(first, Event::Fault(fault));
        }
    }

    /// Lets a little time pass, and ends the faults when they are due to end.
    ///
    /// # Errors
    /// If an invariant is violated, or the faults have ended long ago. `what` describes the work that is stuck.
    pub(super) fn pause(&mut self, what: impl FnOnce() -> String) -> Result<(), String> {
        self.world.advance(self.rng.between(100, 20 * MS));
        let now_us = self.world.sim.now_us;
        if now_us >= self.calm_us && self.world.sim.phase == Phase::Safety {
            self.world.heal();
        }
        let is_stuck = self.world.violation.is_some() || now_us > self.calm_us.saturating_add(PATIENCE_US);
        if is_stuck { Err(format!("the second cluster makes no progress: {}", what())) } else { Ok(()) }
    }

    /// Picks a running node.
    pub(super) fn node(&mut self) -> Option<NodeId> {
        self.world.sim.any_running(&mut self.rng)
    }

    pub(super) fn wall_ms(&self, node: NodeId) -> u64 {
        self.world.sim.machine(node).now(self.world.sim.now_us).wall_ms
    }

    /// Whether a restore or clocks that were set back have left the node's timestamps ahead of all wall clocks.
    fn has_timestamps_ahead(&self, node: NodeId) -> bool {
        let running = self.world.sim.machine(node).node.as_ref();
        running.is_some_and(|running| running.clock().ms() > self.wall_ms(node) + 2 * SKEW_MS)
    }

    pub(super) fn request_id(&mut self, node: NodeId) -> u128 {
        uuid_v7(self.wall_ms(node), self.rng.draw().into())
    }

    /// Sends a request, and waits up to `wait_us` for its reply. Returns `None` if there is none, or the node crashes.
    pub(super) fn call_within(&mut self, wait_us: u64, node: NodeId, request: Request) -> Option<Reply> {
        let ticket = self.world.backups.ticket();
        let boot_id = self.world.sim.machine(node).boot_id;
        self.world.submit(node, ticket, request);
        self.world.advance_while(self.world.sim.now_us + wait_us, |world| {
            let machine = world.sim.machine(node);
            machine.node.is_some() && machine.boot_id == boot_id && !world.backups.replies.contains_key(&ticket)
        });
        self.world.backups.replies.remove(&ticket)
    }

    pub(super) fn call(&mut self, node: NodeId, request: Request) -> Option<Reply> {
        self.call_within(2 * DEADLINE_MS * MS, node, request)
    }

    /// Sends a client's request until it succeeds. A retry of a plain put or a read goes to the same node, if it runs.
    fn insist(&mut self, mut request: Request) -> Result<Answer, String> {
        let mut node = None;
        let until = self.world.sim.now_us + PATIENCE_US;
        loop {
            node = node.filter(|node| self.world.sim.machine(*node).node.is_some()).or_else(|| self.node());
            let reply = node.and_then(|node| {
                let is_first_write = request.request_id.is_none() && !request.operation.reads();
                request.request_id = if is_first_write { Some(self.request_id(node)) } else { request.request_id };
                self.call(node, request.clone())
            });
            match reply {
                Some(Ok(answer)) => return Ok(answer),
                _ if self.world.sim.now_us > until => return Err(format!("{request:?} fails: {reply:?}")),
                _ => self.pause(|| format!("{request:?} gets {reply:?}"))?,
            }
            // A dead owner can never say whether it has applied an operation, so only a new request id gets through.
            // Nor can the retry of a plain write get through once its key has changed, or tombstone GC has passed it.
            if matches!(
                reply,
                Some(Err(OpError::EarlierAttempt { .. } | OpError::Overtaken | OpError::ClientClock { .. }))
            ) {
                request.request_id = None;
            }
            // While timestamps are ahead of the clocks, no trail can prove that a retry is not among the purged writes.
            let is_forgotten = matches!(reply, Some(Err(OpError::Forgotten)));
            if is_forgotten && node.is_some_and(|node| self.has_timestamps_ahead(node)) {
                request.request_id = None;
            }
            request.retried = request.request_id.is_some();
            // Only an owner reports that a retry waits for a dead node. A node that forwards it just times out.
            let is_causal_write = self.workload.is_causal() && !request.operation.reads();
            if is_causal_write || matches!(request.operation, Operation::Apply { .. }) {
                node = None;
            }
            // A node that was declared dead may run on, and refuses all requests.
            node = node.filter(|node| self.world.sim.log.state.has_living(*node));
        }
    }

    pub(super) fn read(&mut self, key: &Key) -> Result<Read, String> {
        match self.insist(Request::new(self.workload.read(key.clone())))? {
            Answer::Found { versions, context, .. } => {
                let values = versions.iter().filter_map(|version| version.value.as_deref()).flat_map(numbers);
                let shown = (!versions.is_empty()).then(|| values.collect());
                Ok(Read { shown, revision: versions.first().and_then(Version::revision), context })
            }
            Answer::Viewed { answer, .. } => {
                Ok(Read { shown: answer.map(|answer| numbers(&answer).collect()), ..Read::default() })
            }
            other => Err(format!("a read of {key:?} gets {other:?}")),
        }
    }

    /// Returns a request that writes a new value, and that value.
    pub(super) fn new_write(&mut self, key: &Key) -> (Request, u64) {
        let value = VALUES + self.world.clients.value();
        let operation = self.workload.write(key.clone(), Bytes::copy_from_slice(&value.to_be_bytes()));
        (Request { expires_ms: Some(0), ..Request::new(operation) }, value)
    }

    /// Writes a new value. Returns it, with its revision if the keyspace is linearizable.
    pub(super) fn write(&mut self, key: &Key, context: Option<Context>) -> Result<(u64, Option<Hlc>), String> {
        let (request, value) = self.new_write(key);
        match self.insist(Request { context, ..request })? {
            Answer::Written { revision, .. } | Answer::Applied { revision, .. } => Ok((value, revision)),
            other => Err(format!("a write of {key:?} gets {other:?}")),
        }
    }

    pub(super) fn delete(&mut self, key: &Key) -> Result<(), String> {
        let context = self.read(key)?.context;
        self.insist(Request { context, ..Request::new(Operation::Delete { key: key.clone() }) }).map(drop)
    }
}
