//! Checks that a write is really stored when the client receives the acknowledgement.
//!
//! An acknowledgement reports a number of owners and a number of fallback nodes.
//! - That number of owners must store the written version or a later one.
//! - That number of fallback nodes must store a hint. Hints count only in a sloppy quorum.
//! - In total, at least W distinct nodes must store the write with the requested durability.

use crate::excuse::Excuse;
use crate::invariants::{Invariant, Replied, StateDots, Verdict, acknowledgement, covers_write};
use crate::mocks::disk::Disk;
use crate::mocks::machine::Machine;
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::model::id::NodeId;
use mks_logic::port::Durability;
use mks_logic::protocol::event::Effect;

#[derive(Debug, Default)]
pub(crate) struct Acks {
    states: StateDots,
}

impl Invariant for Acks {
    fn name(&self) -> &'static str {
        "acks"
    }

    fn after_step(&mut self, sim: &SimState, _node: NodeId, effects: &[Effect]) -> Verdict {
        self.states.note(sim, effects);
        Ok(())
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let Some(pending) = replied.pending else { return Ok(()) };
        let synced = pending.request.durability.unwrap_or(sim.plan.durability) == Durability::Sync;
        for (_, key, reply) in &replied.parts {
            let Some((written, acks, hints, context)) = acknowledgement(reply) else { continue };
            let nodes = usize::from(acks + hints);
            if nodes < usize::from(sim.w_min) {
                return Err(format!("{acks} acks and {hints} hints, W is {}", sim.w_min));
            }
            if hints > 0 && !pending.request.sloppy {
                return Err(format!("{hints} hints count, but the request is not sloppy"));
            }
            // Skip a write that a power cut or tombstone GC may have removed. It can be gone already, because a retry
            // only gets a copy of the first acknowledgement.
            if sim.excuses(Excuse::Unsynced, !synced && sim.plan.loses_power())
                || sim.excuses(Excuse::Purged, sim.is_purged(*key, written))
            {
                continue;
            }
            sim.count_checks(1);
            let key = &sim.keys[*key];
            let engine_key = key.engine_key(PARTITION_BITS);
            let holds = |disk: &Disk| {
                // Count this replica as storing the write if the simulator corrupted its record. The loss is not the
                // replica's fault.
                if sim.excuses(Excuse::DamagedCopy, disk.was_corrupted(&engine_key)) {
                    return true;
                }
                let record = if synced { disk.synced_record(&engine_key) } else { disk.record(&engine_key) };
                covers_write(sim, &record, written, context) || self.states.is_covered(&record, key, written)
            };
            let owners = sim.owners(key);
            let keeps = |disk: &Disk| disk.hints(synced).iter().any(|hint| hint.written == written);
            let others = sim.machines.iter().filter(|machine| !owners.contains(&machine.id));
            if sim.log.state.changes > sim.initial_state.changes {
                // After a membership change, the key may have moved to other nodes. So count the copies of the write on
                // all nodes, not only on the current owners.
                let any = |machine: &&Machine| holds(&machine.disk) || hints > 0 && keeps(&machine.disk);
                let there = sim.machines.iter().filter(any).count();
                if there + usize::from(sim.node_lost) < usize::from(sim.w_min)
                    && !sim.excuses(Excuse::LostRegion, sim.survivors.is_some())
                {
                    return Err(format!(
                        "{acks} acks and {hints} hints, and {there} nodes hold {written:?} of {key:?}"
                    ));
                }
                continue;
            }
            let keepers = if hints > 0 { others.filter(|machine| keeps(&machine.disk)).count() } else { 0 };
            let owners = owners.iter().filter(|id| holds(&sim.machine(**id).disk)).count();
            if owners < usize::from(acks) || owners + keepers < nodes {
                return Err(format!(
                    "{acks} acks and {hints} hints from {}, {owners} owners and {keepers} others hold {written:?} of {key:?}",
                    replied.node
                ));
            }
        }
        Ok(())
    }
}
