//! Checks the safety and liveness of tombstone GC.
//!
//! - GC purges only values that were deleted, or that have expired on every member's clock.
//! - After a record is purged, no member has or receives a value that the record superseded.
//! - After recovery, GC purges everything that it may purge.

use crate::invariants::{Invariant, Verdict};
use crate::mocks::machine::Machine;
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::cluster::Watermark;
use mks_logic::model::erasure::Survivors;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::lineage;
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::event::Input;
use mks_logic::protocol::job::WriteJob;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct TombstoneGc {
    /// The latest time that each node has read from its wall clock.
    walls: BTreeMap<NodeId, u64>,
    /// The distinct records that were purged, by key index.
    purged: BTreeMap<usize, Vec<Record>>,
}

/// Whether `record` would resurrect a value that the purged record `purged` had superseded.
fn brings_back(sim: &SimState, record: &Record, purged: &Record) -> bool {
    if sim.plan.workload.is_causal() {
        let is_superseded = |version: &Version| purged.superseded().covers(version.dot);
        return lineage::alive(record.versions(), 0).any(is_superseded);
    }
    if sim.plan.rule.is_some() {
        let is_older = |value: &Version| Some(value.written) <= purged.latest() && !purged.holds(value);
        return Survivors::of(record.versions().to_vec()).values.iter().any(is_older);
    }
    // An overwritten value may stay on disk while the resolver fails. That is harmless as long as the newer version is
    // in the same record and hides it from readers.
    let Some(last) = purged.last_write() else { return false };
    record.versions().iter().any(|version| version.written < last.written && !version.is_tombstone())
        && !record.versions().iter().any(|version| version.written == last.written)
}

/// Whether `record` is deleted or expired, and old enough that tombstone GC is certainly allowed to purge it.
fn is_purgeable(sim: &SimState, key: &Key, record: &Record) -> bool {
    let state = &sim.log.state;
    let watermark = state.watermark(key.place(PARTITION_BITS).partition);
    let (Some(last), horizon) = (record.last_write(), state.horizon(watermark.epoch).unwrap_or_default()) else {
        return false;
    };
    if state.keyspaces[&key.keyspace].mode.erases() {
        let is_covered = |version: &Version| watermark.covers(version.epoch, version.written);
        return record.is_absent(horizon.expired_ms) && record.versions().iter().all(is_covered);
    }
    if !sim.plan.workload.is_causal() {
        let is_lww = state.keyspaces[&key.keyspace].is_last_write_wins();
        let made = Hlc::from_ms(last.trail.as_ref().map_or(0, |trail| trail.latest_made_ms()));
        let is_covered = watermark.covers(last.epoch, last.written.max(made));
        let is_needless = last.trail.as_ref().map_or(is_lww, |trail| !trail.awaits_first_attempt(horizon.expired_ms));
        return is_needless && last.is_absent(horizon.expired_ms) && is_covered;
    }
    let causal = Watermark { epoch: horizon.causal, ..watermark };
    let is_covered = |version: &Version| causal.covers(version.epoch, version.written.max(version.lineage.cutoff));
    record.is_absent(horizon.expired_ms) && record.versions().iter().all(is_covered)
}

impl Invariant for TombstoneGc {
    fn name(&self) -> &'static str {
        "tombstone-gc"
    }

    fn before_step(&mut self, sim: &SimState, node: NodeId, _input: &Input) -> Verdict {
        // The delete of a counter leaves an expired state.
        if sim.plan.ttl_ms > 0 || sim.plan.deletes_types {
            let latest = self.walls.entry(node).or_default();
            *latest = sim.machine(node).now(sim.now_us).wall_ms.max(*latest);
        }
        Ok(())
    }

    fn committed(&mut self, sim: &SimState, node: NodeId, group: &[WriteJob]) -> Verdict {
        if self.purged.is_empty() || !sim.log.state.has_living(node) {
            return Ok(());
        }
        for key in group.iter().map(|job| &job.write.key) {
            let purged = sim.keys.iter().position(|known| known == key).and_then(|at| self.purged.get(&at));
            let record = sim.machine(node).disk.record(&key.engine_key(PARTITION_BITS));
            if let Some(purged) = purged.into_iter().flatten().find(|purged| brings_back(sim, &record, purged)) {
                return Err(format!("{node} has {record:?} of {key:?} again, which the purged {purged:?} superseded"));
            }
        }
        Ok(())
    }

    fn purged(&mut self, sim: &SimState, node: NodeId, at: usize, purged: &Record) -> Verdict {
        sim.count_checks(1);
        let key = &sim.keys[at];
        let mut members = sim.machines.iter().filter(|m| sim.log.state.has_living(m.id));
        // GC may purge a value only after it has expired on every member's clock. Ignore members that joined during the
        // run, because the purge may have been decided before they joined.
        let founders = members.clone().filter(|machine| machine.id.0 <= sim.plan.nodes);
        let wall_ms =
            founders.map(|machine| self.walls.get(&machine.id).copied().unwrap_or(0)).min().unwrap_or(u64::MAX);
        let is_dead = purged.last_write().is_some_and(|last| last.is_absent(wall_ms));
        if !(if sim.plan.workload.is_causal() || sim.plan.rule.is_some() { purged.is_absent(wall_ms) } else { is_dead })
        {
            return Err(format!("{node} purges {purged:?} of {key:?}, which is alive for a clock at {wall_ms}"));
        }
        let engine_key = key.engine_key(PARTITION_BITS);
        let holds = |machine: &&Machine| {
            let stored = [machine.disk.record(&engine_key), machine.disk.synced_record(&engine_key)];
            stored.iter().any(|record| brings_back(sim, record, purged))
        };
        // A salvaged store is sifted before it serves.
        if let Some(other) = members.find(|machine| machine.damage.salvage.is_none() && holds(machine)) {
            return Err(format!(
                "{node} purges {purged:?} of {key:?}, and {} still holds what it supersedes",
                other.id
            ));
        }
        let known = self.purged.entry(at).or_default();
        known.extend((!known.contains(purged)).then(|| purged.clone()));
        Ok(())
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if sim.gc_goal.is_none() {
            return Ok(());
        }
        if let Some(waits) = sim.pending_gc() {
            return Err(waits);
        }
        sim.count_checks(sim.keys.len());
        if sim.plan.workload.is_joined() {
            return Ok(());
        }
        for key in &sim.keys {
            for owner in sim.owners(key) {
                let record = sim.machine(owner).disk.record(&key.engine_key(PARTITION_BITS));
                if is_purgeable(sim, key, &record) {
                    return Err(format!("{owner} still holds {record:?} of {key:?}, which it should have purged"));
                }
            }
        }
        Ok(())
    }
}
