//! Checks that a node's in-memory cache of metadata, records and gaps matches its disk.

use crate::invariants::{Invariant, Verdict};
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::protocol::job::WriteJob;
use mks_logic::protocol::message::{ReadOutcome, Want};
use mks_logic::replica::{MetaCache as _, find_cached};

#[derive(Debug, Default)]
pub(crate) struct MetaCache;

fn check_key(sim: &SimState, node: NodeId, key: &Key) -> Verdict {
    let engine_key = key.engine_key(PARTITION_BITS);
    let disk = &sim.machine(node).disk;
    if disk.is_stopped() {
        return Ok(());
    }
    sim.count_checks(1);
    let stored = || disk.record(&engine_key);
    let mut is_in_gap = false;
    disk.gaps(&mut |gaps| is_in_gap = gaps.gap_at(&engine_key).is_some());
    if is_in_gap && stored().has_value() {
        return Err(format!("{node} caches a gap at {key:?}, where its disk has a value"));
    }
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
        group.iter().try_for_each(|job| check_key(sim, node, &job.write.key))
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        let of = |id: NodeId| sim.keys.iter().try_for_each(|key| check_key(sim, id, key));
        sim.machines.iter().filter(|m| m.node.is_some()).try_for_each(|m| of(m.id))
    }
}
