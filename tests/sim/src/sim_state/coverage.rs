//! Counts how many cases each invariant has checked, and how many it has excused.

use super::SimState;
use crate::excuse::Excuse;
use crate::history::{Action, Event};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// What one invariant has done in one run, or in many.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// The number of runs with at least one check.
    pub runs: u64,
    pub checks: u64,
    pub excuses: BTreeMap<Excuse, u64>,
}

impl Coverage {
    pub(crate) fn add(&mut self, other: &Self) {
        self.runs += other.runs;
        self.checks += other.checks;
        other.excuses.iter().for_each(|(excuse, more)| *self.excuses.entry(*excuse).or_default() += more);
    }
}

/// The counts of the invariant that runs now.
#[derive(Debug, Default)]
pub struct Tally {
    checks: Cell<u64>,
    excuses: RefCell<Vec<Excuse>>,
}

impl Tally {
    pub(crate) fn move_to(&mut self, coverage: &mut Coverage) {
        coverage.checks += self.checks.take();
        while let Some(excuse) = self.excuses.get_mut().pop() {
            *coverage.excuses.entry(excuse).or_default() += 1;
        }
    }
}

impl SimState {
    pub(crate) fn count_checks(&self, cases: usize) {
        self.tally.checks.set(self.tally.checks.get() + cases as u64);
    }

    /// Counts a case as excused if `holds`, and returns `holds`.
    pub(crate) fn excuses(&self, excuse: Excuse, holds: bool) -> bool {
        self.tally.excuses.borrow_mut().extend(holds.then_some(excuse));
        holds
    }

    /// Counts the reads of a history as checks, and excuses the writes that bind no read. The writes must have their
    /// positions in [`crate::history::History::events`].
    pub(crate) fn count_history(&self, events: &[Event]) {
        for (at, event) in events.iter().enumerate() {
            match event.action {
                Action::Read(_) => self.count_checks(usize::from(event.ended.is_some())),
                Action::Write(_) => {
                    let known = self.history.excuses.get(&at).copied();
                    self.excuses(known.unwrap_or(Excuse::Unacknowledged), known.is_some() || event.ended.is_none());
                }
            }
        }
    }
}
