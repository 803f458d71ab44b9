//! The cluster that a backup reads, and the options and the progress of a backup.

use crate::format::catalog::Catalog;
use bytes::Bytes;
use mks_logic::port::ResolverHash;
use mks_logic::protocol::pack::{Pack, Packed};
use std::sync::Arc;
use std::time::Duration;

/// Why a [`BackupSource`] did not answer. Each text is one line.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SourceError {
    /// The same request may work later.
    #[error("{0}")]
    Transient(String),
    /// Asking again will not help.
    #[error("{0}")]
    Fatal(String),
    /// The keyspace was dropped, or the plugin was removed.
    #[error("it no longer exists")]
    Dropped,
}

/// A cluster that can be backed up. Several calls run at a time.
pub trait BackupSource: Sync {
    fn catalog(&self) -> impl Future<Output = Result<Catalog, SourceError>> + Send;

    /// Returns the digests, or a page of the records, of one keyspace in one partition.
    fn pack(&self, pack: Pack) -> impl Future<Output = Result<Packed, SourceError>> + Send;

    /// Returns the component of an uploaded plugin.
    fn plugin(&self, hash: ResolverHash) -> impl Future<Output = Result<Bytes, SourceError>> + Send;
}

/// How far a backup is. The counters of records and bytes are those of this call.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// The name of the backup. Empty until it is chosen.
    pub name: String,
    pub partitions_done: u32,
    pub partitions: u32,
    pub records_read: u64,
    pub bytes_read: u64,
    pub objects_sent: u64,
    pub bytes_sent: u64,
    /// Why the backup waits, if it does.
    pub waiting: Option<String>,
}

/// Is called after each step of a backup. It must not block.
pub type OnProgress = Arc<dyn Fn(&Progress) + Send + Sync>;

/// The options of [`Repository::create`](crate::Repository::create).
#[derive(Clone)]
pub struct CreateOptions {
    /// Without a name, the backup is named after its time, and resumes the unfinished backup that had no name.
    pub name: Option<String>,
    /// The names of the keyspaces to back up. Empty: all.
    pub keyspaces: Vec<String>,
    /// The names of the keyspaces to leave out.
    pub except: Vec<String>,
    /// The names of the regions that are not asked. The backup says that it lacks their latest writes.
    pub without_regions: Vec<String>,
    /// The id of the backup, if it is not to be random.
    pub id: Option<u128>,
    /// How fast to read records from the cluster. Zero: no limit.
    pub bytes_per_second: u64,
    /// How long to repeat a request while the cluster or the store is unavailable. The default is 10 minutes.
    pub patience: Duration,
    /// The schedule that creates the backup.
    pub schedule: Option<String>,
    pub progress: Option<OnProgress>,
}

impl Default for CreateOptions {
    fn default() -> Self {
        Self {
            name: None,
            keyspaces: Vec::new(),
            except: Vec::new(),
            without_regions: Vec::new(),
            id: None,
            bytes_per_second: 0,
            patience: Duration::from_secs(600),
            schedule: None,
            progress: None,
        }
    }
}

impl std::fmt::Debug for CreateOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CreateOptions").field("name", &self.name).finish_non_exhaustive()
    }
}
