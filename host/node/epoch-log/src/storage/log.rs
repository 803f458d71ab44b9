//! Implements openraft's log storage: the entries, the vote and the commit index.

use super::vote_file::{Acknowledged, VoteFile};
use super::{Failure, LogId, RaftEntry, TypeConfig, Vote, blocking, failure};
use crate::codec::{decode, encode};
use bytes::Bytes;
use mks_logic::port::{Change, Durability, Store, StoreError, Table};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{ErrorSubject, ErrorVerb, LogState, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use std::fmt::Debug;
use std::ops::{Bound, ControlFlow, RangeBounds};
use std::sync::Arc;

const VOTE: &[u8] = b"v";
const COMMITTED: &[u8] = b"c";
const PURGED: &[u8] = b"p";
/// The first byte of the store key of every Raft log entry. The entry's big-endian index follows, so that entries sort
/// by index.
const ENTRY: u8 = b'e';

/// One AppendEntries message carries at most this many entries, so that it stays small.
const ENTRIES_PER_READ_MAX: u64 = 64;
/// The size at which a Raft AppendEntries message is full. This size stays well below the receiver's message limit.
const BYTES_PER_READ_MAX: usize = 1 << 20;

/// Raft's log and vote in [`Table::Log`]. Cheap to clone; clones share the store.
#[derive(Clone)]
pub struct LogStore {
    store: Arc<dyn Store>,
    ends: Arc<Mutex<LogBounds>>,
    vote_file: Arc<VoteFile>,
}

/// The ids of two Raft log entries: the last purged entry and the newest entry. The ids are cached, because finding the
/// newest entry takes a scan of the log.
#[derive(Clone, Copy, Debug, Default)]
struct LogBounds {
    purged: Option<LogId>,
    last: Option<LogId>,
}

impl Debug for LogStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogStore").field("ends", &self.ends).finish_non_exhaustive()
    }
}

impl LogStore {
    /// Opens the Raft log, and scans it to find the newest entry.
    ///
    /// # Errors
    /// If the store can't be read, or its content can't be decoded.
    pub async fn open(store: Arc<dyn Store>) -> Result<Self, StoreError> {
        let ends = blocking(&store, |store| {
            let purged = read(store, PURGED, "log id")?;
            let mut last = purged;
            scan(store, 0, u64::MAX, |entry, _| {
                last = Some(entry.log_id);
                ControlFlow::Continue(())
            })?;
            Ok(LogBounds { purged, last })
        })
        .await?;
        Ok(Self { store, ends: Arc::new(Mutex::new(ends)), vote_file: Arc::default() })
    }

    /// Repeats the vote and the last entry in `vote_file` from now on. The file also covers the entries up to
    /// `lost_up_to`.
    pub(crate) async fn with_vote_file(
        self,
        vote_file: Arc<VoteFile>,
        lost_up_to: Option<LogId>,
    ) -> Result<Self, StoreError> {
        let log = Self { vote_file, ..self };
        let vote = log.read(VOTE, "vote").await?.unwrap_or_default();
        log.commit(Vec::new(), Acknowledged { vote, last_log: log.ends().last.max(lost_up_to) }).await?;
        Ok(log)
    }

    /// Makes `batch` durable, and then lets the file with the vote cover it.
    async fn commit(&self, batch: Vec<Change>, acknowledged: Acknowledged) -> Result<(), StoreError> {
        let vote_file = Arc::clone(&self.vote_file);
        blocking(&self.store, move |store| {
            if !batch.is_empty() {
                store.apply(batch, Durability::Sync)?;
            }
            vote_file.raise(acknowledged, |index| entries_from(store, index))
        })
        .await
    }

    fn ends(&self) -> LogBounds {
        *self.ends.lock()
    }

    fn set_ends(&self, change: impl FnOnce(&mut LogBounds)) {
        change(&mut self.ends.lock());
    }

    async fn apply(&self, batch: Vec<Change>, durability: Durability) -> Result<(), StoreError> {
        blocking(&self.store, move |store| store.apply(batch, durability)).await
    }

    async fn read<T: serde::de::DeserializeOwned + Send + 'static>(
        &self,
        key: &'static [u8],
        what: &'static str,
    ) -> Result<Option<T>, StoreError> {
        blocking(&self.store, move |store| read(store, key, what)).await
    }

    /// Reads the Raft log entries in `from..to`. Stops early once their total size has reached `bytes_max`.
    async fn entries(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<RaftEntry>, StoreError> {
        blocking(&self.store, move |store| {
            let mut entries = Vec::new();
            let mut remaining = bytes_max;
            scan(store, from, to, |entry, bytes| {
                entries.push(entry);
                remaining = remaining.saturating_sub(bytes);
                if remaining == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            Ok(entries)
        })
        .await
    }
}

/// The changes that empty the table, and leave a log that is purged up to `applied` and has `entries`.
pub(super) fn replacement(
    applied: Option<LogId>,
    entries: &[RaftEntry],
    vote: Vote,
) -> Result<Vec<Change>, StoreError> {
    let mut changes = vec![
        Change::DeleteRange { table: Table::Log, start: Bytes::from_static(b"a"), end: Bytes::from_static(b"z") },
        put(Bytes::from_static(VOTE), "vote", &vote)?,
        put(Bytes::from_static(COMMITTED), "log id", &applied)?,
    ];
    changes.extend(applied.map(|applied| put(Bytes::from_static(PURGED), "log id", &applied)).transpose()?);
    for entry in entries {
        changes.push(put(entry_key(entry.log_id.index), "log entry", entry)?);
    }
    Ok(changes)
}

pub(super) fn entries_from(store: &dyn Store, index: u64) -> Result<Vec<RaftEntry>, StoreError> {
    let mut entries = Vec::new();
    scan(store, index, u64::MAX, |entry, _| {
        entries.push(entry);
        ControlFlow::Continue(())
    })?;
    Ok(entries)
}

fn entry_key(index: u64) -> Bytes {
    let mut key = Vec::with_capacity(9);
    key.push(ENTRY);
    key.extend_from_slice(&index.to_be_bytes());
    key.into()
}

/// Returns a store key that sorts after the keys of all Raft log entries.
const fn entries_end() -> Bytes {
    Bytes::from_static(&[ENTRY + 1])
}

fn put<T: serde::Serialize>(key: Bytes, what: &'static str, value: &T) -> Result<Change, StoreError> {
    Ok(Change::Put { table: Table::Log, key, value: encode(what, value)?.into() })
}

fn read<T: serde::de::DeserializeOwned>(
    store: &dyn Store,
    key: &[u8],
    what: &'static str,
) -> Result<Option<T>, StoreError> {
    Ok(store.get(Table::Log, key)?.map(|bytes| decode(what, &bytes)).transpose()?)
}

/// Visits the entries in `from..to`, each with its encoded size.
fn scan(
    store: &dyn Store,
    from: u64,
    to: u64,
    mut visit: impl FnMut(RaftEntry, usize) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let mut broken = None;
    store.scan(
        Table::Log,
        &entry_key(from),
        Some(&entry_key(to)),
        &mut |_, value| match decode("log entry", value) {
            Ok(entry) => visit(entry, value.len()),
            Err(error) => {
                broken = Some(error);
                ControlFlow::Break(())
            }
        },
    )?;
    broken.map_or(Ok(()), |error| Err(error.into()))
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, Failure> {
        let from = match range.start_bound() {
            Bound::Included(&from) => from,
            Bound::Excluded(&before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(&last) => last.saturating_add(1),
            Bound::Excluded(&to) => to,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(from, to, usize::MAX).await.map_err(failure(ErrorSubject::Logs, ErrorVerb::Read))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<RaftEntry>, Failure> {
        let end = end.min(start.saturating_add(ENTRIES_PER_READ_MAX));
        self.entries(start, end, BYTES_PER_READ_MAX).await.map_err(failure(ErrorSubject::Logs, ErrorVerb::Read))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, Failure> {
        let LogBounds { purged, last } = self.ends();
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), Failure> {
        let fail = failure(ErrorSubject::Vote, ErrorVerb::Write);
        let change = match put(Bytes::from_static(VOTE), "vote", vote) {
            Ok(change) => change,
            Err(error) => return Err(fail(error)),
        };
        self.commit(vec![change], Acknowledged { vote: *vote, last_log: None }).await.map_err(fail)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, Failure> {
        self.read(VOTE, "vote").await.map_err(failure(ErrorSubject::Vote, ErrorVerb::Read))
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), Failure> {
        let fail = failure(ErrorSubject::Store, ErrorVerb::Write);
        let change = match put(Bytes::from_static(COMMITTED), "log id", &committed) {
            Ok(change) => change,
            Err(error) => return Err(fail(error)),
        };
        // No fsync is needed: after a crash, Raft gets the newer commit index from the leader again.
        self.apply(vec![change], Durability::Os).await.map_err(fail)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, Failure> {
        let committed: Result<Option<Option<LogId>>, _> = self.read(COMMITTED, "log id").await;
        committed.map(Option::flatten).map_err(failure(ErrorSubject::Store, ErrorVerb::Read))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), Failure>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let fail = failure(ErrorSubject::Logs, ErrorVerb::Write);
        let mut last = None;
        let mut batch = Vec::new();
        for entry in entries {
            last = Some(entry.log_id);
            match put(entry_key(entry.log_id.index), "log entry", &entry) {
                Ok(change) => batch.push(change),
                Err(error) => return Err(fail(error)),
            }
        }
        if let Err(error) = self.commit(batch, Acknowledged { last_log: last, ..Acknowledged::default() }).await {
            callback.log_io_completed(Err(std::io::Error::other(error.clone())));
            return Err(fail(error));
        }
        self.set_ends(|ends| ends.last = last.or(ends.last));
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), Failure> {
        let fail = failure(ErrorSubject::Log(log_id), ErrorVerb::Delete);
        let rest = Change::DeleteRange { table: Table::Log, start: entry_key(log_id.index), end: entries_end() };
        let before = log_id.index.saturating_sub(1);
        let result = match self.apply(vec![rest], Durability::Sync).await {
            Ok(()) => self.entries(before, log_id.index, usize::MAX).await,
            Err(error) => Err(error),
        };
        let last = result.map_err(fail)?.last().map(|entry| entry.log_id);
        self.set_ends(|ends| ends.last = last.or(ends.purged));
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), Failure> {
        let fail = failure(ErrorSubject::Log(log_id), ErrorVerb::Delete);
        let end = entry_key(log_id.index.saturating_add(1));
        let gone = Change::DeleteRange { table: Table::Log, start: entry_key(0), end };
        let result = match put(Bytes::from_static(PURGED), "log id", &log_id) {
            // After a snapshot from the leader, this is the last entry.
            Ok(purged) => {
                self.commit(vec![purged, gone], Acknowledged { last_log: Some(log_id), ..Acknowledged::default() })
                    .await
            }
            Err(error) => Err(error),
        };
        result.map_err(fail)?;
        self.set_ends(|ends| {
            ends.purged = Some(log_id);
            ends.last = ends.last.max(Some(log_id));
        });
        Ok(())
    }
}
