//! The cluster that a backup reads, and the options and the progress of a backup.

use crate::format::catalog::Catalog;
use bytes::Bytes;
use mks_logic::model::id::Epoch;
use mks_logic::port::ResolverHash;
use mks_logic::protocol::pack::{Pack, Packed};
use std::ops::Range;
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

/// What a backup does with its snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotCall {
    /// Opens one that begins now.
    Begin,
    /// Renews the open one, or else opens one.
    Join,
    Close,
}

/// A cluster that can be backed up. Several calls run at a time.
pub trait BackupSource: Sync {
    fn catalog(&self) -> impl Future<Output = Result<Catalog, SourceError>> + Send;

    /// Opens, renews or closes the snapshot of the backup with this id. Returns its epoch, or zero after closing it.
    fn snapshot(&self, backup: u128, call: SnapshotCall) -> impl Future<Output = Result<Epoch, SourceError>> + Send;

    /// Returns the digests, or a page of the records, of one keyspace in one partition.
    fn pack(&self, pack: Pack) -> impl Future<Output = Result<Packed, SourceError>> + Send;

    /// Returns the component of an uploaded plugin.
    fn plugin(&self, hash: ResolverHash) -> impl Future<Output = Result<Bytes, SourceError>> + Send;
}

/// One of several parts of a backup or a restore, which different processes make.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Segment {
    /// From 1 to `count`.
    number: u16,
    count: u16,
}

impl Segment {
    /// The positions of this segment among `total` things. Segments follow in the order of their numbers.
    #[must_use]
    pub fn share_of(self, total: u64) -> Range<u64> {
        let end_of = |number: u16| (total * u64::from(number)).div_ceil(self.count.into());
        end_of(self.number - 1)..end_of(self.number)
    }

    #[must_use]
    pub const fn is_first(self) -> bool {
        self.number == 1
    }

    #[must_use]
    pub const fn is_last(self) -> bool {
        self.number == self.count
    }
}

impl std::str::FromStr for Segment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(number, count): (&str, &str)| Some((number.trim().parse().ok()?, count.trim().parse().ok()?));
        match text.split_once('/').and_then(parse) {
            Some((number, count)) if (1..=count).contains(&number) => Ok(Self { number, count }),
            _ => Err("give the number of this segment and the number of all, such as 2/3. The first one is 1"),
        }
    }
}

impl std::fmt::Display for Segment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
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
