//! Variants of a run, such as membership changes or watches. Each applies to a share of the seeds.
//!
//! A variant has its own random number generator, so a new one leaves the other parameters of a seed unchanged.

use super::draw::usual_limits;
use super::{MS, Plan, part};
use crate::fault::{Fault, FaultSet};
use crate::rng::Rng;
use crate::workloads::Workload;
use mks_logic::model::limits::Limits;
use mks_logic::port::Durability;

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
/// Share of runs with very small limits for background work.
const SMALL_TABLES_PERCENT: u64 = 10;
/// Share of runs in which requests must wait for their grants, and callers leave.
const OVERLOAD_PERCENT: u64 = 15;
/// The network faults that tombstone GC runs choose from.
const GC_NETWORK_FAULTS: [Fault; 6] =
    [Fault::Late, Fault::Break, Fault::Cut, Fault::OneWay, Fault::Isolate, Fault::SlowLink];
/// The process, disk and clock faults that may be injected in runs that test tombstone GC.
const GC_MACHINE_FAULTS: [Fault; 7] =
    [Fault::PowerCut, Fault::Pause, Fault::DiskSlow, Fault::DiskError, Fault::Skew, Fault::Jump, Fault::Away];
/// Share of runs that begin with an older release.
const RELEASES_PERCENT: u64 = 15;
/// Share of runs in which clocks are set back by hours or days.
const SET_BACK_PERCENT: u64 = 12;
/// Share of runs in which all processes restart at once.
const RESTART_PERCENT: u64 = 8;
/// The percentage of simulation runs that repeatedly create and drop an extra keyspace.
const DROPS_PERCENT: u64 = 12;
/// Share of runs with changes of users, roles and tokens.
const ACCESS_PERCENT: u64 = 8;
/// Share of runs with range reads and scans.
const LISTS_PERCENT: u64 = 12;
/// Share of runs in which clients watch keys, among the runs whose faults and limits allow watches.
const WATCHED_PERCENT: u64 = 30;
/// Share of runs in which copies of disks are started.
const OLD_DISKS_PERCENT: u64 = 20;
/// Share of the runs with counters in which one owner is a quorum.
const LONE_OWNERS_PERCENT: u64 = 10;
/// Share of simulation runs in which values may expire and clients delete CRDT values.
const ENDINGS_PERCENT: u64 = 24;
/// The only faults allowed in runs that exercise tombstone GC. Any other fault would block GC most of the time.
const PURGING_FAULTS: [Fault; 14] = [
    Fault::Late,
    Fault::Break,
    Fault::Cut,
    Fault::SlowLink,
    Fault::Kill,
    Fault::PowerCut,
    Fault::Pause,
    Fault::DiskSlow,
    Fault::Skew,
    Fault::Jump,
    Fault::SetBack,
    Fault::Members,
    Fault::LogLag,
    Fault::Releases,
];

impl Plan {
    /// Lets each part of the simulation change the plan, with its own random number generator.
    pub(super) fn variants(self) -> Self {
        self.membership_changes()
            .epochs()
            .tombstone_gc()
            .replication_changes()
            .small_sync_messages()
            .kept_partitions()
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
            .overload()
    }

    /// Makes the epoch advance periodically under load, so that tombstone GC runs while faults are injected. An epoch
    /// lasts at least twice the epoch log's delivery delay.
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

    pub(super) fn with_late_hints(mut self) -> Self {
        self.delete_once = true;
        self.faults = FaultSet::default().with(Fault::Isolate);
        self.behind_us = self.epoch_us;
        self.lag_us = self.epoch_us / 8;
        self.lasting_us = 3 * self.epoch_us;
        self.every_us = 1_000 * MS;
        self.nodes = 4;
        self.spares = 0;
        self.keys = 80;
        self.clients = 6;
        self.operations = 800;
        self.skew_ms = 20;
        self.limits.hint_retry_ms = 15 * self.epoch_us / MS;
        self
    }

    /// Makes some runs quarantine the keyspace's plugin, which stops it on all nodes. This affects only CRDTs and
    /// merging resolvers, which count as uploaded plugins.
    pub(super) fn quarantine(mut self) -> Self {
        if Rng::new(self.seed, part::QUARANTINE).chance(30) {
            self.faults = self.faults.with(Fault::Quarantine);
        }
        self
    }

    /// Enables membership changes in some runs. Half of these runs use busy clients and few other faults, so that many
    /// requests overlap each phase of a change.
    fn membership_changes(mut self) -> Self {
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
    fn replication_changes(mut self) -> Self {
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
    fn small_sync_messages(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::PAGES);
        if rng.chance(PAGES_PERCENT) {
            self.limits.sync_message_bytes_max = rng.pick(&[1, 150, 400]);
        }
        self
    }

    /// In some runs, an old owner keeps its copy of a moved partition for a while. This tests moving a partition back
    /// to a node with stale data.
    fn kept_partitions(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::KEEPS);
        if rng.chance(KEEPS_PERCENT) {
            self.limits.move_keep_ms = rng.pick(&[50, 300, 2_000]);
        }
        self
    }

    /// Gives the nodes of some runs so little room that few clients overload them, and lets callers leave.
    fn overload(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::OVERLOAD);
        if !self.delete_once && rng.chance(OVERLOAD_PERCENT) {
            self.limits.window_min = 1;
            self.limits.operations_bytes_max = rng.pick(&[6_000, 20_000, 2 << 20]);
            self.abandoned_percent = rng.pick(&[0, 5, 20]);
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

    /// Makes some runs test a rolling upgrade, by starting all machines with an older release. Skips runs that test
    /// delayed hints, because they need node 1 to stay up.
    fn releases(mut self) -> Self {
        if !self.delete_once && Rng::new(self.seed, part::RELEASES).chance(RELEASES_PERCENT) {
            self.faults = self.faults.with(Fault::Releases);
        }
        self
    }

    /// Enables two faults in some simulation runs: wall clocks that are far ahead, and restarts of the whole cluster.
    fn set_back(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::SET_BACK);
        let (set_back, restart) = (rng.chance(SET_BACK_PERCENT), rng.chance(RESTART_PERCENT));
        if set_back && !self.delete_once {
            self.faults = self.faults.with(Fault::SetBack);
        }
        if restart && !self.delete_once {
            self.faults = self.faults.with(Fault::Restart);
        }
        self
    }

    /// Lets one clock jump within Paxos rounds, in half of the linearizable runs in which values expire.
    pub(crate) fn round_jumps(mut self) -> Self {
        if self.ttl_ms > 0 && !self.faults.has(Fault::SetBack) && Rng::new(self.seed, part::ROUND_JUMPS).chance(50) {
            self.faults = self.faults.with(Fault::RoundJump);
        }
        self
    }

    /// Makes some simulation runs repeatedly create and drop a temporary keyspace.
    fn drops(mut self) -> Self {
        if Rng::new(self.seed, part::DROPS).chance(DROPS_PERCENT) {
            self.faults = self.faults.with(Fault::Drop);
        }
        self
    }

    /// Enables random changes of users, roles and tokens in some simulation runs.
    fn access(mut self) -> Self {
        if Rng::new(self.seed, part::ACCESS).chance(ACCESS_PERCENT) {
            self.faults = self.faults.with(Fault::Access);
        }
        self
    }

    /// Enables range reads and scans in some simulation runs, with several sort keys for each partition key.
    fn lists(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::LISTS);
        let fits = !self.delete_once && !self.neighbour && self.workload != Workload::Tombstones;
        if fits && rng.chance(LISTS_PERCENT) {
            self.lists = true;
            self.keys = rng.between(4, 13);
            self.limits.page_records_max = rng.pick(&[1, 2, 1_000]);
            self.limits.page_bytes_max = rng.pick(&[1, 200, 1 << 20]);
        }
        self
    }

    /// Adds watching clients to some simulation runs.
    fn watchers(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::WATCHERS);
        let has_capacity = self.limits.operations_max == Limits::default().operations_max;
        if has_capacity && rng.chance(WATCHED_PERCENT) {
            self.watched = true;
            // Below this level, a watcher keeps the siblings that it has got during a quarantine.
            if self.workload == Workload::Unions && self.first_level() < mks_logic::cluster::WATCH_RESET_LEVEL {
                self.faults = self.faults.without(FaultSet::default().with(Fault::Quarantine));
            }
            self.limits.change_log_bytes_max = rng.pick(&[200, 1_000, 1 << 20]);
            self.limits.page_records_max = rng.pick(&[1, 2, 1_000]);
        }
        self
    }

    fn old_disks(mut self) -> Self {
        if !self.delete_once && Rng::new(self.seed, part::OLD_DISKS).chance(OLD_DISKS_PERCENT) {
            self.faults = self.faults.with(Fault::OldDisk);
        }
        self
    }

    fn lone_owners(self) -> Self {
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

    /// Enables expiring values and deletes of CRDT values in some simulation runs.
    ///
    /// Half of these runs also exercise tombstone GC. GC then runs often, and clients pause long enough for deleted and
    /// expired records to be purged.
    fn endings(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::ENDINGS);
        if self.delete_once || self.neighbour || self.workload.is_joined() || !rng.chance(ENDINGS_PERCENT) {
            return self;
        }
        self.deletes_types = self.workload.is_typed();
        self.ttl_ms = rng.pick(&[0, 300, 1_500]);
        // Below this level, the delete of a counter takes later increments, and an expired set loses its removals.
        if self.first_level() < mks_logic::cluster::REMOVALS_LEVEL {
            self.deletes_types &= self.workload != Workload::Counts;
            self.ttl_ms = if self.workload == Workload::Additions { 0 } else { self.ttl_ms };
        }
        if self.workload != Workload::Tombstones && rng.chance(50) {
            let kept = PURGING_FAULTS.into_iter().filter(|fault| self.faults.has(*fault) && rng.chance(60));
            self.faults = kept.fold(FaultSet::default(), FaultSet::with);
            self.spares = if self.faults.has(Fault::Members) { self.spares } else { 0 };
            self.rests = true;
            self.load_us = 8_000 * MS;
            self.think_us = 10 * MS;
            self.keys = self.keys.max(rng.between(2, 10));
            self.operations = rng.between(150, 300);
            self.epoch_us = rng.between(50, 120) * MS;
            self.lag_us = rng.pick(&[MS, self.epoch_us / 8]);
            self.delay_us = rng.pick(&[1, 3]) * MS;
            self.every_us = rng.between(700, 2_500) * MS;
            self.lasting_us = rng.between(3, 10) * self.epoch_us;
            self.limits = Limits { move_retry_ms: 40, hint_retry_ms: 100, hint_after_ms: 50, ..self.limits };
        }
        self
    }

    pub(crate) fn without_endings(self) -> Self {
        Self { deletes_types: false, ttl_ms: 0, rests: false, ..self }
    }
}
