//! Explains why the tombstones of a keyspace are not purged.

use mks_logic::cluster::{PurgeRule, State};
use mks_logic::model::id::KeyspaceId;
use mks_logic::port::ResolverHash;
use mks_logic::replica::purge::yields_to_later_writes;
use mks_registry::Plugins;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

const MERGES_AT_WRITE: &str = "its resolver merges at write, so a tombstone may affect the result of any later write";
const TOMBSTONE_WINS: &str = "its resolver can let a tombstone win over a later write, so a purge would change results";
const QUARANTINED: &str = "its resolver is in quarantine";

/// Caches one test result per resolver: whether a write always wins over an older tombstone. See
/// [`yields_to_later_writes`].
#[derive(Debug, Default)]
pub struct ResolverProbes(Mutex<BTreeMap<ResolverHash, bool>>);

impl ResolverProbes {
    /// Returns why a keyspace's tombstones are not purged. `None` if they are purged, or if this node can't run the
    /// keyspace's resolver.
    pub async fn why_kept(&self, plugins: &Arc<Plugins>, state: &State, id: KeyspaceId) -> Option<&'static str> {
        let rule = state.keyspaces.get(&id)?.purge_rule();
        if let PurgeRule::IfResolverYields(resolver) = rule {
            self.probe(plugins, resolver).await;
        }
        self.known_reason(rule)
    }

    /// Returns why a keyspace's tombstones can't be purged, or `None` if they can.
    ///
    /// For example, the resolver may let a tombstone win over a later write. This function only looks up earlier tests
    /// for that, and treats an untested resolver as safe.
    pub(crate) fn known_reason(&self, rule: PurgeRule) -> Option<&'static str> {
        match rule {
            PurgeRule::Never => Some(MERGES_AT_WRITE),
            PurgeRule::IfResolverYields(ResolverHash::NONE) => Some(QUARANTINED),
            PurgeRule::IfResolverYields(resolver) if self.0.lock().get(&resolver) == Some(&false) => {
                Some(TOMBSTONE_WINS)
            }
            PurgeRule::Latest | PurgeRule::Erased | PurgeRule::Causal | PurgeRule::IfResolverYields(_) => None,
        }
    }

    async fn probe(&self, plugins: &Arc<Plugins>, resolver: ResolverHash) {
        if self.0.lock().contains_key(&resolver) {
            return;
        }
        let plugins = Arc::clone(plugins);
        let probe = move || yields_to_later_writes(plugins.shadows().runner(), resolver);
        if let Ok(Some(yields)) = tokio::task::spawn_blocking(probe).await {
            self.0.lock().insert(resolver, yields);
        }
    }
}
