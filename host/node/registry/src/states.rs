//! Checks that a new version of a CRDT plugin can read a keyspace's stored values, before the keyspace switches to that
//! version.

use super::registry::Plugins;
use mks_logic::model::id::{Key, KeyspaceId, PartitionId};
use mks_logic::model::record::Record;
use mks_logic::port::{DataTypes as _, ResolverHash, Store, TypeError};
use mks_logic::replica::seek::sample;
use std::time::{Duration, Instant};

/// The most stored values that are sampled to check that a CRDT plugin can read a keyspace.
const VALUES_MAX: usize = 200;
/// The most store lookups that the node makes to collect sample values from a keyspace.
const LOOKUPS_MAX: usize = 50_000;
/// The time limit for checking that a CRDT plugin can read a keyspace's stored values. An operator is waiting for the
/// result.
const TIME_MAX: Duration = Duration::from_secs(5);

/// A stored value that the data type can't read.
#[derive(Debug)]
pub struct Unreadable {
    pub key: Key,
    /// The error message that the CRDT plugin gave when it failed to read the stored value.
    pub reason: String,
}

impl Plugins {
    /// Checks that the CRDT plugin `data_type` can read a sample of a keyspace's stored values, and returns how many it
    /// read. Blocks the calling thread.
    ///
    /// # Errors
    /// Reports the first value that the plugin can't read.
    pub fn try_on_states(
        &self,
        store: &dyn Store,
        keyspace: KeyspaceId,
        data_type: ResolverHash,
    ) -> Result<usize, Unreadable> {
        let until = Instant::now() + TIME_MAX;
        // A read error of the store is ignored here, because the node reports it elsewhere.
        let records = sample(store, keyspace, PartitionId(0), (VALUES_MAX, LOOKUPS_MAX)).unwrap_or_default();
        let mut tried = 0;
        for (key, record) in records.into_iter().take_while(|_| Instant::now() < until) {
            let versions = Record::decode(&record).map(Record::into_versions).unwrap_or_default();
            let states: Vec<_> = versions.into_iter().filter_map(|version| version.value).collect();
            if states.is_empty() {
                continue;
            }
            match self.sandbox().view(data_type, &states, &"".into()) {
                Ok(_) => tried += 1,
                // These errors mean that the node is busy or can't run the plugin, not that the stored value is
                // unreadable. Skip the remaining sampled values.
                Err(TypeError::NoSpace(_) | TypeError::Unknown(_) | TypeError::Quarantined(_)) => break,
                Err(TypeError::Failed(reason) | TypeError::Refused(reason)) => return Err(Unreadable { key, reason }),
                // A query runs no validator.
                Err(TypeError::Invalid(_) | TypeError::Validator(_)) => {}
            }
        }
        Ok(tried)
    }
}
