//! Checks that after recovery at least one owner stores each acknowledged write, or a later version.
//!
//! This includes sloppy writes that reached no owner: the fallback nodes must have delivered their hints despite any
//! crashes.

use crate::history::ALL_REGIONS;
use crate::invariants::{Invariant, Replied, Verdict, covers_write};
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::model::context::Context;
use mks_logic::model::id::{NodeId, RegionId};
use mks_logic::model::limits::Limits;
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::port::Durability;
use mks_logic::protocol::answer::Answer;

#[derive(Debug)]
struct Acked {
    key: usize,
    written: Hlc,
    acks: u8,
    context: Option<Context>,
    home: RegionId,
}

#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// For each acknowledged write: the key index, the timestamp, the number of acknowledging owners, and the causal
    /// context.
    acked: Vec<Acked>,
}

impl Invariant for Handover {
    fn name(&self) -> &'static str {
        "handover"
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let Some(pending) = replied.pending.filter(|_| !sim.plan.workload.is_typed()) else { return Ok(()) };
        let synced = pending.request.durability.unwrap_or(sim.plan.durability) == Durability::Sync;
        if synced || !sim.plan.loses_power() {
            let written = |(at, key, reply): &(usize, usize, _)| match reply {
                Ok(Answer::Written { written, acks, context, .. }) => {
                    let home = sim.history.events[*at].home;
                    Some(Acked { key: *key, written: *written, acks: *acks, context: context.clone(), home })
                }
                _ => None,
            };
            self.acked.extend(replied.parts.iter().filter_map(written));
        }
        Ok(())
    }

    /// Forgets the causal writes that a purged record held or superseded. Their timestamps don't show that: a write
    /// that restarts gets a new timestamp, which can be later than that of a write that supersedes it.
    fn purged(&mut self, _: &SimState, _: NodeId, at: usize, purged: &Record) -> Verdict {
        let is_covered = |context: &Context| purged.context().includes(context);
        self.acked.retain(|Acked { key, context, .. }| *key != at || !context.as_ref().is_some_and(is_covered));
        Ok(())
    }

    fn recovered(&mut self, sim: &SimState) -> Verdict {
        // Runs with very short disk queues may leave a hint undelivered, because an overloaded replica can refuse the
        // hint repeatedly.
        let busy = sim.plan.limits.disk_jobs_max < Limits::default().disk_jobs_max;
        for Acked { key, written, acks, context, home } in &self.acked {
            // Do not check a write if it was deleted and GC has since purged the tombstone. No replica has to store it.
            if sim.is_purged(*key, *written) || !sim.binds(*home, ALL_REGIONS) {
                continue;
            }
            let key = &sim.keys[*key];
            let engine_key = key.engine_key(PARTITION_BITS);
            let holds = |owner: &NodeId| {
                let record = sim.machine(*owner).disk.record(&engine_key);
                covers_write(sim, &record, *written, context.as_ref())
            };
            let excused = busy && *acks == 0;
            if !excused && !sim.owners(key).iter().any(holds) {
                return Err(format!(
                    "no owner of {key:?} holds {written:?}, which was acknowledged, nor anything later"
                ));
            }
        }
        Ok(())
    }
}
