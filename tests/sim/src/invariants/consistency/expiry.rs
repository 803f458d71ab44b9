//! Checks the lifetimes that reads show.
//!
//! - No read returns a value after it has expired by the clocks of all nodes.
//! - After a touch was acknowledged, its value never shows a lifetime from before that touch.
//! - In a linearizable keyspace, each value has exactly the expiry that its write has set or kept.
//!
//! The invariants `visibility`, `siblings` and `data-types` check that no value disappears before it expires.

use crate::clients::number;
use crate::history::{Action, Event, RegisterEvent, ShownState, TOUCHED_MS, Touch};
use crate::invariants::{Invariant, Replied, Verdict};
use crate::sim_state::SimState;
use crate::sim_state::expiry::by_value;
use mks_logic::model::id::NodeId;
use mks_logic::model::version::Timestamp;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::job::WriteJob;
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// The values whose lifetime a touch may have extended.
    touched: BTreeSet<u64>,
    /// The values that each touch has stored, by its number. The time in its reply may be that of two nodes' values.
    stored: BTreeSet<(u64, Timestamp)>,
}

impl Expiry {
    /// Whether the touch with the number `touch` has stored another value than `shown`, from the same time.
    fn has_touched_another(&self, touch: u64, shown: Timestamp) -> bool {
        self.stored.iter().any(|(by, stored)| *by == touch && stored.written == shown.written && *stored != shown)
    }
}

impl Invariant for Expiry {
    fn name(&self) -> &'static str {
        "expiry"
    }

    fn committed(&mut self, _sim: &SimState, _node: NodeId, group: &[WriteJob]) -> Verdict {
        for version in group.iter().map(|job| &job.version).filter(|version| version.is_touched()) {
            self.touched.extend(version.value.as_deref().map(number));
            self.stored.extend(version.expires_ms.checked_sub(TOUCHED_MS).map(|touch| (touch, version.timestamp())));
        }
        Ok(())
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let touches = &sim.history.touches;
        for (at, key, reply) in &replied.parts {
            let Ok(Answer::Found { versions, .. }) = reply else { continue };
            let Some(version) = versions.iter().max_by_key(|version| version.timestamp()) else { continue };
            let shown = version.expires_ms.checked_sub(TOUCHED_MS).map(|number| &touches[number as usize]);
            let Event { began, home, .. } = sim.history.events[*at];
            // Clocks decide between the touches of different regions.
            let precedes = |shown: &Touch, touch: &Touch| {
                sim.binds(shown.home, touch.home) && shown.acked.is_some_and(|(ended, _)| ended < touch.began)
            };
            let is_missed = |(number, touch): &(u64, &Touch)| {
                touch.key == *key
                    && sim.binds(touch.home, home)
                    && touch.acked.is_some_and(|(ended, written)| ended < began && written == version.written)
                    && shown.is_none_or(|shown| precedes(shown, touch))
                    && !self.has_touched_another(*number, version.timestamp())
            };
            if let Some((_, touch)) = (0..).zip(touches).find(is_missed) {
                return Err(format!("{} shows {version:?} after {touch:?}", replied.node));
            }
        }
        Ok(())
    }

    fn register_replied(&mut self, sim: &SimState, event: &RegisterEvent) -> Verdict {
        let Some(ShownState::Value { value: value @ Some(_), expires_ms, .. }) = event.seen else { return Ok(()) };
        let differs = |write: &&RegisterEvent| write.call.writes == Some(value) && write.expires_ms != expires_ms;
        let write = sim.history.registers.iter().find(differs);
        write.map_or(Ok(()), |write| Err(format!("{event:?} shows another expiry than {write:?}")))
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        // The check that reads return no expired values does not apply to CRDT keyspaces. There, a later operation can
        // postpone the expiry of the data that earlier operations wrote. `erasure` has its own check.
        if sim.plan.workload.is_typed() || sim.plan.rule.is_some() {
            return Ok(());
        }
        let mut expiries = by_value(&sim.history.events, &sim.expiries());
        expiries.retain(|value, _| !self.touched.contains(value));
        for read in &sim.history.events {
            let Action::Read(shown) = &read.action else { continue };
            let has_expired = |value: &&u64| expiries.get(value).is_some_and(|expiry| expiry.latest < read.began);
            if let Some(value) = shown.iter().flatten().find(has_expired) {
                return Err(format!("of {:?}, {read:?} returns {value}, which has expired", sim.keys[read.key]));
            }
        }
        Ok(())
    }
}
