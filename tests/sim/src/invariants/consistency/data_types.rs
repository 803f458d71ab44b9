//! Checks the reads of the counter and set CRDTs against the history of client operations.
//!
//! - A counter contains each acknowledged operation exactly once, despite lost, late, repeated and concurrent messages.
//! - A set contains each acknowledged element that no client removed.
//! - An element stays removed if the remove began after the add was acknowledged, also if the set has expired and
//!   another operation has renewed it.
//! - Deleting a key erases all operations that were acknowledged before the delete began. It erases no operation that
//!   began after the delete ended. The same holds for an import that replaces the value.
//!
//! Operations and elements are unique. An unacknowledged operation may take effect at any time after it began, or
//! never.
//!
//! Also checks that no node calls a keyspace's CRDT plugin while that plugin is quarantined (stopped on all nodes).

pub(crate) mod later_content;

use crate::history::{Action, Event, TimeUs};
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use crate::sim_state::expiry::{Expiries, Expiry};
use crate::workloads::imports;
use mks_logic::model::id::NodeId;
use mks_logic::port::ResolverHash;
use mks_logic::protocol::event::Effect;
use mks_logic::protocol::job::Job;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(crate) struct DataTypes;

impl Invariant for DataTypes {
    fn name(&self) -> &'static str {
        "data-types"
    }

    fn after_step(&mut self, _: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        let lacks_plugin = |effect: &&Effect| match effect {
            Effect::Disk(Job::Plugin(job)) => job.plugin == ResolverHash::NONE,
            Effect::Disk(Job::Write(job)) => job.apply.is_some() && job.policy.resolver == ResolverHash::NONE,
            _ => false,
        };
        let call = effects.iter().find(lacks_plugin);
        call.map_or(Ok(()), |effect| Err(format!("{node} submits a call without a plugin: {effect:?}")))
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if !sim.plan.workload.is_typed() {
            return Ok(());
        }
        sim.count_history(&sim.history.events);
        match sim.histories(&sim.history.events).iter().flat_map(|events| violations(events, &sim.expiries())).next() {
            Some((view, why)) => Err(format!("of {:?}: {why} in {view:?}", sim.keys[view.key])),
            None => Ok(()),
        }
    }
}

/// The start time of an operation, and the time of its acknowledgement.
type Interval = (TimeUs, Option<TimeUs>);

/// The client operations that added or removed each element of one CRDT.
#[derive(Default)]
struct Updates {
    adds: BTreeMap<u64, Interval>,
    removes: BTreeMap<u64, Vec<Interval>>,
    /// The start and end time of each delete of the entire CRDT.
    deletes: Vec<Interval>,
    /// The time windows in which the whole CRDT may have expired, one for each write with a TTL.
    expiries: Vec<Interval>,
}

/// Returns the invalid CRDT reads, each with the reason. A read is valid if some order of the recorded operations
/// produces its result.
pub(crate) fn violations(events: &[Event], expiries: &Expiries) -> Vec<(Event, String)> {
    let mut updates: BTreeMap<usize, Updates> = BTreeMap::new();
    for (at, event) in events.iter().enumerate() {
        let updates = updates.entry(event.key).or_default();
        let interval = (event.began, event.ended);
        let expiry = |of: &Expiry| (of.earliest.max(event.began), event.ended.map(|ended| ended.max(of.latest)));
        updates.expiries.extend(expiries.get(&at).map(expiry));
        match event.action {
            Action::Write(None) if event.observed.is_empty() => updates.deletes.push(interval),
            Action::Write(Some(value)) => {
                updates.adds.insert(value, interval);
                updates.deletes.extend(imports::replaces(value).then_some(interval));
            }
            Action::Write(None) => {
                event.observed.iter().for_each(|value| updates.removes.entry(*value).or_default().push(interval))
            }
            Action::Read(_) => {}
        }
    }
    let mut found = Vec::new();
    for view in events {
        let (Action::Read(seen), Some(ended)) = (&view.action, view.ended) else { continue };
        let shown: Vec<u64> = seen.iter().filter_map(|value| *value).collect();
        if let Some(why) = updates[&view.key].violation_in_read(&shown, view.began, ended) {
            found.push((view.clone(), why));
        }
    }
    found
}

impl Updates {
    fn violation_in_read(&self, shown: &[u64], began: TimeUs, ended: TimeUs) -> Option<String> {
        let distinct: BTreeSet<u64> = shown.iter().copied().collect();
        if distinct.len() < shown.len() {
            return Some("an operation counts twice".into());
        }
        for value in &distinct {
            let Some((asked, acked)) = self.adds.get(value) else { return Some(format!("no client added {value}")) };
            if *asked >= ended {
                return Some(format!("{value} is not added yet"));
            }
            let saw_it =
                |(asked, gone): &Interval| acked.is_some_and(|at| at < *asked) && gone.is_some_and(|at| at < began);
            let removes = self.removes.get(value).into_iter().flatten();
            if removes.chain(&self.deletes).any(saw_it) {
                return Some(format!("{value} came back"));
            }
        }
        let may_be_gone =
            |value: &u64| self.removes.get(value).is_some_and(|all| all.iter().any(|(at, _)| *at < ended));
        let must = |acked: Option<TimeUs>| acked.is_some_and(|at| at < began);
        let may_be_cleared = |asked: TimeUs| {
            let overlaps = |(from, to): &Interval| *from < ended && to.is_none_or(|to| to >= asked);
            self.deletes.iter().chain(&self.expiries).any(overlaps)
        };
        let lost = |(value, (asked, acked)): &(&u64, &Interval)| {
            // Imports may replace each other. The invariant `imports` checks them.
            let is_due = must(*acked) && !imports::fills(**value);
            is_due && !distinct.contains(value) && !may_be_gone(value) && !may_be_cleared(*asked)
        };
        self.adds.iter().find(lost).map(|(value, _)| format!("{value} is lost"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::ALL_REGIONS;
    use crate::history::Observed;

    fn event(action: Action, observed: &[u64], began: TimeUs, ended: impl Into<Option<TimeUs>>) -> Event {
        Event {
            home: ALL_REGIONS,
            key: 0,
            action,
            began,
            ended: ended.into(),
            observed: observed.iter().copied().collect::<Observed>(),
        }
    }

    #[test]
    fn a_view_has_each_acknowledged_element_once_unless_it_was_removed() {
        let updates = [
            event(Action::Write(Some(1)), &[], 10, 20),
            event(Action::Write(Some(2)), &[], 12, None),
            event(Action::Write(None), &[1], 30, 40),
            event(Action::Write(None), &[2], 50, 60),
        ];
        let is_sound = |shown: &[u64], began, ended| {
            let view = event(Action::Read(shown.iter().map(|value| Some(*value)).collect()), &[], began, Some(ended));
            violations(&[&updates[..], &[view]].concat(), &Expiries::new()).is_empty()
        };
        assert!(is_sound(&[1], 25, 28) && is_sound(&[1, 2], 25, 28) && !is_sound(&[2], 25, 28), "1 is acknowledged");
        assert!(!is_sound(&[1, 1], 25, 28) && !is_sound(&[1, 9], 25, 28) && !is_sound(&[1, 2], 5, 11));
        assert!(is_sound(&[1], 32, 35) && is_sound(&[], 32, 35), "concurrent with the remove");
        assert!(is_sound(&[2], 45, 46) && !is_sound(&[1], 45, 46), "1 stays removed");
        assert!(is_sound(&[2], 70, 71) && is_sound(&[], 70, 71), "the remove may have missed the unacknowledged add");
    }

    #[test]
    fn a_removed_element_stays_away_also_after_an_expiry_and_a_concurrent_renewal() {
        let (adds, removes) = ([(1, (10, Some(20))), (2, (32, Some(45)))].into(), [(1, vec![(30, Some(40))])].into());
        let updates = Updates { adds, removes, expiries: vec![(35, Some(35))], ..Updates::default() };
        assert_eq!(updates.violation_in_read(&[1, 2], 100, 110), Some("1 came back".into()));
    }
}
