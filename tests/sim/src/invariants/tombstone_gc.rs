//! Checks the safety and liveness of tombstone GC.
//!
//! - When a tombstone is purged, no member stores a version that the tombstone superseded, or receives such a version
//!   later.
//! - After recovery, GC catches up with all writes in every partition, and leaves no tombstone that it may purge.

use super::{Invariant, Verdict};
use crate::log::PARTITION_BITS;
use crate::machine::Machine;
use crate::sim_state::SimState;
use mks_logic::index::metadata::RecordMeta;
use mks_logic::index::tombstones::tombstone;
use mks_logic::model::id::NodeId;
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::protocol::job::WriteJob;

#[derive(Debug, Default)]
pub(super) struct TombstoneGc;

/// Whether `record` holds a value from before the delete at `timestamp`, without that delete's tombstone.
///
/// After a resolver failure, a record may hold both the deleted value and the tombstone. Such a record is safe, because
/// tombstone GC purges the value and the tombstone together.
fn has_superseded(record: &Record, timestamp: Hlc) -> bool {
    let versions = record.versions();
    versions.iter().any(|version| version.written < timestamp && !version.is_tombstone())
        && !versions.iter().any(|version| version.written == timestamp && version.is_tombstone())
}

impl Invariant for TombstoneGc {
    fn name(&self) -> &'static str {
        "tombstone-gc"
    }

    fn committed(&mut self, sim: &SimState, node: NodeId, group: &[WriteJob]) -> Verdict {
        if sim.purged.is_empty() || !sim.log.state.has_living(node) {
            return Ok(());
        }
        for key in group.iter().map(|job| &job.key) {
            let purged = sim.keys.iter().position(|known| known == key).and_then(|at| sim.purged.get(&at));
            let Some(timestamp) = purged else { continue };
            let record = sim.machine(node).disk.record(&key.engine_key(PARTITION_BITS));
            if has_superseded(&record, *timestamp) {
                return Err(format!(
                    "{node} has {record:?} of {key:?} again, which a tombstone of {timestamp:?} had removed"
                ));
            }
        }
        Ok(())
    }

    fn purged(&mut self, sim: &SimState, node: NodeId, key: usize, timestamp: Hlc) -> Verdict {
        let engine_key = sim.keys[key].engine_key(PARTITION_BITS);
        let holds = |machine: &&Machine| {
            let disk = &machine.disk;
            has_superseded(&disk.record(&engine_key), timestamp)
                || has_superseded(&disk.synced_record(&engine_key), timestamp)
        };
        let members = sim.machines.iter().filter(|machine| sim.log.state.has_living(machine.id));
        match members.clone().find(holds) {
            Some(other) => Err(format!(
                "{node} purges a tombstone of {timestamp:?} of {:?}, and {} still holds what it supersedes",
                sim.keys[key], other.id
            )),
            None => Ok(()),
        }
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if sim.gc_goal.is_none() {
            return Ok(());
        }
        if let Some(waits) = sim.pending_gc() {
            return Err(waits);
        }
        if sim.plan.workload.is_causal() || sim.plan.workload.is_joined() {
            return Ok(());
        }
        for key in &sim.keys {
            let watermark = sim.log.state.watermark(key.place(PARTITION_BITS).partition);
            for owner in sim.owners(key) {
                let meta = RecordMeta::of(&sim.machine(owner).disk.record(&key.engine_key(PARTITION_BITS)));
                let left = tombstone(&meta.rows).filter(|row| watermark.covers(row.epoch, row.written));
                if let Some(row) = left {
                    return Err(format!("{owner} holds {row:?} of {key:?}, which the watermark {watermark:?} covers"));
                }
            }
        }
        Ok(())
    }
}
