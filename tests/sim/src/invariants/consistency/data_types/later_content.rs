//! Checks that a delete or an expiry of a data type takes no later operation along, also not across regions.
//!
//! - An operation survives the lifetimes that earlier operations have set.
//! - In a type that trims, it also survives each delete that has ended before it began, by all clocks.
//!
//! `data-types` is more lenient, because it counts the writes of other regions as unacknowledged.

use crate::history::{Action, Event};
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use crate::workloads::Workload;

#[derive(Debug, Default)]
pub(crate) struct LaterContent;

impl Invariant for LaterContent {
    fn name(&self) -> &'static str {
        "later-content"
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        let plan = &sim.plan;
        if !plan.workload.is_typed() || !plan.deletes_types && plan.ttl_ms == 0 {
            return Ok(());
        }
        let (all, expiries) = (&sim.history.events, sim.expiries());
        let may_remove = |add: &Event, value: u64, read_ended| {
            let mut others =
                all.iter().enumerate().filter(|(_, other)| other.key == add.key && other.began < read_ended);
            others.any(|(at, other)| match other.action {
                Action::Write(None) if other.observed.is_empty() => {
                    plan.workload != Workload::Additions
                        || !other.ended_before(add.began.saturating_sub(sim.clock_errors.spread_us()))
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
}
