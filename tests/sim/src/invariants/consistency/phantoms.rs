//! Checks that no read returns, and no disk stores, a value that no client wrote to that key.

use crate::clients::numbers;
use crate::invariants::{Invariant, Replied, Verdict};
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::protocol::answer::Answer;

#[derive(Debug, Default)]
pub(crate) struct Phantoms;

impl Invariant for Phantoms {
    fn name(&self) -> &'static str {
        "phantoms"
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        for (_, key, reply) in &replied.parts {
            let Ok(Answer::Found { versions, .. }) = reply else { continue };
            sim.count_checks(1);
            let mut shown = versions.iter().filter_map(|v| v.value.as_ref()).flat_map(|value| numbers(value));
            if let Some(value) = shown.find(|value| !sim.history.attempted.contains(&(*key, *value))) {
                return Err(format!("{} shows {value}, which no client wrote to {:?}", replied.node, sim.keys[*key]));
            }
        }
        Ok(())
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        // Skip CRDT keyspaces: their disks store CRDT states, not the values that clients sent.
        if sim.plan.workload.is_typed() || sim.plan.paxos.is_some_and(|paxos| paxos.typed) {
            return Ok(());
        }
        for (at, key) in sim.keys.iter().enumerate() {
            let engine_key = key.engine_key(PARTITION_BITS);
            for machine in &sim.machines {
                let record = machine.disk.record(&engine_key);
                let strange =
                    |value: &&bytes::Bytes| numbers(value).any(|number| !sim.history.attempted.contains(&(at, number)));
                if let Some(value) = record.versions().iter().filter_map(|v| v.value.as_ref()).find(strange) {
                    return Err(format!("{} holds {value:?}, which no client wrote to {key:?}", machine.id));
                }
            }
        }
        Ok(())
    }
}
