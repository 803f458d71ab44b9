//! Checks backups, and what a second cluster shows after the restore of one.
//!
//! - A backup passes as a quorum read of every key that lasts as long as the backup. So it has each write that was
//!   acknowledged before it began, or a later one. It has no deleted value, no value that no client wrote,
//!   and no linearizable write whose condition has failed.
//! - After a restore, each key shows the values of the backup, or its earlier values if the mode says so.
//! - A delete that wins against later writes still does after a restore.
//! - An undo of absent keys never replaces the value that a client writes meanwhile.
//! - Revisions after a restore are above all that clients saw before the backup began.
//! - A node that knows of a restore refuses the requests of clients.
//!
//! The exceptions are those of quorum reads. The history counts a write as unacknowledged if it needed hints, or if a
//! power cut could undo it.

use crate::clients::numbers;
use crate::history::backups::Backup;
use crate::history::{ALL_REGIONS, Action, Event, Observed, ShownState};
use crate::invariants::consistency::{data_types, erasure, joins, siblings, visibility};
use crate::invariants::{Invariant, Verdict};
use crate::mocks::data_types as types;
use crate::mocks::data_types::{COUNTER_PLUGIN, SET_PLUGIN};
use crate::plan::{MS, Plan, Rule, START_MS};
use crate::sim_state::SimState;
use crate::sim_state::expiry::Expiries;
use crate::workloads::Workload;
use bytes::Bytes;
use mks_logic::cluster::RestoreMode;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::lineage;
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::port::States;
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::pack::{Pack, Packed};
use std::collections::BTreeSet;

pub(crate) const NAME: &str = "backups";

/// The values that a read of a key returns. `None`: the key is absent.
pub(crate) type ShownValues = Option<Vec<u64>>;

#[derive(Debug, Default)]
pub(crate) struct Backups;

impl Invariant for Backups {
    fn name(&self) -> &'static str {
        NAME
    }

    fn backed_up(&mut self, sim: &SimState, backup: &Backup) -> Verdict {
        let mut left: BTreeSet<&Key> = sim.keys.iter().collect();
        if let Some((key, _)) = backup.records().find(|(key, _)| !left.remove(key)) {
            return Err(format!("the backup has {key:?} twice, or no client wrote that key"));
        }
        let (mut events, expiries) = sim.all_writes(false);
        sim.count_checks(sim.keys.len());
        let began = backup.began;
        let ended = backup.ended;
        for (at, key) in sim.keys.iter().enumerate() {
            let record = backup.record(key);
            let shown = shown(&sim.plan, &record, START_MS + ended / MS);
            let action = Action::Read(shown.map_or(vec![None], |values| values.into_iter().map(Some).collect()));
            events.push(Event {
                key: at,
                action,
                began,
                ended: Some(ended),
                observed: Observed::new(),
                home: ALL_REGIONS,
            });
            let seen = revisions_before(sim, backup).filter(|(key, _)| *key == at).map(|(_, seen)| seen).max();
            if record.last_write().is_some_and(|last| last.value.is_some() && last.revision() < seen) {
                return Err(format!("the backup has {record:?} of {key:?}, but a client saw the revision {seen:?}"));
            }
        }
        let wrong = sim.histories(&events).iter().find_map(|events| wrong_read(sim, events, &expiries));
        let Some((read, why)) = wrong else { return Ok(()) };
        let key = &sim.keys[read.key];
        Err(format!("of {key:?}: {why} in the backup {read:?}, which has {:?}", backup.record(key)))
    }
}

/// Returns the first read that the writes in `events` don't explain, with the reason.
fn wrong_read(sim: &SimState, events: &[Event], expiries: &Expiries) -> Option<(Event, String)> {
    let plan = &sim.plan;
    if let Some(rule) = plan.rule {
        erasure::wrong_read(sim, rule, events, expiries)
    } else if plan.is_typed() {
        data_types::violations(events, expiries).into_iter().next()
    } else if plan.workload.is_causal() {
        siblings::violations(events, expiries).into_iter().next()
    } else if plan.workload.is_joined() {
        events.iter().find_map(|read| {
            let Action::Read(seen) = &read.action else { return None };
            let of_key: Vec<&Event> = events.iter().filter(|event| event.key == read.key).collect();
            let there: BTreeSet<u64> = seen.iter().flatten().copied().collect();
            let was_written = |value: &&u64| of_key.iter().any(|event| event.action == Action::Write(Some(**value)));
            let phantom =
                there.iter().find(|value| !was_written(value)).map(|value| format!("no client wrote {value}"));
            let why = phantom.or(joins::violation_in_read(&of_key, &there, read.began, read.ended?))?;
            Some((read.clone(), why))
        })
    } else {
        visibility::violations(events, expiries).into_iter().next().map(|read| (read, "a wrong value".into()))
    }
}

/// Counts the writes that began before a backup: those that bind it, and those that it may lack.
pub(crate) fn writes_before(sim: &SimState, backup: &Backup) -> (usize, usize) {
    let earlier: Vec<Event> = sim.all_writes(false).0.into_iter().filter(|write| write.began < backup.began).collect();
    let binding = earlier.iter().filter(|write| write.ended.is_some_and(|ended| ended < backup.began)).count();
    (binding, earlier.len() - binding)
}

/// The revisions that clients saw before a backup began, each with the index of its key.
fn revisions_before<'a>(sim: &'a SimState, backup: &Backup) -> impl Iterator<Item = (usize, Hlc)> + use<'a> {
    let began = backup.began;
    let earlier = sim.history.registers.iter().filter(move |event| event.call.ended.is_some_and(|at| at < began));
    earlier.filter_map(|event| match event.seen {
        Some(ShownState::Value { revision, .. }) => Some((event.key, revision?)),
        _ => Some((event.key, event.revision?)),
    })
}

/// The highest revision of any key that a client saw before a backup began.
pub(crate) fn revision_before(sim: &SimState, backup: &Backup) -> Option<Hlc> {
    revisions_before(sim, backup).map(|(_, revision)| revision).max()
}

/// What a read of `record` returns at `wall_ms`, if the keyspace's plugin works.
fn shown(plan: &Plan, record: &Record, wall_ms: u64) -> ShownValues {
    let versions = record.versions();
    let living: Vec<&Version> = if plan.is_typed() {
        lineage::alive(versions, wall_ms).collect()
    } else if plan.workload.is_joined() && versions.iter().any(Version::is_tombstone) {
        Vec::new()
    } else if plan.last_write_wins() {
        record.last_write().into_iter().filter(|last| !last.is_absent(wall_ms)).collect()
    } else {
        versions.iter().filter(|version| !version.is_absent(wall_ms)).collect()
    };
    let living: Vec<&Version> = match plan.rule {
        Some(Rule::PicksByMetadata | Rule::PicksByValue) => {
            living.into_iter().max_by_key(|value| value.digest).into_iter().collect()
        }
        Some(Rule::Merges) | None => living,
    };
    let mut values: Vec<Bytes> = living.iter().filter_map(|version| version.value.clone()).collect();
    if plan.is_typed() && !values.is_empty() {
        let plugin = if plan.workload == Workload::Additions { SET_PLUGIN } else { COUNTER_PLUGIN };
        let States { intact, straddling } = States::of(&lineage::living_states(versions, wall_ms));
        let trimmed = straddling.iter().map(|(state, cutoff)| types::drop_before(state, *cutoff));
        let states: Result<Vec<Bytes>, _> = intact.into_iter().map(Ok).chain(trimmed).collect();
        // No client writes zero, so a malformed state is reported.
        values = vec![states.and_then(|states| types::view(plugin, &states)).unwrap_or(Bytes::from_static(&[0; 8]))];
    }
    (!values.is_empty()).then(|| values.iter().flat_map(|value| numbers(value)).collect())
}

/// Decodes the records of a page.
///
/// # Errors
/// If a record is damaged or outside the requested span, or the next page would not begin after this one.
pub(crate) fn decode_page(pack: &Pack, packed: &Packed) -> Result<Vec<(Key, Record)>, String> {
    let span = &pack.span;
    let end = packed.rest.as_ref().unwrap_or(&pack.span.end);
    if *end <= span.start || !packed.records.is_sorted_by(|one, other| one.0 < other.0) {
        return Err(format!("a page that is out of order: {packed:?}"));
    }
    let decode = |(stored, record): &(Bytes, Bytes)| {
        let key = if span.contains(stored) && stored < end { Key::from_engine_key(stored) } else { None };
        key.zip(Record::decode(record).ok()).ok_or_else(|| format!("the invalid record {stored:?}"))
    };
    packed.records.iter().map(decode).collect()
}

/// Checks the reply to a client's request, from a node that knows that a restore fills the keyspace.
pub(crate) fn check_closed(node: NodeId, reply: &Reply) -> Verdict {
    match reply {
        Err(OpError::Restoring { .. }) => Ok(()),
        _ => Err(format!("{node} knows of the restore, but answers a client with {reply:?}")),
    }
}

/// What a key of the second cluster had before the restore.
#[derive(Debug, Default)]
pub(crate) struct BeforeRestore {
    pub(crate) shown: ShownValues,
    pub(crate) is_deleted: bool,
}

/// What clients saw of one key after its restore.
#[derive(Debug)]
pub(crate) struct RestoredKey<'a> {
    /// The record in the backup.
    pub(crate) record: &'a Record,
    pub(crate) earlier: &'a BeforeRestore,
    pub(crate) mode: RestoreMode,
    /// Whether the keyspace stayed open.
    pub(crate) is_undo: bool,
    /// The value that a client wrote during the undo.
    pub(crate) raced: Option<u64>,
    /// The lowest wall clock during the restore, the lowest one during the reads, and the highest one so far.
    pub(crate) walls_ms: [u64; 3],
    /// The first read after the restore.
    pub(crate) shown: ShownValues,
    /// The highest revision that a client saw before the backup began.
    pub(crate) revision_before: Option<Hlc>,
    /// The revision of `shown`.
    pub(crate) revision: Option<Hlc>,
    /// The value and the revision of a write after the first read.
    pub(crate) next: (u64, Option<Hlc>),
    /// A read after that write.
    pub(crate) after: ShownValues,
}

fn set(shown: &ShownValues) -> Option<BTreeSet<u64>> {
    shown.as_ref().map(|values| values.iter().copied().collect())
}

/// Whether `all` has each value of `some`, and is present if `some` is.
fn includes(all: &ShownValues, some: &ShownValues) -> bool {
    set(some).is_none_or(|some| set(all).is_some_and(|all| all.is_superset(&some)))
}

impl RestoredKey<'_> {
    pub(crate) fn check(&self, plan: &Plan) -> Verdict {
        let is_kept = set(&self.shown) == set(&self.earlier.shown);
        // The client's own retry may have stored its value twice.
        let restored: Vec<&u64> = self.shown.iter().flatten().filter(|value| Some(**value) != self.raced).collect();
        let has_twice = BTreeSet::from_iter(&restored).len() != restored.len();
        let is_too_low = |revision: Option<Hlc>| revision.is_some() && revision <= self.revision_before;
        let (value, next_revision) = self.next;
        // A delete is permanent if the resolver merges on writes.
        let is_dead = plan.workload.is_joined() && self.shown.is_none();
        let adds = (plan.is_typed() || plan.workload.is_joined()) && plan.ttl_ms == 0;
        let has_delete = self.record.versions().iter().any(Version::is_tombstone);
        // A value that one clock finds expired still competes with the puts of a slower clock.
        let has_rival = self.shown.is_some() || shown(plan, self.record, self.walls_ms[0]).is_some();
        let may_lose = is_dead || plan.rule.is_some_and(|rule| rule != Rule::Merges) && has_rival;
        let why = if self.raced.is_some_and(|value| !may_lose && !includes(&self.shown, &Some(vec![value]))) {
            "an undo has replaced a newer value"
        } else if self.raced.is_none() && !self.has_right_values(plan, is_kept) {
            "the restore has left wrong values"
        } else if is_dead && has_delete && !self.is_undo && self.after.is_some() {
            "a delete no longer wins against a later write"
        } else if has_twice {
            "a value is there twice"
        } else if is_too_low(next_revision) || is_too_low(self.revision) && !is_kept {
            "a revision has gone back"
        } else if !may_lose && !includes(&self.after, &Some(vec![value])) {
            "a write after the restore is lost"
        } else if adds && !includes(&self.after, &self.shown) {
            "a write has removed restored values"
        } else {
            return Ok(());
        };
        Err(why.into())
    }

    fn has_right_values(&self, plan: &Plan, is_kept: bool) -> bool {
        let [restorable, most, least] = self.walls_ms.map(|wall_ms| shown(plan, self.record, wall_ms));
        if self.mode == RestoreMode::Missing && self.earlier.shown.is_some() {
            return is_kept;
        }
        if plan.workload.is_joined() && !self.record.is_absent(0) {
            // The resolver merges the restored versions with those that the key has.
            let merged = if self.earlier.is_deleted { None } else { restorable };
            let merged = merged.map(|values| values.into_iter().chain(self.earlier.shown.iter().flatten().copied()));
            return set(&self.shown) == merged.map(Iterator::collect);
        }
        // The states of a data type are joined by the restore, and then expire together. So do the values that a
        // resolver had not merged yet.
        let most =
            if (plan.is_typed() || plan.rule == Some(Rule::Merges)) && most.is_some() { &restorable } else { &most };
        // Under a rule that picks, a later clock shows the rival of an expired value, and not a subset.
        let is_between = includes(most, &self.shown) && includes(&self.shown, &least);
        let is_written = restorable.is_some() && (is_between || most.is_some() && set(most) == set(&self.shown));
        is_written || least.is_none() && is_kept
    }
}
