//! Checks the lifetimes that reads show.
//!
//! - No read returns a value after it has expired by the clocks of all nodes. An operation of a data type lasts until
//!   the latest expiry that it or a later operation has set.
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
use mks_logic::model::version::{Timestamp, Version};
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
        for version in group.iter().map(|job| &job.write.version).filter(|version| version.is_touched()) {
            self.touched.extend(version.value.as_deref().map(number));
            self.stored.extend(version.expires_ms.checked_sub(TOUCHED_MS).map(|touch| (touch, version.timestamp())));
        }
        Ok(())
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        let touches = &sim.history.touches;
        for (at, key, reply) in &replied.parts {
            let Ok(Answer::Found { versions, .. }) = reply else { continue };
            let expired_us =
                |version: &Version| Some(version.expires_ms).filter(|at| *at > 0).map(|at| sim.expiry(at).latest);
            sim.count_checks(versions.iter().filter_map(expired_us).count());
            if let Some(version) = versions
                .iter()
                .find(|version| expired_us(version).is_some_and(|at_us| at_us < sim.history.events[*at].began))
            {
                return Err(format!("{} shows {version:?}, which has expired", replied.node));
            }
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
        if let (true, Some(ShownState::List(increments)), Some(viewed)) =
            (sim.plan.touches, &event.seen, event.viewed_expiry_ms)
            && viewed != increments.first().map_or(0, |first| TOUCHED_MS + first)
        {
            return Err(format!("{event:?} shows another expiry than that of the counter's first increment"));
        }
        let Some(ShownState::Value { value: value @ Some(_), expires_ms, .. }) = event.seen else { return Ok(()) };
        let differs = |write: &&RegisterEvent| write.call.writes == Some(value) && write.expires_ms != expires_ms;
        let write = sim.history.registers.iter().find(differs);
        write.map_or(Ok(()), |write| Err(format!("{event:?} shows another expiry than {write:?}")))
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if sim.plan.workload.is_typed() {
            return sim.histories(&sim.history.events).iter().try_for_each(|events| check_operations(sim, events));
        }
        // `erasure` has its own check.
        if sim.plan.rule.is_some() {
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

/// Checks that no view shows an operation after the lifetimes of that operation and of all later ones have ended.
fn check_operations(sim: &SimState, events: &[Event]) -> Verdict {
    let expiries = sim.expiries();
    for (at, add) in events.iter().enumerate().filter(|(at, _)| expiries.contains_key(at)) {
        let Action::Write(value @ Some(_)) = add.action else { continue };
        // An operation may have missed an earlier one, if it is sloppy or of another region. That keeps its lifetime.
        let has_seen = |other: &Event| {
            let is_earlier = other.ended_before(add.began) && sim.binds(other.home, add.home);
            is_earlier && !sim.history.excuses.contains_key(&at) && add.ended.is_some()
        };
        let renews = |read: &Event, (at, other): (usize, &Event)| {
            let lasts = expiries.get(&at).is_none_or(|expiry| expiry.latest >= read.began);
            let is_operation = matches!(other.action, Action::Write(Some(_))) || !other.observed.is_empty();
            other.key == add.key && is_operation && lasts && Some(other.began) < read.ended && !has_seen(other)
        };
        for read in events.iter().filter(|read| matches!(&read.action, Action::Read(shown) if shown.contains(&value))) {
            sim.count_checks(1);
            if read.ended.is_some() && !events.iter().enumerate().any(|other| renews(read, other)) {
                return Err(format!("of {:?}, {read:?} returns {add:?}, which has expired", sim.keys[read.key]));
            }
        }
    }
    Ok(())
}
