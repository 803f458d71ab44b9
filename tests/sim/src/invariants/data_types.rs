//! Checks the views of the counter and set CRDTs against the history.
//!
//! - A counter contains each acknowledged operation exactly once, despite lost, late, repeated and concurrent messages.
//! - A set contains each acknowledged element that no client removed.
//! - An element stays removed if the remove began after the add was acknowledged.
//! - While a plugin is quarantined, nodes submit no calls for its keyspace.
//!
//! Operations and elements are unique. An unacknowledged operation may take effect at any time after it began, or
//! never.

use super::{Invariant, Verdict};
use crate::history::{Act, At, Event};
use crate::site::Site;
use mks_logic::model::id::NodeId;
use mks_logic::port::ResolverHash;
use mks_logic::protocol::event::Effect;
use mks_logic::protocol::job::{Deed, Job};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct DataTypes;

impl Invariant for DataTypes {
    fn name(&self) -> &'static str {
        "data-types"
    }

    fn stepped(&mut self, _: &Site, node: NodeId, effects: &[Effect]) -> Verdict {
        let nobody = |effect: &&Effect| match effect {
            Effect::Disk(Job::Ask(job)) => job.code == ResolverHash::NOBODY,
            Effect::Disk(Job::Write(job)) => {
                let runs = job.apply.as_ref().is_some_and(|apply| apply.deed != Deed::Recall);
                runs && job.policy.resolver == ResolverHash::NOBODY
            }
            _ => false,
        };
        let asked = effects.iter().find(nobody);
        asked.map_or(Ok(()), |effect| Err(format!("{node} submits a call without a plugin: {effect:?}")))
    }

    fn ended(&mut self, site: &Site) -> Verdict {
        if !site.plan.workload.is_typed() {
            return Ok(());
        }
        match violations(&site.history.events).first() {
            Some((view, why)) => Err(format!("of {:?}: {why} in {view:?}", site.keys[view.key])),
            None => Ok(()),
        }
    }
}

/// The start time of an operation, and the time of its acknowledgement.
type Life = (At, Option<At>);

/// The adds and removes of one key, by element.
#[derive(Default)]
struct Deeds {
    adds: BTreeMap<u64, Life>,
    removes: BTreeMap<u64, Vec<Life>>,
}

/// Returns each view that the history cannot explain, with the reason.
fn violations(events: &[Event]) -> Vec<(Event, String)> {
    let mut deeds: BTreeMap<usize, Deeds> = BTreeMap::new();
    for event in events {
        let (deeds, life) = (deeds.entry(event.key).or_default(), (event.began, event.ended));
        match event.act {
            Act::Write(Some(value)) => drop(deeds.adds.insert(value, life)),
            Act::Write(None) => event.saw.iter().for_each(|value| deeds.removes.entry(*value).or_default().push(life)),
            Act::Read(_) => {}
        }
    }
    let mut found = Vec::new();
    for view in events {
        let (Act::Read(seen), Some(ended)) = (&view.act, view.ended) else { continue };
        let shown: Vec<u64> = seen.iter().filter_map(|value| *value).collect();
        if let Some(why) = deeds[&view.key].wrong(&shown, view.began, ended) {
            found.push((view.clone(), why));
        }
    }
    found
}

impl Deeds {
    fn wrong(&self, shown: &[u64], began: At, ended: At) -> Option<String> {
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
                |(asked, gone): &Life| acked.is_some_and(|at| at < *asked) && gone.is_some_and(|at| at < began);
            if self.removes.get(value).is_some_and(|removes| removes.iter().any(saw_it)) {
                return Some(format!("{value} came back"));
            }
        }
        let may_be_gone =
            |value: &u64| self.removes.get(value).is_some_and(|all| all.iter().any(|(at, _)| *at < ended));
        let must = |acked: Option<At>| acked.is_some_and(|at| at < began);
        let lost =
            |(value, (_, acked)): &(&u64, &Life)| must(*acked) && !distinct.contains(value) && !may_be_gone(value);
        self.adds.iter().find(lost).map(|(value, _)| format!("{value} is lost"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Saw;

    fn event(act: Act, saw: &[u64], began: At, ended: impl Into<Option<At>>) -> Event {
        Event { key: 0, act, began, ended: ended.into(), saw: saw.iter().copied().collect::<Saw>() }
    }

    #[test]
    fn a_view_has_each_acknowledged_element_once_unless_it_was_removed() {
        let deeds = [
            event(Act::Write(Some(1)), &[], 10, 20),
            event(Act::Write(Some(2)), &[], 12, None),
            event(Act::Write(None), &[1], 30, 40),
            event(Act::Write(None), &[2], 50, 60),
        ];
        let is_sound = |shown: &[u64], began, ended| {
            let view = event(Act::Read(shown.iter().map(|value| Some(*value)).collect()), &[], began, Some(ended));
            violations(&[&deeds[..], &[view]].concat()).is_empty()
        };
        assert!(is_sound(&[1], 25, 28) && is_sound(&[1, 2], 25, 28) && !is_sound(&[2], 25, 28), "1 is acknowledged");
        assert!(!is_sound(&[1, 1], 25, 28) && !is_sound(&[1, 9], 25, 28) && !is_sound(&[1, 2], 5, 11));
        assert!(is_sound(&[1], 32, 35) && is_sound(&[], 32, 35), "concurrent with the remove");
        assert!(is_sound(&[2], 45, 46) && !is_sound(&[1], 45, 46), "1 stays removed");
        assert!(is_sound(&[2], 70, 71) && is_sound(&[], 70, 71), "the remove may have missed the unacknowledged add");
    }
}
