//! Checks the central invariant of Paxos on the disks: once a client has seen a value, every version with a higher
//! ballot builds on that value.
//!
//! A version that does not could win a later round, and undo what the client saw. This check finds such a version even
//! if the run ends before it wins.

use crate::history::{RegisterEvent, ShownState};
use crate::invariants::{Invariant, Verdict};
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::job::WriteJob;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct ChosenValues {
    /// For each key, the highest revision that a client has read, with the ballot under which it was read.
    seen: BTreeMap<Key, (Hlc, Hlc)>,
}

impl ChosenValues {
    fn check(&self, sim: &SimState, node: NodeId, key: &Key) -> Verdict {
        let Some((revision, ballot)) = self.seen.get(key) else { return Ok(()) };
        if !sim.log.state.has_living(node) {
            return Ok(());
        }
        sim.count_checks(1);
        let record = sim.machine(node).disk.record(&key.engine_key(PARTITION_BITS));
        let forks = |version: &&Version| {
            version.written > *ballot && version.trail.as_ref().is_some_and(|trail| !trail.may_include(*revision))
        };
        record.versions().iter().find(forks).map_or(Ok(()), |version| {
            Err(format!(
                "{node} holds {version:?} of {key:?}, but a client has read {revision:?} at the ballot {ballot:?}"
            ))
        })
    }
}

impl Invariant for ChosenValues {
    fn name(&self) -> &'static str {
        "chosen"
    }

    fn committed(&mut self, sim: &SimState, node: NodeId, group: &[WriteJob]) -> Verdict {
        group.iter().try_for_each(|job| self.check(sim, node, &job.write.key))
    }

    fn register_replied(&mut self, sim: &SimState, event: &RegisterEvent) -> Verdict {
        let Some(ShownState::Value { revision: Some(revision), ballot, .. }) = event.seen else { return Ok(()) };
        let key = &sim.keys[event.key];
        let highest = self.seen.entry(key.clone()).or_default();
        *highest = (revision, ballot).max(*highest);
        sim.present().try_for_each(|machine| self.check(sim, machine.id, key))
    }
}
