//! The uses of plugins that no keyspace's definition shows: as a filter, and for a rollback.
//!
//! Each set of parameters is a plugin of its own, so each change of a schema leaves one behind. The state machine
//! removes those that nothing has needed for a week. It has no clock, and counts *periods*: the entries
//! [`Entry::Advance`], which are 15 minutes apart by default.
//!
//! [`Entry::Advance`]: crate::cluster::Entry::Advance

use crate::cluster::{Applied, PLUGIN_USES_LEVEL, Refusal, State};
use crate::model::id::KeyspaceId;
use crate::port::ResolverHash;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// A plugin with parameters is removed after this many periods without a use.
const IDLE_PERIODS: u32 = 7 * 96;
/// A read needs its filter for this many periods, because a report may run only once a month.
const FILTER_PERIODS: u32 = 35 * 96;
/// A filter is in use during the period of a read, and during the next one.
const FILTER_IN_USE_PERIODS: u32 = 2;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PluginUses {
    /// For each keyspace, the plugin before its present one. The flag tells its validator from its other plugin.
    rollbacks: BTreeMap<(KeyspaceId, bool), ResolverHash>,
    /// For each filter, the periods that have ended since a read has named it.
    filters: BTreeMap<ResolverHash, u32>,
    /// For each plugin with parameters that nothing needs, the periods that have ended since.
    idle: BTreeMap<ResolverHash, u32>,
}

impl PluginUses {
    /// Whether a read or a watch has named the plugin as its filter in this period or the last one.
    #[must_use]
    pub fn is_filter_in_use(&self, plugin: ResolverHash) -> bool {
        self.filters.get(&plugin).is_some_and(|periods| *periods < FILTER_IN_USE_PERIODS)
    }

    /// Whether a member has reported a read with this filter in this period.
    #[must_use]
    pub fn is_filter_reported(&self, plugin: ResolverHash) -> bool {
        self.filters.get(&plugin) == Some(&0)
    }

    pub(super) fn renew(&mut self, plugin: ResolverHash) {
        self.idle.remove(&plugin);
    }

    pub(super) fn forget(&mut self, plugin: ResolverHash) {
        self.rollbacks.retain(|_, earlier| *earlier != plugin);
        self.filters.remove(&plugin);
        self.idle.remove(&plugin);
    }
}

impl State {
    pub(in crate::cluster) fn keep_for_rollback(&mut self, id: KeyspaceId, plugin: ResolverHash, is_validator: bool) {
        if self.level >= PLUGIN_USES_LEVEL {
            self.plugin_uses.rollbacks.insert((id, is_validator), plugin);
            self.plugin_uses.renew(plugin);
        }
    }

    pub(in crate::cluster) fn record_filter_use(&mut self, plugin: ResolverHash) -> Result<Applied, Refusal> {
        if self.level < PLUGIN_USES_LEVEL {
            return Err(Refusal::Order("some members run an earlier release, which does not track filters".into()));
        }
        self.known_plugin(plugin)?;
        self.plugin_uses.filters.insert(plugin, 0);
        Ok(Applied::Done)
    }

    /// The plugins with parameters that nothing needs now, each with the periods for which that has held.
    fn idle_plugins(&self) -> impl Iterator<Item = (ResolverHash, u32)> {
        let PluginUses { rollbacks, filters, idle } = &self.plugin_uses;
        let is_needed = move |hash: &ResolverHash| {
            filters.contains_key(hash)
                || rollbacks.iter().any(|((id, _), earlier)| earlier == hash && self.keyspaces.contains_key(id))
                || self.shadows.values().chain(self.validators.values()).any(|used| used == hash)
                || self.keyspaces.values().any(|keyspace| keyspace.resolver_hash == *hash)
        };
        let bound = self.plugins.iter().filter(|(hash, plugin)| plugin.unbound_version(**hash).is_some());
        let unneeded = bound.map(|(hash, _)| hash).filter(move |hash| !is_needed(hash));
        unneeded.map(|hash| (*hash, idle.get(hash).copied().unwrap_or(0)))
    }

    /// The plugins that the end of this period removes.
    pub(super) fn plugins_due_for_removal(&self) -> Vec<ResolverHash> {
        self.idle_plugins().filter(|(_, periods)| *periods >= IDLE_PERIODS).map(|(hash, _)| hash).collect()
    }

    pub(in crate::cluster) fn end_period_of_plugins(&mut self) {
        if self.level < PLUGIN_USES_LEVEL {
            return;
        }
        self.plugins_due_for_removal().into_iter().for_each(|hash| self.forget_plugin(hash));
        self.plugin_uses.idle = self.idle_plugins().map(|(hash, periods)| (hash, periods + 1)).collect();
        self.plugin_uses.rollbacks.retain(|(id, _), _| self.keyspaces.contains_key(id));
        self.plugin_uses.filters.retain(|_, periods| {
            *periods += 1;
            *periods < FILTER_PERIODS
        });
    }
}
