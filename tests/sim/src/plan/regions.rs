//! The plans of runs with regions.

use super::draw::usual_limits;
use super::{MS, Plan, part};
use crate::fault::{Fault, FaultSet};
use crate::rng::Rng;
use crate::workloads::Workload;
use mks_logic::cluster::Copies;
use mks_logic::model::id::{NodeId, RegionId};
use mks_logic::model::limits::Limits;
use mks_logic::model::trail::CLIENT_CLOCK_ERROR_MS;

const LINEARIZABLE_PERCENT: u64 = 10;
const BACKUPS_PERCENT: u64 = 6;
const INSPECTORS_PERCENT: u64 = 6;
const SHORT_EPOCHS_PERCENT: u64 = 25;

/// The regions of a run.
#[derive(Clone, Debug)]
pub struct RegionsPlan {
    /// The region of each machine, also of the spare ones. The first machines form the cluster in the first region.
    pub of_machines: Vec<RegionId>,
    /// The number of regions that hold data at the start. They have the lowest ids.
    pub count: u8,
    /// The witness region, if there is one.
    pub witness: Option<RegionId>,
    /// The region that an operator adds during the run, if any. It has the highest id, and only spare machines.
    pub late: Option<RegionId>,
    /// The copies in each region (K).
    pub copies: u8,
    /// The time that a message takes from one region to another.
    pub delay_us: u64,
    /// Share of requests that ask for all regions.
    pub all_percent: u64,
    /// Share of requests that name a region, mostly that of their first node.
    pub named_percent: u64,
    /// Whether cuts between regions, with a restart in some of them, are the only faults.
    pub is_only_cut: bool,
}

/// The size of a cluster with regions.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) count: u8,
    /// The number of regions that have the workload's keyspaces at the start.
    pub(super) with_data: u8,
    pub(super) has_witness: bool,
    pub(super) has_late: bool,
}

impl Shape {
    pub(super) const TWO: Self = Self { count: 2, with_data: 2, has_witness: false, has_late: false };
}

impl Plan {
    /// Derives a run of any kind, and spreads its cluster over regions.
    pub fn regional(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::REGIONS);
        let plan_of = match rng.below(100) {
            number if number < LINEARIZABLE_PERCENT => Self::linearizable,
            number if number < LINEARIZABLE_PERCENT + BACKUPS_PERCENT => Self::backups,
            number if number < LINEARIZABLE_PERCENT + BACKUPS_PERCENT + INSPECTORS_PERCENT => Self::inspected,
            _ => Self::draw,
        };
        let plan = loop {
            let plan = plan_of(rng.draw());
            if plan.quorums.0 <= 3 && plan.full_read_quorum().is_none() {
                break plan;
            }
        };
        let mut faults = plan.faults;
        for (fault, percent) in [(Fault::RegionCut, 50), (Fault::Regions, 35), (Fault::RegionLost, 12)] {
            // A lost majority is the end of a linearizable keyspace.
            if rng.chance(percent) && !(fault == Fault::RegionLost && plan.paxos.is_some()) {
                faults = faults.with(fault);
            }
        }
        let has_late = faults.has(Fault::Regions) && rng.chance(60);
        let count = if has_late { rng.pick(&[1, 1, 2]) } else { rng.pick(&[2, 2, 2, 2, 2, 3]) };
        let with_data = if rng.chance(80) { count } else { 1 };
        let shape = Shape { count, with_data, has_witness: rng.chance(50), has_late };
        // A session would wait in vain for a write that its region took along.
        let sessions_percent = if faults.has(Fault::RegionLost) { 0 } else { plan.sessions_percent };
        // In each epoch all owners compare their digests, and their pairs are many.
        let epoch_us = if rng.chance(SHORT_EPOCHS_PERCENT) { plan.epoch_us } else { plan.epoch_us.max(400 * MS) };
        let plan = Self { seed, scenario: Some("regions"), faults, sessions_percent, epoch_us, ..plan };
        plan.in_regions(shape, &mut rng)
    }

    /// Derives a run in which regions are cut apart for longer than gossip and epochs take.
    pub fn cut_regions(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::REGIONS);
        let workload = rng.pick(&[Workload::Registers, Workload::Carts, Workload::Counts, Workload::Additions]);
        let plan = Self {
            scenario: Some("region-cuts"),
            faults: FaultSet::default().with(Fault::RegionCut),
            workload,
            every_us: 3_000 * MS,
            lasting_us: 6_000 * MS,
            load_us: 9_000 * MS,
            think_us: 150 * MS,
            epoch_us: 600 * MS,
            lag_us: MS,
            limits: Limits { clock_offset_max_ms: 100, ..usual_limits() },
            ..Self::calm(seed)
        };
        // A node asks other regions for receipts until its ring is older than the error of any client's clock.
        let idle_us = 2 * CLIENT_CLOCK_ERROR_MS * MS;
        let plan = Self { idle_start_us: idle_us, load_us: plan.load_us + idle_us, ..plan };
        let plan = plan.in_regions(Shape { has_witness: true, ..Shape::TWO }, &mut rng);
        plan.adjust(|regions| (regions.is_only_cut, regions.named_percent, regions.delay_us) = (true, 100, 75 * MS))
    }

    /// Gives each region as many copies as this plan's keyspace has.
    pub(super) fn in_regions(mut self, shape: Shape, rng: &mut Rng) -> Self {
        let copies = self.quorums.0;
        let mut regions = (1..).map(RegionId);
        let mut of_machines = Vec::new();
        for region in regions.by_ref().take(shape.count.into()) {
            let has_extra = shape.count < 3 && rng.chance(35);
            of_machines.extend(vec![region; usize::from(copies) + usize::from(has_extra)]);
        }
        let witness = shape.has_witness.then(|| regions.next()).flatten();
        of_machines.extend(witness);
        self.nodes = of_machines.len() as u64;
        let late = shape.has_late.then(|| regions.next()).flatten();
        of_machines.extend(late.into_iter().flat_map(|late| vec![late; copies.into()]));
        of_machines.extend((0..self.spares.min(2)).map(|_| RegionId(1 + rng.below(shape.count.into()) as u16)));
        self.spares = of_machines.len() as u64 - self.nodes;
        self.copies_factor = shape.with_data;
        if self.paxos.is_some() {
            let Copies { n, r, w } = Copies::majority(copies * shape.with_data);
            (self.quorums, self.copies_factor) = ((n, r, w), 1);
        }
        // A comparison ends with its epoch, so it needs some round trips in one.
        let delay_us = (rng.pick(&[3, 15, 40]) * MS).min(self.epoch_us / 30);
        let (all_percent, named_percent) = (rng.pick(&[0, 10, 30]), rng.pick(&[0, 30, 100]));
        self.regions = Some(RegionsPlan {
            of_machines,
            count: shape.count,
            witness,
            late,
            copies,
            delay_us,
            all_percent,
            named_percent,
            is_only_cut: false,
        });
        self
    }

    pub(super) fn adjust(mut self, change: impl FnOnce(&mut RegionsPlan)) -> Self {
        self.regions.as_mut().map(change);
        self
    }

    /// Replaces the machines: each region gets the given number.
    fn with_sizes(self, sizes: &[usize]) -> Self {
        let machines: Vec<RegionId> = sizes.iter().zip(1..).flat_map(|(size, id)| vec![RegionId(id); *size]).collect();
        Self { nodes: machines.len() as u64, spares: 0, ..self }.adjust(|regions| regions.of_machines = machines)
    }

    /// The region in which a machine stands, even if it is no member of it yet.
    pub(crate) fn region_of(&self, node: NodeId) -> RegionId {
        self.regions.as_ref().map_or(RegionId::NONE, |regions| regions.of_machines[node.0 as usize - 1])
    }

    /// The machines that stand in `region`.
    pub(crate) fn machines_in(&self, region: RegionId) -> impl Iterator<Item = NodeId> + '_ {
        (1..=self.machines()).map(NodeId).filter(move |node| self.region_of(*node) == region)
    }

    /// The time that the link between two machines adds to each message.
    pub(crate) fn link_delay_us(&self, from: NodeId, to: NodeId) -> u64 {
        let is_far = |_: &&RegionsPlan| self.region_of(from) != self.region_of(to);
        self.regions.as_ref().filter(is_far).map_or(0, |regions| regions.delay_us)
    }
}

/// A calm run in two regions, whose link is so slow that a write is often still on its way.
fn far_apart(seed: u64, plan: Plan, shape: Shape) -> Plan {
    let plan = Plan { load_us: 3_000 * MS, epoch_us: 3_000 * MS, ..plan };
    let plan = plan.in_regions(shape, &mut Rng::new(seed, part::REGIONS));
    plan.adjust(|regions| (regions.delay_us, regions.all_percent, regions.named_percent) = (40 * MS, 0, 0))
}

fn with_faults(seed: u64, faults: &[Fault]) -> Plan {
    Plan { faults: faults.iter().copied().fold(FaultSet::default(), FaultSet::with), ..Plan::calm(seed) }
}

pub(super) fn far_regions(seed: u64) -> Plan {
    let plan = far_apart(seed, Plan { workload: Workload::Carts, ..Plan::calm(seed) }, Shape::TWO);
    plan.adjust(|regions| (regions.all_percent, regions.named_percent) = (20, 60))
}

pub(super) fn travelling_sessions(seed: u64) -> Plan {
    let plan =
        Plan { sessions_percent: 100, keys: 60, clients: 2, think_us: MS, ..with_faults(seed, &[Fault::RegionCut]) };
    far_apart(seed, Plan { lasting_us: 1_500 * MS, every_us: 300 * MS, ..plan }, Shape::TWO)
}

pub(super) fn travelling_operations(seed: u64) -> Plan {
    let plan = Plan { workload: Workload::Counts, sessions_percent: 100, clients: 2, ..Plan::calm(seed) };
    far_apart(seed, plan, Shape::TWO)
}

/// Across a cut, one region deletes sets to which the other one still adds.
pub(super) fn cut_sets(seed: u64) -> Plan {
    let plan = Plan { workload: Workload::Additions, deletes_types: true, ..with_faults(seed, &[Fault::RegionCut]) };
    let plan = Plan { keys: 24, think_us: 60 * MS, lasting_us: 1_500 * MS, every_us: 400 * MS, ..plan };
    far_apart(seed, plan, Shape::TWO).adjust(|regions| regions.delay_us = 3 * MS)
}

/// Across a cut, a counter expires in one region, while the other one renews it.
pub(super) fn cut_lifetimes(seed: u64) -> Plan {
    Plan { workload: Workload::Counts, deletes_types: false, ttl_ms: 1_000, ..cut_sets(seed) }
}

/// Across a cut, one region deletes counters that the other one still increments.
pub(super) fn cut_counters(seed: u64) -> Plan {
    // Epochs pass, so that the counters may forget their deletes.
    Plan { workload: Workload::Counts, epoch_us: 200 * MS, lag_us: MS, ..cut_sets(seed) }
}

/// Across a cut, one region removes elements from an expired set, while the other one renews it.
pub(super) fn cut_renewals(seed: u64) -> Plan {
    Plan { deletes_types: false, ttl_ms: 1_000, keys: 8, ..cut_sets(seed) }
}

/// Across a cut, both regions delete, import and change sets or counters, which expire in some runs.
pub(super) fn cut_imports(seed: u64) -> Plan {
    let plan = if seed.is_multiple_of(2) { cut_sets(seed) } else { cut_counters(seed) };
    Plan { imports: true, ttl_ms: if seed.is_multiple_of(3) { 1_000 } else { 0 }, ..plan }
}

pub(super) fn travelling_retries(seed: u64) -> Plan {
    let plan = with_faults(seed, &[Fault::RegionCut, Fault::Kill]);
    let limits = Limits { clock_offset_max_ms: 20, ..usual_limits() };
    let plan = Plan { workload: Workload::Counts, keys: 1, lasting_us: 600 * MS, every_us: 200 * MS, limits, ..plan };
    far_apart(seed, Plan { operations: 900, ..plan }, Shape::TWO)
}

/// The keyspace enters and leaves the second region. Most keys are written once.
pub(super) fn regions_gained_and_left(seed: u64) -> Plan {
    let plan = with_faults(seed, &[Fault::Copies, Fault::LogLag]);
    let plan = Plan { workload: Workload::Carts, keys: 40, think_us: 20 * MS, lasting_us: 400 * MS, ..plan };
    // Only moves carry writes that have missed a region.
    let limits = Limits { hint_retry_ms: 5_000, sync_period_ms: 20_000, lingering_max: 0, ..usual_limits() };
    let plan = far_apart(seed, Plan { limits, operations: 600, ..plan }, Shape { with_data: 1, ..Shape::TWO });
    plan.adjust(|regions| regions.delay_us = 3 * MS)
}

/// The keyspace stays in the second region for long enough that many writes exist only there when it leaves.
pub(super) fn regions_left_late(seed: u64) -> Plan {
    Plan { operations: 1_500, load_us: 6_000 * MS, every_us: 300 * MS, ..regions_gained_and_left(seed) }
}

/// The keyspace enters and leaves the second region, where one owner that lags can answer a read alone.
pub(super) fn lagging_regions(seed: u64) -> Plan {
    let plan = Plan { workload: Workload::Carts, quorums: (3, 1, 3), keys: 2, ..with_faults(seed, &[Fault::Copies]) };
    let plan =
        far_apart(seed, Plan { think_us: 15 * MS, lasting_us: 200 * MS, every_us: 300 * MS, ..plan }, Shape::TWO);
    Plan { operations: 2_500, load_us: 6_000 * MS, epoch_us: 6_000 * MS, ..plan }
        .adjust(|regions| regions.delay_us = MS)
}

/// Some writes reach the other region only long after a backup has begun.
pub(super) fn regional_backups(seed: u64) -> Plan {
    let plan = Plan { workload: Workload::Carts, keys: 12, ..with_faults(seed, &[Fault::SlowLink, Fault::OneWay]) };
    let plan = Plan { think_us: 30 * MS, lasting_us: 600 * MS, every_us: 100 * MS, ..plan }.with_backups();
    far_apart(seed, plan, Shape::TWO).adjust(|regions| regions.delay_us = 3 * MS)
}

/// No periodic epoch or comparison comes during the load. The second region can spare a node.
pub(super) fn only_hints(seed: u64) -> Plan {
    let limits = Limits { sync_period_ms: 3_600_000, ..usual_limits() };
    let plan = Plan { keys: 24, operations: 80, think_us: 60 * MS, limits, ..with_faults(seed, &[Fault::RegionCut]) };
    let plan = far_apart(seed, plan, Shape::TWO).with_sizes(&[3, 4]);
    Plan { epoch_us: 16_000 * MS, ..plan }.adjust(|regions| regions.delay_us = 3 * MS)
}

/// The most regions and copies that a cluster can have, on a hundred nodes.
pub(super) fn five_regions(seed: u64) -> Plan {
    let workload = Rng::new(seed, part::REGIONS).pick(&[Workload::Deletes, Workload::Carts, Workload::Counts]);
    let plan = Plan { workload, keys: 12, think_us: 200 * MS, ..with_faults(seed, &[Fault::RegionCut]) };
    far_apart(seed, plan, Shape { count: 5, with_data: 5, ..Shape::TWO }).with_sizes(&[20; 5])
}
