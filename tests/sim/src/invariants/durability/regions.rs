//! Checks what regions add to the other invariants, which judge the history of each region on its own.
//!
//! Under last-write-wins, a read of all regions sees every acknowledged write. So does any read after the run.

use crate::excuse::Excuse;
use crate::history::{Action, TimeUs};
use crate::invariants::{Invariant, Replied, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::id::RegionId;
use mks_logic::model::time::Hlc;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::operation::Operation;
use std::collections::BTreeMap;

pub(crate) const NAME: &str = "regions";

/// An acknowledged write under last-write-wins.
#[derive(Clone, Copy, Debug)]
struct Acked {
    at_us: TimeUs,
    home: RegionId,
    written: Hlc,
}

#[derive(Debug, Default)]
pub(crate) struct Regions {
    acked: BTreeMap<usize, Vec<Acked>>,
}

impl Invariant for Regions {
    fn name(&self) -> &'static str {
        NAME
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let is_list = replied.pending.is_some_and(|pending| matches!(pending.request.operation, Operation::List(_)));
        if sim.plan.regions.is_none() || !sim.plan.last_write_wins() || is_list {
            return Ok(());
        }
        for (at, key, reply) in &replied.parts {
            let (event, acked) = (&sim.history.events[*at], self.acked.entry(*key).or_default());
            match (reply, &event.action) {
                (Ok(Answer::Written { written, .. }), _) if event.ended.is_some() => {
                    acked.push(Acked { at_us: sim.now_us, home: event.home, written: *written });
                }
                (Ok(Answer::Found { latest, versions, .. }), Action::Read(_)) => {
                    sim.count_checks(1);
                    let is_binding = |write: &&Acked| write.at_us < event.began && sim.binds(write.home, event.home);
                    let is_ahead = |write: &Acked| write.at_us < event.began && write.written > *latest;
                    sim.excuses(Excuse::OtherRegion, acked.iter().any(|write| is_ahead(write) && !is_binding(&write)));
                    let is_purged = |write: &Acked| versions.is_empty() && sim.is_purged(*key, write.written);
                    if let Some(missed) = acked.iter().filter(is_binding).find(|w| w.written > *latest && !is_purged(w))
                    {
                        return Err(format!(
                            "{event:?} returns {latest:?} of {:?}, and misses {missed:?}",
                            sim.keys[*key]
                        ));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}
