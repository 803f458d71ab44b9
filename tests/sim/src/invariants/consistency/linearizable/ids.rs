//! Checks that a linearizable counter gives no id twice, and answers each increment from the state right after it.

use crate::history::RegisterEvent;
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use std::collections::BTreeSet;

/// The counts that clients have got. Each comes with its counter's first increment, because a delete restarts counting.
#[derive(Debug, Default)]
pub(crate) struct Ids(BTreeSet<(u64, u64)>);

impl Invariant for Ids {
    fn name(&self) -> &'static str {
        "ids"
    }

    fn register_replied(&mut self, sim: &SimState, event: &RegisterEvent) -> Verdict {
        sim.count_checks(usize::from(event.answer.is_some()));
        match event.answer.as_deref() {
            None => Ok(()),
            Some(&[first, count, _]) if !self.0.insert((first, count)) => Err(format!("{event:?} gets an id again")),
            Some(&[_, _, last]) if event.call.writes == Some(Some(last)) => Ok(()),
            Some(_) => Err(format!("{event:?} is not answered from the state right after it")),
        }
    }
}
