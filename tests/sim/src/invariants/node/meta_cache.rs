//! Checks that a node's in-memory cache of metadata and records matches its disk.

use crate::invariants::{Invariant, Verdict};
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::protocol::job::WriteJob;
use mks_logic::protocol::message::{ReadOutcome, Want};
use mks_logic::replica::find_cached;

#[derive(Debug, Default)]
pub(crate) struct MetaCache;

fn check_key(sim: &SimState, node: NodeId, key: &Key) -> Verdict {
    let engine_key = key.engine_key(PARTITION_BITS);
    let disk = &sim.machine(node).disk;
    if disk.is_stopped() {
        return Ok(());
    }
    let stored = || disk.record(&engine_key);
    match [Want::Digest, Want::Record].map(|want| find_cached(disk, &engine_key, want)) {
        [Some(ReadOutcome::Digest(digest)), _] if digest != stored().digest() => {
            Err(format!("{node} caches metadata of {key:?} that differs from its disk"))
        }
        [_, Some(ReadOutcome::Record(record))] if record != stored() => {
            Err(format!("{node} caches a record of {key:?} that differs from its disk"))
        }
        _ => Ok(()),
    }
}

impl Invariant for MetaCache {
    fn name(&self) -> &'static str {
        "meta-cache"
    }

    fn committed(&mut self, sim: &SimState, node: NodeId, group: &[WriteJob]) -> Verdict {
        group.iter().try_for_each(|job| check_key(sim, node, &job.key))
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        let of = |id: NodeId| sim.keys.iter().try_for_each(|key| check_key(sim, id, key));
        sim.machines.iter().filter(|m| m.node.is_some()).try_for_each(|m| of(m.id))
    }
}
