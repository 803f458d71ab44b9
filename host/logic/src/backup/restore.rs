//! Turns one record of a backup into the requests that write its living values again.
//!
//! A stored record can't be copied into a cluster. Its dots may belong to other writes there, its epoch is closed, and
//! a tombstone could hide it. New writes have none of these problems, and reach watchers like any write.

use crate::cluster::{KeyspaceKind, RestoreMode, State};
use crate::model::context::Context;
use crate::model::id::{Epoch, Key};
use crate::model::lineage;
use crate::model::record::Record;
use crate::model::version::{Version, value_digest};
use crate::port::DataTypes;
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use alloc::vec::Vec;
use bytes::Bytes;

/// What a restore did with one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restored {
    /// The key has the values of the backup.
    Written,
    /// The key is deleted in the backup, or has expired by now. Nothing was written.
    Absent,
    /// The key already had a value, and [`RestoreMode::Missing`] left it alone.
    Kept,
    /// The values were written, but the keyspace's resolver preferred or merged in what the key had before.
    Overruled,
}

/// The state of a key's restore after a step.
#[derive(Debug)]
pub enum Progress {
    /// The caller must send [`KeyRestore::request`], and pass the answer to [`KeyRestore::answered`].
    Pending(KeyRestore),
    Done(Restored),
}

/// A value to write, or `None` for a delete, with its expiry time in Unix milliseconds (zero: never).
type Write = (Option<Bytes>, u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Reads the key, to learn whether it is absent or to get its causal context.
    Read,
    /// Sends the write with this index.
    Write(usize),
    /// Reads the key again, to learn what its resolver has decided.
    ReadBack,
}

/// The restore of one key. Repeating it from the start gives the same result, so an interrupted restore can go on.
#[derive(Debug)]
pub struct KeyRestore {
    key: Key,
    writes: Vec<Write>,
    is_typed: bool,
    /// Set if existing values stay: the epoch in which the restore began. Versions from then on are its own.
    keeps_before: Option<Epoch>,
    reads_back: bool,
    /// In a causal keyspace: the context with which the first write replaces all that the key has.
    context: Option<Context>,
    stage: Stage,
}

impl KeyRestore {
    /// Begins to restore `record` as `key`, whose keyspace must be closed for a restore in `state`. If a data type has
    /// concurrent states, this calls its plugin to join them.
    ///
    /// # Errors
    /// If the keyspace is not being restored, or the data type fails.
    pub fn begin(
        state: &State,
        types: &dyn DataTypes,
        key: Key,
        record: &Record,
        wall_ms: u64,
    ) -> Result<Progress, OpError> {
        let closed = state.keyspaces.get(&key.keyspace).zip(state.backups.restores.get(&key.keyspace));
        let (keyspace, restore) = closed.ok_or(OpError::UnknownKeyspace(key.keyspace))?;
        let mut versions: Vec<&Version> = record.versions().iter().collect();
        versions.sort_by_key(|version| version.timestamp());
        if keyspace.is_last_write_wins() {
            // An owner whose resolver has failed keeps overwritten versions too. No reader may see them again.
            versions.drain(..versions.len().saturating_sub(1));
        }
        let write =
            |version: &&Version| (version.value.clone().filter(|_| !version.is_absent(wall_ms)), version.expires_ms);
        let writes: Vec<Write> = match keyspace.kind {
            _ if versions.iter().all(|version| version.is_absent(wall_ms)) || record.is_absent(wall_ms) => {
                return Ok(Progress::Done(Restored::Absent));
            }
            _ if keyspace.typed() => {
                let alive = lineage::alive(record.versions(), wall_ms);
                let states: Vec<Bytes> = alive.clone().filter_map(|state| state.value.clone()).collect();
                let joined = match &states[..] {
                    [state] => state.clone(),
                    _ => types.join(keyspace.resolver_hash, &states).map_err(|error| OpError::Type { error })?,
                };
                alloc::vec![(Some(joined), lineage::expires_ms(alive))]
            }
            // Several versions of a plain key are an open conflict. The resolver needs the deletes too, to decide it.
            KeyspaceKind::Plain | KeyspaceKind::Linearizable => versions.iter().map(write).collect(),
            KeyspaceKind::Causal => versions.iter().map(write).filter(|(value, _)| value.is_some()).collect(),
        };
        let keeps_before = (restore.mode == RestoreMode::Missing).then_some(restore.epoch);
        let needs_context = keyspace.is_causal() && !keyspace.typed();
        let has_resolver = keyspace.kind == KeyspaceKind::Plain && !keyspace.is_last_write_wins();
        Ok(Progress::Pending(Self {
            key,
            writes,
            is_typed: keyspace.typed(),
            keeps_before,
            reads_back: has_resolver && !restore.is_new,
            context: None,
            stage: if keeps_before.is_some() || needs_context { Stage::Read } else { Stage::Write(0) },
        }))
    }

    /// The next request. After a failure, the caller sends it again with the same request id.
    #[must_use]
    pub fn request(&self) -> Request {
        let key = self.key.clone();
        let request = |operation| Request { restores: true, ..Request::new(operation) };
        let Stage::Write(index) = self.stage else {
            let query = Bytes::new();
            return request(if self.is_typed { Operation::View { key, query } } else { Operation::Get { key } });
        };
        let (value, expires_ms) = self.writes[index].clone();
        let expires_ms = value.is_some().then_some(expires_ms);
        let operation = match value {
            Some(state) if self.is_typed => Operation::PutState { key, state },
            Some(value) => Operation::Put { key, value },
            None => Operation::Delete { key },
        };
        Request { expires_ms, context: self.context.clone(), ..request(operation) }
    }

    /// Takes the answer to [`Self::request`].
    #[must_use]
    pub fn answered(mut self, answer: Answer) -> Progress {
        self.stage = match (self.stage, answer) {
            (Stage::Read, Answer::Found { versions, context, .. }) => {
                // A key with only this restore's own versions may still lack siblings, so it counts as absent. A
                // linearizable read can store an old value again in the current epoch, but such a key has no siblings.
                let is_older = |began, version: &Version| version.epoch < began || version.revision().is_some();
                if self.keeps_before.is_some_and(|began| versions.iter().any(|version| is_older(began, version))) {
                    return Progress::Done(Restored::Kept);
                }
                self.context = context;
                Stage::Write(0)
            }
            (Stage::Read, Answer::Viewed { answer: Some(_) }) => return Progress::Done(Restored::Kept),
            (Stage::Read, _) => Stage::Write(0),
            (Stage::Write(index), _) if index + 1 < self.writes.len() => {
                // The further values have no context, so that they become siblings of the first.
                self.context = None;
                Stage::Write(index + 1)
            }
            (Stage::Write(_), _) if self.reads_back => Stage::ReadBack,
            (Stage::ReadBack, Answer::Found { versions, .. }) if !versions.iter().any(|found| self.has(found)) => {
                return Progress::Done(Restored::Overruled);
            }
            (Stage::Write(_) | Stage::ReadBack, _) => return Progress::Done(Restored::Written),
        };
        Progress::Pending(self)
    }

    /// Whether the backup has the value of `version`.
    fn has(&self, version: &Version) -> bool {
        self.writes.iter().any(|(value, _)| value.is_some() && value_digest(value.as_deref()) == version.digest)
    }
}
