//! Derives the parameters of a run from its seed: cluster, workload, faults and limits.

pub(crate) mod part;
mod draw;
mod variants;
mod paxos;
mod backups;
mod special;
mod illness;
mod inspectors;
mod regions;
mod erasure;
mod damage;
mod recovery;
mod transactions;
mod directed;

pub use directed::{Scenario, Script};
pub use erasure::Rule;
pub use paxos::PaxosPlan;
pub use regions::RegionsPlan;

use crate::fault::{Fault, FaultSet};
use crate::mutation::Mutation;
use crate::workloads::Workload;
use mks_logic::cluster::gossip::GossipSettings;
use mks_logic::cluster::{LEVEL, SERVING_LEVEL};
use mks_logic::model::limits::Limits;
use mks_logic::port::Durability;

/// Microseconds per millisecond.
pub const MS: u64 = 1_000;
/// The default deadline of a request. A short deadline keeps runs short.
pub const DEADLINE_MS: u64 = 1_000;
/// Unix time at the start of every run.
pub const START_MS: u64 = 1_800_000_000_000;
/// The simulation uses only 16 partitions, so that even a few keys share partitions.
pub const PARTITION_BITS: u8 = 4;

/// Limits that shrink a failing simulation run: fewer nodes, requests or faults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reduction {
    /// Upper bound on the number of nodes.
    pub nodes: Option<u64>,
    /// Upper bound on the number of client requests.
    pub operations: Option<u64>,
    /// Faults to disable.
    pub without: FaultSet,
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// The name of the [`Scenario`] that the run is from, if any.
    pub scenario: Option<&'static str>,
    /// Sends requests and injects faults in a fixed order, at the start of the load phase.
    pub script: Option<Script>,
    /// The initial number of nodes, 3 to 7.
    pub nodes: u64,
    /// The number of spare nodes that may join the cluster later.
    pub spares: u64,
    /// N, R and W. Any two write quorums overlap, and every read quorum overlaps every write quorum.
    pub quorums: (u8, u8, u8),
    /// The keyspace starts with this many times the N of `quorums`: once for each of its regions.
    pub copies_factor: u8,
    pub regions: Option<RegionsPlan>,
    /// The default durability of the keyspace.
    pub durability: Durability,
    /// Share of writes that are acknowledged without an fsync (durability `os`).
    pub weak_percent: u64,
    /// Share of writes that request a sloppy quorum.
    pub sloppy_percent: u64,
    /// The chance that clients use session tokens. Below 100, it applies only under last-write-wins.
    pub sessions_percent: u64,
    /// The enabled fault classes.
    pub faults: FaultSet,
    /// The mean time between two faults of one class.
    pub every_us: u64,
    /// The maximum duration of a fault.
    pub lasting_us: u64,
    pub workload: Workload,
    /// Set if this rule replaces last-write-wins. Deletes then erase: from the start, or after [`Fault::Erase`].
    pub rule: Option<Rule>,
    /// True in runs that test the late delivery of hints. Clients then write and delete each key about once, and send
    /// all deletes to node 1.
    pub delete_once: bool,
    /// Whether half of the keys are in a second keyspace, which has its own replication factor. The keys of both
    /// keyspaces fall into the same partitions.
    pub neighbour: bool,
    /// Clients also send range reads and scans.
    pub lists: bool,
    /// Whether some clients watch keys for changes.
    pub watched: bool,
    /// Whether clients also delete keys that hold CRDTs.
    pub deletes_types: bool,
    /// Whether clients also import states of CRDTs, as an undo does too.
    pub imports: bool,
    /// The longest lifetime that clients give a value, or 0 if no value expires.
    pub ttl_ms: u64,
    /// Whether clients also touch keys. In a linearizable keyspace, some puts or all increments keep the lifetime.
    pub touches: bool,
    /// The percentage of the plain writes whose first attempt is held up, and of those whose acknowledgement is lost.
    pub held_percent: u64,
    /// The percentage of requests whose callers leave before the reply.
    pub abandoned_percent: u64,
    /// Whether clients also make calls of several gets.
    pub calls: bool,
    /// Set if some ranges, scans and watches have a filter. It leaves out the multiples of this number.
    pub filter: Option<u8>,
    /// All clients pause together from time to time, for long enough that records are purged.
    pub rests: bool,
    /// Set if the workload's keyspace is linearizable. It then has its own clients, and `workload` only selects faults.
    pub paxos: Option<PaxosPlan>,
    /// Whether a client takes backups, one of which is then restored into a second cluster.
    pub backups: bool,
    /// Whether one ill node is the only thing that can delay a request.
    pub is_only_ill: bool,
    /// Whether faults may destroy all copies of an acknowledged write. An operator accepts that once they have ended.
    pub loses_copies: bool,
    /// The cluster has 2^`partition_bits` partitions. Most invariants work only with `PARTITION_BITS`.
    pub partition_bits: u8,
    /// Unix time at the start of the run, in milliseconds. Most invariants work only with `START_MS`.
    pub start_ms: u64,
    pub keys: u64,
    pub clients: usize,
    /// The number of requests of all clients together.
    pub operations: u64,
    /// The maximum pause of a client between two requests.
    pub think_us: u64,
    /// The maximum duration of the phase in which clients send requests and faults are injected.
    pub load_us: u64,
    /// How much of that phase passes before the first request and the first fault.
    pub idle_start_us: u64,
    /// The maximum network delay of most messages. A few take up to five times as long.
    pub delay_us: u64,
    /// The maximum delay with which the epoch log commits or delivers an entry.
    pub lag_us: u64,
    /// The approximate interval at which the cluster's epoch (configuration number) advances.
    pub epoch_us: u64,
    /// How far node 1 may lag behind the other nodes in receiving the epoch log.
    pub behind_us: u64,
    /// The interval between heartbeats on a connection between two nodes.
    pub idle_us: u64,
    /// The duration of one long planned outage of a node, or 0 if the run has none.
    pub away_us: u64,
    /// The largest initial offset of a node's wall clock from the simulator's global clock.
    pub skew_ms: u64,
    pub limits: Limits,
    pub gossip: GossipSettings,
    /// The deliberate bug to inject.
    pub mutation: Option<Mutation>,
}

impl Plan {
    /// Whether the workload's keyspace resolves conflicts by timestamp alone (last write wins).
    pub(crate) fn last_write_wins(&self) -> bool {
        !self.workload.is_causal() && !self.workload.is_joined() && self.rule.is_none()
    }

    /// Whether the workload's keyspace has a data type.
    pub(crate) fn is_typed(&self) -> bool {
        self.paxos.map_or(self.workload.is_typed(), |paxos| paxos.typed)
    }

    /// The feature level of the release with which the machines start.
    pub(crate) fn first_level(&self) -> u32 {
        // The level before has both of these bugs.
        let has_old_bug = matches!(self.mutation, Some(Mutation::LossUnfenced | Mutation::ScrubHidesLoss));
        if self.faults.has(Fault::Releases) || has_old_bug { SERVING_LEVEL } else { LEVEL }
    }

    /// Whether the N of the keyspaces follows the size of the cluster.
    pub(crate) const fn follows_cluster(&self) -> bool {
        matches!(self.script, Some(Script::ShrinkAndGrow))
    }

    /// Whether partitions move in this run, because the members or the replication factor change.
    #[must_use]
    pub fn moves(&self) -> bool {
        let moving = [Fault::Members, Fault::Copies, Fault::Regions, Fault::RegionLost, Fault::MajorityLost];
        moving.iter().any(|fault| self.faults.has(*fault)) || matches!(self.script, Some(Script::MoveInCutRegion))
    }

    /// Returns this run's parameters with fewer nodes, requests or faults.
    #[must_use]
    pub fn reduce(mut self, reduction: &Reduction) -> Self {
        if self.regions.is_none() {
            self.nodes = self.nodes.min(reduction.nodes.unwrap_or(self.nodes)).max(u64::from(self.quorums.0));
        }
        self.operations = self.operations.min(reduction.operations.unwrap_or(self.operations));
        // Without its switch, a keyspace would erase from the start, which an earlier release can't.
        self.faults = self.faults.without(reduction.without.without(FaultSet::default().with(Fault::Erase)));
        self.normalize()
    }

    /// Returns this run's parameters with a deliberate bug to inject.
    #[must_use]
    pub fn with(mut self, mutation: Mutation) -> Self {
        self.mutation = Some(mutation);
        self
    }

    /// Whether this simulation run injects power cuts, which lose unsynced data. To protect acknowledged writes, such
    /// runs default to the durability `sync`.
    #[must_use]
    pub fn loses_power(&self) -> bool {
        self.faults.has(Fault::PowerCut) || self.faults.has(Fault::Blackout)
    }

    pub(crate) fn has_jumping_clocks(&self) -> bool {
        self.faults.has(Fault::Jump) || self.faults.has(Fault::SetBack)
    }

    /// Whether disks may lose durable data in this run.
    pub(crate) fn corrupts_disks(&self) -> bool {
        self.faults.has(Fault::BitFlip) || self.faults.has(Fault::Damage)
    }

    /// The number of machines, including spares.
    #[must_use]
    pub fn machines(&self) -> u64 {
        self.nodes + self.spares
    }

    fn normalize(mut self) -> Self {
        if !self.faults.has(Fault::Members) && self.regions.is_none() {
            self.spares = 0;
        }
        if !self.is_typed() && !self.workload.is_merged() && self.rule.is_none() {
            self.faults = self.faults.without(FaultSet::default().with(Fault::Quarantine));
        }
        if self.loses_power() {
            self.durability = Durability::Sync;
        }
        self
    }

    /// The command line that reproduces this run.
    #[must_use]
    pub fn line(&self, reduction: &Reduction) -> String {
        let mut line = format!("mks-sim --seed {}", self.seed);
        if let Some(scenario) = self.scenario {
            line += &format!(" --plan {scenario}");
        } else {
            line += if self.paxos.is_some() { " --linearizable" } else { "" };
            line += if self.backups { " --backups" } else { "" };
        }
        if let Some(nodes) = reduction.nodes {
            line += &format!(" --nodes {nodes}");
        }
        if let Some(operations) = reduction.operations {
            line += &format!(" --operations {operations}");
        }
        if reduction.without != FaultSet::default() {
            line += &format!(" --without {}", reduction.without);
        }
        if let Some(mutation) = self.mutation {
            line += &format!(" --mutation {}", mutation.name());
        }
        line
    }
}

impl std::fmt::Display for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (n, r, w) = self.quorums;
        write!(
            f,
            "seed {}: {} nodes and {} spare ones, N={n} R={r} W={w} {:?}, {} x {} of {} requests on {} keys{} in {} ms, delays to {} ms, \
             faults every {} ms for {} ms: {}",
            self.seed,
            self.nodes,
            self.spares,
            self.durability,
            self.clients,
            self.paxos.map_or_else(|| self.workload.name().into(), |paxos| format!("{paxos:?}")),
            self.operations,
            self.keys,
            if self.neighbour { " of two keyspaces" } else { "" },
            self.load_us / MS,
            self.delay_us / MS,
            self.every_us / MS,
            self.lasting_us / MS,
            self.faults
        )?;
        self.rule.map_or(Ok(()), |rule| write!(f, "; {rule:?}, with lifetimes to {} ms", self.ttl_ms))?;
        self.regions.as_ref().map_or(Ok(()), |regions| write!(f, "; in {} of {regions:?}", self.copies_factor))
    }
}
