//! Checks the reads of a keyspace whose deletes erase.
//!
//! - No read returns a value that was acknowledged before an acknowledged delete began, also while the resolver fails.
//! - A put competes only with values that no earlier delete or expiry has removed.
//! - A put that is concurrent with a delete may stay or go. `convergence` checks that the owners end equal.
//! - A value that has expired shows only as a part of a merged value, which a put has renewed in time. After several
//!   clocks were far ahead, a write from before the expiry may have a timestamp from after it. A later put with a lower
//!   timestamp then counts as in time.
//! - A delete that the resolver has overruled does not begin to erase when the keyspace switches. One that has won
//!   takes no later put along.
//!
//! `tombstone-gc` checks the purges.

use crate::excuse::Excuse;
use crate::fault::Fault;
use crate::history::{Action, Event, TimeUs, WriteAhead};
use crate::invariants::{Invariant, Replied, Verdict};
use crate::mocks::log::KEYSPACE;
use crate::mocks::rules::rank;
use crate::plan::{Rule, START_MS};
use crate::sim_state::SimState;
use crate::sim_state::expiry::{Expiries, Expiry};
use mks_logic::model::id::NodeId;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::event::Input;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Erasure {
    /// When a node has first known that deletes erase.
    erases_since_us: Option<TimeUs>,
    /// When a node has last believed that they don't.
    resolves_until_us: Option<TimeUs>,
}

impl Invariant for Erasure {
    fn name(&self) -> &'static str {
        "erasure"
    }

    fn before_step(&mut self, sim: &SimState, node: NodeId, _input: &Input) -> Verdict {
        match sim.plan.rule.and_then(|_| sim.machine(node).state.keyspaces.get(&KEYSPACE)) {
            Some(keyspace) if keyspace.mode.erases() => drop(self.erases_since_us.get_or_insert(sim.now_us)),
            Some(_) => self.resolves_until_us = Some(sim.now_us),
            None => {}
        }
        Ok(())
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        // A read lacks a verdict only if the resolver fails, or its node has not heard that deletes erase.
        let causes = [Fault::Resolver, Fault::Quarantine, Fault::Erase];
        let has_verdicts = sim.plan.rule.is_some() && !causes.into_iter().any(|cause| sim.plan.faults.has(cause));
        match replied.reply {
            Err(error @ OpError::NoVerdict { .. }) if has_verdicts => Err(format!("{} says: {error}", replied.node)),
            _ => Ok(()),
        }
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        let Some(rule) = sim.plan.rule else { return Ok(()) };
        let mut events = sim.history.events.clone();
        let overrules = sim.plan.overrules_deletes();
        for event in events.iter_mut().filter(|event| self.resolves_until_us >= Some(event.began)) {
            let is_old = event.ended.is_some_and(|ended| self.erases_since_us.is_none_or(|since| ended < since));
            match event.action {
                // The resolver has overruled it, so it must never take effect.
                Action::Write(None) if is_old && overrules => (event.began, event.ended) = (TimeUs::MAX, None),
                Action::Write(None) if !is_old => event.ended = None,
                // An earlier delete may have won over it.
                Action::Write(Some(_)) if !overrules => event.ended = None,
                _ => {}
            }
        }
        sim.count_history(&events);
        match sim.histories(&events).iter().find_map(|events| wrong_read(sim, rule, events, &sim.expiries())) {
            Some((read, why)) => Err(format!("of {:?}: {why} in {read:?}", sim.keys[read.key])),
            None => Ok(()),
        }
    }
}

#[derive(Debug)]
struct Put<'a> {
    event: &'a Event,
    expiry: Expiry,
}

/// The writes of one key.
#[derive(Debug, Default)]
struct Writes<'a> {
    puts: BTreeMap<u64, Put<'a>>,
    deletes: Vec<&'a Event>,
}

/// Returns the first read that the writes in `events` don't explain, with the reason.
pub(crate) fn wrong_read(sim: &SimState, rule: Rule, events: &[Event], expiries: &Expiries) -> Option<(Event, String)> {
    let may_be_reordered = |key: usize, expiry: Expiry| {
        let mut writes = sim.history.writes_ahead.iter().filter(|write| write.key == sim.keys[key]);
        let spans_expiry = |write: &WriteAhead| {
            sim.expiry(write.wall_ms.max(START_MS)).earliest <= expiry.latest
                && expiry.latest < sim.expiry(write.written.ms().max(START_MS)).latest
        };
        sim.excuses(Excuse::TwoClocksAhead, sim.many_ahead && writes.any(spans_expiry))
    };
    first_wrong_read(rule, events, expiries, &may_be_reordered)
}

/// Whether a put of a key that began after an expiry may have a lower timestamp than a write from before it.
type MayBeReordered<'a> = &'a dyn Fn(usize, Expiry) -> bool;

fn first_wrong_read(
    rule: Rule,
    events: &[Event],
    expiries: &Expiries,
    may_be_reordered: MayBeReordered<'_>,
) -> Option<(Event, String)> {
    let mut by_key: BTreeMap<usize, Writes<'_>> = BTreeMap::new();
    for (at, event) in events.iter().enumerate() {
        let writes = by_key.entry(event.key).or_default();
        let expiry = expiries.get(&at).copied().unwrap_or(Expiry::NEVER);
        match event.action {
            Action::Write(Some(value)) => drop(writes.puts.insert(value, Put { event, expiry })),
            Action::Write(None) => writes.deletes.push(event),
            Action::Read(_) => {}
        }
    }
    events.iter().find_map(|read| {
        let (Action::Read(seen), Some(ended)) = (&read.action, read.ended) else { return None };
        let (writes, shown): (_, Vec<u64>) = (&by_key[&read.key], seen.iter().flatten().copied().collect());
        let must_not_show =
            |value: &u64| writes.must_not_show(rule, *value, &shown, (read.began, ended), may_be_reordered);
        let wrong = shown.iter().find_map(must_not_show);
        Some((read.clone(), wrong.or_else(|| writes.must_show(rule, &shown, read.began, ended))?))
    })
}

impl Writes<'_> {
    fn is_deleted_before(&self, put: &Put<'_>, at: TimeUs) -> bool {
        self.deletes.iter().any(|delete| put.event.ended_before(delete.began) && delete.ended_before(at))
    }

    fn must_not_show(
        &self,
        rule: Rule,
        value: u64,
        shown: &[u64],
        (began, ended): (TimeUs, TimeUs),
        may_be_reordered: MayBeReordered<'_>,
    ) -> Option<String> {
        let Some(put) = self.puts.get(&value).filter(|put| put.event.began < ended) else {
            return Some(format!("{value} is not written yet"));
        };
        let mut parts: Vec<&Put<'_>> = shown.iter().filter_map(|part| self.puts.get(part)).collect();
        parts.retain(|_| rule == Rule::Merges);
        parts.sort_by_key(|part| part.event.began);
        let renewed =
            |end: TimeUs, part: &&Put<'_>| if part.event.began <= end { end.max(part.expiry.latest) } else { end };
        if self.is_deleted_before(put, began) {
            return Some(format!("{value} came back"));
        }
        let has_expired = parts.iter().fold(put.expiry.latest, renewed) < began;
        let is_excused =
            || parts.iter().any(|part| part.expiry.latest >= began) && may_be_reordered(put.event.key, put.expiry);
        (has_expired && !is_excused()).then(|| format!("{value} has expired"))
    }

    fn must_show(&self, rule: Rule, shown: &[u64], began: TimeUs, ended: TimeUs) -> Option<String> {
        let lives = |put: &Put<'_>| {
            let may_remove = |delete: &&Event| delete.began < ended && !delete.ended_before(put.event.began);
            put.event.ended_before(began) && put.expiry.earliest > ended && !self.deletes.iter().any(may_remove)
        };
        // A rival that has won, and has then expired, leaves the key absent.
        let may_have_lost = |value: u64, put: &Put<'_>| {
            let has_met = |rival: &Put<'_>| {
                rival.event.began < ended
                    && rival.expiry.latest >= put.event.began
                    && !self.is_deleted_before(rival, put.event.began)
            };
            let mut higher = self.puts.iter().filter(|(other, _)| rank(**other) > rank(value));
            higher.any(|(other, rival)| shown.contains(other) || has_met(rival) && rival.expiry.earliest <= ended)
        };
        let is_lost = |(value, put): &(&u64, &Put<'_>)| {
            !shown.contains(value) && lives(put) && (rule == Rule::Merges || !may_have_lost(**value, put))
        };
        self.puts.iter().find(is_lost).map(|(value, _)| format!("{value} is lost"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{ALL_REGIONS, Observed};

    fn event(action: Action, began: TimeUs, ended: impl Into<Option<TimeUs>>) -> Event {
        Event { home: ALL_REGIONS, key: 0, action, began, ended: ended.into(), observed: Observed::new() }
    }

    fn is_sound(rule: Rule, writes: &[Event], expiries: &Expiries, shown: &[u64], began: TimeUs) -> bool {
        let read = event(Action::Read(shown.iter().copied().map(Some).collect()), began, began + 1);
        first_wrong_read(rule, &[writes, &[read]].concat(), expiries, &|_, _| false).is_none()
    }

    fn low_and_high() -> (u64, u64) {
        if rank(1) < rank(2) { (1, 2) } else { (2, 1) }
    }

    #[test]
    fn a_put_after_a_delete_starts_from_nothing() {
        let (low, high) = low_and_high();
        let writes = [
            event(Action::Write(Some(high)), 10, 20),
            event(Action::Write(None), 30, 40),
            event(Action::Write(Some(low)), 50, 60),
        ];
        for rule in Rule::ALL {
            let is_sound = |shown: &[u64], began| is_sound(rule, &writes, &Expiries::new(), shown, began);
            assert!(is_sound(&[high], 25) && !is_sound(&[], 25) && is_sound(&[], 35) && is_sound(&[high], 35));
            assert!(
                is_sound(&[low], 70) && !is_sound(&[], 70) && !is_sound(&[high], 70) && !is_sound(&[low, high], 70)
            );
        }
    }

    #[test]
    fn an_expired_value_beats_only_the_puts_that_it_has_met() {
        let (low, high) = low_and_high();
        let expiries = Expiries::from([(0, Expiry { earliest: 40, latest: 41 })]);
        let writes =
            |began| [event(Action::Write(Some(high)), 10, 20), event(Action::Write(Some(low)), began, began + 5)];
        assert!(is_sound(Rule::PicksByValue, &writes(30), &expiries, &[], 70));
        assert!(!is_sound(Rule::PicksByValue, &writes(50), &expiries, &[], 70));
        assert!(is_sound(Rule::Merges, &writes(30), &expiries, &[low, high], 70));
        assert!(!is_sound(Rule::Merges, &writes(50), &expiries, &[low, high], 70));
    }
}
