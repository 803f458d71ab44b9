//! Checks the guarantees of a linearizable keyspace, from what its clients saw.
//!
//! - The operations on each key are linearizable, with unknown outcomes and expiry.
//! - A value keeps its revision, and a write gets a higher revision than all that were seen before it began.
//! - No read returns a value that has expired on all clocks.
//! - Ranges and scans are not linearizable, but each of their keys passes as a quorum read. None shows a value whose
//!   condition has failed.

pub(crate) mod ids;
pub(crate) mod documents;
pub(crate) mod intents;
pub(crate) mod serializable;

use super::{data_types, visibility};
use crate::excuse::Excuse;
use crate::history::register::{Call, Expect, Value, check};
use crate::history::{RegisterEvent, ShownState};
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::time::Hlc;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(crate) struct Linearizable;

impl Invariant for Linearizable {
    fn name(&self) -> &'static str {
        "linearizable"
    }

    fn register_replied(&mut self, _sim: &SimState, event: &RegisterEvent) -> Verdict {
        match event.seen {
            Some(ShownState::Value { value, .. }) if event.call.writes.is_some() && event.call.expect.holds(value) => {
                Err(format!("{event:?} fails, but shows a value for which its condition holds"))
            }
            Some(ShownState::List(ref list))
                if event.call.writes.is_some() && event.call.expect.holds(list.last().copied()) =>
            {
                Err(format!("{event:?} fails, but shows a document for which its condition holds"))
            }
            _ => Ok(()),
        }
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        let Some(paxos) = sim.plan.paxos else { return Ok(()) };
        for (at, key) in sim.keys.iter().enumerate() {
            let of_key = sim.history.registers.iter().filter(|event| event.key == at && !event.is_void);
            let events: Vec<&RegisterEvent> = of_key.collect();
            for event in &events {
                sim.count_checks(usize::from(!sim.excuses(Excuse::Unacknowledged, event.call.ended.is_none())));
            }
            let expiring = events.iter().filter(|event| event.expires_ms > 0);
            let expiries: BTreeMap<_, _> =
                expiring.filter_map(|event| Some((event.call.writes??, sim.expiry(event.expires_ms)))).collect();
            let calls = if paxos.typed { counter_calls(&events) } else { register_calls(&events) };
            let calls = if expiries.is_empty() { without_idle_puts(calls) } else { calls };
            let is_expired = |call: &&Call| {
                let (Expect::Is(Some(value)), Some(_)) = (call.expect, call.ended) else { return false };
                expiries.get(&value).is_some_and(|expiry| expiry.latest < call.began)
            };
            let expired =
                calls.iter().find(is_expired).map_or(Ok(()), |call| Err(format!("{call:?} sees an expired value")));
            let earliest = expiries.iter().map(|(value, expiry)| (*value, expiry.earliest)).collect();
            expired
                .and_then(|()| check_revisions(&events))
                .and_then(|()| check(&calls, &earliest))
                .map_err(|why| format!("{key:?}: {why}"))?;
        }
        check_ranges(sim)
    }
}

fn check_ranges(sim: &SimState) -> Verdict {
    let (mut events, expiries) = sim.all_writes(true);
    events.extend(sim.history.range_reads.iter().cloned());
    sim.count_checks(sim.history.range_reads.len());
    let wrong = if sim.plan.is_typed() {
        data_types::violations(&events, &expiries).into_iter().next().map(|(read, _)| read)
    } else {
        visibility::violations(&events, &expiries).into_iter().next()
    };
    wrong.map_or(Ok(()), |read| Err(format!("of {:?}, nothing explains the range {read:?}", sim.keys[read.key])))
}

/// Translates the requests for one key into operations on a register. A failed condition becomes a read.
fn register_calls(events: &[&RegisterEvent]) -> Vec<Call> {
    let call_of = |RegisterEvent { call, seen, .. }: &&RegisterEvent| match seen {
        Some(ShownState::Value { value, .. }) => Some(Call { expect: Expect::Is(*value), writes: None, ..*call }),
        Some(ShownState::Omitted) => Some(Call { expect: Expect::IsNot(None), writes: None, ..*call }),
        Some(ShownState::List(_)) | None => call.writes.map(|_| *call),
    };
    events.iter().filter_map(call_of).collect()
}

/// Leaves out the puts with an unknown outcome that can't explain anything, which keeps the search small. Such a put's
/// value was never seen, and no operation in the history merely needs the key to be present.
fn without_idle_puts(mut calls: Vec<Call>) -> Vec<Call> {
    let seen: BTreeSet<Value> =
        calls.iter().filter_map(|call| if let Expect::Is(value) = call.expect { Some(value) } else { None }).collect();
    let last_vague = calls
        .iter()
        .filter(|call| matches!(call.expect, Expect::IsNot(_)))
        .map(|call| call.ended.unwrap_or(u64::MAX))
        .max();
    let is_idle = |call: &Call| {
        call.ended.is_none()
            && call.writes.is_some_and(|value| value.is_some() && !seen.contains(&value))
            && last_vague < Some(call.began)
    };
    calls.retain(|call| !is_idle(call));
    calls
}

/// Translates the requests for a counter into operations on a register whose value is the latest increment. A view
/// lists all increments in order, which tells what each increment must have followed.
fn counter_calls(events: &[&RegisterEvent]) -> Vec<Call> {
    let mut calls = Vec::new();
    let mut follows = BTreeMap::new();
    for RegisterEvent { call, seen, .. } in events {
        let Some(ShownState::List(list)) = seen else { continue };
        let previous = std::iter::once(None).chain(list.iter().copied().map(Some));
        let agrees =
            list.iter().zip(previous).all(|(number, before)| *follows.entry(*number).or_insert(before) == before);
        // No increment is zero. So a view that contradicts another one, or counts an increment twice, fits nowhere.
        calls.push(Call {
            expect: Expect::Is(if agrees { list.last().copied() } else { Some(0) }),
            writes: None,
            ..*call
        });
    }
    for RegisterEvent { call, seen, replaces, .. } in events.iter().filter(|event| event.call.writes.is_some()) {
        let before = if *replaces { None } else { call.writes.flatten().and_then(|number| follows.get(&number)) };
        let expect = |before: &Value| Expect::Is(if call.expect.holds(*before) { *before } else { Some(0) });
        match seen {
            None => calls.push(Call { expect: before.map_or(call.expect, expect), ..*call }),
            Some(ShownState::Omitted) => calls.push(Call { expect: Expect::IsNot(None), writes: None, ..*call }),
            Some(_) => {}
        }
    }
    calls
}

fn check_revisions(events: &[&RegisterEvent]) -> Verdict {
    let shown = |event: &RegisterEvent| match event.seen {
        Some(ShownState::Value { value, revision, .. }) => (value, revision),
        Some(ShownState::Omitted | ShownState::List(_)) => (None, None),
        _ => (event.call.writes.flatten(), event.revision),
    };
    let mut revisions: BTreeMap<u64, Hlc> = BTreeMap::new();
    for event in events {
        if let (Some(value), Some(revision)) = shown(event)
            && *revisions.entry(value).or_insert(revision) != revision
        {
            return Err(format!("{event:?} shows another revision than {:?}", revisions[&value]));
        }
        let is_above = |earlier: &&&RegisterEvent| {
            earlier.call.ended.is_some_and(|ended| ended < event.call.began) && shown(earlier).1 >= event.revision
        };
        if event.revision.is_some()
            && let Some(earlier) = events.iter().find(is_above)
        {
            return Err(format!("{event:?} has no higher revision than {earlier:?}"));
        }
    }
    Ok(())
}
