//! Checks that the items of one key apply in the order of their batch.
//!
//! Once a later item is acknowledged, no read shows the value of an earlier one that it must have removed.

use crate::fault::Fault;
use crate::history::Action;
use crate::invariants::{Invariant, Replied, Verdict};
use crate::sim_state::SimState;
use mks_logic::protocol::answer::Answer;

#[derive(Debug, Default)]
pub(crate) struct BatchOrder {
    /// Pairs of an earlier and a later item of one key, by their positions in the history.
    pairs: Vec<(usize, usize)>,
}

impl Invariant for BatchOrder {
    fn name(&self) -> &'static str {
        "batch-order"
    }

    fn replied(&mut self, _sim: &SimState, replied: &Replied<'_>) -> Verdict {
        if !matches!(replied.reply, Ok(Answer::Batch { .. })) {
            return Ok(());
        }
        for (index, (earlier, key, _)) in replied.parts.iter().enumerate() {
            let later = replied.parts[index + 1..].iter().filter(|(_, other, _)| other == key);
            self.pairs.extend(later.map(|(later, ..)| (*earlier, *later)));
        }
        Ok(())
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        let events = &sim.history.events;
        let erases = sim.plan.rule.is_some() && !sim.plan.faults.has(Fault::Erase);
        for (earlier, later) in self.pairs.iter().map(|(earlier, later)| (&events[*earlier], &events[*later])) {
            let Action::Write(value @ Some(_)) = earlier.action else { continue };
            let removes = sim.plan.last_write_wins() || erases && later.action == Action::Write(None);
            if !removes {
                continue;
            }
            sim.count_checks(usize::from(later.ended.is_some()));
            let mut reads =
                events.iter().filter(|read| later.ended_before(read.began) && sim.binds(later.home, read.home));
            if let Some(read) = reads.find(|read| matches!(&read.action, Action::Read(shown) if shown.contains(&value)))
            {
                return Err(format!("{read:?} shows {earlier:?}, although its batch went on with {later:?}"));
            }
        }
        Ok(())
    }
}
