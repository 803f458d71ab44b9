//! Checks that no delete, expiry or import of a data type takes a later write along, also not across regions.
//!
//! - An operation survives the lifetimes that earlier operations have set.
//! - It survives each delete that has ended before it began. In a set, that must be so by all clocks.
//! - An import is such a write too. If it replaces the value, it is also such a delete.
//!
//! `data-types` is more lenient, because it counts the writes of other regions as unacknowledged.

use crate::history::{Action, Event};
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use crate::workloads::{Workload, imports};

#[derive(Debug, Default)]
pub(crate) struct LaterContent;

impl Invariant for LaterContent {
    fn name(&self) -> &'static str {
        "later-content"
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        let plan = &sim.plan;
        let has_endings = plan.workload.is_typed() && (plan.deletes_types || plan.ttl_ms > 0);
        if has_endings && !plan.imports { check(sim) } else { Ok(()) }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Imports;

impl Invariant for Imports {
    fn name(&self) -> &'static str {
        "imports"
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if sim.plan.imports { check(sim) } else { Ok(()) }
    }
}

fn check(sim: &SimState) -> Verdict {
    let (all, expiries, workload) = (&sim.history.events, sim.expiries(), sim.plan.workload);
    let may_remove = |add: &Event, value: u64, read_ended| {
        // The delete of a counter takes only the increments that it has seen. All else is ordered by timestamps.
        let is_increment = workload == Workload::Counts && !imports::replaces(value) && !imports::fills(value);
        let began = add.began.saturating_sub(if is_increment { 0 } else { sim.clock_errors.spread_us() });
        let mut others = all.iter().enumerate().filter(|(_, other)| other.key == add.key && other.began < read_ended);
        others.any(|(at, other)| match other.action {
            Action::Write(None) if other.observed.is_empty() => !other.ended_before(began),
            Action::Write(Some(imported)) if imports::may_replace(imported, value, workload) => {
                !other.ended_before(began)
            }
            _ => {
                let has_expired = expiries.get(&at).is_some_and(|expiry| expiry.earliest <= read_ended);
                other.observed.contains(&value) || has_expired && !other.ended_before(add.began)
            }
        })
    };
    for events in sim.histories(all) {
        for read in events.iter() {
            let (Action::Read(shown), Some(ended)) = (&read.action, read.ended) else { continue };
            let is_lost = |add: &&Event| {
                let Action::Write(Some(value)) = add.action else { return false };
                let must_show = add.key == read.key && add.ended_before(read.began);
                must_show && !shown.contains(&Some(value)) && !may_remove(add, value, ended)
            };
            sim.count_checks(1);
            if let Some(add) = events.iter().find(is_lost) {
                return Err(format!("of {:?}: {add:?} is lost in {read:?}", sim.keys[read.key]));
            }
        }
    }
    Ok(())
}
