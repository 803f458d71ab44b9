//! Checks keyspaces whose replicas merge each written value into the stored value.
//!
//! - A quorum read returns every value that was acknowledged before the read began.
//! - At the end, all owners of a key store identical bytes, which contain all acknowledged values.
//! - A delete is permanent: after its acknowledgement, reads return nothing, even after later writes.
//!
//! Values are unique. An unacknowledged write may take effect at any time after it began, or never.

use crate::clients::numbers;
use crate::history::{ALL_REGIONS, Action, Event, TimeUs};
use crate::invariants::{Invariant, Verdict};
use crate::plan::PARTITION_BITS;
use crate::sim_state::{Phase, SimState};
use mks_logic::model::id::Key;
use mks_logic::model::record::Record;
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(crate) struct Joins;

impl Invariant for Joins {
    fn name(&self) -> &'static str {
        "joins"
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if !sim.plan.workload.is_joined() {
            return Ok(());
        }
        sim.count_history(&sim.history.events);
        let histories = sim.histories(&sim.history.events);
        if let Some((read, why)) = histories.iter().find_map(|events| wrong_read(sim, events)) {
            return Err(format!("of {:?}: {why} in {read:?}", sim.keys[read.key]));
        }
        let survives = |event: &Event| Event {
            ended: if event.ended.is_some() && sim.binds(event.home, ALL_REGIONS) { event.ended } else { None },
            ..event.clone()
        };
        let everywhere: Vec<Event> = sim.history.events.iter().map(survives).collect();
        for (at, key) in sim.keys.iter().enumerate() {
            let events: Vec<&Event> = everywhere.iter().filter(|event| event.key == at).collect();
            if sim.phase == Phase::Liveness {
                equal(sim, key, &events)?;
            }
        }
        Ok(())
    }
}

/// Returns the first read that the writes in `events` don't explain, with the reason.
pub(super) fn wrong_read(sim: &SimState, events: &[Event]) -> Option<(Event, String)> {
    (0..sim.keys.len()).find_map(|at| {
        let events: Vec<&Event> = events.iter().filter(|event| event.key == at).collect();
        events.iter().find_map(|read| {
            let (Action::Read(seen), Some(ended)) = (&read.action, read.ended) else { return None };
            let shown = seen.iter().filter_map(|value| *value).collect();
            let why = violation_in_read(&events, &shown, read.began, ended)?;
            Some(((*read).clone(), why))
        })
    })
}

/// Checks that all owners of a key store the same record, and that no acknowledged value is missing.
fn equal(sim: &SimState, key: &Key, events: &[&Event]) -> Verdict {
    let held = |owner| sim.machine(owner).disk.record(&key.engine_key(PARTITION_BITS));
    let records: Vec<Record> = sim.owners(key).into_iter().map(held).collect();
    if let Some(pair) = records.windows(2).find(|pair| pair[0].encode() != pair[1].encode()) {
        return Err(format!("owners of {key:?} hold {:?} and {:?}", pair[0], pair[1]));
    }
    let versions = records.first().map_or(&[][..], Record::versions);
    let values = versions.iter().map(|version| version.value.as_deref()).collect::<Option<Vec<_>>>();
    let there = values.into_iter().flatten().flat_map(numbers).collect();
    let wrong = violation_in_read(events, &there, sim.now_us, sim.now_us);
    wrong.map_or(Ok(()), |why| Err(format!("{why} at the owners of {key:?}")))
}

/// Checks one read against the recorded writes of its key. `there` holds the values that the read returned. If the
/// writes cannot explain these values, returns the reason.
pub(crate) fn violation_in_read(
    events: &[&Event],
    there: &BTreeSet<u64>,
    began: TimeUs,
    ended: TimeUs,
) -> Option<String> {
    let deletes = || events.iter().filter(|event| event.action == Action::Write(None));
    // Deletes are permanent in this keyspace, so an empty result is valid once a delete has begun.
    if there.is_empty() && deletes().any(|delete| delete.began < ended) {
        return None;
    }
    if deletes().any(|delete| delete.ended.is_some_and(|at| at < began)) {
        return Some("a deleted key was resurrected".into());
    }
    events.iter().find_map(|event| match event.action {
        Action::Write(Some(value)) if there.contains(&value) => {
            (event.began >= ended).then(|| format!("{value} is not written yet"))
        }
        Action::Write(Some(value)) => event.ended.is_some_and(|at| at < began).then(|| format!("{value} is lost")),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(value: Option<u64>, began: TimeUs, ended: impl Into<Option<TimeUs>>) -> Event {
        Event {
            home: ALL_REGIONS,
            key: 0,
            action: Action::Write(value),
            began,
            ended: ended.into(),
            observed: BTreeSet::new(),
        }
    }

    #[test]
    fn acknowledged_values_stay_until_the_key_is_deleted_permanently() {
        let events = [write(Some(1), 10, 20), write(Some(2), 12, None), write(None, 40, 50), write(Some(3), 60, 70)];
        let events: Vec<&Event> = events.iter().collect();
        let is_sound = |there: &[u64], began, ended| {
            violation_in_read(&events, &there.iter().copied().collect(), began, ended).is_none()
        };
        assert!(
            is_sound(&[1], 25, 28) && is_sound(&[1, 2], 25, 28) && !is_sound(&[2], 25, 28) && !is_sound(&[], 25, 28)
        );
        assert!(is_sound(&[1], 42, 45) && is_sound(&[], 42, 45) && !is_sound(&[1, 3], 42, 45), "during the delete");
        assert!(is_sound(&[], 80, 90) && !is_sound(&[1, 3], 80, 90), "later writes stay deleted");
    }
}
