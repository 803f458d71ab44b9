//! Reads the entries of a database that fjall can't open, or that has lost writes, straight from its files.
//!
//! It needs no manifest: it merges all table files and journals, and skips each block or batch that fails its checksum.
//! So it may return an earlier value of a key, or one that was deleted.

use super::values::BlobPointer;
use super::{FILES_MAX, catch_corruption, journal, read_error};
use crate::engine;
use bytes::Bytes;
use lsm_tree::merge::Merger;
use lsm_tree::{Cache, Checksum, DescriptorTable, InternalValue, ValueType};
use mks_logic::port::{Read, StoreError, Table, Visit};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CACHE_BYTES: u64 = 8 << 20;

type Entries<'a> = Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + 'a>;

/// What is readable of a damaged database.
pub(crate) struct Remains {
    directory: PathBuf,
    cut: PathBuf,
    /// A rebuild reads the records many times, and the other tables rarely.
    records: Tree,
}

/// The readable entries of one table.
struct Tree {
    tables: Vec<lsm_tree::Table>,
    /// The writes of the journals, in the order of a table.
    journaled: Vec<InternalValue>,
    blobs: PathBuf,
}

impl Remains {
    /// `cut` is the file to which a start has moved the end of the newest journal.
    pub(crate) fn open(directory: &Path, cut: &Path) -> Self {
        Self { directory: directory.into(), cut: cut.into(), records: Tree::open(directory, cut, Table::Records) }
    }
}

impl Tree {
    fn open(directory: &Path, cut: &Path, table: Table) -> Self {
        // fjall numbers its keyspaces from 1, and the store creates them in the order of its tables.
        let keyspace = table as u64 + 1;
        let tree = directory.join("keyspaces").join(keyspace.to_string());
        let cache = Arc::new(Cache::with_capacity_bytes(CACHE_BYTES));
        let files = Arc::new(DescriptorTable::new(FILES_MAX / 2));
        // Each file counts as a tree of its own, so that the caches can't confuse two files with one id.
        let open = |(file, tree): (fs::DirEntry, u64)| {
            let (cache, files) = (Arc::clone(&cache), Some(Arc::clone(&files)));
            let recover = || {
                lsm_tree::Table::recover(file.path(), Checksum::from_raw(0), 0, tree, cache, files, false, false)
                    .map_err(|e| read_error(&e.into()))
            };
            let skip = |error: &StoreError| tracing::warn!(%error, "{} is not readable", file.path().display());
            catch_corruption(recover).inspect_err(skip).ok()
        };
        let tables = fs::read_dir(tree.join("tables")).into_iter().flatten().flatten().zip(0..).filter_map(open);
        let journals = journal::list(directory).into_iter().flatten().map(|(_, path)| path);
        let mut journaled = journaled_writes(journals, keyspace);
        journaled.extend(journaled_writes([cut.to_owned()].into_iter(), keyspace));
        journaled.sort_by(|one, other| one.key.cmp(&other.key));
        Self { tables: tables.collect(), journaled, blobs: tree.join("blobs") }
    }
}

/// The writes to a keyspace in these journals. No checksum covers a sequence number, so they are made to rise.
fn journaled_writes(journals: impl Iterator<Item = PathBuf>, keyspace: u64) -> Vec<InternalValue> {
    let (mut entries, mut next) = (Vec::new(), 0);
    for bytes in journals.filter_map(|path| fs::read(path).ok()) {
        for (stored, items) in journal::valid_batches(&bytes) {
            let seqno = (stored & journal::SEQNO_MAX).max(next);
            next = seqno + 1;
            entries.extend(items.filter(|item| item.keyspace == keyspace).map(|item| match item.value {
                Some(value) => InternalValue::from_components(item.key, value, seqno, ValueType::Value),
                None => InternalValue::new_tombstone(item.key, seqno),
            }));
        }
    }
    entries
}

/// The entries of a table file, without those of its damaged blocks.
fn readable_entries(table: &lsm_tree::Table) -> Entries<'_> {
    let mut entries = table.iter();
    // A damaged index fails again and again.
    let mut failures_left = table.metadata.data_block_count;
    Box::new(std::iter::from_fn(move || {
        loop {
            match catch_corruption(|| entries.next().transpose().map_err(|e| read_error(&e.into()))) {
                Ok(entry) => return entry.map(Ok),
                Err(_) => failures_left = failures_left.checked_sub(1)?,
            }
        }
    }))
}

impl Read for Remains {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let mut found = None;
        self.scan(table, key, Some(&[key, &[0]].concat()), &mut |_, value| {
            found = Some(Bytes::copy_from_slice(value));
            std::ops::ControlFlow::Break(())
        })?;
        Ok(found)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let Some((start, end)) = engine::clamp(start, end) else { return Ok(()) };
        match table {
            Table::Records => self.records.scan(start, end, visit),
            _ => Tree::open(&self.directory, &self.cut, table).scan(start, end, visit),
        }
        Ok(())
    }
}

impl Tree {
    fn scan(&self, start: &[u8], end: &[u8], visit: Visit<'_>) {
        let journaled: Entries<'_> = Box::new(self.journaled.iter().cloned().map(Ok));
        let merged = Merger::new(self.tables.iter().map(readable_entries).chain([journaled]).collect());
        let mut decided = None;
        for entry in merged.flatten().take_while(|entry| *entry.key.user_key < *end) {
            let key = &entry.key.user_key;
            if **key < *start || decided.as_ref() == Some(key) {
                continue;
            }
            let value = match BlobPointer::of(&entry) {
                Some(pointer) => pointer.read_from(&self.blobs, key),
                None => Some(entry.value.clone()),
            };
            // A failed compaction may have left a second pointer, to a blob file that it never finished.
            let Some(value) = value else { continue };
            decided = Some(key.clone());
            if !entry.is_tombstone() && visit(key, &value).is_break() {
                break;
            }
        }
    }
}
