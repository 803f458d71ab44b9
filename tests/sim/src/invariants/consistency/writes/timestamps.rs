//! Checks the order of timestamps under last-write-wins, and under deletes that erase.
//!
//! - A write gets a higher timestamp than every write of its key that was acknowledged before it began.
//! - The timestamp of a record that a replica has fsynced never decreases.
//!
//! Writes that needed hints to reach W are exempt. They reached no quorum of owners, so only clocks order them.

use crate::excuse::Excuse;
use crate::fault::Fault;
use crate::history::{ALL_REGIONS, Action};
use crate::invariants::{Invariant, Replied, Verdict};
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::model::id::{NodeId, RegionId};
use mks_logic::model::time::Hlc;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::event::Effect;
use mks_logic::protocol::job::{Job, MoveJob, MoveWork, WriteJob};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Timestamps {
    /// The latest timestamp that each replica has fsynced for each key.
    synced: BTreeMap<(NodeId, Vec<u8>), Hlc>,
    /// The write acknowledgements of each key by home region, in order of arrival. Each entry is (arrival time, highest
    /// timestamp acknowledged so far).
    acked: BTreeMap<usize, BTreeMap<RegionId, Vec<(u64, Hlc)>>>,
}

fn applies(sim: &SimState) -> bool {
    sim.plan.last_write_wins() || sim.plan.rule.is_some() && !sim.plan.faults.has(Fault::Erase)
}

impl Invariant for Timestamps {
    fn name(&self) -> &'static str {
        "timestamps"
    }

    fn after_step(&mut self, _sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        for effect in effects {
            // When a node deletes a partition that has moved away, stop tracking the timestamps of its records.
            if let Effect::Disk(Job::Move(MoveJob { work: MoveWork::Drop { partition, .. }, .. })) = effect {
                self.synced.retain(|(owner, key), _| *owner != node || !key.starts_with(&partition.0.to_be_bytes()));
            }
        }
        Ok(())
    }

    fn committed(&mut self, sim: &SimState, node: NodeId, group: &[WriteJob]) -> Verdict {
        if !applies(sim) {
            return Ok(());
        }
        for job in group {
            let key = job.write.key.engine_key(PARTITION_BITS);
            let disk = &sim.machine(node).disk;
            // Skip corrupted records and records of dropped keyspaces. Such records lose versions, so their timestamps
            // may decrease.
            if sim.excuses(Excuse::DamagedCopy, disk.was_corrupted(&key))
                || sim.log.state.is_dropped(job.write.key.keyspace)
            {
                continue;
            }
            let latest = disk.synced_record(&key).latest().unwrap_or_default();
            let known = self.synced.entry((node, key)).or_default();
            let is_purged = sim.purged.get(&job.write.key).is_some_and(|purged| *known <= *purged);
            if latest < *known && !sim.excuses(Excuse::Purged, is_purged) {
                return Err(format!("{node} held {known:?} of {:?}, now {latest:?}", job.write.key));
            }
            *known = latest;
        }
        Ok(())
    }

    fn replied(&mut self, sim: &SimState, replied: &Replied<'_>) -> Verdict {
        if !applies(sim) {
            return Ok(());
        }
        for (at, key, reply) in &replied.parts {
            let Ok(Answer::Written { written, hints, .. }) = reply else { continue };
            if sim.excuses(Excuse::Sloppy, *hints > 0) {
                continue;
            }
            sim.count_checks(1);
            let event = &sim.history.events[*at];
            let by_home = self.acked.entry(*key).or_default();
            let before =
                |acked: &[(u64, Hlc)]| acked[..acked.partition_point(|(when, _)| *when < event.began)].last().copied();
            // Only its coordinator's region orders a write for all regions.
            let orders = |home: RegionId| sim.binds(home, event.home) && [event.home, ALL_REGIONS].contains(&home);
            let binding = by_home.iter().filter(|(home, _)| orders(**home));
            let last_item = replied.parts.iter().rfind(|(_, other, _)| other == key).map_or(*at, |(last, ..)| *last);
            // Under last-write-wins, all items of a key share the reply of the last one.
            let is_delete = sim.history.events[if sim.plan.last_write_wins() { last_item } else { *at }].action
                == Action::Write(None);
            // A retry or a late first attempt of a delete stores a tombstone again, which orders it just as well.
            let is_behind = |above: &Hlc| above > written || above == written && !is_delete;
            if let Some((_, above)) = binding.filter_map(|(_, acked)| before(acked)).find(|(_, above)| is_behind(above))
            {
                let key = &sim.keys[*key];
                return Err(format!("{key:?}: {written:?} is acknowledged, {above:?} was before it began"));
            }
            if event.ended.is_some() {
                let acked = by_home.entry(event.home).or_default();
                let latest = acked.last().map_or(Hlc::ZERO, |(_, latest)| *latest).max(*written);
                acked.push((sim.now_us, latest));
            }
        }
        Ok(())
    }
}
