//! Checks the ranges, scans and watches that have a filter.
//!
//! - Each key of a filtered page obeys the rules of an unfiltered read. For that check, the write of a value that the
//!   filter leaves out counts as a delete. So a stale owner can't show a value that such a write has replaced.
//! - The copy that a filtered watch has fed obeys those rules too.
//! - After recovery, a filtered scan equals a full scan that the client filters, and the copy of a watch equals both.

use super::{data_types, joins, siblings, visibility};
use crate::clients::numbers;
use crate::history::{Action, Event};
use crate::invariants::{Invariant, Verdict};
use crate::mocks::inspectors::{REPLACED, filtered};
use crate::sim_state::SimState;
use mks_logic::model::id::Key;
use mks_logic::protocol::page::{Listed, Show};

pub(crate) const NAME: &str = "filters";

/// Keys in the order of a scan, each with the sorted numbers in its values.
pub(crate) type Contents = Vec<(Key, Vec<u64>)>;

#[derive(Debug, Default)]
pub(crate) struct Filters;

impl Invariant for Filters {
    fn name(&self) -> &'static str {
        NAME
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        // The values of a linearizable keyspace are in another history. Its scans are compared after recovery.
        if sim.plan.paxos.is_some() {
            return Ok(());
        }
        let Some(divisor) = sim.plan.filter else { return Ok(()) };
        sim.count_checks(sim.history.filtered_reads.len());
        match sim.histories(&filtered_history(sim, divisor)).iter().find_map(|events| wrong_read(sim, events)) {
            Some((read, why)) => Err(format!("of {:?}: {why} in the filtered {read:?}", sim.keys[read.key])),
            None => Ok(()),
        }
    }
}

/// The writes of all clients as the filter shows them, with the filtered reads. Each write keeps its index.
fn filtered_history(sim: &SimState, divisor: u8) -> Vec<Event> {
    let adds = sim.plan.workload.is_typed() || sim.plan.workload.is_joined();
    let through_filter = |event: &Event| match event.action {
        Action::Write(value) if value.is_none_or(|value| filtered(divisor, value).is_some()) => event.clone(),
        Action::Write(_) if !adds => Event { action: Action::Write(None), ..event.clone() },
        // An unfiltered read is not checked here, and no read must show a hidden addition.
        _ => Event { ended: None, ..event.clone() },
    };
    sim.history.events.iter().map(through_filter).chain(sim.history.filtered_reads.iter().cloned()).collect()
}

/// Returns the first read that the writes in `events` don't explain, with the reason.
fn wrong_read(sim: &SimState, events: &[Event]) -> Option<(Event, String)> {
    let workload = sim.plan.workload;
    let expiries = sim.expiries();
    if workload.is_typed() {
        data_types::violations(events, &expiries).into_iter().next()
    } else if workload.is_causal() {
        siblings::violations(events, &expiries).into_iter().next()
    } else if workload.is_joined() {
        joins::wrong_read(sim, events)
    } else {
        let read = visibility::violations(events, &expiries).into_iter().next();
        read.map(|read| (read, "a wrong value".into()))
    }
}

fn numbers_of(listed: &Listed) -> impl Iterator<Item = u64> {
    listed.versions.iter().filter_map(|version| version.value.as_deref()).flat_map(numbers)
}

/// Returns the numbers that clients have written, for one key of a filtered answer.
///
/// # Errors
/// If the filter can't have returned that key.
pub(crate) fn written_numbers(divisor: u8, listed: &Listed) -> Result<Vec<u64>, String> {
    let shown: Vec<u64> = numbers_of(listed).collect();
    let why = if shown.is_empty() || listed.is_excluded {
        "it has no value"
    } else if shown.iter().any(|number| filtered(divisor, number & !REPLACED) != Some(*number)) {
        "it has not passed the filter"
    } else if listed.context.is_some() && shown.iter().any(|number| number & REPLACED != 0) {
        "a write with its context would supersede a value that the client has not seen"
    } else {
        return Ok(shown.into_iter().map(|number| number & !REPLACED).collect());
    };
    Err(format!("a filtered read returns {listed:?}, but {why}"))
}

pub(crate) fn contents(found: &[Listed]) -> Contents {
    let sorted = |listed: &Listed| {
        let mut numbers: Vec<u64> = numbers_of(listed).collect();
        numbers.sort_unstable();
        (listed.key.clone(), numbers)
    };
    found.iter().map(sorted).collect()
}

/// What a filtered scan must return, given the `full` contents of its span. A count is the length of the result.
pub(crate) fn filtered_by_client(divisor: u8, full: &Contents, show: Show) -> Contents {
    let mut kept = full.clone();
    for (_, numbers) in &mut kept {
        *numbers = numbers.iter().filter_map(|number| filtered(divisor, *number)).collect();
        numbers.sort_unstable();
    }
    kept.retain(|(_, numbers)| !numbers.is_empty());
    if show == Show::PartitionKeys {
        kept.dedup_by_key(|(key, _)| key.partition_key.clone());
    }
    if !show.has_values() {
        kept.iter_mut().for_each(|(_, numbers)| numbers.clear());
    }
    kept
}
