//! Checks the epoch log, and that replicas reject writes from old epochs.
//!
//! - Nodes that have applied the same entries have the same cluster state.
//! - The epoch of a running node never decreases.
//! - No replica accepts a client's write that is more than one epoch old.

use crate::invariants::{Invariant, Verdict, write_of};
use crate::sim_state::SimState;
use mks_logic::cluster::State;
use mks_logic::model::id::{Dot, Epoch, Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::protocol::event::Effect;
use mks_logic::protocol::job::Job;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct Epochs {
    /// Maps a count of applied epoch log entries to the cluster state that every node must have at that count.
    states: BTreeMap<usize, Arc<State>>,
    /// The latest epoch of each process, by (node id, boot id). Tracked per process, because a node may restart in an
    /// earlier epoch after a power cut.
    latest: BTreeMap<(NodeId, u128), Epoch>,
    /// The epoch in which each write attempt began. A dot alone does not identify an attempt, because retries and other
    /// keys can have the same dot.
    began_in: BTreeMap<(Key, Dot, Hlc), Epoch>,
}

impl Invariant for Epochs {
    fn name(&self) -> &'static str {
        "epochs"
    }

    fn applied(&mut self, sim: &SimState, node: NodeId) -> Verdict {
        sim.count_checks(1);
        let machine = sim.machine(node);
        let known = self.states.entry(machine.applied).or_insert_with(|| Arc::clone(&machine.state));
        if !Arc::ptr_eq(known, &machine.state) && *known != machine.state {
            return Err(format!("{node} is in another state than others after {} entries", machine.applied));
        }
        let latest = self.latest.entry((node, machine.boot_id)).or_default();
        if *latest > machine.state.epoch {
            return Err(format!("{node} went from {latest} back to {}", machine.state.epoch));
        }
        *latest = machine.state.epoch;
        Ok(())
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        let epoch = sim.machine(node).state.epoch;
        for effect in effects {
            let Some((key, version, is_new)) = write_of(effect) else { continue };
            let attempt = (key.clone(), version.dot, version.written);
            // Remember the epoch in which this write began. Do so only once the write has a dot, because a timestamp
            // alone does not identify it.
            if version.dot.node == node && version.dot.counter > 0 {
                self.began_in.entry(attempt.clone()).or_insert(version.epoch);
            }
            // Another coordinator may give its own attempt the same timestamp, in a later epoch.
            let is_sent = |effect: &Effect| {
                matches!(effect, Effect::Send { .. }) && write_of(effect) == Some((key, version, true))
            };
            if version.dot.node != node && is_new && effects.iter().any(is_sent) {
                self.began_in.entry(attempt.clone()).and_modify(|began_in| *began_in = version.epoch.max(*began_in));
            }
            let began_in = self.began_in.get(&attempt).copied().unwrap_or(version.epoch);
            if matches!(effect, Effect::Disk(Job::Write(_))) && is_new && began_in.0 + 1 < epoch.0 {
                return Err(format!("{node} in {epoch} takes {:?} of {began_in}", version.dot));
            }
        }
        Ok(())
    }
}
