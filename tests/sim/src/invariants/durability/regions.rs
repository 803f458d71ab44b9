//! Checks what regions add to the other invariants, which judge the history of each region on its own.
//!
//! - Under last-write-wins, a read of all regions sees every acknowledged write. So does any read after the run.
//! - After the run, the owners in all regions are equal.

use crate::history::{Action, TimeUs};
use crate::invariants::{Invariant, Replied, Verdict};
use crate::sim_state::{Phase, SimState};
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
                    let is_binding = |write: &&Acked| write.at_us < event.began && sim.binds(write.home, event.home);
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

    fn ended(&mut self, sim: &SimState) -> Verdict {
        // Paxos leaves a minority behind on purpose.
        let is_checked = sim.plan.regions.is_some() && sim.plan.paxos.is_none() && sim.phase == Phase::Liveness;
        if is_checked { sim.check_owners_are_equal(&sim.keys) } else { Ok(()) }
    }
}
