//! Checks that after recovery at least one owner stores each acknowledged write, or a later version.
//!
//! This includes sloppy writes that reached no owner: the fallback nodes must have delivered their hints despite any
//! crashes.

use crate::excuse::Excuse;
use crate::history::ALL_REGIONS;
use crate::invariants::{Invariant, Replied, StateDots, Verdict, acknowledgement, covers_write};
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::model::context::Context;
use mks_logic::model::id::{NodeId, RegionId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::port::Durability;
use mks_logic::protocol::event::Effect;

#[derive(Debug)]
struct Acked {
    key: usize,
    written: Hlc,
    context: Option<Context>,
    home: RegionId,
}

#[derive(Debug, Default)]
pub(crate) struct Handover {
    acked: Vec<Acked>,
    states: StateDots,
}

impl Invariant for Handover {
    fn name(&self) -> &'static str {
        "handover"
    }

    fn after_step(&mut self, sim: &SimState, _node: NodeId, effects: &[Effect]) -> Verdict {
        self.states.note(sim, effects);
        Ok(())
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let Some(pending) = replied.pending else { return Ok(()) };
        let synced = pending.request.durability.unwrap_or(sim.plan.durability) == Durability::Sync;
        for (at, key, reply) in &replied.parts {
            let Some((written, _, _, context)) = acknowledgement(reply) else { continue };
            if !sim.excuses(Excuse::Unsynced, !synced && sim.plan.loses_power()) {
                self.acked.push(Acked {
                    key: *key,
                    written,
                    context: context.cloned(),
                    home: sim.history.events[*at].home,
                });
            }
        }
        Ok(())
    }

    /// Forgets the causal writes that a purged record held or superseded. Their timestamps don't show that: a write
    /// that restarts gets a new timestamp, which can be later than that of a write that supersedes it.
    fn purged(&mut self, sim: &SimState, _: NodeId, at: usize, purged: &Record) -> Verdict {
        let is_covered = |Acked { written, context, .. }: &Acked| match context {
            Some(context) => purged.context().includes(context),
            None => self.states.is_covered(purged, &sim.keys[at], *written),
        };
        self.acked.retain(|acked| acked.key != at || !is_covered(acked));
        Ok(())
    }

    fn recovered(&mut self, sim: &SimState) -> Verdict {
        for Acked { key, written, context, home } in &self.acked {
            if sim.excuses(Excuse::Purged, sim.is_purged(*key, *written))
                || sim.excuses(Excuse::LostRegion, !sim.binds(*home, ALL_REGIONS))
            {
                continue;
            }
            sim.count_checks(1);
            let key = &sim.keys[*key];
            let engine_key = key.engine_key(PARTITION_BITS);
            let holds = |owner: &NodeId| {
                let record = sim.machine(*owner).disk.record(&engine_key);
                covers_write(sim, &record, *written, context.as_ref()) || self.states.is_covered(&record, key, *written)
            };
            if !sim.owners(key).iter().any(holds) {
                return Err(format!(
                    "no owner of {key:?} holds {written:?}, which was acknowledged, nor anything later"
                ));
            }
        }
        Ok(())
    }
}
