//! Computes when values expire on the simulator's global clock, given the errors of the nodes' clocks.

use super::SimState;
use crate::history::{Action, Event, TimeUs};
use crate::plan::{MS, START_MS};
use std::collections::BTreeMap;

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

    /// How far two clocks may have been apart.
    pub(crate) const fn spread_us(self) -> TimeUs {
        (self.behind_ms + self.ahead_ms + 2) * MS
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

impl Expiry {
    pub(crate) const NEVER: Self = Self { earliest: TimeUs::MAX, latest: TimeUs::MAX };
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
        let ClockErrors { behind_ms, ahead_ms } = self.clock_errors;
        let after_ms = at_ms - START_MS;
        Expiry { earliest: after_ms.saturating_sub(ahead_ms + 1) * MS, latest: (after_ms + behind_ms + 1) * MS }
    }
}

/// The expiry of each written value that has one.
pub(crate) fn by_value(events: &[Event], expiries: &Expiries) -> BTreeMap<u64, Expiry> {
    let value = |event: usize| if let Action::Write(value) = events[event].action { value } else { None };
    expiries.iter().filter_map(|(event, expiry)| Some((value(*event)?, *expiry))).collect()
}
