//! Membership changes, from an operator's request until the new ring is in force.
//!
//! A [`ChangeRequest`] updates the member list at once. The member list is the desired state, and the ring is the
//! actual state. If they differ and no change is running, the leader computes the next ring and begins a change.
//! Requests during a change accumulate in the member list, so none is lost.
//!
//! A change has three steps. `docs/design/membership.md` shows why no read misses an acknowledged write.
//!
//! 1. *Moving*: writes need a quorum in both rings. Reads of a partition use the old ring until all its new owners
//!    report that they have fetched it (the cutover).
//! 2. *Closing*: the data transfer has finished or was aborted. The old owners confirm that they know which partitions
//!    are now read from the new owners.
//! 3. *Ended*: only one ring is in force.

use crate::cluster::ring::{REGION_WIDTH_MAX, RING_WIDTH_MAX, Ring};
use crate::cluster::{Copies, Entry, MEMBERS_MAX, Member, MemberState, REVERT_LEVEL, Refusal, State};
use crate::model::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// Maximum number of former members. The cluster state keeps all of them, because a node id is never reused.
pub const REMOVED_MAX: usize = 65_536;

/// A membership change that an operator requests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ChangeRequest {
    /// Accepts a joining member, so that it gets its share of the data. For a leaving member, cancels the departure.
    Accept { node: NodeId },
    /// A request to decommission a member. The member transfers its data to other nodes, and then leaves the cluster.
    Leave {
        node: NodeId,
        /// Whether the operator has confirmed that the member is dead, so that the cluster does not wait for its data.
        dead: bool,
    },
    /// Gives a dead member's share of the data to a joining member.
    Replace {
        /// The dead member.
        gone: NodeId,
        /// The joining member that replaces the dead member.
        by: NodeId,
        /// Whether the operator has confirmed that the replaced member is dead.
        dead: bool,
    },
    /// Changes a member's share of the data.
    Weight {
        node: NodeId,
        /// Relative share of the data, from 1 to [`crate::cluster::ring::WEIGHT_MAX`].
        weight: u32,
    },
    /// Changes a member's failure domain.
    Zone {
        node: NodeId,
        /// The member's new zone. If empty, the member forms a zone of its own.
        zone: String,
    },
}

/// A running change of the ring, or of the replication settings of keyspaces.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    /// Sequence number of this ring or replication change, starting at 1.
    pub id: u64,
    /// The epoch in which this ring or replication change began.
    pub began: Epoch,
    /// The ring after the change.
    pub next: Ring,
    /// The new N, R and W of each keyspace whose replication settings are changing. The cluster never changes the ring
    /// and these settings at the same time, so this map is empty during a ring change.
    pub copies: BTreeMap<KeyspaceId, Copies>,
    /// For each moving partition, the owners that still have to fetch its data. If a partition is absent from this map,
    /// reads already go to its new owners. One with an empty list has returned to its old owners.
    pub waits: BTreeMap<PartitionId, Vec<NodeId>>,
    /// Total number of partitions to transfer, counted at the start of the ring or replication change.
    pub moving: u32,
    /// The epoch in which the data transfer ended, or `None` until then. Owners refuse reads from coordinators with an
    /// older epoch, which might still route to the old owners.
    pub closing: Option<Epoch>,
    /// The members that have confirmed that they no longer serve reads of the partitions they hand over. Also includes
    /// those that were already declared dead when the handover began.
    pub seen: BTreeSet<NodeId>,
}

/// What the cluster remembers about a node that has been removed from it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Removed {
    /// Id of the removed node's data directory. No node can rejoin the cluster with that directory.
    pub directory: u128,
    /// The epoch in which the node was removed.
    pub epoch: Epoch,
}

/// A list of nodes that needs no allocation for the owners of a typical key.
pub type Nodes = SmallVec<NodeId, 4>;

/// The owners and quorums of a partition in one keyspace. While the partition moves, it has old and new owners.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Owners<'a> {
    /// The owners that serve reads.
    pub read: &'a [NodeId],
    /// The owners in the current ring. A write needs a quorum among them.
    pub old: &'a [NodeId],
    /// The partition's future owners. Set only while the ring or the keyspace's N, R or W is changing. A write then
    /// needs two quorums: one of the current owners, and one of the future owners.
    pub next: Option<&'a [NodeId]>,
    /// The number of owners that must answer a read (R).
    pub r: u8,
    /// The write quorums (W) among the old owners and among the new owners, in that order.
    pub w: [u8; 2],
}

impl Owners<'_> {
    /// Whether `node` is an old or a new owner.
    #[must_use]
    pub fn has(&self, node: NodeId) -> bool {
        self.old.contains(&node) || self.next.is_some_and(|next| next.contains(&node))
    }

    /// The number of owners that must answer a read, which may have `asked` for its own R.
    #[must_use]
    pub fn read_quorum(&self, asked: Option<u8>) -> u8 {
        asked.unwrap_or(self.r).min(self.read.len().max(1) as u8)
    }

    /// All owners of the partition without duplicates: first the old owners, then the new owners.
    #[must_use]
    pub fn all(&self) -> Nodes {
        let mut all = Nodes::from(self.old);
        all.extend(self.next.into_iter().flatten().copied().filter(|node| !self.old.contains(node)));
        all
    }
}

impl Change {
    /// Whether all new owners have fetched the partition, so that reads go to them (the cutover).
    #[must_use]
    pub fn is_cut(&self, partition: PartitionId) -> bool {
        !self.waits.contains_key(&partition)
    }

    /// Whether this change of N, R or W ends with the settings that it began with.
    #[must_use]
    pub fn is_taken_back(&self) -> bool {
        !self.copies.is_empty() && self.closing.is_some() && !self.waits.is_empty()
    }
}

/// Whether `a` and `b` contain the same nodes, in any order.
pub(in crate::cluster) fn same_nodes(a: &[NodeId], b: &[NodeId]) -> bool {
    a.len() == b.len() && a.iter().all(|node| b.contains(node))
}

impl State {
    /// The first `n` owners of `partition` in the current ring and in the next ring, without duplicates.
    #[must_use]
    pub fn all_owners(&self, partition: PartitionId, n: u8) -> Vec<NodeId> {
        let mut all = self.owners(partition, n).to_vec();
        let next = self.change.as_ref().map_or(&[][..], |change| change.next.owners(partition, n));
        all.extend(next.iter().filter(|node| !self.owners(partition, n).contains(node)));
        all
    }

    /// Returns true if `node` is among the first `n` owners of `partition`, in the current or the next ring. For a
    /// keyspace, get `n` from [`Self::copies_max`].
    #[must_use]
    pub fn holds(&self, node: NodeId, partition: PartitionId, n: u8) -> bool {
        let next = self.change.as_ref().map_or(&[][..], |change| change.next.owners(partition, n));
        self.owners(partition, n).contains(&node) || next.contains(&node)
    }

    /// The smallest N for which `node` owns `partition`, in the current or the next ring. For example, 3 if it is third
    /// in the list of owners. `None` if it is an owner in neither ring.
    #[must_use]
    pub fn copies_at(&self, node: NodeId, partition: PartitionId) -> Option<u8> {
        let next = self.change.as_ref().map_or(&[][..], |change| change.next.owners(partition, RING_WIDTH_MAX));
        let place = |owners: &[NodeId]| owners.iter().position(|owner| *owner == node);
        let places = [place(self.owners(partition, RING_WIDTH_MAX)), place(next)];
        places.into_iter().flatten().min().map(|place| place as u8 + 1)
    }

    /// Number of members in the state *up*.
    pub(in crate::cluster) fn members_up(&self) -> usize {
        self.members.values().filter(|member| member.state == MemberState::Up).count()
    }

    /// Returns the number of owners per partition in the next ring, at most the number of members that are up.
    ///
    /// It grows only if a keyspace gets a larger N. Growing it for each new member would move data even in keyspaces
    /// with a small N. With regions, the ring has the places of each.
    pub(super) fn next_width(&self) -> u8 {
        if self.regions.exist() {
            return self.regions.width() + self.needed_leaving_region().map_or(0, |_| self.regions.copies);
        }
        let up = u8::try_from(self.members_up()).unwrap_or(u8::MAX);
        let wanted = self.wanted.values().map(|wanted| wanted.n).max().unwrap_or(0);
        self.ring.as_ref().map_or(REGION_WIDTH_MAX, Ring::width).max(wanted).min(up)
    }

    /// The largest N that a new keyspace can have. N must not exceed the number of owners per partition in the current
    /// ring or in any pending ring.
    pub(in crate::cluster) fn owners_max(&self, ring: &Ring) -> u8 {
        let next = self.change.as_ref().map_or(u8::MAX, |change| change.next.width());
        let mut rings = [ring].into_iter().chain(self.change.as_ref().map(|change| &change.next));
        if self.regions.exist() && !rings.all(|ring| self.is_by_region(ring)) {
            return ring.width().min(next).min(self.regions.copies);
        }
        ring.width().min(next).min(self.next_width())
    }

    /// Whether a new ring has been requested since the latest ring was computed.
    #[must_use]
    pub fn has_pending_requests(&self) -> bool {
        self.requested_changes != self.planned_changes
    }

    /// Computes the ring for the current member list. Slow for large clusters.
    pub(in crate::cluster) fn solve(&self) -> Result<Ring, Refusal> {
        let base = self.change.as_ref().map_or(self.ring.as_ref(), |change| Some(&change.next));
        let solved = match base {
            Some(base) if self.regions.exist() => self.solve_by_region(base),
            _ => {
                Ring::solve_near(self.partition_bits, self.next_width(), &self.candidates(), base, self.all_leftovers())
            }
        };
        solved.map_err(|error| Refusal::Invalid(error.to_string()))
    }

    /// The epoch log entry that starts the move to a new ring, if a new ring is due. The leader proposes the entry.
    /// Slow for large clusters.
    #[must_use]
    pub fn begin_entry(&self) -> Option<Entry> {
        let base = self.ring.as_ref()?;
        if !self.is_ring_due() {
            return None;
        }
        let balanced = self.solve().ok()?;
        let ring = if self.widens_first() { base.widened(self.kept_places(), &balanced) } else { balanced };
        Some(Entry::Begin { requested_changes: self.requested_changes, ring })
    }

    /// The log entry that the leader must propose next, to form the cluster or to change the ring or replication
    /// settings. Computing the entry is slow for large clusters.
    #[must_use]
    pub fn due(&self) -> Option<Entry> {
        self.form_entry().or_else(|| self.begin_entry()).or_else(|| self.begin_copies_entry())
    }

    pub(super) fn member_mut(&mut self, node: NodeId) -> Result<&mut Member, Refusal> {
        if self.removed.contains_key(&node) {
            return Err(Refusal::Removed { node });
        }
        self.members.get_mut(&node).ok_or(Refusal::NodeUnknown { node })
    }

    pub(in crate::cluster) fn begin_ring_change(&mut self, requested_changes: u64, ring: &Ring) -> Result<(), Refusal> {
        let base = self.require_formed()?;
        if let Some(change) = &self.change {
            return Err(Refusal::Order(format!(
                "change {} is running; newer requests are queued behind it",
                change.id
            )));
        }
        if requested_changes != self.requested_changes || !self.is_ring_due() {
            return Err(Refusal::Order(format!(
                "this ring was made for membership request {requested_changes}, and the latest one is {}",
                self.requested_changes
            )));
        }
        if ring.width() != self.next_width() {
            return Err(Refusal::Invalid(format!(
                "the ring has {} owners per partition; for these members it must have {}",
                ring.width(),
                self.next_width()
            )));
        }
        if self.widens_first() {
            if !ring.widens(base, self.kept_places(), |node| self.is_up(node)) {
                return Err(Refusal::Invalid("until N has risen, a new ring must keep the present owners".into()));
            }
            // The requests stay pending, so that a balanced ring follows.
            self.begin_change(ring.clone(), BTreeMap::new());
            return Ok(());
        }
        if self.regions.exist() {
            self.verify_by_region(base, ring)?;
        } else {
            let verified = ring.verify(self.partition_bits, &self.candidates());
            verified.map_err(|error| Refusal::Invalid(error.to_string()))?;
        }
        self.planned_changes = self.requested_changes;
        self.begin_change(ring.clone(), BTreeMap::new());
        Ok(())
    }

    fn running_change(&mut self, id: u64) -> Result<&mut Change, Refusal> {
        let now = self.change.as_ref().map(|change| change.id);
        self.change.as_mut().filter(|change| change.id == id).ok_or_else(|| {
            Refusal::Order(match now {
                Some(now) => format!("change {id} has ended, and change {now} is running"),
                None => format!("change {id} has ended"),
            })
        })
    }

    pub(in crate::cluster) fn record_fetched(
        &mut self,
        id: u64,
        node: NodeId,
        partitions: &[PartitionId],
    ) -> Result<(), Refusal> {
        let change = self.running_change(id)?;
        if change.closing.is_some() {
            return Err(Refusal::Order(format!("change {id} is closing: no more partitions are cut over in it")));
        }
        let gains = |partition: &PartitionId| change.waits.get(partition).is_some_and(|gains| gains.contains(&node));
        if !partitions.iter().any(gains) {
            return Err(Refusal::Order(format!("{node} gains none of these partitions, or has already reported them")));
        }
        for partition in partitions {
            if let Some(gainers) = change.waits.get_mut(partition) {
                gainers.retain(|gainer| *gainer != node);
                if gainers.is_empty() {
                    change.waits.remove(partition);
                }
            }
        }
        self.check_progress();
        Ok(())
    }

    pub(in crate::cluster) fn record_cutover_seen(&mut self, id: u64, node: NodeId) -> Result<(), Refusal> {
        self.member_mut(node)?;
        let change = self.running_change(id)?;
        if change.closing.is_none() {
            return Err(Refusal::Order(format!("change {id} is not closing yet")));
        }
        if !change.seen.insert(node) {
            return Err(Refusal::Order(format!("{node} has already reported this")));
        }
        self.check_progress();
        Ok(())
    }

    /// Removes a leaving member that has transferred all its data.
    pub(in crate::cluster) fn remove_left_member(&mut self, node: NodeId) -> Result<(), Refusal> {
        let member = self.member_mut(node)?;
        if member.state != MemberState::Leaving {
            return Err(Refusal::Order(format!("{node} is {} and was not asked to leave", member.state.name())));
        }
        if self.owns_anything(node) {
            return Err(Refusal::Order(format!("{node} still owns data; it leaves when other nodes have all of it")));
        }
        self.remove(node);
        self.epoch.0 += 1;
        Ok(())
    }

    /// Whether a node is a member, and was not declared dead.
    #[must_use]
    pub fn has_living(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.state != MemberState::Dead)
    }

    /// Whether a node was declared dead, and is not removed yet.
    #[must_use]
    pub fn is_declared_dead(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.state == MemberState::Dead)
    }

    /// Members that were declared dead.
    pub(in crate::cluster) fn dead_members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|(_, member)| member.state == MemberState::Dead).map(|(node, _)| *node)
    }

    /// Whether `node` owns a partition in the current or the next ring.
    #[must_use]
    pub fn owns_anything(&self, node: NodeId) -> bool {
        let next = self.change.as_ref().map(|change| &change.next);
        self.ring.iter().chain(next).any(|ring| ring.owned_by(node, RING_WIDTH_MAX) > 0)
    }

    fn remove(&mut self, node: NodeId) {
        let Some(member) = self.members.remove(&node) else { return };
        self.superseded.remove(&node);
        self.regions.members.remove(&node);
        self.removed.insert(node, Removed { directory: member.directory, epoch: self.epoch });
    }

    /// Removes the dead members that own no partition in the current or the next ring.
    ///
    /// Members that leave gracefully are not removed here, because they may still have hints to deliver. Each of them
    /// reports when it is ready to be removed.
    pub(super) fn remove_dead_members(&mut self) {
        let gone: Vec<NodeId> = self.dead_members().filter(|node| !self.owns_anything(*node)).collect();
        gone.into_iter().for_each(|node| self.remove(node));
    }

    /// Advances the running ring or replication change if its current phase is complete. First, the new owners fetch
    /// their partitions. Next, the old owners confirm the switch to the new owners. Then the change ends.
    pub(super) fn check_progress(&mut self) {
        let Some(change) = &mut self.change else { return };
        if change.closing.is_none() {
            let member_state = |node: &NodeId| self.members.get(node).map(|member| member.state);
            let up = |node: &NodeId| member_state(node) == Some(MemberState::Up);
            if !change.copies.is_empty() {
                // In a change of N, R or W, stop waiting for dead nodes: they will never fetch their new partitions.
                // Keep waiting for leaving nodes: the ring stays the same, so they remain owners.
                change.waits.values_mut().for_each(|gainers| {
                    gainers.retain(|node| {
                        member_state(node).is_some_and(|member_state| member_state != MemberState::Dead)
                    });
                });
                change.waits.retain(|_, gainers| !gainers.is_empty());
            }
            // A new owner that is leaving or dead will never fetch its partitions. In that case, end the ring change
            // early. Partitions that are still waiting for a transfer keep their old owners.
            let hopeless = change.copies.is_empty() && change.waits.values().flatten().any(|node| !up(node));
            if !change.waits.is_empty() && !hopeless {
                return;
            }
            // Advance the epoch, so that owners refuse reads from coordinators that still route to the old owners.
            // Advance by two, because owners also accept requests from the previous epoch.
            self.epoch.0 += 2;
            change.closing = Some(self.epoch);
            if self.revert_cutovers() || hopeless {
                self.requested_changes += 1;
            }
        }
        if self.is_seen() {
            self.end_change();
        }
    }

    /// Returns the partitions whose new owners have died to their old owners, which have got all writes during the
    /// move. Otherwise their keys would read as absent. Returns whether there are such partitions.
    fn revert_cutovers(&mut self) -> bool {
        let Some(change) = self.change.as_ref().filter(|change| change.copies.is_empty()) else { return false };
        if self.level < REVERT_LEVEL || self.dead_members().next().is_none() {
            return false;
        }
        let replications = self.replications();
        let was_better = |partition: &PartitionId| {
            let dead = |owners: &[NodeId]| owners.iter().filter(|owner| !self.has_living(**owner)).count();
            let all = || replications.iter().flat_map(|replication| self.all_tables(*partition, *replication));
            all().any(|tables| dead(tables.old) < dead(tables.next))
                && all().all(|tables| dead(tables.old) <= dead(tables.next))
        };
        let reverted: Vec<_> = self.partitions().filter(|p| change.is_cut(*p)).filter(was_better).collect();
        if reverted.is_empty() {
            return false;
        }
        let Some(change) = self.change.as_mut() else { return false };
        change.waits.extend(reverted.into_iter().map(|partition| (partition, Vec::new())));
        true
    }

    /// Returns true if the running ring or replication change can end safely. Old owners serve reads until they learn
    /// of the switch to the new owners. So each partition must have fewer than R such owners left
    /// (`docs/design/membership.md`). For a partition that has returned, the same holds for the new owners.
    fn is_seen(&self) -> bool {
        let (Some(change), Some(ring)) = (&self.change, &self.ring) else { return false };
        if self.awaited_new_owners().next().is_some() {
            return false;
        }
        let replications = self.replications();
        let silent = |node: &&NodeId| !change.seen.contains(node) && self.members.contains_key(node);
        let was_cut = |partition| change.waits.get(&partition).is_none_or(Vec::is_empty);
        ring.iter().filter(|(partition, _)| was_cut(*partition)).all(|(partition, _)| {
            let all = replications.iter().flat_map(|replication| self.all_tables(partition, *replication));
            all.filter(|tables| tables.now.is_strict() || tables.then.is_strict()).all(|tables| {
                let (former, r) =
                    if change.is_cut(partition) { (tables.old, tables.now.r) } else { (tables.next, tables.then.r) };
                let silent: Vec<&NodeId> = former.iter().filter(silent).collect();
                // Old owners may serve stale reads until they confirm the switch to the new owners, so wait for them.
                // Even an owner that was declared dead might still be running. But if only dead owners are left, stop
                // waiting, or the change would never end.
                tables.are_equal()
                    || silent.len() < usize::from(r)
                    || !silent.into_iter().any(|node| self.has_living(*node))
            })
        })
    }

    pub(super) fn end_change(&mut self) {
        let Some(change) = self.change.take() else { return };
        let Some(ring) = &self.ring else { return };
        let copies = if change.is_taken_back() { BTreeMap::new() } else { change.copies };
        self.ring = Some(if change.waits.is_empty() {
            change.next
        } else {
            ring.blend(&change.next, |partition| change.waits.contains_key(&partition))
        });
        self.finish_copies(&copies);
        self.epoch.0 += 1;
        self.remove_dead_members();
        debug_assert!(self.members.len() <= MEMBERS_MAX);
    }
}
