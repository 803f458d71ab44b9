//! The peer addresses at which members have answered. They override the addresses in the log until the log is updated.

use super::wire::Join;
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// The most addresses that one discovery round probes. In a large cluster, a few members are enough to find the others.
pub(super) const PROBES_MAX: usize = 64;

/// The peer addresses at which members were discovered. Each is valid until the log records that member's next start.
#[derive(Debug, Default)]
pub(super) struct Discovered(Mutex<BTreeMap<NodeId, Location>>);

#[derive(Debug)]
struct Location {
    /// The member's boot id in the log at the time of discovery. The entry with its next boot id also has its address.
    boot_id: u128,
    address: String,
}

impl Discovered {
    /// Records that `node` listens at the peer address `address`, and removes any other member's claim to that address.
    pub(super) fn record(&self, state: &State, node: NodeId, address: &str) {
        let Some(member) = state.members.get(&node) else { return };
        let mut found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        found.retain(|_, location| location.address != address);
        found.insert(node, Location { boot_id: member.boot_id, address: address.to_owned() });
    }

    /// Records the peer address in a join request, if the request is from a known member.
    pub(super) fn record_join(&self, state: &State, join: &Join) {
        let is_member = |join: &Join| state.members.get(&join.node).is_some_and(|m| m.directory == join.directory);
        if join.cluster == state.cluster && is_member(join) {
            self.record(state, join.node, &join.addresses.peer);
        }
    }

    /// The peer address of a member: the discovered one, or else the one in the log.
    pub(super) fn address(&self, state: &State, node: NodeId) -> Option<String> {
        let member = state.members.get(&node)?;
        let found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = found.get(&node).filter(|location| location.boot_id == member.boot_id);
        let address = now.map_or(&member.addresses.peer, |location| &location.address);
        (!address.is_empty()).then(|| address.clone())
    }

    /// The discovered addresses that differ from those in the log.
    pub(super) fn all(&self, state: &State) -> Vec<String> {
        let found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let differs = |(node, location): &(&NodeId, &Location)| {
            let member = state.members.get(node);
            member.is_some_and(|m| m.boot_id == location.boot_id && m.addresses.peer != location.address)
        };
        found.iter().filter(differs).map(|(_, location)| location.address.clone()).take(PROBES_MAX).collect()
    }
}
