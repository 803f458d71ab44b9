//! Checks quorum reads of causal keyspaces that keep siblings.
//!
//! - A read must not return a value that an acknowledged write overwrote.
//! - A read must return every acknowledged value, unless it was deleted or overwritten by a returned value, even
//!   indirectly.
//!
//! An unacknowledged write may take effect at any time after it began, or never.

use crate::history::{Action, Event, TimeUs};
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use crate::sim_state::expiry::{Expiries, by_value};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(crate) struct Siblings;

impl Invariant for Siblings {
    fn name(&self) -> &'static str {
        "siblings"
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        // Check only causal keyspaces without a CRDT. The invariant `data-types` checks CRDT keyspaces.
        if !sim.plan.workload.is_causal() || sim.plan.workload.is_typed() {
            return Ok(());
        }
        sim.count_history(&sim.history.events);
        match sim.histories(&sim.history.events).iter().flat_map(|events| violations(events, &sim.expiries())).next() {
            Some((read, why)) => Err(format!("of {:?}: {why} in {read:?}", sim.keys[read.key])),
            None => Ok(()),
        }
    }
}

/// When a value was written, acknowledged and superseded.
#[derive(Clone, Copy)]
struct ValueLifetime {
    began: TimeUs,
    acked: Option<TimeUs>,
    /// The time of the first acknowledgement of a write that superseded the value.
    gone: Option<TimeUs>,
}

fn earlier(known: &mut Option<TimeUs>, at: TimeUs) {
    *known = Some(known.map_or(at, |known| known.min(at)));
}

fn values<'a>(events: impl Iterator<Item = &'a Event> + Clone) -> BTreeMap<u64, ValueLifetime> {
    let mut values = BTreeMap::new();
    for event in events.clone() {
        if let Action::Write(Some(value)) = event.action {
            let Event { began, ended, .. } = *event;
            values.insert(value, ValueLifetime { began, acked: ended, gone: None });
        }
    }
    for event in events.filter(|event| matches!(event.action, Action::Write(_))) {
        for value in &event.observed {
            let Some(value) = values.get_mut(value) else { continue };
            event.ended.into_iter().for_each(|ended| earlier(&mut value.gone, ended));
        }
    }
    values
}

/// Returns the invalid reads, each with the reason. A read is valid if some order of the recorded writes produces the
/// siblings that the read returned.
#[must_use]
pub fn violations(events: &[Event], expiries: &Expiries) -> Vec<(Event, String)> {
    let expiries = by_value(events, expiries);
    let mut by_key: BTreeMap<usize, Vec<&Event>> = BTreeMap::new();
    for event in events {
        by_key.entry(event.key).or_default().push(event);
    }
    let mut found = Vec::new();
    for events in by_key.into_values() {
        let values = values(events.iter().copied());
        for read in &events {
            let (Action::Read(seen), Some(ended)) = (&read.action, read.ended) else { continue };
            let shown: Vec<u64> = seen.iter().filter_map(|value| *value).collect();
            let may_have_expired = |value: &u64| expiries.get(value).is_some_and(|expiry| expiry.earliest < ended);
            let expired = values.keys().copied().filter(may_have_expired).collect();
            if let Some(why) = violation_in_read(&values, &events, &shown, expired, read.began, ended) {
                found.push(((*read).clone(), why));
            }
        }
    }
    found
}

/// Extends `there`, the values in the result of a read, by all values that the read may omit because they were
/// overwritten. For example, if C overwrote B and B overwrote A, then a result with C may omit both.
///
/// A delete overwrites values too. A write that began after the read had ended overwrites nothing.
fn accounted(events: &[&Event], there: &BTreeSet<u64>, ended: TimeUs) -> BTreeSet<u64> {
    let mut accounted = there.clone();
    let mut open: Vec<&Event> = events.iter().copied().filter(|event| event.began < ended).collect();
    loop {
        let before = open.len();
        open.retain(|event| {
            let is_accounted = match event.action {
                Action::Write(value) => value.is_none_or(|value| accounted.contains(&value)),
                Action::Read(_) => false,
            };
            if is_accounted {
                accounted.extend(&event.observed);
            }
            !is_accounted
        });
        if open.len() == before {
            return accounted;
        }
    }
}

fn violation_in_read(
    values: &BTreeMap<u64, ValueLifetime>,
    events: &[&Event],
    shown: &[u64],
    mut expired: BTreeSet<u64>,
    began: TimeUs,
    ended: TimeUs,
) -> Option<String> {
    let distinct: BTreeSet<u64> = shown.iter().copied().collect();
    if distinct.len() < shown.len() {
        return Some("a value is there twice".into());
    }
    for value in &distinct {
        match values.get(value) {
            Some(known) if known.began >= ended => return Some(format!("{value} is not written yet")),
            Some(ValueLifetime { gone: Some(gone), .. }) if *gone < began => {
                return Some(format!("{value} came back"));
            }
            Some(_) => {}
            None => return Some(format!("no client wrote {value}")),
        }
    }
    let must = |known: &ValueLifetime| known.acked.is_some_and(|at| at < began);
    if values.iter().all(|(value, known)| !must(known) || distinct.contains(value)) {
        return None;
    }
    expired.extend(distinct);
    let accounted = accounted(events, &expired, ended);
    let lost = values.iter().find(|(value, known)| must(known) && !accounted.contains(value));
    lost.map(|(value, _)| format!("{value} is lost"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::ALL_REGIONS;

    fn write(value: u64, observed: &[u64], began: TimeUs, ended: impl Into<Option<TimeUs>>) -> Event {
        Event {
            home: ALL_REGIONS,
            key: 0,
            action: Action::Write(Some(value)),
            began,
            ended: ended.into(),
            observed: observed.iter().copied().collect(),
        }
    }

    fn is_sound(writes: &[Event], shown: &[u64], began: TimeUs, ended: TimeUs) -> bool {
        let action = Action::Read(shown.iter().map(|value| Some(*value)).collect());
        let read = Event { home: ALL_REGIONS, key: 0, action, began, ended: Some(ended), observed: BTreeSet::new() };
        violations(&[writes, &[read]].concat(), &Expiries::new()).is_empty()
    }

    #[test]
    fn a_sibling_stays_until_a_write_that_observed_it_supersedes_it() {
        let writes =
            [write(1, &[], 10, 20), write(2, &[], 12, 22), write(3, &[1], 30, 40), write(4, &[2, 3], 50, None)];
        let is_sound = |shown: &[u64], began, ended| is_sound(&writes, shown, began, ended);
        assert!(is_sound(&[1, 2], 25, 28) && !is_sound(&[1], 25, 28) && !is_sound(&[], 25, 28));
        assert!(is_sound(&[1], 15, 18), "write 2 is in progress");
        assert!(is_sound(&[1, 2], 31, 35) && is_sound(&[2, 3], 31, 35), "write 3 is in progress");
        assert!(is_sound(&[2, 3], 45, 46) && !is_sound(&[1, 2, 3], 45, 46) && !is_sound(&[2], 45, 46));
        assert!(is_sound(&[2, 3], 60, 61) && is_sound(&[4], 60, 61), "without an acknowledgement either is right");
        assert!(!is_sound(&[2], 60, 61) && !is_sound(&[], 60, 61), "write 3 and its successor are both missing");
        assert!(!is_sound(&[4, 4], 60, 61) && !is_sound(&[9], 60, 61) && !is_sound(&[2, 3, 4], 45, 46));
    }
}
