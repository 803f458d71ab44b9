//! What a run reports: its statistics, and the violation that ended it.

use crate::fault::Fault;
use crate::sim_state::coverage::Coverage;
use std::collections::BTreeMap;

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    /// A description of what the invariant found.
    pub text: String,
    /// When the invariant was violated, on the simulator's global clock.
    pub at_us: u64,
}

/// Statistics of one run, or the totals of many runs.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub runs: u64,
    /// The simulated duration, without the idle periods that the simulator jumped over.
    pub simulated_us: u64,
    /// The simulated duration of the phase in which clients sent requests.
    pub load_us: u64,
    /// The number of messages, requests, timer ticks and other inputs that nodes processed.
    pub steps: u64,
    /// The number of successful operations.
    pub good: u64,
    /// The number of failed operations.
    pub bad: u64,
    /// The number of recorded client operations that the invariants checked.
    pub checked: u64,
    /// The number of injected faults, by class.
    pub faults: BTreeMap<Fault, u64>,
    /// What each invariant has checked and excused.
    pub coverage: BTreeMap<&'static str, Coverage>,
    /// What backups and restores did, and how much of it the invariant `backups` has checked.
    pub backups: BTreeMap<&'static str, u64>,
    /// How many Paxos offers have reached owners, and what became of them.
    pub offers: BTreeMap<&'static str, u64>,
    /// What validators and filters did, and how much of it the invariants have checked.
    pub inspections: BTreeMap<&'static str, u64>,
    /// How the attempts of transactions have ended.
    pub transactions: BTreeMap<&'static str, u64>,
}

impl Report {
    pub fn add(&mut self, other: &Self) {
        self.runs += other.runs;
        self.simulated_us += other.simulated_us;
        self.load_us += other.load_us;
        self.steps += other.steps;
        self.good += other.good;
        self.bad += other.bad;
        self.checked += other.checked;
        for (fault, more) in &other.faults {
            *self.faults.entry(*fault).or_default() += more;
        }
        for (invariant, more) in &other.coverage {
            self.coverage.entry(invariant).or_default().add(more);
        }
        for (what, more) in &other.offers {
            *self.offers.entry(what).or_default() += more;
        }
        for (what, more) in &other.inspections {
            *self.inspections.entry(what).or_default() += more;
        }
        for (what, more) in &other.transactions {
            *self.transactions.entry(what).or_default() += more;
        }
        for (what, more) in &other.backups {
            *self.backups.entry(what).or_default() += more;
        }
    }

    pub(crate) fn count_backup(&mut self, what: &'static str, more: usize) {
        *self.backups.entry(what).or_default() += more as u64;
    }

    pub(crate) fn count_inspection(&mut self, what: &'static str, more: usize) {
        if more > 0 {
            *self.inspections.entry(what).or_default() += more as u64;
        }
    }

    pub(crate) fn count_transaction(&mut self, what: &'static str) {
        *self.transactions.entry(what).or_default() += 1;
    }

    pub(crate) fn count_offer(&mut self, what: &'static str) {
        *self.offers.entry(what).or_default() += 1;
    }

    pub(crate) fn count(&mut self, fault: Fault) {
        *self.faults.entry(fault).or_default() += 1;
    }
}
