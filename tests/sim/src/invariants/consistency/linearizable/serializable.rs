//! Checks transactions across their keys, from what clients saw.
//!
//! - Transactions, consistent reads and single requests are strictly serializable. So each takes effect once, on all
//!   its keys or on none.
//! - A backup with a snapshot has all writes of a transaction, or later ones, or none of them.
//!
//! The other invariants see each item as a request for its key.

use crate::clients::numbers;
use crate::history::backups::Backup;
use crate::history::register::{Expect, Value};
use crate::history::serial::{Order, Step, Written};
use crate::history::{RegisterEvent, ShownState};
use crate::invariants::{Invariant, Verdict};
use crate::mocks::data_types::{self, COUNTER_PLUGIN};
use crate::plan::{MS, START_MS};
use crate::sim_state::SimState;
use mks_logic::model::id::Key;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Serializable;

/// What reads have told about the written values.
#[derive(Default)]
struct Sightings {
    revisions: BTreeMap<u64, u64>,
    /// For each increment of a counter, the one before it.
    follows: BTreeMap<u64, Value>,
}

impl Sightings {
    fn of(events: &[RegisterEvent]) -> Self {
        let mut all = Self::default();
        for event in events {
            match &event.seen {
                Some(ShownState::Value { value: Some(value), revision: Some(revision), .. }) => {
                    all.revisions.insert(*value, revision.0);
                }
                Some(ShownState::List(list)) => {
                    let before = std::iter::once(None).chain(list.iter().copied().map(Some));
                    all.follows.extend(list.iter().copied().zip(before));
                }
                _ => {}
            }
        }
        all
    }

    /// The step of a request with these items. `None` if it has neither read nor written anything.
    fn step(&self, sim: &SimState, items: &[RegisterEvent]) -> Option<Step> {
        let mut items = items.iter().filter(|item| !item.is_void).peekable();
        let call = items.peek()?.call;
        let mut step = Step { began: call.began, ended: call.ended, ..Step::default() };
        for &RegisterEvent { key, call, ref seen, revision, expires_ms, replaces, .. } in items {
            let found = match seen {
                Some(ShownState::Value { value, .. }) => Expect::Is(*value),
                Some(ShownState::List(list)) => Expect::Is(list.last().copied()),
                Some(ShownState::Omitted) => Expect::IsNot(None),
                None => call.expect,
            };
            step.reads.extend((found != Expect::Any).then_some((key, found)));
            let Some(value) = call.writes.filter(|_| seen.is_none()) else { continue };
            step.reads.extend(
                value
                    .filter(|_| !replaces)
                    .and_then(|value| self.follows.get(&value))
                    .map(|before| (key, Expect::Is(*before))),
            );
            let revision = revision.map(|revision| revision.0).or_else(|| self.revisions.get(&value?).copied());
            let expires = (expires_ms > 0).then(|| sim.expiry(expires_ms).earliest);
            step.writes.push(Written { key, value, revision, expires });
        }
        Some(step)
    }
}

/// The value of a key in a backup, or the last increment of its counter.
fn latest_value(sim: &SimState, backup: &Backup, key: &Key) -> Value {
    let version = backup.record(key).into_versions().pop()?;
    let value = version.value.clone().filter(|_| !version.is_absent(START_MS + backup.ended / MS))?;
    let shown = if sim.plan.is_typed() { data_types::view(COUNTER_PLUGIN, &[value]).ok()? } else { value };
    numbers(&shown).last()
}

impl Invariant for Serializable {
    fn name(&self) -> &'static str {
        "serializable"
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if !sim.plan.has_transactions() {
            return Ok(());
        }
        let events = &sim.history.registers;
        let sightings = Sightings::of(events);
        let requests = events.chunk_by(|one, next| one.transaction.is_some() && one.transaction == next.transaction);
        let steps: Vec<Step> = requests.filter_map(|items| sightings.step(sim, items)).collect();
        sim.count_checks(steps.len());
        let order = Order::of(steps)?;
        for backup in sim.backups.iter().filter(|backup| backup.snapshot.is_some()) {
            sim.count_checks(1);
            let values: Vec<Value> = sim.keys.iter().map(|key| latest_value(sim, backup, key)).collect();
            if let Some(split) = order.split_by(&values, backup.ended) {
                return Err(format!("the backup from {} us has {values:?}, and so a part of {split:?}", backup.began));
            }
        }
        Ok(())
    }
}
