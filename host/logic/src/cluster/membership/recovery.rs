//! Makes the survivors a cluster again after the majority of the voters is lost.
//!
//! No log commits this entry. One survivor applies it to the latest state that any of them has, and the result is the
//! first state of a new log. `docs/design/recovery.md` explains why they keep every write that they had.

mod toll;
pub(in crate::cluster) mod survey;

use super::generation::Generation;
use super::guards::rebuilds::Rebuild;
use super::regions::Region;
use crate::cluster::ring::{RING_WIDTH_MAX, Ring};
use crate::cluster::{Applied, Change, MemberState, RECOVERY_LEVEL, Refusal, State};
use crate::model::id::{Epoch, Incarnation, NodeId, PartitionId};
use crate::model::time::Hlc;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The least distance by which counters jump. Only the lost members know how far they had counted.
const GENERATION_STEP: u64 = 1_000_000;

/// The arguments of a recovery.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Recovery {
    /// A random id for the new Raft log, not zero.
    pub log: u128,
    /// All other members are given up.
    pub survivors: BTreeSet<NodeId>,
    /// A timestamp above all that the lost members can have issued.
    pub clock: Hlc,
}

/// The members that fill neighboring places of each row of the ring.
struct Group {
    members: Vec<NodeId>,
    places: u8,
}

impl State {
    pub(in crate::cluster) fn recover(&mut self, recovery: &Recovery) -> Result<Applied, Refusal> {
        self.require_formed()?;
        let mut next = self.clone();
        next.begin_generation(recovery);
        let groups = next.surviving_groups();
        let has_data = groups.iter().flat_map(|group| &group.members).any(|node| self.owns_anything(*node));
        if !has_data || recovery.log == 0 {
            return Err(Refusal::Invalid(
                "none of the reachable members owns any data. Nothing was changed; start a member that does, or \
                 restore a backup into a new cluster"
                    .into(),
            ));
        }
        let rows = self.partitions().flat_map(|partition| self.surviving_row(&next, &groups, partition));
        next.ring = Some(Ring::of_rows(groups.iter().map(|group| group.places).sum(), rows.collect()));
        next.change = None;
        next.changes += 1;
        next.requested_changes += 1;
        next.remove_dead_members();
        next.epoch = next.generation.began;
        next.lower_copies(self);
        next.put_changed_partitions_in_doubt(self);
        next.note_gains_of_survivors(self);
        next.record_toll_of_recovery(self);
        *self = next;
        Ok(Applied::Done)
    }

    /// Declares all but the survivors dead, and moves each counter above those of the entries that may be lost.
    fn begin_generation(&mut self, Recovery { log, survivors, clock }: &Recovery) {
        let highest = self.members.values().map(|member| member.incarnation.0).fold(self.epoch.0, u64::max);
        let began = Epoch((highest / GENERATION_STEP + 2) * GENERATION_STEP);
        let region_copies = self.generation.region_copies.max(self.regions.copies);
        let earlier_logs = [&self.generation.earlier_logs[..], &[self.log_id()]].concat();
        let clock = self.generation.clock.max(*clock);
        self.generation =
            Generation { log: *log, earlier_logs, began, region_copies, clock, ..self.generation.clone() };
        // The removals belong to the epoch before the first one, as in any other change.
        self.epoch = Epoch(began.0 - 1);
        self.level = self.level.max(RECOVERY_LEVEL);
        self.access.revision += GENERATION_STEP * u64::from(self.access.revision > 0);
        self.backups.clock_min = self.backups.clock_min.max(clock);
        // The lost members may have had the only copies of what is restored so far.
        self.backups.restores.values_mut().for_each(|restore| restore.done = 0);
        for (node, member) in &mut self.members {
            if survivors.contains(node) && member.state != MemberState::Dead {
                member.incarnation = Incarnation(began.0);
            } else {
                member.state = MemberState::Dead;
                self.generation.lost.insert(*node);
            }
        }
    }

    /// Cancels the departures of members and regions that still have data, and groups the members for the ring.
    fn surviving_groups(&mut self) -> Vec<Group> {
        let is_empty = |region: &&Region| !self.regions.members_of(region.id).any(|node| self.owns_anything(node));
        let leaving = self.regions.leaving().filter(is_empty).map(|region| region.id);
        self.regions.list.iter_mut().for_each(|region| region.is_leaving = Some(region.id) == leaving);
        for (node, member) in &mut self.members {
            if member.state == MemberState::Leaving && Some(self.regions.of(*node)) != leaving {
                member.state = MemberState::Up;
            }
        }
        if !self.regions.exist() {
            let members = Vec::from_iter(self.candidates().iter().map(|candidate| candidate.node));
            return alloc::vec![Group { places: members.len().min(self.ring_width().into()) as u8, members }];
        }
        let first_row = self.owners(PartitionId(0), RING_WIDTH_MAX);
        let place = |region: &Region| first_row.iter().position(|owner| self.regions.of(*owner) == region.id);
        let mut list = self.regions.list.clone();
        list.retain(|region| !self.candidates_in(region.id).is_empty() || !region.keeps_data());
        list.sort_by_key(|region| (region.is_leaving, place(region).unwrap_or(usize::MAX)));
        self.regions.list = list;
        let with_data = Vec::from_iter(self.regions.list.iter().filter(|one| one.keeps_data()).map(|one| one.id));
        if let [only] = with_data[..] {
            self.regions.copies = self.candidates_in(only).len().min(self.regions.copies.into()) as u8;
        }
        let group = |region| {
            let mut members = Vec::from_iter(self.candidates_in(region).iter().map(|candidate| candidate.node));
            // All regions have K places. In one with fewer survivors, lost members keep theirs.
            let lacking = usize::from(self.regions.copies).saturating_sub(members.len());
            members.extend(self.regions.members_of(region).filter(|node| !self.has_living(*node)).take(lacking));
            Group { members, places: self.regions.copies }
        };
        with_data.into_iter().map(group).collect()
    }

    /// The owners of a partition in the state `next`. Surviving owners come first, so each keeps all its keyspaces.
    fn surviving_row(&self, next: &Self, groups: &[Group], partition: PartitionId) -> Vec<NodeId> {
        let mut tables = [self.owners(partition, RING_WIDTH_MAX), &[]];
        if let Some(change) = &self.change {
            tables[1] = change.next.owners(partition, RING_WIDTH_MAX);
            // After its cutover, both tables have all writes.
            let living = |table: &[NodeId]| {
                table.iter().take(self.widest().into()).filter(|owner| next.has_living(**owner)).count()
            };
            if change.is_cut(partition) && living(tables[1]) > living(tables[0]) {
                tables.reverse();
            }
        }
        let mut row = Vec::new();
        for Group { members, places } in groups {
            let owners = tables.into_iter().flatten().filter(|node| members.contains(node) && next.has_living(**node));
            let (before, after) = members.split_at(usize::from(partition.0) % members.len());
            let full = row.len() + usize::from(*places);
            for node in owners.chain(after).chain(before) {
                if row.len() < full && !row.contains(node) {
                    row.push(*node);
                }
            }
        }
        row
    }

    /// Gives each keyspace as many copies as the survivors can hold.
    fn lower_copies(&mut self, before: &Self) {
        self.wanted.clear();
        let is_taken_back = before.change.as_ref().is_some_and(Change::is_taken_back);
        for id in before.keyspaces.keys().copied() {
            let Some((now, then)) = before.copies(id) else { continue };
            let goal = before.wanted.get(&id).copied().unwrap_or(if is_taken_back { now } else { then });
            self.generation.copies.entry(id).or_insert(goal);
            let fitted = self.fitted_copies(id, if then.n > now.n { then } else { now });
            self.keyspaces.entry(id).and_modify(|keyspace| keyspace.set_copies(fitted));
        }
    }

    /// Lets the owners of each partition that has changed merge their copies, before they count in its quorums.
    fn put_changed_partitions_in_doubt(&mut self, before: &Self) {
        let mut in_doubt: BTreeMap<NodeId, BTreeSet<PartitionId>> = BTreeMap::new();
        for partition in before.partitions() {
            let owners = self.gc_owners(partition);
            let living = Vec::from_iter(owners.iter().copied().filter(|owner| self.has_living(*owner)));
            if !before.is_moving(partition) && before.gc_owners(partition) == living {
                continue;
            }
            let holders = before.all_owners(partition, RING_WIDTH_MAX).into_iter().chain(living.iter().copied());
            self.gc.unconfirm(partition, holders);
            if living.len() > 1 {
                living.iter().for_each(|owner| _ = in_doubt.entry(*owner).or_default().insert(partition));
                let sources = before.whole_survivors(self, partition);
                self.generation.merging.entry(partition).or_insert(sources);
            }
        }
        for (node, mut waits) in in_doubt {
            let earlier = self.rebuilds.latest.remove(&node);
            let receipts_lost_ms = earlier.as_ref().map_or(0, |earlier| earlier.receipts_lost_ms);
            waits.extend(earlier.into_iter().flat_map(|earlier| earlier.waits));
            let (id, began, partitions) = (self.generation.log, self.epoch, waits.len() as u32);
            self.rebuilds.latest.insert(node, Rebuild { id, began, receipts_lost_ms, partitions, waits });
        }
    }
}
