//! Remembers the settings of keyspaces for a short time.

use mks_proto::v1::{KeyspaceDefinition, KeyspaceResponse};
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A keyspace can be dropped and created with other settings, so a list holds only for this time.
const VALID_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Definitions(RwLock<Option<Listing>>);

#[derive(Debug)]
struct Listing {
    received: Instant,
    /// `None` if the client may not list keyspaces.
    by_name: Option<HashMap<String, Arc<KeyspaceDefinition>>>,
}

/// What a recent list says about a keyspace.
#[derive(Debug)]
pub(crate) enum Recent {
    Listed(Arc<KeyspaceDefinition>),
    Denied,
}

impl Definitions {
    pub(crate) fn recent(&self, name: &str) -> Option<Recent> {
        match &self.0.read().as_ref().filter(|listing| listing.received.elapsed() < VALID_FOR)?.by_name {
            Some(by_name) => by_name.get(name).cloned().map(Recent::Listed),
            None => Some(Recent::Denied),
        }
    }

    /// Keeps a list of all keyspaces. `None` notes that it was denied.
    pub(crate) fn keep(&self, list: Option<&[KeyspaceResponse]>) {
        let entry = |listed: &KeyspaceResponse| listed.keyspace.clone().map(|one| (one.name.clone(), Arc::new(one)));
        let by_name = list.map(|list| list.iter().filter_map(entry).collect());
        *self.0.write() = Some(Listing { received: Instant::now(), by_name });
    }

    pub(crate) fn forget(&self) {
        *self.0.write() = None;
    }
}
