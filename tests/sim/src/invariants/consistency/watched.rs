//! Checks the clients that watch keys for changes.
//!
//! - The timestamps that one replica sends to a client for a key never decrease, unless the replica restarts.
//! - Every client catches up after the faults end.

use crate::fault::Fault;
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::id::{Incarnation, Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::protocol::watch::Polled;
use std::collections::BTreeMap;

/// The last timestamp that a watching client received for a key. Tracked separately for each client, key and sending
/// replica process.
#[derive(Debug, Default)]
pub(crate) struct Watched(BTreeMap<(usize, NodeId, Incarnation, Key), Hlc>);

impl Invariant for Watched {
    fn name(&self) -> &'static str {
        "watched"
    }

    fn polled(&mut self, sim: &SimState, watcher: usize, polled: &Polled) -> Verdict {
        // Skip runs with disk corruption. Corruption can destroy the only copy of an unacknowledged write, and the
        // key's timestamp then decreases.
        let is_ordered = sim.plan.last_write_wins() && !sim.plan.faults.has(Fault::BitFlip);
        let Some(source) = polled.cursor.source.filter(|_| is_ordered) else { return Ok(()) };
        for change in &polled.changes {
            let Some(written) = change.versions.iter().map(|version| version.written).max() else { continue };
            let before = self.0.insert((watcher, source.node, source.incarnation, change.key.clone()), written);
            if before > Some(written) {
                return Err(format!("watcher {watcher} gets {change:?} from {source:?} after {before:?}"));
            }
        }
        Ok(())
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        match sim.watchers_behind {
            0 => Ok(()),
            behind => Err(format!("{behind} watchers did not catch up")),
        }
    }
}
