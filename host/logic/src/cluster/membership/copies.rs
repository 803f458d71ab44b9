//! Changes the replication factor (N) or the quorums (R, W) of a keyspace that has data.
//!
//! A request is queued in [`State::wanted`] until no ring change is pending or running. All queued requests then run
//! together, through the same phases as a membership change (`docs/design/membership.md`).
//!
//! The ring lists several owners for each partition, and a keyspace uses the first N of them. So a new N normally needs
//! no new ring. If N exceeds the length of the lists, a ring change first makes them longer.

use super::change::{Change, Owners, same_nodes};
use crate::cluster::ring::{RING_WIDTH_MAX, Ring};
use crate::cluster::{Copies, Entry, Keyspace, Refusal, State};
use crate::model::id::{KeyspaceId, NodeId, PartitionId};
use alloc::collections::{BTreeMap, BTreeSet};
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

    /// The keyspaces with a running or requested change of N, R or W, each with its target settings.
    pub fn pending_copies(&self) -> impl Iterator<Item = (&Keyspace, Copies)> {
        let wanted = |(id, keyspace)| self.copies_wanted(id).map(|wanted| (keyspace, wanted));
        let all = self.keyspaces.iter().filter_map(move |(id, keyspace)| wanted((*id, keyspace)));
        all.filter(|(keyspace, wanted)| keyspace.copies() != *wanted)
    }

    /// Whether a change of the ring or of replication settings is ready to begin. [`Self::due`] returns its log entry.
    #[must_use]
    pub fn has_due(&self) -> bool {
        self.change.is_none() && self.has_pending_requests() || !self.due_copies().is_empty()
    }

    /// The owners and quorums of a partition in the keyspace `id`.
    #[must_use]
    pub fn owners_of(&self, partition: PartitionId, id: KeyspaceId) -> Owners<'_> {
        self.copies(id).map_or_else(Owners::default, |copies| self.owners_for(partition, copies))
    }

    /// The owners and quorums of a partition, for a keyspace whose N, R and W are changing from `now` to `then`.
    #[must_use]
    pub fn owners_for(&self, partition: PartitionId, (now, then): (Copies, Copies)) -> Owners<'_> {
        let old = self.owners(partition, now.n);
        let alone = Owners { read: old, old, next: None, r: now.r, w: [now.w; 2] };
        let Some(change) = &self.change else { return alone };
        let next = change.next.owners(partition, then.n);
        if now == then && same_nodes(old, next) {
            return alone;
        }
        let (read, r) = if change.is_cut(partition) { (next, then.r) } else { (old, now.r) };
        Owners { read, old, next: Some(next), r, w: [now.w, then.w] }
    }

    /// The nodes that must fetch a partition of one keyspace, when the partition's owners change from `old` to `next`.
    ///
    /// New owners always fetch. If N, R or W changes, the remaining old owners may have to fetch too, to catch up on
    /// writes that they missed. They do so in two cases:
    ///
    /// - A new read quorum might not overlap an old write quorum, so a read could miss an acknowledged write.
    /// - An acknowledged write might be on fewer owners than the new W. Future changes of the ring or the quorums
    ///   assume that W owners have it.
    pub(in crate::cluster) fn gainers<'a>(
        now: Copies,
        then: Copies,
        old: &'a [NodeId],
        next: &'a [NodeId],
    ) -> impl Iterator<Item = NodeId> + use<'a> {
        let missed = now.w + then.r <= now.n;
        let few = now.w + then.n < now.n + then.w;
        let all = now != then && (missed || few);
        next.iter().copied().filter(move |node| all || !old.contains(node))
    }

    /// Whether `node` must fetch a partition of this keyspace before reads switch to the partition's new owners.
    #[must_use]
    pub fn gains(&self, node: NodeId, partition: PartitionId, id: KeyspaceId) -> bool {
        let (Some(change), Some((now, then))) = (&self.change, self.copies(id)) else { return false };
        let old = self.owners(partition, now.n);
        let next = change.next.owners(partition, then.n);
        Self::gainers(now, then, old, next).any(|gainer| gainer == node)
    }

    /// Whether a keyspace can switch to the N, R and W in `wanted` immediately. N must stay the same, and neither R nor
    /// W may rise. Also, no earlier change of the keyspace's N, R or W may still be running.
    #[must_use]
    pub fn applies_at_once(&self, id: KeyspaceId, wanted: Copies) -> bool {
        self.copies(id).is_some_and(|(now, next)| now == next && now.may_become(wanted))
    }

    /// Records the requested N, R and W of a keyspace. Applies them at once if that is safe, or else queues a
    /// coordinated transition.
    pub(in crate::cluster) fn request_copies(&mut self, id: KeyspaceId, wanted: Copies) {
        self.wanted.remove(&id);
        self.cancel_larger_quorums(id, wanted);
        let at_once = self.applies_at_once(id, wanted);
        let next = self.copies(id).map(|(_, next)| next);
        match self.keyspaces.get_mut(&id) {
            Some(keyspace) if at_once => keyspace.set_copies(wanted),
            Some(_) if next != Some(wanted) => drop(self.wanted.insert(id, wanted)),
            _ => {}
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
        let still = self.ring.as_ref().map(|ring| self.all_gainers(ring)).unwrap_or_default();
        if let Some(change) = &mut self.change {
            change.waits.retain(|partition, gainers| {
                gainers.retain(|node| still.get(partition).is_some_and(|gainers| gainers.contains(node)));
                !gainers.is_empty()
            });
        }
        self.check_progress();
    }

    /// Refuses an N above [`RING_WIDTH_MAX`], or above the number of members that are up.
    pub(in crate::cluster) fn check_copies(&self, keyspace: &Keyspace) -> Result<(), Refusal> {
        let up = self.members_up();
        let n = keyspace.n;
        if n > RING_WIDTH_MAX || usize::from(n) > up {
            return Err(Refusal::Invalid(format!(
                "a key can't have n = {n} owners: {up} members own data, and the limit is {RING_WIDTH_MAX}"
            )));
        }
        Ok(())
    }

    /// The queued changes of N, R and W that can begin now, because the ring has enough owners per partition. Empty
    /// while another change is running or a ring change is pending.
    fn due_copies(&self) -> BTreeMap<KeyspaceId, Copies> {
        let Some(ring) = self.ring.as_ref().filter(|_| self.change.is_none() && !self.has_pending_requests()) else {
            return BTreeMap::new();
        };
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
        let Some(old) = self.ring.clone() else { return };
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
        let waits = self.all_gainers(&old);
        if let Some(change) = &mut self.change {
            change.moving = waits.len() as u32;
            change.waits = waits;
        }
        self.unconfirm_moving();
        self.check_progress();
    }

    /// Returns, for each partition, the nodes that must fetch its data during the ring or replication change in
    /// progress. A node is listed if it needs the data of at least one keyspace.
    fn all_gainers(&self, old: &Ring) -> BTreeMap<PartitionId, Vec<NodeId>> {
        let copies: BTreeSet<(Copies, Copies)> = self.keyspaces.keys().filter_map(|id| self.copies(*id)).collect();
        let mut gains: BTreeMap<PartitionId, Vec<NodeId>> = BTreeMap::new();
        for (partition, _) in self.change.iter().flat_map(|change| change.next.iter()) {
            for &(now, then) in &copies {
                let next = self.change.as_ref().map_or(&[][..], |change| change.next.owners(partition, then.n));
                for node in Self::gainers(now, then, old.owners(partition, now.n), next) {
                    let gainers = gains.entry(partition).or_default();
                    if !gainers.contains(&node) {
                        gainers.push(node);
                    }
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
