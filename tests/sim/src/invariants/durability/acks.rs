//! Checks that a write is really stored when the client receives the acknowledgement.
//!
//! An acknowledgement reports a number of owners and a number of fallback nodes.
//! - That number of owners must store the written version or a later one.
//! - That number of fallback nodes must store a hint. Hints count only in a sloppy quorum.
//! - In total, at least W distinct nodes must store the write with the requested durability.

use crate::invariants::{Invariant, Replied, Verdict, covers_write};
use crate::mocks::disk::Disk;
use crate::mocks::machine::Machine;
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::port::Durability;
use mks_logic::protocol::answer::Answer;

#[derive(Debug, Default)]
pub(crate) struct Acks;

impl Invariant for Acks {
    fn name(&self) -> &'static str {
        "acks"
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let Some(pending) = replied.pending.filter(|_| !sim.plan.workload.is_typed()) else { return Ok(()) };
        let synced = pending.request.durability.unwrap_or(sim.plan.durability) == Durability::Sync;
        for (_, key, reply) in &replied.parts {
            let Ok(Answer::Written { written, acks, hints, context, .. }) = reply else { continue };
            let nodes = usize::from(acks + hints);
            if nodes < usize::from(sim.w_min) {
                return Err(format!("{acks} acks and {hints} hints, W is {}", sim.w_min));
            }
            if *hints > 0 && !pending.request.sloppy {
                return Err(format!("{hints} hints count, but the request is not sloppy"));
            }
            // Skip a write that a power cut or tombstone GC may have removed. It can be gone already, because a retry
            // only gets a copy of the first acknowledgement.
            if !synced && sim.plan.loses_power() || sim.is_purged(*key, *written) {
                continue;
            }
            let key = &sim.keys[*key];
            let engine_key = key.engine_key(PARTITION_BITS);
            let holds = |disk: &Disk| {
                // Count this replica as storing the write if the simulator corrupted its record. The loss is not the
                // replica's fault.
                if disk.was_corrupted(&engine_key) {
                    return true;
                }
                let record = if synced { disk.synced_record(&engine_key) } else { disk.record(&engine_key) };
                covers_write(sim, &record, *written, context.as_ref())
            };
            let owners = sim.owners(key);
            let keeps = |disk: &Disk| disk.hints(synced).iter().any(|hint| hint.written == *written);
            let others = sim.machines.iter().filter(|machine| !owners.contains(&machine.id));
            if sim.log.state.changes > sim.initial_state.changes {
                // After a membership change, the key may have moved to other nodes. So count the copies of the write on
                // all nodes, not only on the current owners.
                let any = |machine: &&Machine| holds(&machine.disk) || *hints > 0 && keeps(&machine.disk);
                let there = sim.machines.iter().filter(any).count();
                if there < usize::from(sim.w_min) && !sim.node_lost {
                    return Err(format!(
                        "{acks} acks and {hints} hints, and {there} nodes hold {written:?} of {key:?}"
                    ));
                }
                continue;
            }
            let keepers = if *hints > 0 { others.filter(|machine| keeps(&machine.disk)).count() } else { 0 };
            let owners = owners.iter().filter(|id| holds(&sim.machine(**id).disk)).count();
            if owners < usize::from(*acks) || owners + keepers < nodes {
                return Err(format!(
                    "{acks} acks and {hints} hints from {}, {owners} owners and {keepers} others hold {written:?} of {key:?}",
                    replied.node
                ));
            }
        }
        Ok(())
    }
}
