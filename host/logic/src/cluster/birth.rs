//! How a cluster is born, and how nodes join its roster or come back to it.

use super::names::check_name;
use super::{
    ADDRESSES_MOVE_LEVEL, Addresses, Applied, MEMBERS_MAX, Member, OPENINGS_MAX, Refusal, SUPERSEDED_MAX, State,
};
use crate::cluster::ring::PARTITION_BITS_MAX;
use crate::model::id::{Epoch, Incarnation, NodeId};
use crate::port::ResolverHash;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// What a data directory knows of the processes that opened it.
///
/// The log lets a process in only if its directory knows of the one that was let in before, and holds what that one has
/// said: an old copy does not, and would bring back what was overwritten and deleted since.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Openings {
    /// The last one of which it knows that it was let in.
    pub let_in: Option<u128>,
    /// The epoch that the directory held when the next one began.
    pub epoch: Epoch,
    /// All since, up to the one that asks. Empty: it does not say.
    pub since: Vec<u128>,
}

impl Openings {
    /// Whether it is the directory of the opening that was let in last, which has `drained` that epoch. That is said
    /// only when an epoch two later is on the disk.
    fn follow(&self, opening: u128, drained: Epoch) -> bool {
        let holds = drained.0 == 0 || self.epoch.0 >= drained.0 + 2;
        self.since.is_empty() || self.since.contains(&opening) || self.let_in == Some(opening) && holds
    }
}

impl State {
    pub(super) fn found(
        &mut self,
        cluster: u128,
        partition_bits: u8,
        expect: u32,
        resolver: &str,
        resolver_hash: ResolverHash,
    ) -> Result<Applied, Refusal> {
        if self.cluster != 0 {
            return Err(Refusal::Order(format!("the cluster {:032x} exists already", self.cluster)));
        }
        if cluster == 0 {
            return Err(Refusal::Invalid("the id of a cluster can't be zero".to_string()));
        }
        if partition_bits == 0 || partition_bits > PARTITION_BITS_MAX {
            return Err(Refusal::Invalid(format!(
                "a cluster has 2^1 to 2^{PARTITION_BITS_MAX} partitions, not 2^{partition_bits}"
            )));
        }
        if expect == 0 || expect as usize > MEMBERS_MAX {
            return Err(Refusal::Invalid(format!("a cluster starts with 1 to {MEMBERS_MAX} nodes, not {expect}")));
        }
        check_name("resolver", resolver)?;
        *self = Self {
            cluster,
            epoch: Epoch(1),
            partition_bits,
            expect,
            keyspace_next: 1,
            default_resolver: resolver.to_string(),
            default_resolver_hash: Some(resolver_hash),
            ..Self::default()
        };
        Ok(Applied::Done)
    }

    pub(super) fn open(&mut self, node: NodeId, mut member: Member, openings: &Openings) -> Result<Applied, Refusal> {
        member.check(node)?;
        let named = openings.since.len();
        if named > OPENINGS_MAX {
            return Err(Refusal::Invalid(format!(
                "{node} reports {named} starts since it was last admitted; the limit is {OPENINGS_MAX}"
            )));
        }
        let drained = self.drained(node).epoch;
        let sharing = self.sharing(node, &member.addresses);
        if let Some((other, address)) = sharing.first().filter(|_| self.level < ADDRESSES_MOVE_LEVEL) {
            return Err(Refusal::address_taken(node, address, *other));
        }
        let moved: Vec<NodeId> = sharing.into_iter().map(|(other, _)| other).collect();
        if self.removed.contains_key(&node) {
            return Err(Refusal::Removed { node });
        }
        let forming = self.ring.is_none();
        let Some(known) = self.members.get_mut(&node) else {
            if self.members.len() >= MEMBERS_MAX {
                return Err(Refusal::Invalid(format!("the cluster has {MEMBERS_MAX} nodes, which is the limit")));
            }
            member.incarnation = Incarnation(1);
            self.members.insert(node, member);
            self.forget_addresses(&moved);
            self.advance();
            return Ok(Applied::Opened(Incarnation(1)));
        };
        if known.directory != member.directory {
            return Err(Refusal::IdTaken { node });
        }
        let superseded = self.superseded.entry(node).or_default();
        if superseded.contains(&member.opening) {
            return Err(Refusal::Superseded { node });
        }
        member.incarnation = known.incarnation;
        if known.opening != member.opening {
            if !openings.follow(known.opening, drained) {
                return Err(Refusal::RolledBack { node });
            }
            member.incarnation.0 += 1;
            if superseded.len() == SUPERSEDED_MAX {
                superseded.remove(0);
            }
            superseded.push(known.opening);
        }
        let granted = member.incarnation;
        member.standing = known.standing;
        if !forming {
            // What the cluster agreed on is changed by a wish, not by one node's config.
            (member.zone, member.weight) = (core::mem::take(&mut known.zone), known.weight);
        }
        *known = member;
        self.forget_addresses(&moved);
        Ok(Applied::Opened(granted))
    }

    /// Other members that have one of these addresses, each with the first one.
    #[must_use]
    pub fn sharing<'a>(&self, node: NodeId, addresses: &'a Addresses) -> Vec<(NodeId, &'a str)> {
        let others = self.members.iter().filter(|(other, _)| **other != node);
        others.filter_map(|(other, there)| Some((*other, addresses.shared_with(&there.addresses)?))).collect()
    }

    /// Where these members listen is not known until they come back.
    fn forget_addresses(&mut self, moved: &[NodeId]) {
        for node in moved {
            if let Some(member) = self.members.get_mut(node) {
                member.addresses = Addresses::default();
            }
        }
    }
}
