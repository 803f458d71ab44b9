//! Checks that each key behaves as a regular register: a quorum read returns the last write that was acknowledged
//! before the read began, or a concurrent write.
//!
//! An unacknowledged write may take effect at any time after it began, or never. Values are unique, so a read
//! identifies its write, and the check takes O(n log n).

use crate::history::{Action, Event, TimeUs};
use crate::invariants::{Invariant, Replied, Verdict};
use crate::sim_state::SimState;
use crate::sim_state::expiry::{Expiries, Expiry, by_value};
use mks_logic::protocol::answer::Answer;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Visibility;

impl Invariant for Visibility {
    fn name(&self) -> &'static str {
        "visibility"
    }

    /// Only a causal keyspace has siblings, whatever the resolver is, and also while it fails.
    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        if sim.plan.workload.is_causal() {
            return Ok(());
        }
        for (_, key, reply) in &replied.parts {
            if let Ok(Answer::Found { versions, .. }) = reply
                && versions.len() > 1
            {
                return Err(format!("{} shows the siblings {versions:?} of {:?}", replied.node, sim.keys[*key]));
            }
        }
        Ok(())
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        // The other kinds of keyspaces have their own invariants.
        if !sim.plan.last_write_wins() || sim.plan.paxos.is_some() {
            return Ok(());
        }
        sim.count_history(&sim.history.events);
        let histories = sim.histories(&sim.history.events);
        match histories.iter().flat_map(|events| violations(events, &sim.expiries())).next() {
            Some(read) => Err(format!("of {:?}, nothing explains {read:?}", sim.keys[read.key])),
            None => Ok(()),
        }
    }
}

/// The writes of one key, indexed for binary search.
#[derive(Default)]
struct Writes {
    /// The start and end time of the write of each value.
    values: BTreeMap<u64, (TimeUs, Option<TimeUs>)>,
    /// The deletes of a key, sorted by start time, as (start time, latest end time so far). An unacknowledged delete
    /// never ends, which `None` represents. The key's initial absence counts as a delete at time 0.
    deletes: Vec<(TimeUs, Option<TimeUs>)>,
    /// The acknowledged writes of a key, sorted by end time. Each entry is (end time, running maximum of the start
    /// times).
    acked: Vec<(TimeUs, TimeUs)>,
}

impl Writes {
    fn of<'a>(events: impl Iterator<Item = &'a Event>, expiries: &BTreeMap<u64, Expiry>) -> Self {
        let mut writes = Self { deletes: vec![(0, Some(0))], ..Self::default() };
        for event in events {
            match event.action {
                Action::Write(Some(value)) => {
                    writes.values.insert(value, (event.began, event.ended));
                    // Treat the expiry of a value as a delete, so that a later read may return "not found".
                    let as_delete = |expiry: &Expiry| (expiry.earliest.max(event.began), event.ended);
                    writes.deletes.extend(expiries.get(&value).map(as_delete));
                }
                Action::Write(None) => writes.deletes.push((event.began, event.ended)),
                Action::Read(_) => continue,
            }
            writes.acked.extend(event.ended.map(|ended| (ended, event.began)));
        }
        writes.acked.sort_unstable();
        let mut latest = 0;
        for (_, began) in &mut writes.acked {
            latest = latest.max(*began);
            *began = latest;
        }
        writes.deletes.sort_unstable();
        let mut latest = Some(0);
        for (_, ended) in &mut writes.deletes {
            latest = latest.zip(*ended).map(|(a, b)| a.max(b));
            *ended = latest;
        }
        writes
    }

    /// Returns the latest start time of any write that was acknowledged before the time `by`, or 0 if there is none.
    fn latest_start(&self, by: TimeUs) -> TimeUs {
        self.acked[..self.acked.partition_point(|(ended, _)| *ended < by)].last().map_or(0, |(_, began)| *began)
    }

    fn explain(&self, value: Option<u64>, began: TimeUs, ended: TimeUs) -> bool {
        let write = match value {
            Some(value) => self.values.get(&value).copied(),
            None => self.deletes[..self.deletes.partition_point(|(began, _)| *began < ended)].last().copied(),
        };
        let latest_start = self.latest_start(began);
        write.is_some_and(|(began, end)| began < ended && end.is_none_or(|end| end >= latest_start))
    }
}

/// Returns the reads that violate regular register semantics. A read must return the last acknowledged write or a
/// concurrent write.
#[must_use]
pub fn violations(events: &[Event], expiries: &Expiries) -> Vec<Event> {
    let expiries = by_value(events, expiries);
    let mut by_key: BTreeMap<usize, Vec<&Event>> = BTreeMap::new();
    for event in events {
        by_key.entry(event.key).or_default().push(event);
    }
    let mut found = Vec::new();
    for events in by_key.into_values() {
        let writes = Writes::of(events.iter().copied(), &expiries);
        for read in events {
            let (Action::Read(seen), Some(ended)) = (&read.action, read.ended) else { continue };
            let explained = |value: &Option<u64>| writes.explain(*value, read.began, ended);
            if !seen.iter().any(explained) || seen.len() > 1 {
                found.push(read.clone());
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::ALL_REGIONS;
    use crate::history::Observed;

    fn event(action: Action, began: TimeUs, ended: impl Into<Option<TimeUs>>) -> Event {
        Event { home: ALL_REGIONS, key: 0, action, began, ended: ended.into(), observed: Observed::new() }
    }

    fn is_sound(writes: &[Event], value: Option<u64>, began: TimeUs, ended: TimeUs) -> bool {
        let read = event(Action::Read(vec![value]), began, ended);
        violations(&[writes, &[read]].concat(), &Expiries::new()).is_empty()
    }

    #[test]
    fn a_read_returns_only_the_last_write_or_a_concurrent_write() {
        let writes = [
            event(Action::Write(Some(1)), 10, 20),
            event(Action::Write(Some(2)), 30, 40),
            event(Action::Write(Some(3)), 50, None),
            event(Action::Write(Some(4)), 65, 90),
        ];
        let is_sound = |value, began, ended| is_sound(&writes, value, began, ended);
        assert!(is_sound(None, 5, 15) && !is_sound(None, 25, 26), "absent only before the first ack");
        assert!(is_sound(Some(1), 15, 16) && is_sound(Some(1), 39, 60) && !is_sound(Some(1), 45, 46));
        assert!(!is_sound(Some(2), 25, 29) && is_sound(Some(2), 60, 61) && !is_sound(Some(2), 95, 96));
        assert!(is_sound(Some(3), 60, 61) && is_sound(Some(3), 200, 201), "without an ack it may come at any time");
        assert!(!is_sound(Some(9), 60, 61), "no client wrote 9");
    }

    #[test]
    fn a_deleted_value_stays_deleted() {
        let writes = [
            event(Action::Write(Some(1)), 10, 20),
            event(Action::Write(None), 30, 40),
            event(Action::Write(Some(2)), 50, 60),
            event(Action::Write(None), 70, None),
        ];
        assert!(!is_sound(&writes, Some(1), 45, 46), "the delete was acknowledged");
        assert!(is_sound(&writes, None, 45, 46) && !is_sound(&writes, None, 65, 66));
        assert!(is_sound(&writes, None, 80, 81) && is_sound(&writes, Some(2), 80, 81), "a delete without an ack");
    }
}
