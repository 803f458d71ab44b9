//! Tells the epoch log which filters are in use, and which keyspaces need a corrected built-in data type.

use super::Reconciler;
use crate::registry::built_in;
use mks_logic::cluster::{Copies, Entry, Keyspace, State};
use mks_logic::port::{ResolverHash, Role};
use std::time::Duration;
use tokio::time::Instant;

/// How long a node keeps a data type after its keyspaces have got the corrected one. No request runs longer.
const REPLACED_TYPE_KEPT: Duration = Duration::from_secs(120);

impl Reconciler {
    /// Reports each filter once in a period of the epoch log.
    pub(super) async fn report_filters(&mut self, state: &State) {
        let used: Vec<ResolverHash> = self.plugins.filters.lock().iter().copied().collect();
        for plugin in used {
            let is_tracked = state.plugins.contains_key(&plugin);
            if !is_tracked || state.plugin_uses.is_filter_reported(plugin) {
                self.plugins.filters.lock().remove(&plugin);
            } else if self.is_due(plugin) && !self.propose(Entry::FilterUsed { plugin }).await {
                self.back_off(plugin);
            }
        }
    }

    /// The built-in data types of other builds, which stay loaded for a while after their last use.
    pub(super) fn types_to_keep(&mut self, state: &State) -> Vec<ResolverHash> {
        let now = Instant::now();
        let is_foreign = |hash: &ResolverHash| self.plugins.builtins().component(*hash).is_none();
        let used = built_in(state).into_iter().filter(|(hash, keyspace)| keyspace.typed() && is_foreign(hash));
        self.replaced_types.extend(used.map(|(hash, _)| (hash, now + REPLACED_TYPE_KEPT)));
        self.replaced_types.retain(|_, until| now < *until);
        self.replaced_types.keys().copied().collect()
    }

    /// A keyspace keeps the build of its built-in data type. Those of earlier releases lack trimming, removals and
    /// puts, and `json` could mix two replacements, or take a JSON Patch for a document. So once all members run this
    /// release, such a keyspace gets this node's build, which reads the same states. A keyspace whose type has
    /// documents gets that role then. Every member proposes that, and the first proposal takes effect.
    pub(super) async fn correct_types(&mut self, state: &State) {
        for (id, keyspace) in &state.keyspaces {
            let hash = keyspace.resolver_hash;
            if !keyspace.typed() || !self.plugins.is_ready(hash) || !self.is_due(hash) {
                continue;
            }
            let is_current = state.plugins.contains_key(&hash) || self.current_types.contains(&(hash, state.level));
            let correction = if is_current { None } else { self.correction(keyspace, state.level).await };
            if !is_current && correction.is_none() {
                self.current_types.insert((hash, state.level));
            }
            let resolver_hash = correction.unwrap_or(hash);
            let role = match keyspace.role {
                Role::DataType => self.plugins.role_of_type(resolver_hash),
                role => role,
            };
            if (resolver_hash, role) == (hash, keyspace.role) {
                continue;
            }
            let Copies { n, r, w } = state.copies_wanted(*id).unwrap_or(keyspace.copies());
            let keyspace = Keyspace { n, r, w, resolver_hash, role, ..keyspace.clone() };
            if !self.propose(Entry::AlterPlanned { keyspace, seen: state.epoch }).await {
                self.back_off(hash);
            }
            return;
        }
    }

    async fn correction(&self, keyspace: &Keyspace, level: u32) -> Option<ResolverHash> {
        let keyspace = keyspace.clone();
        self.on_disk(move |plugins| plugins.correction(&keyspace, level)).await
    }
}
