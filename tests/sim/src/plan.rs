//! Derives the parameters of a run from its seed: cluster, workload, faults and limits.

pub(crate) mod part;
mod special;
mod scripts;
mod directed;

pub use directed::Scenario;

use crate::fault::{Fault, FaultSet};
use crate::linearizable::PaxosPlan;
use crate::mutation::Mutation;
use crate::rng::Rng;
use crate::workloads::Workload;
use crate::world::World;
use mks_logic::cluster::gossip::GossipSettings;
use mks_logic::model::limits::Limits;
use mks_logic::port::Durability;

/// Microseconds per millisecond.
pub const MS: u64 = 1_000;
/// The default deadline of a request. A short deadline keeps runs short.
pub const DEADLINE_MS: u64 = 1_000;

/// Share of runs that target tombstone GC.
const GC_PERCENT: u64 = 8;
/// Share of the tombstone GC runs in which hints are delivered very late.
const LATE_HINTS_PERCENT: u64 = 20;
/// Share of runs in which the replication factor changes.
const COPIES_PERCENT: u64 = 15;
/// Among the runs that change the replication factor, the percentage that have a second keyspace.
const NEIGHBOUR_PERCENT: u64 = 50;
/// Share of runs in which the keyspace's plugin is upgraded.
const UPGRADE_PERCENT: u64 = 15;
/// Share of runs with very small anti-entropy messages.
const PAGES_PERCENT: u64 = 15;
/// Share of runs in which the old owner of a moved partition keeps its data for a while.
const KEEPS_PERCENT: u64 = 35;
/// Share of the runs with a last-write-wins keyspace in which clients use session tokens.
const SESSIONS_PERCENT: u64 = 25;
/// Share of runs with very small limits for background work.
const SMALL_TABLES_PERCENT: u64 = 10;
/// The network faults that tombstone GC runs choose from.
const GC_NETWORK_FAULTS: [Fault; 6] =
    [Fault::Late, Fault::Break, Fault::Cut, Fault::OneWay, Fault::Isolate, Fault::SlowLink];
/// The process, disk and clock faults that may be injected in runs that test tombstone GC.
const GC_MACHINE_FAULTS: [Fault; 7] =
    [Fault::PowerCut, Fault::Pause, Fault::DiskSlow, Fault::DiskError, Fault::Skew, Fault::Jump, Fault::Away];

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
    pub script: Option<fn(&mut World)>,
    /// The initial number of nodes, 3 to 7.
    pub nodes: u64,
    /// The number of spare nodes that may join the cluster later.
    pub spares: u64,
    /// N, R and W. Any two write quorums overlap, and every read quorum overlaps every write quorum.
    pub quorums: (u8, u8, u8),
    /// The default durability of the keyspace.
    pub durability: Durability,
    /// Share of writes that are acknowledged without an fsync (durability `os`).
    pub weak_percent: u64,
    /// Share of writes that request a sloppy quorum.
    pub sloppy_percent: u64,
    /// The chance that the clients of a last-write-wins keyspace use session tokens.
    pub sessions_percent: u64,
    /// The enabled fault classes.
    pub faults: FaultSet,
    /// The mean time between two faults of one class.
    pub every_us: u64,
    /// The maximum duration of a fault.
    pub lasting_us: u64,
    pub workload: Workload,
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
    /// The longest lifetime that clients give a value, or 0 if no value expires.
    pub ttl_ms: u64,
    /// All clients pause together from time to time, for long enough that records are purged.
    pub rests: bool,
    /// Set if the workload's keyspace is linearizable. It then has its own clients, and `workload` only selects faults.
    pub paxos: Option<PaxosPlan>,
    /// Whether a client takes backups, one of which is then restored into a second cluster.
    pub backups: bool,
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
    /// The maximum network delay of most messages. A few take up to five times as long.
    pub delay_us: u64,
    /// The maximum delay with which the cluster's metadata log commits or delivers an entry.
    pub lag_us: u64,
    /// The approximate interval at which the cluster's epoch (configuration number) advances.
    pub epoch_us: u64,
    /// How far node 1 may lag behind the other nodes in receiving the cluster's metadata log.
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

fn quorums(rng: &mut Rng, nodes: u64) -> (u8, u8, u8) {
    let n = if rng.chance(70) { 3 } else { rng.between(2, nodes.min(5) + 1) };
    let (few_w, few_r) = (rng.chance(70), rng.chance(70));
    let w = rng.between(n / 2 + 1, if few_w { n / 2 + 2 } else { n + 1 });
    let r = rng.between(n + 1 - w, if few_r { n + 2 - w } else { n + 1 });
    (n as u8, r as u8, w as u8)
}

/// Picks the workload of a simulation run. Each family of workloads has its own random number generator. Adding a
/// family therefore leaves the run's other random parameters unchanged.
fn workload(seed: u64, rng: &mut Rng) -> Workload {
    let (plain, mut causal) = (rng.pick(Workload::PLAIN), Rng::new(seed, part::CAUSAL));
    let kind = if causal.chance(35) { causal.pick(Workload::CAUSAL) } else { plain };
    let mut typed = Rng::new(seed, part::TYPED);
    let kind = if typed.chance(25) { typed.pick(Workload::TYPED) } else { kind };
    let kind = if Rng::new(seed, part::MERGED).chance(10) { Workload::Unions } else { kind };
    if Rng::new(seed, part::JOINED).chance(10) { Workload::Joins } else { kind }
}

/// Picks the percentage of writes that request a sloppy quorum. Returns 0 for a cluster of three nodes. In such a
/// cluster, all nodes are usually replicas, which leaves no fallback node.
fn sloppy(seed: u64, nodes: u64) -> u64 {
    let share = Rng::new(seed, part::SLOPPY).pick(&[0, 0, 10, 30, 60, 60]);
    if nodes > 3 { share } else { 0 }
}

/// The node settings of most runs. Anti-entropy is frequent enough to happen several times in a short run.
fn usual_limits() -> Limits {
    Limits {
        deadline_default_ms: DEADLINE_MS,
        deadline_max_ms: DEADLINE_MS,
        sync_period_ms: 4_000,
        tombstone_gc: true,
        sync_quiet_ms: 200,
        sync_answer_ms: 500,
        scrub_period_ms: 1_500,
        move_retry_ms: 200,
        move_keep_ms: 0,
        ..Limits::default()
    }
}

fn limits(rng: &mut Rng) -> Limits {
    let usual = usual_limits();
    if rng.chance(80) {
        return usual;
    }
    let (operations_max, disk_jobs_max) = (rng.between(2, 12) as usize, rng.between(2, 12) as usize);
    Limits { operations_max, disk_jobs_max, early_messages_max: 3, request_ids_max: 20, ..usual }
}

/// Picks the gossip settings. 15 % of simulation runs use the defaults. The other runs use slower gossip, which is
/// cheaper to simulate.
fn gossip(rng: &mut Rng) -> GossipSettings {
    if rng.chance(15) { GossipSettings::default() } else { SLOW_GOSSIP }
}

const SLOW_GOSSIP: GossipSettings = GossipSettings {
    probe_period_ms: 1_000,
    probe_timeout_ms: 400,
    suspicion_ms: 2_000,
    gossip_period_ms: 1_000,
    announce_period_ms: 3_000,
    fanout: 2,
};

impl Plan {
    /// Derives all parameters of a simulation run from its seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::PLAN);
        let nodes = rng.pick(&[3, 3, 3, 4, 5, 5, 6, 7]);
        let mut faults = FaultSet::default();
        // Pick the chance with which each fault class is enabled. Some runs get no faults, and others get almost all.
        let share = rng.pick(&[0, 15, 30, 30, 50, 80]);
        for fault in Fault::ALL.iter().filter(|fault| !fault.has_own_rng()) {
            if rng.chance(share) {
                faults = faults.with(*fault);
            }
        }
        let think_us = rng.pick(&[2, 4, 10, 40]) * MS;
        let operations = rng.between(60, 260);
        let clients = rng.between(2, 6) as usize;
        let load_us = (operations * (think_us + 20 * MS) / clients as u64).clamp(500 * MS, 6_000 * MS);
        Self {
            nodes,
            quorums: quorums(&mut rng, nodes),
            durability: if rng.chance(80) { Durability::Sync } else { Durability::Os },
            weak_percent: rng.pick(&[0, 0, 0, 20]),
            sloppy_percent: sloppy(seed, nodes),
            faults,
            every_us: rng.between(load_us / 30, load_us / 2),
            lasting_us: rng.between(20 * MS, load_us / 3),
            workload: workload(seed, &mut rng),
            keys: rng.between(1, 7),
            clients,
            operations,
            think_us,
            load_us,
            delay_us: rng.pick(&[1, 3, 10]) * MS,
            lag_us: rng.pick(&[1, 20, 200]) * MS,
            skew_ms: rng.pick(&[20, 240, 240, 1_000]),
            limits: limits(&mut rng),
            gossip: gossip(&mut rng),
            sessions_percent: SESSIONS_PERCENT,
            ..Self::calm(seed)
        }
        .variants()
    }

    /// Lets each part of the simulation change the plan, with its own random number generator.
    fn variants(self) -> Self {
        self.members()
            .epochs()
            .tombstone_gc()
            .copies()
            .pages()
            .keeps()
            .quarantine()
            .upgrade()
            .neighbour()
            .releases()
            .set_back()
            .drops()
            .access()
            .lists()
            .normalize()
            .watchers()
            .endings()
            .old_disks()
            .small_tables()
            .lone_owners()
    }

    /// Whether the workload's keyspace resolves conflicts by timestamp alone (last write wins).
    pub(crate) fn last_write_wins(&self) -> bool {
        !self.workload.is_causal() && !self.workload.is_joined()
    }

    /// Whether the workload's keyspace has a data type.
    pub(crate) fn is_typed(&self) -> bool {
        self.paxos.map_or(self.workload.is_typed(), |paxos| paxos.typed)
    }

    /// Makes the epoch advance periodically under load, so that tombstone GC runs while faults are injected. An epoch
    /// lasts at least twice the metadata log's delivery delay.
    ///
    /// In some runs, also switches a node off for days.
    fn epochs(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::EPOCHS);
        self.epoch_us = rng.between(self.load_us / 20, self.load_us / 3).max(2 * self.lag_us);
        if rng.chance(15) {
            self.faults = self.faults.with(Fault::Away);
        }
        self
    }

    /// Turns some runs into tests of tombstone GC. These runs purge often and have long faults, so that delayed
    /// messages get a chance to resurrect deleted keys.
    fn tombstone_gc(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::TOMBSTONE_GC);
        if !rng.chance(GC_PERCENT) {
            return self;
        }
        let mut some = |of: &[Fault], percent| {
            let some = of.iter().copied().filter(|_| rng.chance(percent));
            some.fold(FaultSet::default(), FaultSet::with)
        };
        let ways = some(&GC_NETWORK_FAULTS, 40);
        let ways = some(&[Fault::Members, Fault::Kill, Fault::LogLag], 30).iter().fold(ways, FaultSet::with);
        self.faults = some(&GC_MACHINE_FAULTS, 15).iter().fold(ways, FaultSet::with);
        if self.faults.has(Fault::Members) {
            // This run changes the membership, so disable most other faults. Otherwise tombstone GC could not make
            // progress between the changes.
            let kills = self.faults.has(Fault::Kill);
            self.faults = FaultSet::default().with(Fault::Members);
            self.faults = if kills { self.faults.with(Fault::Kill) } else { self.faults };
        }
        self.nodes = rng.pick(&[4, 5, 5, 6]);
        self.spares = rng.below(2);
        self.quorums = (3, 2, 2);
        self.durability = rng.pick(&[Durability::Sync, Durability::Os]);
        self.workload = Workload::Tombstones;
        self.keys = rng.between(8, 20);
        self.clients = rng.between(3, 6) as usize;
        self.operations = rng.between(200, 350);
        self.think_us = rng.pick(&[5, 10]) * MS;
        self.load_us = 8_000 * MS;
        self.delay_us = rng.pick(&[1, 3]) * MS;
        self.epoch_us = rng.between(60, 160) * MS;
        // In about half of the tombstone GC runs, node 1 receives cluster metadata later than the other nodes.
        self.behind_us = rng.pick(&[0, self.epoch_us]);
        self.lag_us = rng.pick(&[MS, self.epoch_us / 8, self.epoch_us / 4]);
        self.every_us = rng.between(500, 1_500) * MS;
        self.lasting_us = rng.between(8, 16) * self.epoch_us;
        self.skew_ms = rng.pick(&[20, 100]);
        self.sloppy_percent = self.sloppy_percent.min(10);
        self.limits = Limits { move_retry_ms: 40, hint_retry_ms: 100, hint_after_ms: 50, ..usual_limits() };
        self.late_hints()
    }

    /// In some tombstone GC runs, tries to resurrect deleted keys with late hints. One node is isolated while clients
    /// delete each key once. Its hints arrive long after it reconnects.
    fn late_hints(self) -> Self {
        let mut rng = Rng::new(self.seed, part::LATE_HINTS);
        if !rng.chance(LATE_HINTS_PERCENT) || self.faults.has(Fault::Members) {
            return self;
        }
        self.with_late_hints()
    }

    fn with_late_hints(mut self) -> Self {
        self.delete_once = true;
        self.faults = FaultSet::default().with(Fault::Isolate);
        (self.behind_us, self.lag_us) = (self.epoch_us, self.epoch_us / 8);
        (self.lasting_us, self.every_us) = (3 * self.epoch_us, 1_000 * MS);
        (self.nodes, self.spares) = (4, 0);
        (self.keys, self.clients, self.operations) = (80, 6, 800);
        self.skew_ms = 20;
        self.limits.hint_retry_ms = 15 * self.epoch_us / MS;
        self
    }

    /// Makes some runs quarantine the keyspace's plugin, which stops it on all nodes. This affects only CRDTs and
    /// merging resolvers, which count as uploaded plugins.
    fn quarantine(mut self) -> Self {
        if Rng::new(self.seed, part::QUARANTINE).chance(30) {
            self.faults = self.faults.with(Fault::Quarantine);
        }
        self
    }

    /// Enables membership changes in some runs. Half of these runs use busy clients and few other faults, so that many
    /// requests overlap each phase of a change.
    fn members(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::MEMBERS);
        if !rng.chance(40) {
            return self;
        }
        self.spares = rng.between(1, 4);
        if rng.chance(50) {
            // Switch off each fault class with a chance of 90 %. Skip those in `Fault::LATER`, because extra random
            // draws would change what the regression seeds replay.
            let known = Fault::ALL.iter().filter(|fault| !Fault::LATER.contains(fault));
            let rare = known.filter(|_| !rng.chance(10));
            self.faults = rare.fold(self.faults, |faults, fault| faults.without(FaultSet::default().with(*fault)));
            self.think_us = rng.pick(&[1, 2, 4]) * MS;
            self.operations *= 2;
            self.load_us = self.load_us.min(1_500 * MS);
            self.lasting_us = rng.between(20 * MS, self.load_us / 3);
            self.lag_us = rng.pick(&[1, 5, 20]) * MS;
            self.delay_us = rng.pick(&[1, 3]) * MS;
        }
        self.faults = self.faults.with(Fault::Members);
        if rng.chance(20) {
            self.faults = self.faults.with(Fault::LogStall);
        }
        self
    }

    /// Enables changes of the replication factor in some simulation runs.
    fn copies(mut self) -> Self {
        if Rng::new(self.seed, part::COPIES).chance(COPIES_PERCENT) {
            self.faults = self.faults.with(Fault::Copies);
        }
        self
    }

    /// Adds a second keyspace to some runs that change the replication factor. Each keyspace changes its own factor.
    fn neighbour(mut self) -> Self {
        let plugin_faults = self.faults.has(Fault::Upgrade) || self.faults.has(Fault::Quarantine);
        let fits = self.faults.has(Fault::Copies) && Workload::PLAIN.contains(&self.workload) && !plugin_faults;
        if fits && Rng::new(self.seed, part::NEIGHBOUR).chance(NEIGHBOUR_PERCENT) {
            self.neighbour = true;
            self.keys += 6;
        }
        self
    }

    /// Enables upgrades and rollbacks of the keyspace's plugin in some simulation runs.
    fn upgrade(mut self) -> Self {
        if Rng::new(self.seed, part::UPGRADE).chance(UPGRADE_PERCENT) {
            self.faults = self.faults.with(Fault::Upgrade);
        }
        self
    }

    /// Limits anti-entropy messages to a few records in some runs. Comparing two replicas then takes many messages, as
    /// it does with millions of records.
    fn pages(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::PAGES);
        if rng.chance(PAGES_PERCENT) {
            self.limits.sync_message_bytes_max = rng.pick(&[1, 150, 400]);
        }
        self
    }

    /// In some runs, an old owner keeps its copy of a moved partition for a while. This tests moving a partition back
    /// to a node with stale data.
    fn keeps(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::KEEPS);
        if rng.chance(KEEPS_PERCENT) {
            self.limits.move_keep_ms = rng.pick(&[50, 300, 2_000]);
        }
        self
    }

    /// Shrinks the tables of slow owners, repairs, hints and anti-entropy in some runs, so that each of them overflows.
    fn small_tables(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::SMALL_TABLES);
        if !self.delete_once && rng.chance(SMALL_TABLES_PERCENT) {
            let limits = &mut self.limits;
            let tables = [
                &mut limits.lingering_max,
                &mut limits.repairs_max,
                &mut limits.hint_window_max,
                &mut limits.needs_sync_max,
                &mut limits.sync_sessions_max,
                &mut limits.sync_served_max,
            ];
            tables.into_iter().for_each(|max| *max = rng.between(1, 4) as usize);
        }
        self
    }

    /// Whether partitions move in this run, because the members or the replication factor change.
    #[must_use]
    pub fn moves(&self) -> bool {
        self.faults.has(Fault::Members) || self.faults.has(Fault::Copies)
    }

    /// Returns this run's parameters with fewer nodes, requests or faults.
    #[must_use]
    pub fn reduce(mut self, reduction: &Reduction) -> Self {
        self.nodes = self.nodes.min(reduction.nodes.unwrap_or(self.nodes)).max(u64::from(self.quorums.0));
        self.operations = self.operations.min(reduction.operations.unwrap_or(self.operations));
        self.faults = self.faults.without(reduction.without);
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

    /// The number of machines, including spares.
    #[must_use]
    pub fn machines(&self) -> u64 {
        self.nodes + self.spares
    }

    fn normalize(mut self) -> Self {
        if !self.faults.has(Fault::Members) {
            self.spares = 0;
        }
        if !self.workload.is_typed() && !self.workload.is_merged() {
            self.faults = self.faults.without(FaultSet::default().with(Fault::Quarantine));
        }
        if self.loses_power() {
            self.durability = Durability::Sync;
        }
        if self.workload.is_causal() {
            // In a causal keyspace, a retry whose request id was forgotten creates a second sibling. So undo any lower
            // limit on the remembered ids.
            self.limits.request_ids_max = Limits::default().request_ids_max;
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
        )
    }
}
