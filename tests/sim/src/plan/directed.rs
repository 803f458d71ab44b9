//! Directed plans: runs whose load and faults aim at the situation in which a deliberate bug shows.
//!
//! A directed plan fixes the cluster, the workload and the classes of faults. The seed decides the requests, the
//! delays, and where and when faults strike. A large share of the seeds catches the bug, however the logic uses random
//! numbers.

mod inspectors;
mod losses;
mod overload;
mod transactions;

use super::draw::usual_limits;
use super::{MS, PaxosPlan, Plan, Rule, damage, recovery, regions};
use crate::fault::{Fault, FaultSet};
use crate::mutation::Mutation as Bug;
use crate::workloads::Workload;
use inspectors::{filtered_watches, filters, validated_hints, validated_registers, validated_take_overs, validators};
use mks_logic::model::limits::Limits;

/// A fixed sequence of requests and faults. The module `world::scripts` runs it.
#[derive(Clone, Copy, Debug)]
pub enum Script {
    MoveBackAndForth,
    MoveAway,
    ShrinkAndGrow,
    SetOneClockAhead,
    CorruptUnreadRecord,
    ReturnToOldDisk,
    ReadAfterRepair,
    ReadAfterRestart,
    ReadAfterMove,
    ReadFromOldStore,
    ReadAfterLostQuorum,
    ReadAfterLostRecord,
    InterruptTransactions,
    MoveInCutRegion,
    CutRegionForADay,
    SwitchAfterMissedDeletes,
}

/// A kind of run with a name, and the deliberate bugs that its seeds must catch.
#[derive(Debug)]
pub struct Scenario {
    /// The name that selects this scenario with `--plan`.
    pub name: &'static str,
    plan_of: fn(u64) -> Plan,
    bugs: &'static [Bug],
}

const fn scenario(name: &'static str, plan_of: fn(u64) -> Plan, bugs: &'static [Bug]) -> Scenario {
    Scenario { name, plan_of, bugs }
}

/// The random runs of [`Plan::draw`]. They must catch each bug that has no directed plan.
static ORDINARY: Scenario = scenario("ordinary", Plan::draw, &[]);

static DIRECTED: &[Scenario] = &[
    scenario("power-cuts", power_cuts, &[Bug::StaleMetadata, Bug::SameIncarnation]),
    scenario("full-disks", full_disks, &[Bug::RefusalAsAck, Bug::AckTwice]),
    scenario("unread-record", unread_record, &[Bug::NoScrub]),
    scenario("skewed-clocks", skewed_clocks, &[Bug::WriteAsRepair, Bug::OrderForgotten]),
    scenario("clocks-ahead", clocks_ahead, &[Bug::NoWallClock]),
    scenario("one-clock-ahead", one_clock_ahead, &[Bug::AnyClock]),
    scenario("stale-owners", stale_owners, &[Bug::ReadQuorumShort, Bug::WrongWinner]),
    scenario("siblings", siblings, &[Bug::WriteWithoutContext, Bug::PlainMaximum, Bug::OldName]),
    scenario("failing-resolver", failing_resolver, &[Bug::MergeOne, Bug::MergeNothing]),
    scenario("joins", joins, &[Bug::JoinNewTimestamp]),
    scenario("missing-verdicts", missing_verdicts, &[Bug::VerdictGuessed]),
    scenario("erasure", Plan::erasing, &[]),
    scenario("stale-picks", stale_picks, &[Bug::CutoffUnreported, Bug::ResolverSeesDeletes]),
    scenario("stale-merges", stale_merges, &[Bug::BirthLost]),
    scenario("skewed-deletes", skewed_deletes, &[Bug::DeleteUnordered]),
    scenario("lost-markers", lost_markers, &[Bug::MarkerUnrepaired]),
    scenario("expiring-picks", |seed| Plan { ttl_ms: 60, ..stale_picks(seed) }, &[Bug::ExpiredCompetes]),
    scenario("purged-picks", purged_picks, &[Bug::ErasedKept, Bug::LivingPurged]),
    scenario("switch", switch, &[Bug::OldDeleteErases]),
    scenario("stale-switch", stale_switch, &[Bug::OldDeleteUnreported]),
    scenario("cut-sets", regions::cut_sets, &[Bug::DeleteUntrimmed]),
    scenario("cut-lifetimes", regions::cut_lifetimes, &[Bug::ExpiryCutsOff]),
    scenario("cut-counters", regions::cut_counters, &[Bug::CounterCutOff, Bug::ForgetsEarly]),
    scenario("cut-renewals", regions::cut_renewals, &[Bug::ExpiryForgets]),
    scenario("cut-imports", regions::cut_imports, &[Bug::ImportKeepsDots, Bug::ImportCutsOff]),
    scenario("counters", counters, &[Bug::ApplyTwice, Bug::ApplyAgain, Bug::NoReceipts, Bug::ViewUnjoined]),
    scenario("retried-puts", retried_puts, &[Bug::NoPutReceipts]),
    scenario("late-retries", Plan::late_retries, &[Bug::RetryAsNewWrite, Bug::LateAttemptPrompt]),
    scenario("batches", |seed| busy(seed, Workload::Batches, &[Fault::SlowLink]), &[Bug::BatchReversed]),
    scenario("lost-forwards", lost_forwards, &[Bug::LostForwardDenied]),
    scenario("stale-sets", stale_sets, &[Bug::ApplyBlind, Bug::ApplyUnread, Bug::CutoffLost]),
    scenario("overload", overload::plan, &[Bug::CancelIgnored, Bug::CallLeftOpen]),
    scenario("sessions", sessions, &[Bug::SessionForgets]),
    scenario(
        "only-hints",
        only_hints,
        &[Bug::HintsCount, Bug::HintNotSynced, Bug::HintNotKept, Bug::HintsForgotten, Bug::HintDroppedEarly],
    ),
    scenario("old-hints", old_hints, &[Bug::DrainedWithHints]),
    scenario("moves", moves, &[Bug::UnionQuorum, Bug::AnyEpoch, Bug::NothingDropped]),
    scenario("moves-of-only-copies", moves_of_only_copies, &[Bug::CutoverBeforeSync, Bug::DeadSession]),
    scenario("copies", copies, &[Bug::CopiesAtOnce, Bug::UngroupedDigests]),
    scenario("following-copies", following_copies, &[Bug::CopiesStay]),
    scenario(
        "operators",
        operators,
        &[Bug::DroppedKept, Bug::NameFreedEarly, Bug::GrantsCached, Bug::RevokedKeyAccepted],
    ),
    scenario("upgrade", upgrade, &[Bug::LevelUnasked]),
    scenario(
        "ranges",
        ranges,
        &[Bug::RangeShort, Bug::RangeNoTombstones, Bug::RangeNoDigests, Bug::ScanSkipsBucket, Bug::ScanOldOwner],
    ),
    scenario("sections", sections, &[Bug::SectionsSkipped]),
    scenario("gaps", gaps, &[Bug::OmissionUnreported, Bug::StaleGap]),
    scenario("watches", watches, &[Bug::FollowSkips, Bug::TokenAhead]),
    scenario("watched-deletes", watched_deletes, &[Bug::SinceEarly, Bug::PurgedUnseen]),
    scenario("missed-deletes", missed_deletes, &[Bug::PurgeEarly, Bug::ConfirmUnseen]),
    scenario("late-writes", late_writes, &[Bug::ClosedTaken, Bug::SessionWaitsForPurged]),
    scenario("late-hints", late_hints, &[Bug::EpochAlone]),
    scenario("kept-partitions", kept_partitions, &[Bug::RidEarly]),
    scenario("expiry", expiry, &[Bug::ExpiryByOwnClock, Bug::ExpiredKept]),
    scenario("reused-keys", reused_keys, &[Bug::PurgedDotsForgotten]),
    scenario(
        "backups",
        backups,
        &[Bug::PackUncompared, Bug::ReuseAnyRun, Bug::PatchShort, Bug::RestoreOpen, Bug::RestoreLimited],
    ),
    scenario("restored-deletes", restored_deletes, &[Bug::RestoreNoDeletes]),
    scenario("undo", undo, &[Bug::UndoBlind]),
    scenario("restored-revisions", restored_revisions, &[Bug::RestoreRaw, Bug::RestoreNoClock]),
    scenario("rival-proposers", rival_proposers, &[Bug::PromisesIgnored, Bug::NoTrail, Bug::NoWriteBack]),
    scenario("offers", offers, &[Bug::OfferOnStaleBase, Bug::OfferStoredEarly]),
    scenario("rival-offers", rival_offers, &[Bug::OfferUnpromised]),
    scenario("purged-offers", purged_offers, &[Bug::OfferAfterPurge, Bug::OfferAboveBound]),
    scenario("five-owners", |seed| Plan { nodes: 5, quorums: (5, 3, 3), ..offers(seed) }, &[Bug::OfferWithoutMajority]),
    scenario("moving-registers", moving_registers, &[Bug::OneMajority]),
    scenario("outbid-repair", outbid_repair, &[Bug::NoUnvotedBallot]),
    scenario("outbid-restart", outbid_restart, &[Bug::PromisesForgotten, Bug::NoUnvotedBallotAfterRestart]),
    scenario("outbid-move", outbid_move, &[Bug::NoUnvotedBallotAfterMove]),
    scenario("paused-owner", paused_owner, &[Bug::DelayUnnoticed]),
    scenario("jump-in-round", jump_in_round, &[Bug::RoundClockUnchecked]),
    scenario("lone-owners", lone_owners, &[Bug::CutOffOwnerSkipped]),
    scenario("old-disk", old_disk, &[Bug::OldDiskServes, Bug::SlowKeeperSkipped]),
    scenario("damage", Plan::damaged, &[]),
    scenario("recovery", Plan::recovered, &[]),
    scenario("stale-survivors", recovery::stale_survivors, &[Bug::SurvivorsUnmerged, Bug::EpochsReused]),
    scenario("stale-rebuilds", damage::stale_rebuilds, &[Bug::RebuiltReadsEarly]),
    scenario("lost-quorums", damage::lost_quorums, &[]),
    scenario("old-store", losses::old_store, &[Bug::LostFloorIgnored, Bug::RequestTrustsDisk]),
    scenario("unheard-loss", losses::unheard_loss, &[Bug::LossUnfenced]),
    scenario("lost-record", losses::lost_record, &[Bug::ScrubHidesLoss]),
    scenario("rebuilt-acceptors", damage::rebuilt_acceptors, &[Bug::RebuiltVotesEarly]),
    scenario("purged-rebuilds", |seed| purging(seed, Workload::Tombstones, &[Fault::Damage]), &[Bug::SalvageUnsifted]),
    scenario("touches", Plan::touching, &[]),
    scenario(
        "stale-touches",
        |seed| Plan { touches: true, ..stale_owners(seed) },
        &[Bug::TouchByClock, Bug::TouchLost],
    ),
    scenario("purged-touches", |seed| Plan { touches: true, ..late_writes(seed) }, &[]),
    scenario("leases", |seed| Plan { touches: true, ..rival_proposers(seed) }, &[Bug::LifetimeNotKept]),
    scenario("ids", ids, &[Bug::AnswerFromLaterState]),
    scenario("windows", |seed| Plan { touches: true, ..ids(seed) }, &[Bug::LifetimeNotKept]),
    scenario("ill-node", Plan::ill, &[]),
    scenario("ill-owner", |seed| Plan::only_ill(seed, false), &[Bug::LinksUntimed, Bug::DiskUntimed]),
    scenario("ill-proposer", |seed| Plan::only_ill(seed, true), &[Bug::DistanceUnreported]),
    scenario("inspectors", Plan::inspected, &[]),
    scenario("validators", validators, &[Bug::BatchUnvalidated, Bug::ForwardUnvalidated, Bug::RemovedValidatorAsked]),
    scenario("validated-hints", validated_hints, &[Bug::HintValidated]),
    scenario("validated-registers", validated_registers, &[Bug::ConditionUnvalidated]),
    scenario("validated-take-overs", validated_take_overs, &[]),
    scenario("documents", Plan::documents, &[Bug::OperationUnvalidated, Bug::OperationUnconditional]),
    scenario("filters", filters, &[Bug::FilterBeforeMerge]),
    scenario("filtered-watches", filtered_watches, &[Bug::ExclusionUnreported]),
    scenario("regions", Plan::regional, &[]),
    scenario("region-cuts", Plan::cut_regions, &[Bug::WriteWaitsForRegions]),
    scenario("far-regions", regions::far_regions, &[Bug::WriteToOneRegion, Bug::ReadOfOneRegion, Bug::ReadFallsBack]),
    scenario("travelling-sessions", regions::travelling_sessions, &[Bug::SessionRegionForgotten]),
    scenario("travelling-operations", regions::travelling_operations, &[Bug::ViewWithoutSession]),
    scenario("travelling-retries", regions::travelling_retries, &[Bug::RetryAsksOneRegion]),
    scenario(
        "regions-gained-and-left",
        regions::regions_gained_and_left,
        &[Bug::RegionGainsUnfetched, Bug::HomeNotForwarded],
    ),
    scenario("regions-left-late", regions::regions_left_late, &[Bug::RegionLeavesUnfetched]),
    scenario("lagging-regions", regions::lagging_regions, &[Bug::RegionsAtOnce, Bug::RegionUnawaited]),
    scenario("regional-backups", regions::regional_backups, &[Bug::PackOneRegion]),
    scenario(
        "move-in-cut",
        |seed| scripted(Script::MoveInCutRegion, regions::only_hints(seed)),
        &[Bug::FarHintDropped],
    ),
    scenario("five-regions", |seed| scripted(Script::CutRegionForADay, regions::five_regions(seed)), &[]),
];

impl Scenario {
    pub fn all() -> impl Iterator<Item = &'static Self> {
        std::iter::once(&ORDINARY).chain(DIRECTED).chain(transactions::DIRECTED)
    }

    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::all().find(|scenario| scenario.name == name)
    }

    /// The scenario whose seeds must catch `bug`.
    #[must_use]
    pub fn of(bug: Bug) -> &'static Self {
        Self::all().find(|scenario| scenario.bugs.contains(&bug)).unwrap_or(&ORDINARY)
    }

    /// The parameters of one run, without a deliberate bug.
    #[must_use]
    pub fn plan(&self, seed: u64) -> Plan {
        Plan { scenario: Some(self.name), ..(self.plan_of)(seed) }
    }
}

/// A short and busy run on three nodes, with frequent faults of the given classes.
fn busy(seed: u64, workload: Workload, faults: &[Fault]) -> Plan {
    let faults = faults.iter().copied().fold(FaultSet::default(), FaultSet::with);
    Plan { workload, faults, ..Plan::calm(seed) }
}

/// A run in which the epoch advances often, so that tombstone GC purges records during the load.
fn purging(seed: u64, workload: Workload, faults: &[Fault]) -> Plan {
    Plan {
        keys: 12,
        operations: 300,
        think_us: 10 * MS,
        load_us: 4_000 * MS,
        epoch_us: 80 * MS,
        every_us: 600 * MS,
        lasting_us: 900 * MS,
        limits: Limits { move_retry_ms: 40, hint_retry_ms: 100, hint_after_ms: 50, ..usual_limits() },
        ..busy(seed, workload, faults)
    }
}

/// Lets `script` inject the faults of `plan`, instead of the random schedule.
fn scripted(script: Script, plan: Plan) -> Plan {
    Plan { script: Some(script), every_us: u64::MAX / 4, ..plan }
}

fn power_cuts(seed: u64) -> Plan {
    Plan { weak_percent: 50, lasting_us: 30 * MS, ..busy(seed, Workload::Registers, &[Fault::PowerCut]) }
}

fn full_disks(seed: u64) -> Plan {
    busy(seed, Workload::Registers, &[Fault::DiskFull])
}

fn unread_record(seed: u64) -> Plan {
    let plan = busy(seed, Workload::Registers, &[Fault::BitFlip, Fault::Drop]);
    scripted(Script::CorruptUnreadRecord, Plan { operations: 0, ..plan })
}

/// Writes of one key compete, and the clocks of their coordinators disagree.
fn skewed_clocks(seed: u64) -> Plan {
    Plan { keys: 1, skew_ms: 200, ..busy(seed, Workload::Registers, &[Fault::Skew, Fault::OneWay]) }
}

/// Clocks are hours ahead for long enough to give timestamps, and are then set back.
fn clocks_ahead(seed: u64) -> Plan {
    let plan = busy(seed, Workload::Registers, &[Fault::SetBack]);
    Plan { think_us: 30 * MS, load_us: 1_300 * MS, every_us: 1_200 * MS, lasting_us: 600 * MS, ..plan }
}

fn one_clock_ahead(seed: u64) -> Plan {
    scripted(Script::SetOneClockAhead, busy(seed, Workload::Registers, &[Fault::SetBack]))
}

/// Owners miss writes, but still reach a quorum for their own requests.
fn stale_owners(seed: u64) -> Plan {
    busy(seed, Workload::Deletes, &[Fault::Cut, Fault::SlowLink])
}

fn siblings(seed: u64) -> Plan {
    Plan { keys: 2, ..busy(seed, Workload::Sets, &[]) }
}

fn failing_resolver(seed: u64) -> Plan {
    Plan { keys: 1, ..busy(seed, Workload::Unions, &[Fault::Resolver]) }
}

fn joins(seed: u64) -> Plan {
    busy(seed, Workload::Joins, &[])
}

/// Reads meet owners that have missed writes and deletes, while the resolver fails.
fn missing_verdicts(seed: u64) -> Plan {
    Plan { keys: 2, ..busy(seed, Workload::Joins, &[Fault::Resolver, Fault::Cut]) }
}

/// Puts reach owners that have missed a delete. No hint or read repair helps them in time.
fn stale_picks(seed: u64) -> Plan {
    let limits = Limits { repairs_max: 0, hint_retry_ms: 2_000, ..usual_limits() };
    let plan = Plan { rule: Some(Rule::PicksByMetadata), ..busy(seed, Workload::Deletes, &[Fault::DiskFull]) };
    Plan { keys: 24, operations: 900, every_us: 40 * MS, lasting_us: 60 * MS, limits, ..plan }
}

fn stale_merges(seed: u64) -> Plan {
    Plan { rule: Some(Rule::Merges), limits: usual_limits(), ..stale_picks(seed) }
}

/// A node with a slow clock coordinates deletes while it hears nothing of the other writes.
fn skewed_deletes(seed: u64) -> Plan {
    let plan = busy(seed, Workload::Deletes, &[Fault::Skew, Fault::Isolate]);
    Plan {
        rule: Some(Rule::PicksByValue),
        keys: 2,
        clients: 12,
        skew_ms: 240,
        lasting_us: 60 * MS,
        operations: 900,
        ..plan
    }
}

/// Power cuts take back acknowledged writes, so no hint makes up for them.
fn lost_markers(seed: u64) -> Plan {
    Plan {
        rule: Some(Rule::PicksByValue),
        workload: Workload::Deletes,
        keys: 60,
        weak_percent: 100,
        ..power_cuts(seed)
    }
}

fn purged_picks(seed: u64) -> Plan {
    Plan { rule: Some(Rule::PicksByMetadata), rests: true, ..purging(seed, Workload::Deletes, &[]) }
}

/// Owners have missed deletes that have won before the switch.
fn stale_switch(seed: u64) -> Plan {
    let limits = Limits { sync_period_ms: 60_000, ..usual_limits() };
    let plan = Plan {
        rule: Some(Rule::PicksByMetadata),
        ..busy(seed, Workload::Deletes, &[Fault::Erase, Fault::Cut, Fault::Kill])
    };
    scripted(Script::SwitchAfterMissedDeletes, Plan { keys: 8, operations: 0, epoch_us: 5_000 * MS, limits, ..plan })
}

fn switch(seed: u64) -> Plan {
    Plan { rule: Some(Rule::PicksByValue), every_us: 300 * MS, ..busy(seed, Workload::Deletes, &[Fault::Erase]) }
}

/// Increments of one counter overlap, and crashes make clients retry them.
fn counters(seed: u64) -> Plan {
    Plan { keys: 1, lasting_us: 20 * MS, ..busy(seed, Workload::Counts, &[Fault::Kill]) }
}

/// Crashes and lost replies make clients retry causal puts.
fn retried_puts(seed: u64) -> Plan {
    Plan { workload: Workload::Carts, ..counters(seed) }
}

/// Most nodes own no copy of a counter, and lose their links to the owners while they forward increments.
fn lost_forwards(seed: u64) -> Plan {
    let plan = busy(seed, Workload::Counts, &[Fault::Break, Fault::Isolate, Fault::Kill, Fault::DiskFull]);
    Plan { nodes: 5, quorums: (2, 1, 2), ..plan }
}

/// Clients change and delete sets through owners that have missed earlier operations. No read repair helps them.
fn stale_sets(seed: u64) -> Plan {
    let limits = Limits { repairs_max: 0, ..usual_limits() };
    Plan { workload: Workload::Additions, deletes_types: true, keys: 2, limits, ..stale_owners(seed) }
}

fn sessions(seed: u64) -> Plan {
    Plan { sessions_percent: 100, ..stale_owners(seed) }
}

/// Each key has one owner, whose disk is often full. A hint is then the only copy of a write, and its first delivery
/// fails. There are many keys, so that no later write hides a loss.
fn only_hints(seed: u64) -> Plan {
    let plan = busy(seed, Workload::Registers, &[Fault::DiskFull, Fault::PowerCut]);
    let limits = Limits { hint_retry_ms: 50, hint_after_ms: 20, ..usual_limits() };
    Plan { quorums: (1, 1, 1), sloppy_percent: 60, keys: 60, clients: 12, think_us: 20 * MS, limits, ..plan }
}

/// Hints are the only copies of writes, and wait for many epochs.
fn old_hints(seed: u64) -> Plan {
    let faults = FaultSet::default().with(Fault::DiskFull);
    let plan = only_hints(seed);
    let limits = Limits { hint_retry_ms: 700, move_retry_ms: 40, ..plan.limits };
    Plan { faults, epoch_us: 50 * MS, limits, ..plan }
}

/// Partitions move under load. There are enough clients that some continue while others wait for a lagging node.
fn moves(seed: u64) -> Plan {
    let plan = Plan { nodes: 4, keys: 16, clients: 16, ..busy(seed, Workload::Registers, &[Fault::Members]) };
    let plan = Plan { operations: 1_500, think_us: 30 * MS, load_us: 1_800 * MS, lasting_us: 100 * MS, ..plan };
    scripted(Script::MoveBackAndForth, plan)
}

/// Each key has one owner, so no other copy hides a write that a move has missed.
fn moves_of_only_copies(seed: u64) -> Plan {
    Plan { nodes: 3, quorums: (1, 1, 1), ..moves(seed) }
}

/// N rises, so that a quorum of the new owners misses the old ones.
fn copies(seed: u64) -> Plan {
    let plan = busy(seed, Workload::Registers, &[Fault::Copies]);
    Plan { nodes: 5, quorums: (1, 1, 1), keys: 30, clients: 12, think_us: 20 * MS, load_us: 600 * MS, ..plan }
}

/// The cluster shrinks below three nodes and grows again, and N follows it.
fn following_copies(seed: u64) -> Plan {
    scripted(Script::ShrinkAndGrow, Plan { nodes: 3, spares: 2, clients: 8, load_us: 2_500 * MS, ..moves(seed) })
}

fn operators(seed: u64) -> Plan {
    Plan { every_us: 30 * MS, ..busy(seed, Workload::Registers, &[Fault::Drop, Fault::Access]) }
}

fn upgrade(seed: u64) -> Plan {
    busy(seed, Workload::Registers, &[Fault::Releases])
}

/// Range reads and scans meet owners that have missed writes and deletes. One node owns no copy of each key.
fn ranges(seed: u64) -> Plan {
    let limits = Limits { page_records_max: 2, ..usual_limits() };
    Plan { nodes: 4, lists: true, keys: 12, limits, ..stale_owners(seed) }
}

/// Ranges read one partition key, whose owners have missed writes and deletes.
fn gaps(seed: u64) -> Plan {
    Plan { lists: true, keys: 5, ..stale_owners(seed) }
}

/// Only anti-entropy repairs missed writes, and each record of a bucket is a section.
fn sections(seed: u64) -> Plan {
    let limits = Limits { sync_message_bytes_max: 1, hint_bytes_max: 0, repairs_max: 0, ..usual_limits() };
    Plan { lists: true, keys: 60, limits, ..stale_owners(seed) }
}

/// Clients watch keys that are written about once, so that no later change hides one that they have missed.
fn watches(seed: u64) -> Plan {
    let limits = Limits { page_records_max: 1, ..usual_limits() };
    let plan = busy(seed, Workload::Registers, &[]);
    Plan { watched: true, keys: 100, operations: 150, think_us: 20 * MS, load_us: 600 * MS, limits, ..plan }
}

/// Watching clients disconnect for long enough that the change log overflows and tombstones are purged.
fn watched_deletes(seed: u64) -> Plan {
    let plan = purging(seed, Workload::Tombstones, &[Fault::Cut]);
    let limits = Limits { change_log_bytes_max: 200, page_records_max: 1, ..plan.limits };
    Plan { watched: true, keys: 30, lasting_us: 200 * MS, limits, ..plan }
}

/// Power cuts take back deletes that an owner has acknowledged, so it gets no hint. Anti-entropy is too rare to help.
fn missed_deletes(seed: u64) -> Plan {
    let plan = purging(seed, Workload::Tombstones, &[Fault::PowerCut]);
    let limits = Limits { sync_period_ms: 60_000, ..plan.limits };
    let plan = Plan { clients: 2, think_us: 3 * MS, load_us: 3_000 * MS, ..plan };
    Plan { weak_percent: 100, keys: 60, every_us: 200 * MS, lasting_us: 20 * MS, limits, ..plan }
}

/// Writes and the reads of sessions arrive after their key was deleted and purged.
fn late_writes(seed: u64) -> Plan {
    let plan = purging(seed, Workload::Tombstones, &[Fault::Late, Fault::Cut]);
    Plan { keys: 40, sessions_percent: 100, ..plan }
}

fn late_hints(seed: u64) -> Plan {
    Plan { think_us: 5 * MS, load_us: 6_000 * MS, ..purging(seed, Workload::Tombstones, &[]) }.with_late_hints()
}

/// An old owner keeps its copies of moved partitions, while clients delete the keys in them.
fn kept_partitions(seed: u64) -> Plan {
    let plan = purging(seed, Workload::Deletes, &[Fault::Members]);
    let limits = Limits { move_keep_ms: 3_000, ..plan.limits };
    scripted(Script::MoveAway, Plan { nodes: 4, keys: 24, load_us: 1_500 * MS, lasting_us: 20 * MS, limits, ..plan })
}

/// Values expire and are purged while the clocks disagree.
fn expiry(seed: u64) -> Plan {
    Plan { ttl_ms: 1_500, rests: true, skew_ms: 240, ..purging(seed, Workload::Deletes, &[Fault::Skew]) }
}

/// The siblings of a key expire and are purged. Clients then write it again, with their old causal contexts.
fn reused_keys(seed: u64) -> Plan {
    let plan = purging(seed, Workload::Carts, &[]);
    Plan { ttl_ms: 20, rests: true, keys: 20, clients: 3, operations: 900, think_us: MS, ..plan }
}

fn backups(seed: u64) -> Plan {
    Plan { workload: Workload::Carts, keys: 12, ..stale_owners(seed) }.with_backups()
}

const REGISTERS: PaxosPlan = PaxosPlan::REGISTERS;

/// A keyspace is restored in which a delete wins against all later writes.
fn restored_deletes(seed: u64) -> Plan {
    Plan { keys: 12, ..busy(seed, Workload::Joins, &[]) }.with_backups()
}

/// Keys under last-write-wins are restored, in some runs while a client writes them.
fn undo(seed: u64) -> Plan {
    Plan { keys: 12, operations: 40, ..busy(seed, Workload::Registers, &[]) }.with_backups()
}

/// A linearizable keyspace is restored. Its revisions show a timestamp that has gone back.
fn restored_revisions(seed: u64) -> Plan {
    Plan { paxos: Some(REGISTERS), keys: 12, operations: 40, ..busy(seed, Workload::Registers, &[]) }.with_backups()
}

/// Cut links make several owners coordinate the same key, and many of their proposals are lost.
fn rival_proposers(seed: u64) -> Plan {
    let paxos = Some(PaxosPlan { lost_percent: 20, ..REGISTERS });
    Plan { paxos, keys: 2, ..busy(seed, Workload::Registers, &[Fault::Cut]) }
}

/// Proposers remember no promise, so they make offers. Short cuts let them miss the writes of their rivals.
fn offers(seed: u64) -> Plan {
    let limits = Limits { promise_kept_ms: 0, ..usual_limits() };
    let plan = busy(seed, Workload::Registers, &[Fault::Cut, Fault::Break]);
    Plan { paxos: Some(REGISTERS), operations: 600, every_us: 120 * MS, lasting_us: 30 * MS, limits, ..plan }
}

/// A node that can't reach the first owner runs its own rounds, while the first owner goes on making offers.
fn rival_offers(seed: u64) -> Plan {
    let faults = FaultSet::default().with(Fault::OneWay);
    Plan { faults, clients: 12, operations: 1_200, every_us: 100 * MS, lasting_us: 80 * MS, ..offers(seed) }
}

/// Offers reach owners that have learned of a GC watermark before the proposer has.
fn purged_offers(seed: u64) -> Plan {
    let plan = purging(seed, Workload::Tombstones, &[]);
    let limits = Limits { promise_kept_ms: 0, ..plan.limits };
    Plan {
        paxos: Some(REGISTERS),
        operations: 600,
        think_us: 30 * MS,
        load_us: 2_500 * MS,
        lag_us: 20 * MS,
        limits,
        ..plan
    }
}

/// Clients draw ids from one counter, and must often retry.
fn ids(seed: u64) -> Plan {
    Plan { paxos: Some(PaxosPlan { typed: true, lost_percent: 20, ..REGISTERS }), ..counters(seed) }
}

fn moving_registers(seed: u64) -> Plan {
    Plan { paxos: Some(REGISTERS), ..moves_of_only_copies(seed) }
}

/// The first owner of a counter wakes up with writes that the key has applied and forgotten meanwhile.
fn paused_owner(seed: u64) -> Plan {
    let paxos = PaxosPlan { typed: true, ..REGISTERS };
    let limits = Limits { trail_writes_max: 1, ..usual_limits() };
    let plan = busy(seed, Workload::Registers, &[Fault::OwnerPause]);
    Plan { paxos: Some(paxos), keys: 1, clients: 8, load_us: 2_000 * MS, every_us: 500 * MS, limits, ..plan }
}

/// Locks are read and claimed while the clock of their coordinator jumps.
fn jump_in_round(seed: u64) -> Plan {
    let plan = busy(seed, Workload::Registers, &[Fault::RoundJump]);
    Plan { paxos: Some(REGISTERS), keys: 6, ttl_ms: 1_500, every_us: 30 * MS, lasting_us: 20 * MS, ..plan }
}

fn lone_owners(seed: u64) -> Plan {
    Plan { keys: 1, ..busy(seed, Workload::Counts, &[]) }.with_lone_owners()
}

/// A node returns to a disk that has values whose deletes were purged since.
fn old_disk(seed: u64) -> Plan {
    let plan = purging(seed, Workload::Tombstones, &[Fault::OldDisk]);
    scripted(Script::ReturnToOldDisk, Plan { keys: 40, operations: 200, ..plan })
}

/// A run in which `script` sends all requests. Only its proposer stores each new value.
fn outbid(seed: u64, script: Script) -> Plan {
    let paxos = Some(PaxosPlan { lost_percent: 100, bursts: true, ..REGISTERS });
    scripted(script, Plan { paxos, operations: 0, epoch_us: 5_000 * MS, ..Plan::calm(seed) })
}

fn outbid_repair(seed: u64) -> Plan {
    outbid(seed, Script::ReadAfterRepair)
}

fn outbid_restart(seed: u64) -> Plan {
    outbid(seed, Script::ReadAfterRestart)
}

/// The keys are in all partitions, so that the script finds one that moves in the way it needs.
fn outbid_move(seed: u64) -> Plan {
    let faults = FaultSet::default().with(Fault::Members);
    let plan = outbid(seed, Script::ReadAfterMove);
    Plan { faults, spares: 1, keys: 100, lasting_us: 20 * MS, ..plan }
}
