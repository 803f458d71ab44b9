//! Lets the N of a keyspace follow the size of the cluster, unless an operator has chosen it.
//!
//! N rises to three once three members own data. It skips two, where every request needs both owners. It falls only
//! when an operator lets members leave, and then before the ring loses their places.
//!
//! While N rises, no owner gives up a copy. The ring first gains places behind the present owners, then N rises, and
//! only then is the ring balanced.

use crate::cluster::{COPIES_RULES_LEVEL, Copies, Keyspace, MemberState, Refusal, State};
use crate::model::id::{KeyspaceId, NodeId};
use alloc::format;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The N of a keyspace for which no operator has chosen one, in a cluster with enough members.
pub const N_DEFAULT: u8 = 3;

/// Who decides the N of a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CopiesRule {
    /// An operator has chosen N, and only an operator changes it.
    Chosen,
    /// N follows the cluster. The keyspace has these quorums while its N is [`N_DEFAULT`].
    Follows { r: u8, w: u8 },
}

impl CopiesRule {
    /// The rule of a keyspace for which an operator has chosen neither N nor a quorum.
    pub const DEFAULT: Self = Self::Follows { r: N_DEFAULT / 2 + 1, w: N_DEFAULT / 2 + 1 };

    const fn goal(self) -> Option<Copies> {
        match self {
            Self::Chosen => None,
            Self::Follows { r, w } => Some(Copies { n: N_DEFAULT, r, w }),
        }
    }

    /// Refuses quorums that `keyspace` could not have with the default N.
    pub(in crate::cluster) fn check(self, keyspace: &Keyspace) -> Result<(), Refusal> {
        match self.goal() {
            Some(_) if keyspace.n > N_DEFAULT => {
                Err(Refusal::Invalid(format!("an N that grows with the cluster can be at most {N_DEFAULT}")))
            }
            Some(Copies { n, r, w }) => Keyspace { n, r, w, ..keyspace.clone() }.check(N_DEFAULT),
            None => Ok(()),
        }
    }
}

impl State {
    /// Whether the N of a keyspace follows the size of the cluster.
    #[must_use]
    pub fn follows_cluster(&self, id: KeyspaceId) -> bool {
        matches!(self.copies_rules.get(&id), Some(CopiesRule::Follows { .. }))
    }

    /// How many copies of a key the members can hold: one each, or with regions those of one region.
    #[must_use]
    pub fn copies_possible(&self) -> u8 {
        if self.regions.exist() { self.regions.copies } else { u8::try_from(self.members_up()).unwrap_or(u8::MAX) }
    }

    /// The N with which a keyspace begins if its definition names none.
    #[must_use]
    pub fn first_n(&self) -> u8 {
        self.ring.as_ref().map_or(N_DEFAULT, |ring| N_DEFAULT.min(self.owners_max(ring)).min(self.copies_possible()))
    }

    /// Requests the N that fits the members, for each keyspace that follows them. Runs after every entry.
    pub(in crate::cluster) fn follow_members(&mut self) {
        let goals = Vec::from_iter(self.copies_rules.iter().filter_map(|(id, rule)| Some((*id, rule.goal()?))));
        for (id, goal) in goals {
            if let Some(copies) = self.copies_to_request(id, goal) {
                self.queue_copies(id, copies);
            }
        }
    }

    fn copies_to_request(&self, id: KeyspaceId, goal: Copies) -> Option<Copies> {
        let (wanted, (_, next), possible) = (self.copies_wanted(id)?, self.copies(id)?, self.copies_possible());
        if possible >= goal.n {
            return (wanted.n < goal.n).then_some(goal);
        }
        // A rise that has not begun is cancelled.
        let lowered = if next.n <= possible { next } else { self.fitted_copies(id, goal) };
        (wanted.n > possible && !self.regions.exist()).then_some(lowered)
    }

    /// The requested N of the keyspaces that rise from fewer than three copies. A keyspace is left out if one of its
    /// owners must first hand over its data.
    fn urgent_rises(&self) -> impl Iterator<Item = u8> + '_ {
        let is_urgent = |(id, wanted): &(&KeyspaceId, &Copies)| {
            let rises = |keyspace: &Keyspace| keyspace.n < wanted.n.min(N_DEFAULT) && self.are_up_in(keyspace.n);
            self.level >= COPIES_RULES_LEVEL && !self.regions.exist() && self.keyspaces.get(id).is_some_and(rises)
        };
        self.wanted.iter().filter(is_urgent).map(|(_, wanted)| wanted.n)
    }

    /// Whether the first `places` owners of each partition are up.
    fn are_up_in(&self, places: u8) -> bool {
        let Some(ring) = &self.ring else { return true };
        self.members.keys().all(|node| self.is_up(*node) || ring.owned_by(*node, places) == 0)
    }

    /// How many places keep their owners in a ring that prepares a rise of N: all that are in use, up to the first in
    /// which an owner is not up.
    pub(super) fn kept_places(&self) -> u8 {
        (1..=self.widest()).rfind(|places| self.are_up_in(*places)).unwrap_or(0)
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.state == MemberState::Up)
    }

    /// Whether a member has a place in the present ring that some keyspace uses.
    fn has_data(&self, node: NodeId) -> bool {
        self.ring.as_ref().is_some_and(|ring| ring.owned_by(node, self.widest()) > 0)
    }

    /// Whether the ring has `n` places, and all its owners are up.
    fn has_places(&self, n: u8) -> bool {
        n <= self.ring_width() && self.members.keys().all(|node| self.is_up(*node) || !self.owns_anything(*node))
    }

    /// Whether the next ring only fills the places behind the present owners, and leaves the balancing to a later one.
    pub(super) fn widens_first(&self) -> bool {
        self.urgent_rises().any(|n| n <= self.next_width() && !self.has_places(n))
    }

    /// Whether an N can rise in the present ring, and does so before a requested ring begins.
    pub(super) fn raises_first(&self) -> bool {
        self.urgent_rises().any(|n| self.has_places(n))
    }

    /// The new owners that must confirm the running change, because it prepares a rise of N. Once N rises, writes need
    /// them.
    pub fn awaited_new_owners(&self) -> impl Iterator<Item = NodeId> + '_ {
        let change = self.change.as_ref().filter(|change| change.copies.is_empty() && self.widens_first());
        change.into_iter().flat_map(move |change| {
            let is_new =
                move |node: NodeId| !self.has_data(node) && change.next.owned_by(node, change.next.width()) > 0;
            self.members
                .keys()
                .copied()
                .filter(move |node| self.is_up(*node) && is_new(*node) && !change.seen.contains(node))
        })
    }

    /// The keyspaces that get another N on the way to the state `then`, each with its N before and after. For the N
    /// before, a fall counts as soon as it is requested, but a rise only once it has begun.
    pub fn changes_of_n<'a>(&'a self, then: &'a Self) -> impl Iterator<Item = (KeyspaceId, u8, u8)> + 'a {
        let here = |id: KeyspaceId| Some(self.copies_wanted(id)?.n.min(self.copies(id)?.1.n));
        let both = move |id: &KeyspaceId| Some((*id, here(*id)?, then.copies_wanted(*id)?.n));
        self.keyspaces.keys().filter_map(both).filter(|(_, before, after)| before != after)
    }
}
