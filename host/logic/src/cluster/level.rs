//! The cluster's feature level, which gates new formats during a rolling upgrade.
//!
//! A release may add log entries, rules or stored formats that older releases don't understand. Each such feature
//! requires a minimum level. The cluster's level rises only when every member supports the new level. The level never
//! decreases.

use super::{Applied, Entry, Member, MemberState, Refusal, State};
use crate::model::id::NodeId;
use alloc::collections::BTreeMap;
use alloc::format;

/// The highest feature level that this release supports. docs/design/membership.md explains how levels gate new
/// formats.
pub const LEVEL: u32 = 9;

/// The lowest level at which a node serves: that of the last release. Below it, a node only follows the epoch log
/// until all members are upgraded. The lower levels matter only to the state machine, which replays old entries.
pub const SERVING_LEVEL: u32 = 8;

/// From this feature level on, the epoch log has a [`super::CopiesRule`] for each new keyspace.
pub const COPIES_RULES_LEVEL: u32 = 9;

/// From this feature level on, nodes answer `Peer.Repair`, which a change of resolver needs.
pub const PEER_REPAIR_LEVEL: u32 = 9;

/// From this feature level on, the epoch log has an [`super::access::AccessHistory`].
pub const ACCESS_HISTORY_LEVEL: u32 = 9;

/// From this feature level on, nodes honour a data type's declaration that its keyspaces must be linearizable.
pub const ORDER_LEVEL: u32 = 9;

/// From this feature level on, the search for a receipt names its epoch, and owners that know a later ring refuse it.
pub const DEDUP_EPOCH_LEVEL: u32 = 9;

/// From this feature level on, a write in a plain keyspace takes effect at most once, and nodes answer claims.
pub const FENCE_LEVEL: u32 = 9;

/// From this feature level on, the death of any member resets the watchers, and so does another resolver.
pub const WATCH_RESET_LEVEL: u32 = 9;

/// From this feature level on, scrub may record a loss, and a loss from damaged stores begins a new epoch.
pub const LOST_RECORDS_LEVEL: u32 = 9;
/// From this feature level on, a survivor tells a recovery what its rebuilt store lacks.
pub const SURVIVOR_REBUILD_LEVEL: u32 = 9;

/// From this feature level on, the cluster learns of deleted backups, and its history shows backups.
pub const BACKUP_EVENTS_LEVEL: u32 = 9;

/// From this feature level on, a user can end a login.
pub const LOGOUT_LEVEL: u32 = 9;

/// From this feature level on, a client may put the state of a data type on the condition that its key is absent.
pub const FILL_LEVEL: u32 = 9;

/// From this feature level on, deletes, expiry and imports of data types spare later operations, and states may keep
/// removals.
pub const REMOVALS_LEVEL: u32 = 9;

/// From this feature level on, a coordinator tells the owners when it no longer needs their answers to a read.
pub const CANCEL_LEVEL: u32 = 9;

/// From this feature level on, clients can run transactions, and backups read snapshots.
pub const TRANSACTION_LEVEL: u32 = 9;

/// From this feature level on, keyspaces of data types may have documents and validators.
pub const DOCUMENTS_LEVEL: u32 = 8;

/// From this feature level on, the epoch log has a [`super::Generation`]. A recovery raises the cluster to it.
pub const RECOVERY_LEVEL: u32 = 8;

/// From this feature level on, the epoch log has [`super::BackupMakers`].
pub const BACKUP_MAKERS_LEVEL: u32 = 8;

/// From this feature level on, the epoch log has [`super::Losses`].
pub const LOSSES_LEVEL: u32 = 8;

/// From this feature level on, expired API tokens give way at a limit.
pub const TOKEN_EVICTION_LEVEL: u32 = 8;

/// From this feature level on, a partition returns to its old owners if a new one dies before the move ends, or if an
/// operator takes a change of N, R or W back.
pub const REVERT_LEVEL: u32 = 8;

/// From this feature level on, a member may rebuild a damaged store.
pub const REBUILD_LEVEL: u32 = 8;

/// From this feature level on, the deletes of a keyspace may erase, whatever its resolver is.
pub const ERASE_LEVEL: u32 = 8;

/// From this feature level on, the epoch log has [`super::PluginUses`], and removes unused plugins with parameters.
pub const PLUGIN_USES_LEVEL: u32 = 8;

/// From this feature level on, the cluster may have regions.
pub const REGIONS_LEVEL: u32 = 7;

/// From this feature level on, plugins may have parameters, and the cluster may have a plugin for each keyspace.
pub const PARAMETERS_LEVEL: u32 = 7;

/// From this feature level on, keyspaces may have validators, and reads may have filters.
pub const INSPECTOR_LEVEL: u32 = 7;

/// From this feature level on, the epoch log has [`super::BackupDetails`].
pub const BACKUP_DETAILS_LEVEL: u32 = 7;

/// From this feature level on, the cluster can take, schedule and restore backups.
pub const BACKUP_LEVEL: u32 = 6;

/// From this feature level on, users can change their own password and API tokens without the right `users`.
pub const OWN_ACCOUNT_LEVEL: u32 = 6;

/// From this feature level on, the cluster can have linearizable keyspaces, whose writes may have conditions.
pub const LINEARIZABLE_LEVEL: u32 = 5;

/// The feature level (cluster-wide compatibility version) that enables the following:
///
/// - GC purges expired values.
/// - GC purges tombstones in more keyspaces than just the last-write-wins ones.
/// - Clients can delete or replace a CRDT value, or give it a TTL.
pub const PURGE_LEVEL: u32 = 4;

/// From this feature level on, the name of a dropped keyspace stays reserved until every member has applied the drop.
pub const HELD_NAMES_LEVEL: u32 = 3;

/// From this feature level on, the cluster can have users. Peers also prove that they know the shared cluster key, by
/// challenge and response.
pub const ACCESS_LEVEL: u32 = 2;

/// From this feature level on, a starting node may take over another member's network address, if that member no longer
/// answers there.
pub const ADDRESSES_MOVE_LEVEL: u32 = 1;

/// From this feature level on, keyspaces can be dropped.
pub const DROP_LEVEL: u32 = 1;

impl State {
    /// Whether the cluster has the data of an earlier release, and serves only once its level has risen.
    #[must_use]
    pub const fn awaits_upgrade(&self) -> bool {
        self.ring.is_some() && self.level < SERVING_LEVEL
    }

    /// The members that were not declared dead. All of them must support a feature level before the cluster uses it.
    fn living_members(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        let living = self.members.iter().filter(|(_, member)| member.state != MemberState::Dead);
        living.map(|(node, member)| (*node, member))
    }

    /// The log entry with which the leader raises the cluster's feature level, if all members support a higher level.
    ///
    /// `supports` takes a member's node id and boot id. It returns the member's highest supported level, or `None` if
    /// the member did not answer.
    #[must_use]
    pub fn level_entry(&self, supports: impl Fn(NodeId, u128) -> Option<u32>) -> Option<Entry> {
        if self.cluster == 0 {
            return None;
        }
        let level = self.living_members().map(|(node, member)| supports(node, member.boot_id)).min()??;
        let members = self.living_members().map(|(node, member)| (node, member.boot_id)).collect();
        (level > self.level).then_some(Entry::Level { level, members })
    }

    pub(super) fn raise_level(&mut self, level: u32, polled: &BTreeMap<NodeId, u128>) -> Result<Applied, Refusal> {
        if level <= self.level {
            return Err(Refusal::Order(format!("the cluster is already at level {}", self.level)));
        }
        if let Some((node, _)) = self.living_members().find(|(node, member)| polled.get(node) != Some(&member.boot_id))
        {
            return Err(Refusal::Order(format!(
                "{node} has started or joined since the members reported their releases; ask them again"
            )));
        }
        self.level = level;
        Ok(Applied::Done)
    }
}
