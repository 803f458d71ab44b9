//! The plans of runs with validators and filters.

use super::{PaxosPlan, Plan, part};
use crate::fault::{Fault, FaultSet};
use crate::rng::Rng;

const LINEARIZABLE_PERCENT: u64 = 25;
/// At least this share of the runs has watching clients.
const WATCHED_PERCENT: u64 = 40;
/// At least this share of the runs has several sort keys for each partition key.
const LISTS_PERCENT: u64 = 30;
/// Share of runs with touches, among those whose keyspace takes them.
const TOUCHES_PERCENT: u64 = 50;

impl Plan {
    /// Derives a run with kills, whose linearizable keyspace has documents and a validator.
    #[must_use]
    pub fn documents(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::DOCUMENTS);
        let plan = loop {
            let plan = Self::linearizable(rng.draw());
            if plan.is_typed() {
                break plan;
            }
        };
        Self {
            seed,
            scenario: Some("documents"),
            faults: plan.faults.without(FaultSet::default().with(Fault::Releases)).with(Fault::Kill),
            paxos: plan.paxos.map(|paxos| PaxosPlan { documents: true, ..paxos }),
            lists: false,
            ..plan
        }
    }

    pub(crate) fn has_documents(&self) -> bool {
        self.paxos.is_some_and(|paxos| paxos.documents)
    }

    /// Derives an ordinary or a linearizable run, and adds a filter. A keyspace without a data type also gets
    /// validators.
    #[must_use]
    pub fn inspected(seed: u64) -> Self {
        let mut rng = Rng::new(seed, part::INSPECTORS);
        let plan_of = if rng.chance(LINEARIZABLE_PERCENT) { Self::linearizable } else { Self::draw };
        let needs_watchers = rng.chance(WATCHED_PERCENT);
        let needs_lists = rng.chance(LISTS_PERCENT);
        let plan = loop {
            let plan = plan_of(rng.draw());
            if (plan.watched || !needs_watchers) && (plan.lists || !needs_lists) {
                break plan;
            }
        };
        let takes_touches = plan.last_write_wins() && !plan.is_typed() && !(plan.watched && plan.paxos.is_some());
        Self {
            seed,
            scenario: Some("inspectors"),
            faults: if plan.is_typed() { plan.faults } else { plan.faults.with(Fault::Validator) },
            filter: Some(rng.pick(&[2, 3, 7])),
            touches: takes_touches && rng.chance(TOUCHES_PERCENT),
            ..plan
        }
    }
}
