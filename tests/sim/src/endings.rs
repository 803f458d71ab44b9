//! In some simulation runs, clients give values a time to live (TTL) and delete CRDT values.
//!
//! Half of these runs also exercise tombstone GC. GC then runs often, and clients pause long enough for deleted and
//! expired records to be purged.

use crate::fault::{Fault, FaultSet};
use crate::history::{Action, Event, Observed, TimeUs};
use crate::machine::START_MS;
use crate::plan::{MS, Plan, part};
use crate::rng::Rng;
use crate::sim_state::SimState;
use crate::workloads::{Generated, Workload};
use mks_logic::model::limits::Limits;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;
use std::collections::BTreeMap;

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
    /// Enables expiring values and deletes of CRDT values in some simulation runs.
    pub(crate) fn endings(mut self) -> Self {
        let mut rng = Rng::new(self.seed, part::ENDINGS);
        if self.delete_once || self.neighbour || self.workload.is_joined() || !rng.chance(ENDINGS_PERCENT) {
            return self;
        }
        self.deletes_types = self.workload.is_typed();
        self.ttl_ms = rng.pick(&[0, 300, 1_500]);
        if self.ttl_ms > 0 {
            // Disable watches, because they do not report expiry. A watching client would keep expired values that a
            // scan no longer returns.
            self.watched = false;
        }
        if self.workload != Workload::Tombstones && rng.chance(50) {
            let kept = PURGING_FAULTS.into_iter().filter(|fault| self.faults.has(*fault) && rng.chance(60));
            self.faults = kept.fold(FaultSet::default(), FaultSet::with);
            self.spares = if self.faults.has(Fault::Members) { self.spares } else { 0 };
            (self.rests, self.load_us, self.think_us) = (true, 8_000 * MS, 10 * MS);
            (self.keys, self.operations) = (self.keys.max(rng.between(2, 10)), rng.between(150, 300));
            self.epoch_us = rng.between(50, 120) * MS;
            (self.lag_us, self.delay_us) = (rng.pick(&[MS, self.epoch_us / 8]), rng.pick(&[1, 3]) * MS);
            (self.every_us, self.lasting_us) = (rng.between(700, 2_500) * MS, rng.between(3, 10) * self.epoch_us);
            self.limits = Limits { move_retry_ms: 40, hint_retry_ms: 100, hint_after_ms: 50, ..self.limits };
        }
        self
    }

    pub(crate) fn without_endings(self) -> Self {
        Self { deletes_types: false, ttl_ms: 0, rests: false, ..self }
    }
}

/// Replaces a generated CRDT update with a delete of its key, with a chance of 25 %, if the run enables such deletes.
pub(crate) fn delete_instead(generated: Generated, plan: &Plan, rng: &mut Rng) -> Generated {
    match generated.operation {
        Operation::Apply { key, .. } if plan.deletes_types && rng.chance(25) => {
            Generated { operation: Operation::Delete { key }, context: None, observed: vec![Observed::new()] }
        }
        _ => generated,
    }
}

/// Returns `request` with a random expiry time, for 80 % of puts and CRDT updates. Marks the other 20 % as never
/// expiring. Changes nothing if the simulation run does not use TTLs.
pub(crate) fn with_lifetime(request: Request, sim: &SimState, rng: &mut Rng) -> Request {
    let has_value = matches!(request.operation, Operation::Put { .. } | Operation::Apply { .. });
    if sim.plan.ttl_ms == 0 || !has_value {
        return request;
    }
    let at_ms = START_MS + sim.now_us / MS + rng.between(1, sim.plan.ttl_ms);
    Request { expires_ms: Some(if rng.chance(80) { at_ms } else { 0 }), ..request }
}

/// The largest amounts by which any node's wall clock has been behind or ahead of the simulator's global clock so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockErrors {
    behind_ms: u64,
    ahead_ms: u64,
}

impl ClockErrors {
    pub(crate) fn note(&mut self, wall_ms: u64, now_us: TimeUs) {
        let true_ms = START_MS + now_us / MS;
        self.behind_ms = self.behind_ms.max(true_ms.saturating_sub(wall_ms));
        self.ahead_ms = self.ahead_ms.max(wall_ms.saturating_sub(true_ms));
    }
}

/// The range of times in which a written value expires, on the simulator's global clock. Each node uses its own clock,
/// so the value expires at a different time on each node.
#[derive(Clone, Copy, Debug)]
pub struct Expiry {
    /// Before this time, the written value has not expired on any node's clock.
    pub earliest: TimeUs,
    /// After this time, the value has expired for all nodes.
    pub latest: TimeUs,
}

/// The expiry of each write that has one, by the write's index in the history.
pub type Expiries = BTreeMap<usize, Expiry>;

impl SimState {
    #[must_use]
    pub fn expiries(&self) -> Expiries {
        self.history.expiries.iter().map(|(event, at_ms)| (*event, self.expiry(*at_ms))).collect()
    }

    /// When a value expires whose expiry is `at_ms`, in Unix milliseconds.
    #[must_use]
    pub fn expiry(&self, at_ms: u64) -> Expiry {
        let (ClockErrors { behind_ms, ahead_ms }, after_ms) = (self.clock_errors, at_ms - START_MS);
        Expiry { earliest: after_ms.saturating_sub(ahead_ms + 1) * MS, latest: (after_ms + behind_ms + 1) * MS }
    }
}

/// The expiry of each written value that has one.
pub(crate) fn by_value(events: &[Event], expiries: &Expiries) -> BTreeMap<u64, Expiry> {
    let value = |event: usize| if let Action::Write(value) = events[event].action { value } else { None };
    expiries.iter().filter_map(|(event, expiry)| Some((value(*event)?, *expiry))).collect()
}
