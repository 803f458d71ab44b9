//! Checks that a dot (the unique id of a version) always identifies the same value with the same timestamp.
//!
//! Keyspaces that keep siblings have two exceptions: different keys may use the same dot, and a write may get a new
//! timestamp while it keeps its dot.

use crate::invariants::{Invariant, Verdict, write_of};
use crate::sim_state::SimState;
use mks_logic::model::id::{Dot, Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::event::Effect;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Dots {
    known: BTreeMap<(Dot, Option<Key>), (Hlc, u64)>,
}

impl Invariant for Dots {
    fn name(&self) -> &'static str {
        "dots"
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        let causal = sim.plan.workload.is_causal();
        let ours = |(_, version, _): &(&Key, &Version, bool)| version.dot.node == node && version.dot.counter > 0;
        for (key, version, _) in effects.iter().filter_map(write_of).filter(ours) {
            sim.count_checks(1);
            let seen = (if causal { Hlc::ZERO } else { version.written }, version.digest);
            let known = *self.known.entry((version.dot, causal.then(|| key.clone()))).or_insert(seen);
            if known != seen {
                return Err(format!("{:?} names {known:?} and {seen:?}", version.dot));
            }
        }
        Ok(())
    }
}
