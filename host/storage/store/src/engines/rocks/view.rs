//! Reads from RocksDB. A damaged value in a blob file reads as [`UNREADABLE`], so that scrub can restore the record.

use super::{Rocks, failed_read};
use crate::engine::{self, KEY_BYTES_MAX};
use bytes::Bytes;
use mks_logic::port::{Read, StoreError, Table, UNREADABLE, Visit};
use rocksdb::{DBRawIterator, ErrorKind, ReadOptions, Snapshot};
use std::ops::Range;

const DAMAGED_VALUE: &[u8] = &[UNREADABLE];

/// RocksDB has one kind of error for all damage, so only the text tells a blob from an SST file.
fn is_damaged_blob(error: &rocksdb::Error) -> bool {
    let text = error.as_ref().to_lowercase();
    error.kind() == ErrorKind::Corruption && text.contains("blob") && !text.contains(".sst")
}

pub(super) fn get(rocks: &Rocks, table: Table, key: &[u8], how: &ReadOptions) -> Result<Option<Bytes>, StoreError> {
    match rocks.database.get_pinned_cf_opt(rocks.family(table), key, how) {
        Ok(value) => Ok(value.map(|value| Bytes::copy_from_slice(&value))),
        Err(error) if is_damaged_blob(&error) => Ok(Some(Bytes::from_static(DAMAGED_VALUE))),
        Err(error) => Err(failed_read(&error)),
    }
}

#[derive(Clone, Copy)]
enum Order {
    Ascending,
    Descending,
}

impl Order {
    /// Shrinks `keys` to those that a scan visits after `key`.
    fn skip(self, keys: &mut Range<Vec<u8>>, key: &[u8]) {
        match self {
            Self::Ascending => {
                key.clone_into(&mut keys.start);
                keys.start.push(0);
            }
            Self::Descending => key.clone_into(&mut keys.end),
        }
    }
}

/// A snapshot of all tables.
pub(super) struct View<'a> {
    snapshot: Snapshot<'a>,
    rocks: &'a Rocks,
}

impl<'a> View<'a> {
    pub(super) fn of(rocks: &'a Rocks) -> Self {
        Self { snapshot: rocks.database.snapshot(), rocks }
    }

    fn read_options(&self) -> ReadOptions {
        let mut how = ReadOptions::default();
        how.set_snapshot(&self.snapshot);
        how
    }

    /// Returns an iterator at the entry of `start..end` that comes first in `order`.
    fn seek(&self, table: Table, start: &[u8], end: &[u8], order: Order) -> DBRawIterator<'_> {
        let mut how = self.read_options();
        how.set_iterate_lower_bound(start);
        how.set_iterate_upper_bound(end);
        let mut entries = self.rocks.database.raw_iterator_cf_opt(self.rocks.family(table), how);
        match order {
            Order::Ascending => entries.seek(start),
            Order::Descending => entries.seek_to_last(),
        }
        entries
    }

    fn walk(
        &self,
        table: Table,
        start: &[u8],
        end: Option<&[u8]>,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let Some((start, end)) = engine::clamp(start, end) else { return Ok(()) };
        let mut rest = start.to_vec()..end.to_vec();
        while !rest.is_empty() {
            let mut entries = self.seek(table, &rest.start, &rest.end, order);
            while let Some((key, value)) = entries.item() {
                if visit(key, value).is_break() {
                    return Ok(());
                }
                order.skip(&mut rest, key);
                match order {
                    Order::Ascending => entries.next(),
                    Order::Descending => entries.prev(),
                }
            }
            // An iterator that hit corruption just ends, so its status must be checked.
            let Err(error) = entries.status() else { break };
            let damaged = if is_damaged_blob(&error) { self.damaged_key(table, &rest, order) } else { None };
            let key = damaged.ok_or_else(|| failed_read(&error))?;
            if visit(&key, DAMAGED_VALUE).is_break() {
                break;
            }
            order.skip(&mut rest, &key);
        }
        Ok(())
    }

    /// Returns the key that comes first in `keys`, if its value is damaged.
    ///
    /// An iterator does not tell at which key it has failed, and RocksDB's Rust API can't list keys without their
    /// values. But a seek fails only if its bounds include that key, which allows a binary search.
    fn damaged_key(&self, table: Table, keys: &Range<Vec<u8>>, order: Order) -> Option<Vec<u8>> {
        let key = search_key(|bound| match order {
            _ if *bound <= *keys.start => false,
            _ if *bound >= *keys.end => true,
            Order::Ascending => self.seek(table, &keys.start, bound, order).status().is_err(),
            Order::Descending => self.seek(table, bound, &keys.end, order).status().is_ok(),
        })?;
        let value = self.get(table, &key).ok()??;
        (value == DAMAGED_VALUE).then_some(key)
    }
}

/// Finds an unknown key bit by bit. `is_below` tells whether that key sorts before its argument.
fn search_key(is_below: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    let mut key = Vec::new();
    while key.len() <= KEY_BYTES_MAX {
        let is_below_byte = |byte: u8| is_below(&[&key[..], &[byte]].concat());
        if is_below_byte(0) {
            return Some(key);
        }
        let mut byte = 0;
        for bit in (0..u8::BITS).rev().map(|shift| 1 << shift) {
            if !is_below_byte(byte | bit) {
                byte |= bit;
            }
        }
        key.push(byte);
    }
    None
}

impl Read for View<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        get(self.rocks, table, key, &self.read_options())
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.walk(table, start, end, Order::Ascending, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.walk(table, start, end, Order::Descending, visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_any_key() {
        for key in [&b"\0"[..], b"\0\0", b"\xff\xff", b"key", b"key\0", b"\x80\x7f\x01"] {
            assert_eq!(search_key(|bound| key < bound).as_deref(), Some(key));
        }
    }
}
