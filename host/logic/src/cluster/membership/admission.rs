//! Bootstraps the cluster, and admits nodes that join or restart.

use crate::cluster::names::check_name;
use crate::cluster::ring::PARTITION_BITS_MAX;
use crate::cluster::{
    ADDRESSES_MOVE_LEVEL, Addresses, Applied, BOOT_IDS_MAX, MEMBERS_MAX, Member, Refusal, SUPERSEDED_MAX, State,
};
use crate::model::id::{Epoch, Incarnation, NodeId};
use crate::port::ResolverHash;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Detects a start from an outdated data directory, such as a backup, which would bring back overwritten or deleted
/// values.
///
/// At each start, a node stores a random *boot id* in the directory. The cluster records the id when it accepts the
/// node, and expects to find it there at the next start. The directory must also be no older than the node's last
/// report to tombstone GC.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BootIds {
    /// The random id (boot id) of the last start at which this node joined or rejoined the cluster, according to the
    /// data directory.
    pub admitted: Option<u128>,
    /// The cluster epoch that the data directory recorded in the last run in which the node joined or rejoined. An
    /// outdated copy of the directory has a lower epoch.
    pub epoch: Epoch,
    /// The random ids of the node's starts since its last recorded join or rejoin, including the current start. An
    /// empty list turns off the check for an outdated data directory.
    pub since: Vec<u128>,
}

impl BootIds {
    /// Returns true if the node's data directory is up to date, and not a restored copy.
    ///
    /// Both arguments come from the cluster state:
    ///
    /// - `boot_id` is the random id that the node drew when it last joined or rejoined. The directory must contain it.
    /// - `drained` is the last epoch whose writes the node has reported as finished. A node reports that only once it
    ///   is two epochs further. So a directory with an epoch below `drained + 2` is an old copy.
    fn is_up_to_date(&self, boot_id: u128, drained: Epoch) -> bool {
        let holds = drained.0 == 0 || self.epoch.0 >= drained.0 + 2;
        self.since.is_empty() || self.since.contains(&boot_id) || self.admitted == Some(boot_id) && holds
    }
}

impl State {
    pub(in crate::cluster) fn bootstrap(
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

    pub(in crate::cluster) fn admit_node(
        &mut self,
        node: NodeId,
        mut member: Member,
        boot_ids: &BootIds,
    ) -> Result<Applied, Refusal> {
        member.check(node)?;
        let named = boot_ids.since.len();
        if named > BOOT_IDS_MAX {
            return Err(Refusal::Invalid(format!(
                "{node} reports {named} starts since it was last admitted; the limit is {BOOT_IDS_MAX}"
            )));
        }
        let drained = self.drained(node).epoch;
        let sharing = self.sharing(node, &member.addresses);
        if self.level < ADDRESSES_MOVE_LEVEL
            && let Some((other, address)) = sharing.first()
        {
            return Err(Refusal::address_taken(node, address, *other));
        }
        let moved: Vec<NodeId> = sharing.into_iter().map(|(other, _)| other).collect();
        if self.removed.contains_key(&node) {
            return Err(Refusal::Removed { node });
        }
        let forming = self.ring.is_none();
        // The old epoch log may have admitted later processes of a survivor, which this state does not know.
        let is_survivor = self.awaits_survivor(node);
        let Some(known) = self.members.get_mut(&node) else {
            if self.members.len() >= MEMBERS_MAX {
                return Err(Refusal::Invalid(format!("the cluster has {MEMBERS_MAX} nodes, which is the limit")));
            }
            // A lost entry may have given this id to another node.
            let first = Incarnation(self.generation.began.0 + 1);
            member.incarnation = first;
            self.members.insert(node, member);
            self.forget_addresses(&moved);
            self.advance_epoch();
            return Ok(Applied::Opened(first));
        };
        if known.directory != member.directory {
            return Err(Refusal::IdTaken { node });
        }
        let superseded = self.superseded.entry(node).or_default();
        if superseded.contains(&member.boot_id) {
            return Err(Refusal::Superseded { node });
        }
        member.incarnation = known.incarnation;
        if known.boot_id != member.boot_id {
            if !is_survivor && !boot_ids.is_up_to_date(known.boot_id, drained) {
                return Err(Refusal::RolledBack { node });
            }
            member.incarnation.0 += 1;
            if superseded.len() == SUPERSEDED_MAX {
                superseded.remove(0);
            }
            superseded.push(known.boot_id);
        }
        let granted = member.incarnation;
        member.state = known.state;
        if !forming {
            // Once the cluster is formed, a known member keeps its zone and weight, even if its config differs.
            // Changing them takes a `ChangeRequest`.
            member.zone = core::mem::take(&mut known.zone);
            member.weight = known.weight;
        }
        *known = member;
        self.forget_addresses(&moved);
        Ok(Applied::Opened(granted))
    }

    /// The members other than `node` that use any of `addresses`, each with the first address in common.
    #[must_use]
    pub fn sharing<'a>(&self, node: NodeId, addresses: &'a Addresses) -> Vec<(NodeId, &'a str)> {
        let others = self.members.iter().filter(|(other, _)| **other != node);
        others.filter_map(|(other, there)| Some((*other, addresses.shared_with(&there.addresses)?))).collect()
    }

    /// Clears the network addresses of the members in `moved`. Such a member reports new addresses when it rejoins.
    fn forget_addresses(&mut self, moved: &[NodeId]) {
        for node in moved {
            if let Some(member) = self.members.get_mut(node) {
                member.addresses = Addresses::default();
            }
        }
    }
}
