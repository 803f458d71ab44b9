//! Checks the clients that watch keys for changes.
//!
//! - The timestamps that one replica sends to a client for a key never decrease, unless the replica restarts.
//! - Every client catches up after the faults end.

use crate::excuse::Excuse;
use crate::invariants::{Invariant, Verdict};
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::model::id::{Incarnation, Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::protocol::watch::Polled;
use std::collections::BTreeMap;

pub(crate) const NAME: &str = "watched";

/// The last timestamp that a watching client received for a key. Tracked separately for each client, key and sending
/// replica process.
#[derive(Debug, Default)]
pub(crate) struct Watched(BTreeMap<(usize, NodeId, Incarnation, Key), Hlc>);

impl Invariant for Watched {
    fn name(&self) -> &'static str {
        NAME
    }

    fn polled(&mut self, sim: &SimState, watcher: usize, polled: &Polled) -> Verdict {
        if !sim.plan.last_write_wins() {
            return Ok(());
        }
        let Some(source) = polled.cursor.source else { return Ok(()) };
        for change in &polled.changes {
            let Some(written) = change.versions.iter().map(|version| version.written).max() else { continue };
            let before = self.0.insert((watcher, source.node, source.incarnation, change.key.clone()), written);
            sim.count_checks(1);
            // Damage can destroy the only copy of an unacknowledged write, and the key's timestamp then decreases.
            let was_damaged = || sim.machine(source.node).disk.was_corrupted(&change.key.engine_key(PARTITION_BITS));
            if before > Some(written) && !sim.excuses(Excuse::DamagedCopy, was_damaged()) {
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
