//! The peer addresses at which members have answered. They override the addresses in the log until the log is updated.

use super::wire::Join;
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// Addresses that are asked in one round: in a large cluster, a few members are enough to find the others.
pub(super) const ASKED_MAX: usize = 64;

/// Where members were found, until the log says so.
#[derive(Debug, Default)]
pub(super) struct Found(Mutex<BTreeMap<NodeId, Place>>);

#[derive(Debug)]
struct Place {
    /// The opening of the member in the log at that time. With the next one, the log knows its address.
    opening: u128,
    address: String,
}

impl Found {
    /// A member listens at this address for other nodes, and no other one does.
    pub(super) fn note(&self, state: &State, node: NodeId, address: &str) {
        let Some(member) = state.members.get(&node) else { return };
        let mut found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        found.retain(|_, place| place.address != address);
        found.insert(node, Place { opening: member.opening, address: address.to_owned() });
    }

    /// A process asks to be let in, and says where it listens.
    pub(super) fn note_join(&self, state: &State, join: &Join) {
        let is_member = |join: &Join| state.members.get(&join.node).is_some_and(|m| m.directory == join.directory);
        if join.cluster == state.cluster && is_member(join) {
            self.note(state, join.node, &join.addresses.peer);
        }
    }

    /// Where a member listens for other nodes: as it was found, or else as the log says.
    pub(super) fn address(&self, state: &State, node: NodeId) -> Option<String> {
        let member = state.members.get(&node)?;
        let found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = found.get(&node).filter(|place| place.opening == member.opening);
        let address = now.map_or(&member.addresses.peer, |place| &place.address);
        (!address.is_empty()).then(|| address.clone())
    }

    /// Where members were found that the log has elsewhere.
    pub(super) fn all(&self, state: &State) -> Vec<String> {
        let found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_news = |(node, place): &(&NodeId, &Place)| {
            let member = state.members.get(node);
            member.is_some_and(|m| m.opening == place.opening && m.addresses.peer != place.address)
        };
        found.iter().filter(is_news).map(|(_, place)| place.address.clone()).take(ASKED_MAX).collect()
    }
}
