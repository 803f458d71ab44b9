//! Tries another version of a data type on stored values, before a keyspace gets it.

use super::shelf::Plugins;
use mks_logic::model::id::{Key, KeyspaceId, PartitionId};
use mks_logic::model::record::Record;
use mks_logic::port::{DataTypes as _, ResolverHash, Store, TypeError};
use mks_logic::replica::seek::sample;
use std::time::{Duration, Instant};

/// Values that are tried, ...
const VALUES_MAX: usize = 200;
/// ... places where they are looked for, ...
const LOOKS_MAX: usize = 50_000;
/// ... and the time that this may take: an operator waits.
const TIME_MAX: Duration = Duration::from_secs(5);

/// A stored value that the code can't read.
#[derive(Debug)]
pub struct Unreadable {
    /// Its key.
    pub key: Key,
    /// What the data type says.
    pub reason: String,
}

impl Plugins {
    /// Reads some stored values of a keyspace with another data type. Returns how many it has read. It blocks.
    ///
    /// # Errors
    /// The first value that it can't read.
    pub fn try_on_states(
        &self,
        store: &dyn Store,
        keyspace: KeyspaceId,
        data_type: ResolverHash,
    ) -> Result<usize, Unreadable> {
        let until = Instant::now() + TIME_MAX;
        // If the store can't read, the node has other trouble, and says so elsewhere.
        let records = sample(store, keyspace, PartitionId(0), (VALUES_MAX, LOOKS_MAX)).unwrap_or_default();
        let mut tried = 0;
        for (key, record) in records.into_iter().take_while(|_| Instant::now() < until) {
            let versions = Record::decode(&record).map(Record::into_versions).unwrap_or_default();
            let states: Vec<_> = versions.into_iter().filter_map(|version| version.value).collect();
            if states.is_empty() {
                continue;
            }
            match self.sandbox().view(data_type, &states, &"".into()) {
                Ok(_) => tried += 1,
                // The node is busy, or lacks the code: neither is the fault of the value.
                Err(TypeError::NoRoom(_) | TypeError::Unknown(_) | TypeError::Quarantined(_)) => break,
                Err(TypeError::Failed(reason) | TypeError::Refused(reason)) => return Err(Unreadable { key, reason }),
            }
        }
        Ok(tried)
    }
}
