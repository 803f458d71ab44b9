//! Tracks the addresses at which members have actually responded. These override outdated addresses in the epoch log.

use crate::wire::Join;
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The most addresses that a node probes when it searches for the other members. Reaching a few members is enough,
/// because they report the addresses of the rest.
pub(crate) const PROBES_MAX: usize = 64;

/// The addresses at which members have actually responded. A member's address is valid until the epoch log records that
/// the member has restarted.
#[derive(Debug, Default)]
pub(crate) struct DiscoveredAddresses(Mutex<BTreeMap<NodeId, Location>>);

#[derive(Debug)]
struct Location {
    /// Identifies the member's process at the time of discovery. Once the epoch log shows another boot id, the member
    /// has restarted and the address is obsolete.
    boot_id: u128,
    address: String,
}

impl DiscoveredAddresses {
    /// Records that `node` listens at `address`, and forgets any other member that was discovered at that address.
    pub(crate) fn record(&self, state: &State, node: NodeId, address: &str) {
        let Some(member) = state.members.get(&node) else { return };
        let mut found = self.0.lock();
        found.retain(|_, location| location.address != address);
        found.insert(node, Location { boot_id: member.boot_id, address: address.to_owned() });
    }

    /// Remembers the address that a joining node advertises, if that node is already a member.
    pub(crate) fn record_join(&self, state: &State, join: &Join) {
        let is_member = |join: &Join| state.members.get(&join.node).is_some_and(|m| m.directory == join.directory);
        if join.cluster == state.log_id() && is_member(join) {
            self.record(state, join.node, &join.addresses.peer);
        }
    }

    /// The address at which a member was discovered, or else the address that the epoch log lists for that member.
    pub(crate) fn address(&self, state: &State, node: NodeId) -> Option<String> {
        let member = state.members.get(&node)?;
        let found = self.0.lock();
        let now = found.get(&node).filter(|location| location.boot_id == member.boot_id);
        let address = now.map_or(&member.addresses.peer, |location| &location.address);
        (!address.is_empty()).then(|| address.clone())
    }

    /// Returns the addresses at which members have actually responded, but only those that differ from the addresses in
    /// the epoch log.
    pub(crate) fn all(&self, state: &State) -> Vec<String> {
        let found = self.0.lock();
        let differs = |(node, location): &(&NodeId, &Location)| {
            let member = state.members.get(node);
            member.is_some_and(|m| m.boot_id == location.boot_id && m.addresses.peer != location.address)
        };
        found.iter().filter(differs).map(|(_, location)| location.address.clone()).take(PROBES_MAX).collect()
    }
}
