//! Calls the engine as a node does.

use crate::disk::Disk;
use mks_guest_sdk::bindings::storage_engine::exports::my_key_store::storage_engine::engine::{Batch, Config, Kind};
use mks_guest_sdk::engine::{Change, Failure, Range, Running};
use mks_plugin_bitcask::Bitcask;
use std::collections::BTreeMap;
use std::rc::Rc;

const TABLES: u8 = 5;

/// The values by table and key. A damaged one is `None`.
pub(crate) type Contents = BTreeMap<(u8, Vec<u8>), Option<Vec<u8>>>;

pub(crate) struct Node {
    pub(crate) engine: Running<Bitcask>,
    pub(crate) disk: Disk,
    segment: u32,
}

pub(crate) fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Change<'a> {
    Change::Put { table: 0, key, value }
}

pub(crate) fn delete(key: &[u8]) -> Change<'_> {
    Change::Delete { table: 0, key }
}

impl Node {
    /// Creates a store whose segments have `segment` bytes.
    pub(crate) fn new(segment: u32) -> Self {
        Self::open(&Disk::default(), segment).unwrap()
    }

    pub(crate) fn open(disk: &Disk, segment: u32) -> Result<Self, Failure> {
        Self::with_memory(disk, segment, 256 << 20)
    }

    pub(crate) fn with_memory(disk: &Disk, segment: u32, memory_bytes: u64) -> Result<Self, Failure> {
        let options = vec![("segment".into(), format!("{} KiB", segment >> 10))];
        let is_new = disk.named("").is_empty();
        let engine = Running::open(Config { options, memory_bytes, tables: TABLES, is_new }, Rc::new(disk.clone()))?;
        if is_new {
            disk.sync_all(false);
        }
        Ok(Self { engine, disk: disk.clone(), segment })
    }

    /// Opens a copy of the files, after `change` has run on it.
    pub(crate) fn restarted(&self, change: impl FnOnce(&Disk)) -> Result<Self, Failure> {
        let disk = self.disk.state().killed();
        change(&disk);
        Self::open(&disk, self.segment)
    }

    pub(crate) fn write(&mut self, changes: &[Change<'_>]) -> Result<(), Failure> {
        let (kinds, tables, keys, key_ends, values, ends) = Default::default();
        let mut batch = Batch { kinds, tables, keys, key_ends, values, ends };
        for change in changes {
            let (kind, table, key, value) = match *change {
                Change::Put { table, key, value } => (Kind::Put, table, key, value),
                Change::Delete { table, key } => (Kind::Delete, table, key, &[][..]),
                Change::DeleteRange { table, start, end } => (Kind::DeleteRange, table, start, end),
            };
            batch.kinds.push(kind);
            batch.tables.push(table);
            batch.keys.extend_from_slice(key);
            batch.key_ends.push(batch.keys.len() as u32);
            batch.values.extend_from_slice(value);
            batch.ends.push(batch.values.len() as u32);
        }
        self.engine.write(batch)
    }

    /// Writes a batch and syncs it.
    pub(crate) fn commit(&mut self, changes: &[Change<'_>]) {
        self.write(changes).unwrap();
        self.disk.sync_all(false);
    }

    pub(crate) fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        self.engine.get(None, 0, key)
    }

    pub(crate) fn maintain(&mut self, bytes: u32, is_urgent: bool) -> Result<bool, Failure> {
        self.disk.sync_all(true);
        self.engine.maintain(bytes, is_urgent)
    }

    /// Runs the background work to its end.
    pub(crate) fn settle(&mut self, is_urgent: bool) {
        assert!((0..20_000).any(|_| !self.maintain(self.segment / 2, is_urgent).unwrap()), "the work never ends");
    }

    pub(crate) fn contents(&mut self) -> Contents {
        let view = self.engine.open_view();
        self.close(view)
    }

    /// Returns the contents of a view, and closes it.
    pub(crate) fn close(&mut self, view: u32) -> Contents {
        let mut contents = Vec::new();
        for table in 0..TABLES {
            let page = self.engine.locate_range(view, Range { table, start: &[], end: None }, false, u32::MAX).unwrap();
            assert!(page.is_last);
            for (start, end) in [0].iter().chain(&page.key_ends).zip(&page.key_ends) {
                let key = &page.keys[*start as usize..*end as usize];
                let value = match self.engine.get(Some(view), table, key) {
                    Err(Failure::Damaged(_)) => None,
                    value => Some(value.unwrap().unwrap()),
                };
                contents.push(((table, key.to_vec()), value));
            }
        }
        self.engine.close_view(view);
        assert!(contents.is_sorted_by(|a, b| a.0 < b.0));
        contents.into_iter().collect()
    }
}
