//! The cluster's level: what the releases of all members support.
//!
//! A release may know entries, rules for applying them, and stored forms that an older release can't read. They start
//! only when every member supports them. The level says so: a number in the epoch log that only rises.

use super::{Applied, Entry, Member, Refusal, Standing, State};
use crate::model::id::NodeId;
use alloc::collections::BTreeMap;
use alloc::format;

/// The highest level that this release supports. docs/design/membership.md says how a change of a format uses it.
///
/// - 0: the first release.
/// - 1: a state is stored with its level in front; [`ADDRESSES_MOVE_LEVEL`]; [`DROP_LEVEL`]; [`PAUSE_LEVEL`];
///   [`QUERIES_LEVEL`].
/// - 2: [`ACCESS_LEVEL`].
/// - 3: [`HELD_NAMES_LEVEL`].
pub const LEVEL: u32 = 3;

/// From this level on, the name of a dropped keyspace is held until every member has applied the drop.
pub const HELD_NAMES_LEVEL: u32 = 3;

/// From this level on, the cluster can have users, and peers must prove the cluster key by challenge and response.
pub const ACCESS_LEVEL: u32 = 2;

/// From this level on, a process that opens its data directory gets the addresses that it names, and a member that had
/// one of them in the log has none until it comes back. The leader makes sure that it is not there any longer.
pub const ADDRESSES_MOVE_LEVEL: u32 = 1;

/// From this level on, keyspaces can be dropped.
pub const DROP_LEVEL: u32 = 1;

/// From this level on, a plugin that failed too often runs again by itself, once.
pub const PAUSE_LEVEL: u32 = 1;

/// From this level on, a node serves pages ([`crate::protocol::page`]), watches and session tokens for other nodes.
pub const QUERIES_LEVEL: u32 = 1;

impl State {
    /// Members that were not declared dead: the level waits for them.
    fn living(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        let living = self.members.iter().filter(|(_, member)| member.standing != Standing::Dead);
        living.map(|(node, member)| (*node, member))
    }

    /// The entry that raises the level, if all members support a higher one. The leader proposes it.
    ///
    /// `supports` returns the highest level that a process supports, given its node and its opening, or `None` if that
    /// process did not answer.
    #[must_use]
    pub fn level_entry(&self, supports: impl Fn(NodeId, u128) -> Option<u32>) -> Option<Entry> {
        // A release that is too old for the level could not join the cluster that it is expected in.
        if self.cluster == 0 || self.forming().is_some_and(|(joined, expected)| joined < expected) {
            return None;
        }
        let level = self.living().map(|(node, member)| supports(node, member.opening)).min()??;
        let members = self.living().map(|(node, member)| (node, member.opening)).collect();
        (level > self.level).then_some(Entry::Level { level, members })
    }

    pub(super) fn raise_level(&mut self, level: u32, asked: &BTreeMap<NodeId, u128>) -> Result<Applied, Refusal> {
        if level <= self.level {
            return Err(Refusal::Order(format!("the cluster is already at level {}", self.level)));
        }
        if let Some((node, _)) = self.living().find(|(node, member)| asked.get(node) != Some(&member.opening)) {
            return Err(Refusal::Order(format!(
                "{node} has started or joined since the members reported their releases; ask them again"
            )));
        }
        self.level = level;
        Ok(Applied::Done)
    }
}
