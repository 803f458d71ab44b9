//! The peer addresses at which members have answered. They override the addresses in the log until the log is updated.

use super::wire::Join;
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// The most addresses that one discovery round probes. In a large cluster, a few members are enough to find the others.
pub(super) const ASKED_MAX: usize = 64;

/// The peer addresses at which members were discovered. Each is valid until the log records that member's next start.
#[derive(Debug, Default)]
pub(super) struct Found(Mutex<BTreeMap<NodeId, Place>>);

#[derive(Debug)]
struct Place {
    /// The member's boot id in the log at the time of discovery. The entry with its next boot id also has its address.
    opening: u128,
    address: String,
}

impl Found {
    /// Records that `node` listens at the peer address `address`, and removes any other member's claim to that address.
    pub(super) fn note(&self, state: &State, node: NodeId, address: &str) {
        let Some(member) = state.members.get(&node) else { return };
        let mut found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        found.retain(|_, place| place.address != address);
        found.insert(node, Place { opening: member.opening, address: address.to_owned() });
    }

    /// Records the peer address in a join request, if the request is from a known member.
    pub(super) fn note_join(&self, state: &State, join: &Join) {
        let is_member = |join: &Join| state.members.get(&join.node).is_some_and(|m| m.directory == join.directory);
        if join.cluster == state.cluster && is_member(join) {
            self.note(state, join.node, &join.addresses.peer);
        }
    }

    /// The peer address of a member: the discovered one, or else the one in the log.
    pub(super) fn address(&self, state: &State, node: NodeId) -> Option<String> {
        let member = state.members.get(&node)?;
        let found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = found.get(&node).filter(|place| place.opening == member.opening);
        let address = now.map_or(&member.addresses.peer, |place| &place.address);
        (!address.is_empty()).then(|| address.clone())
    }

    /// The discovered addresses that differ from those in the log.
    pub(super) fn all(&self, state: &State) -> Vec<String> {
        let found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_news = |(node, place): &(&NodeId, &Place)| {
            let member = state.members.get(node);
            member.is_some_and(|m| m.opening == place.opening && m.addresses.peer != place.address)
        };
        found.iter().filter(is_news).map(|(_, place)| place.address.clone()).take(ASKED_MAX).collect()
    }
}
