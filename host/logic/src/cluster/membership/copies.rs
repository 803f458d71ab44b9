//! Changes the replication factor (N) or the quorums (R, W) of a keyspace that has data.
//!
//! A request is queued in [`State::wanted`] until no ring change is pending or running. All queued requests then run
//! together, through the same phases as a membership change (`docs/design/membership.md`).
//!
//! The ring lists several owners for each partition, and a keyspace uses the first N of them. So a new N normally needs
//! no new ring. If N exceeds the length of the lists, a ring change first makes them longer.

use super::change::Change;
use super::tables::Tables;
use crate::cluster::ring::{REGION_WIDTH_MAX, Ring};
use crate::cluster::{COPIES_RULES_LEVEL, Copies, Entry, Keyspace, REVERT_LEVEL, Refusal, State};
use crate::model::id::{KeyspaceId, NodeId, PartitionId};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

impl Keyspace {
    /// The N, R and W that are in force.
    #[must_use]
    pub const fn copies(&self) -> Copies {
        Copies { n: self.n, r: self.r, w: self.w }
    }

    pub(in crate::cluster) fn set_copies(&mut self, Copies { n, r, w }: Copies) {
        self.n = n;
        self.r = r;
        self.w = w;
    }
}

impl State {
    /// Returns a pair: a keyspace's N, R and W before the replication change in progress, and after it. Both halves are
    /// equal if the keyspace's settings are not changing.
    #[must_use]
    pub fn copies(&self, id: KeyspaceId) -> Option<(Copies, Copies)> {
        let now = self.keyspaces.get(&id)?.copies();
        Some((now, self.change.as_ref().and_then(|change| change.copies.get(&id)).copied().unwrap_or(now)))
    }

    /// The N, R and W that a keyspace will have when all requested changes have ended.
    #[must_use]
    pub fn copies_wanted(&self, id: KeyspaceId) -> Option<Copies> {
        self.wanted.get(&id).copied().or_else(|| self.copies(id).map(|(_, next)| next))
    }

    /// A keyspace's replication factor N. While N is changing, returns the larger of the old and new N. Zero if the
    /// keyspace does not exist.
    #[must_use]
    pub fn copies_max(&self, id: KeyspaceId) -> u8 {
        self.copies(id).map_or(0, |(now, next)| now.n.max(next.n))
    }

    /// Lists each keyspace with its replication factor N. While N is changing, gives the larger of the old and new N.
    pub fn all_copies_max(&self) -> impl Iterator<Item = (KeyspaceId, u8)> + '_ {
        self.keyspaces.keys().map(|id| (*id, self.copies_max(*id)))
    }

    /// The largest replication factor N of all keyspaces. While an N is changing, both its old and new value count.
    #[must_use]
    pub fn widest(&self) -> u8 {
        self.all_copies_max().map(|(_, copies)| copies).max().unwrap_or(0)
    }

    /// Like [`Self::copies_max`], but a requested change counts too.
    pub(super) fn copies_max_wanted(&self, id: KeyspaceId) -> u8 {
        self.copies_max(id).max(self.copies_wanted(id).map_or(0, |wanted| wanted.n))
    }

    /// The keyspace with the largest N, and that N. Running and requested changes count.
    pub(super) fn widest_wanted(&self) -> Option<(&Keyspace, u8)> {
        self.keyspaces.iter().map(|(id, keyspace)| (keyspace, self.copies_max_wanted(*id))).max_by_key(|(_, n)| *n)
    }

    /// The keyspaces with a running or requested change of N, R or W, each with its target settings.
    pub fn pending_copies(&self) -> impl Iterator<Item = (&Keyspace, Copies)> {
        let wanted = |(id, keyspace)| self.copies_wanted(id).map(|wanted| (keyspace, wanted));
        let all = self.keyspaces.iter().filter_map(move |(id, keyspace)| wanted((*id, keyspace)));
        all.filter(|(keyspace, wanted)| keyspace.copies() != *wanted)
    }

    /// Whether a change of the ring or of replication settings is ready to begin. [`Self::due`] returns its log entry.
    #[must_use]
    pub fn has_due(&self) -> bool {
        self.is_ring_due() || !self.due_copies().is_empty()
    }

    /// Whether a new ring was requested, and can begin. One with fewer places than some N waits until that has fallen,
    /// and every one waits for an N that rises from fewer than three copies.
    pub(super) fn is_ring_due(&self) -> bool {
        let is_too_narrow = || {
            self.level >= COPIES_RULES_LEVEL && !self.regions.exist() && usize::from(self.widest()) > self.members_up()
        };
        self.change.is_none() && self.has_pending_requests() && !is_too_narrow() && !self.raises_first()
    }

    /// Whether a keyspace can switch to the N, R and W in `wanted` immediately. N must stay the same, and neither R nor
    /// W may rise. Also, no earlier change of the keyspace's N, R or W may still be running.
    #[must_use]
    pub fn applies_at_once(&self, id: KeyspaceId, wanted: Copies) -> bool {
        self.copies(id).is_some_and(|(now, next)| now == next && now.may_become(wanted))
    }

    /// Requests N, R and W in a new epoch. If N exceeds the owners of a partition, it first requests a wider ring.
    pub(in crate::cluster) fn queue_copies(&mut self, id: KeyspaceId, wanted: Copies) {
        self.request_copies(id, wanted);
        self.requested_changes += u64::from(self.ring_width() < wanted.n);
        self.advance_epoch();
    }

    /// Records the requested N, R and W of a keyspace. Applies them at once if that is safe, or else queues a
    /// coordinated transition.
    pub(in crate::cluster) fn request_copies(&mut self, id: KeyspaceId, wanted: Copies) {
        self.wanted.remove(&id);
        self.cancel_larger_quorums(id, wanted);
        let takes_back = self.takes_change_back(id, wanted);
        if takes_back {
            self.take_change_back();
            self.wanted.remove(&id);
        }
        let at_once = self.applies_at_once(id, wanted);
        let is_taken_back = self.change.as_ref().is_some_and(Change::is_taken_back);
        let next = if is_taken_back { None } else { self.copies(id).map(|(_, next)| next) };
        match self.keyspaces.get_mut(&id) {
            Some(keyspace) if at_once => keyspace.set_copies(wanted),
            Some(_) if next != Some(wanted) => drop(self.wanted.insert(id, wanted)),
            _ => {}
        }
        if takes_back {
            self.check_progress();
        }
    }

    /// Whether `wanted` returns to the settings in force, while their change still moves data.
    fn takes_change_back(&self, id: KeyspaceId, wanted: Copies) -> bool {
        let returns = |(now, next): (Copies, Copies)| {
            now != next && wanted != next && wanted.n == now.n && (next.n != now.n || now.may_become(wanted))
        };
        let is_moving = self.change.as_ref().is_some_and(|change| change.closing.is_none());
        self.level >= REVERT_LEVEL && is_moving && self.copies(id).is_some_and(returns)
    }

    /// Returns all partitions to their old owners, which have got all writes. The requests of the change wait again.
    fn take_change_back(&mut self) {
        let partitions = self.partitions();
        let Some(change) = &mut self.change else { return };
        for partition in partitions {
            change.waits.entry(partition).or_default();
        }
        // As when a change closes, owners must refuse the reads that still go to the new owners.
        self.epoch.0 += 2;
        change.closing = Some(self.epoch);
        for (id, copies) in &change.copies {
            self.wanted.entry(*id).or_insert(*copies);
        }
    }

    /// Cancels an unfinished increase of a keyspace's R or W, if `wanted` asks for the original quorums or lower ones.
    ///
    /// This is safe even while members are down, because every read and write so far has met the original quorums.
    fn cancel_larger_quorums(&mut self, id: KeyspaceId, wanted: Copies) {
        let grows = |(now, next): &(Copies, Copies)| now != next && next.may_become(*now) && now.may_become(wanted);
        if self.copies(id).is_some_and(|copies| grows(&copies)) {
            self.cancel_copies(id);
        }
    }

    /// Cancels a keyspace's running change of N, R or W, and the partition transfers that only this keyspace needed.
    pub(in crate::cluster) fn cancel_copies(&mut self, id: KeyspaceId) {
        if let Some(change) = &mut self.change {
            change.copies.remove(&id);
        }
        let still = self.all_gainers();
        // Once a change has closed, its waits say which partitions stay with their old owners.
        let keeps_closed = self.level >= REVERT_LEVEL;
        if let Some(change) = self.change.as_mut().filter(|change| change.closing.is_none() || !keeps_closed) {
            change.waits.retain(|partition, gainers| {
                gainers.retain(|node| still.get(partition).is_some_and(|gainers| gainers.contains(node)));
                !gainers.is_empty()
            });
        }
        self.check_progress();
    }

    /// Refuses an N above [`REGION_WIDTH_MAX`], or above the number of members that are up. Regions have other limits.
    pub(in crate::cluster) fn check_copies(&self, keyspace: &Keyspace) -> Result<(), Refusal> {
        let up = self.members_up();
        let n = keyspace.n;
        if !self.regions.exist() && (n > REGION_WIDTH_MAX || usize::from(n) > up) {
            return Err(Refusal::Invalid(format!(
                "a key can't have n = {n} owners: {up} members own data, and the limit is {REGION_WIDTH_MAX}"
            )));
        }
        Ok(())
    }

    /// The queued changes of N, R and W that can begin now, because the ring has enough owners per partition. Empty
    /// while another change is running or a new ring is due.
    fn due_copies(&self) -> BTreeMap<KeyspaceId, Copies> {
        let Some(ring) = &self.ring else { return BTreeMap::new() };
        if self.change.is_some() || self.is_ring_due() {
            return BTreeMap::new();
        }
        self.wanted.iter().filter(|(_, wanted)| wanted.n <= ring.width()).map(|(id, wanted)| (*id, *wanted)).collect()
    }

    /// The log entry that begins a change of replication settings, if one is due. The leader proposes the entry.
    pub(super) fn begin_copies_entry(&self) -> Option<Entry> {
        (!self.due_copies().is_empty()).then_some(Entry::BeginCopies { changes: self.changes })
    }

    pub(in crate::cluster) fn begin_copies(&mut self, changes: u64) -> Result<(), Refusal> {
        let ring = self.require_formed()?.clone();
        if let Some(change) = &self.change {
            return Err(Refusal::Order(format!(
                "change {} is running; newer requests are queued behind it",
                change.id
            )));
        }
        let copies = self.due_copies();
        if changes != self.changes || copies.is_empty() {
            return Err(Refusal::Order("no keyspace waits for a change of its number of owners".into()));
        }
        self.wanted.retain(|id, _| !copies.contains_key(id));
        self.begin_change(ring, copies);
        Ok(())
    }

    /// Begins a change of the ring or of replication settings. Until it ends, writes go to both the old and the new
    /// owners.
    pub(super) fn begin_change(&mut self, next: Ring, copies: BTreeMap<KeyspaceId, Copies>) {
        self.changes += 1;
        // Advance the epoch, so that owners refuse requests from coordinators that know only the old N, R and W.
        // Advance by two, because owners also accept requests from the previous epoch.
        self.epoch.0 += 2;
        let id = self.changes;
        let began = self.epoch;
        // Members that are already declared dead need not confirm the change. Any node that has applied this log entry
        // knows that they are dead, and ignores them.
        let seen = self.dead_members().collect();
        self.change = Some(Change { id, began, next, copies, waits: BTreeMap::new(), moving: 0, closing: None, seen });
        let waits = self.all_gainers();
        if let Some(change) = &mut self.change {
            change.moving = waits.len() as u32;
            change.waits = waits;
        }
        self.unconfirm_moving();
        self.check_progress();
    }

    /// Returns, for each partition, the nodes that must fetch its data during the ring or replication change in
    /// progress. A node is listed if it needs the data of at least one keyspace.
    fn all_gainers(&self) -> BTreeMap<PartitionId, Vec<NodeId>> {
        let replications = self.replications();
        let mut gains: BTreeMap<PartitionId, Vec<NodeId>> = BTreeMap::new();
        for partition in self.partitions() {
            let tables = replications.iter().flat_map(|replication| self.all_tables(partition, *replication));
            for node in tables.flat_map(Tables::gainers) {
                let gainers = gains.entry(partition).or_default();
                if !gainers.contains(&node) {
                    gainers.push(node);
                }
            }
        }
        gains
    }

    /// Gives keyspaces their new N, R and W when the transition to these settings ends.
    pub(super) fn finish_copies(&mut self, made: &BTreeMap<KeyspaceId, Copies>) {
        for (id, copies) in made {
            if let Some(keyspace) = self.keyspaces.get_mut(id) {
                keyspace.set_copies(*copies);
            }
        }
        // The change of replication settings has ended. Retry the queued requests for new N, R or W, because some may
        // now take effect immediately.
        for (id, wanted) in core::mem::take(&mut self.wanted) {
            self.request_copies(id, wanted);
        }
    }
}
