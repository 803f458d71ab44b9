//! Checks keyspaces whose resolver merges values. After recovery, a read returns one value and no siblings. After the
//! final anti-entropy, all nodes return the same value.
//!
//! The invariants `siblings` and `joins` check that the merged value contains all acknowledged writes.

use crate::history::Action;
use crate::invariants::{Invariant, Replied, Verdict};
use crate::sim_state::{Phase, SimState};
use mks_logic::protocol::answer::Answer;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Merging;

impl Invariant for Merging {
    fn name(&self) -> &'static str {
        "merging"
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        if !sim.plan.workload.is_merged() || sim.phase != Phase::Liveness {
            return Ok(());
        }
        for (_, key, reply) in &replied.parts {
            if let Ok(Answer::Found { versions, .. }) = reply
                && versions.len() > 1
            {
                return Err(format!("{} shows {} siblings of {:?}", replied.node, versions.len(), sim.keys[*key]));
            }
        }
        Ok(())
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if !sim.plan.workload.is_merged() {
            return Ok(());
        }
        let mut shown: BTreeMap<usize, &Vec<Option<u64>>> = BTreeMap::new();
        let last = sim.history.events.iter().filter(|event| event.began >= sim.final_reads_us);
        for event in last.filter(|event| event.ended.is_some()) {
            let Action::Read(seen) = &event.action else { continue };
            sim.count_checks(1);
            let first = shown.entry(event.key).or_insert(seen);
            if *first != seen {
                return Err(format!("of {:?}, one node shows {first:?}, and one {seen:?}", sim.keys[event.key]));
            }
        }
        Ok(())
    }
}
