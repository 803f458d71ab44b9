//! Compares the primary store with its shadow (a copy on a second engine), one key range at a time.

use bytes::Bytes;
use mks_logic::port::{Read, StoreError, Table};
use std::cmp::Ordering;
use std::fmt;
use std::ops::ControlFlow;

/// An entry that differs between the primary store and its shadow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub table: Table,
    /// The differing key, as the storage engines store it.
    pub key: Vec<u8>,
    pub kind: DifferenceKind,
}

/// How an entry differs between the primary store and its shadow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DifferenceKind {
    /// The key is in the store that serves reads, but is missing from its copy (the shadow).
    Missing,
    /// Only the shadow store has the key.
    Extra,
    /// Both stores have the key, with different values.
    Value,
}

impl DifferenceKind {
    /// Describes how an entry differs between a store and its copy (the shadow), for human-readable and JSON output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing in the shadow",
            Self::Extra => "only in the shadow",
            Self::Value => "another value",
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.table.name(), self.key.escape_ascii(), self.kind.name())
    }
}

/// The position of a scan through all tables.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScanCursor {
    table: usize,
    /// The key at which the scan continues.
    start: Vec<u8>,
}

impl ScanCursor {
    /// The table in which the scan continues, or `None` after the last table.
    pub(crate) fn table(&self) -> Option<Table> {
        Table::ALL.get(self.table).copied()
    }

    pub(crate) fn start(&self) -> &[u8] {
        &self.start
    }

    /// Moves the cursor to just after the key `last`. With `None`, moves it to the start of the next table.
    pub(crate) fn advance(&mut self, last: Option<&[u8]>) {
        self.start.clear();
        match last {
            Some(last) => {
                self.start.extend_from_slice(last);
                self.start.push(0);
            }
            None => self.table += 1,
        }
    }
}

/// Consecutive entries of a table.
pub(crate) struct Page {
    pub(crate) entries: Vec<(Bytes, Bytes)>,
    pub(crate) bytes: u64,
    /// The last key read, if the scan stopped at its size limit. `None` if the scan reached the end of the table.
    pub(crate) last: Option<Bytes>,
}

/// Reads entries from `start` on, until they total `bytes_max` or the table ends. The last entry may exceed the limit.
///
/// # Errors
/// If the scan fails.
pub(crate) fn page(from: &dyn Read, table: Table, start: &[u8], bytes_max: u64) -> Result<Page, StoreError> {
    let mut page = Page { entries: Vec::new(), bytes: 0, last: None };
    from.scan(table, start, None, &mut |key, value| {
        page.bytes += (key.len() + value.len()) as u64;
        page.entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if page.bytes < bytes_max {
            return ControlFlow::Continue(());
        }
        page.last = page.entries.last().map(|(key, _)| key.clone());
        ControlFlow::Break(())
    })?;
    Ok(page)
}

/// Identifies which of two compared stores failed: the one that serves reads, or its copy on a second engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ComparedStore {
    Store,
    Shadow,
}

/// The result of comparing one key range of the primary store with its shadow.
#[derive(Debug, Default)]
pub(crate) struct RangeComparison {
    /// Number of distinct keys compared, including those that only one store has.
    pub(crate) entries: u64,
    pub(crate) differing: Vec<Difference>,
}

/// Compares about `bytes_max` bytes of `store` with `shadow`, its copy on a second storage engine. Starts at `cursor`,
/// and advances it.
///
/// # Errors
/// If a read fails. The error names the store that failed.
pub(crate) fn compare(
    store: &dyn Read,
    shadow: &dyn Read,
    cursor: &mut ScanCursor,
    bytes_max: u64,
) -> Result<RangeComparison, (ComparedStore, StoreError)> {
    let mut compared = RangeComparison::default();
    let Some(table) = cursor.table() else { return Ok(compared) };
    let ours = page(store, table, cursor.start(), bytes_max).map_err(|e| (ComparedStore::Store, e))?;
    let theirs = page(shadow, table, cursor.start(), bytes_max).map_err(|e| (ComparedStore::Shadow, e))?;
    // The entries read from the two stores may end at different keys. Compare only up to the lower of those two keys.
    let last = ours.last.iter().chain(&theirs.last).min().cloned();
    let seen = |(key, _): &(Bytes, Bytes)| last.as_ref().is_none_or(|last| key <= last);
    let mut ours = ours.entries.into_iter().filter(seen).peekable();
    let mut theirs = theirs.entries.into_iter().filter(seen).peekable();
    loop {
        let order = match (ours.peek(), theirs.peek()) {
            (Some((our, _)), Some((their, _))) => our.cmp(their),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => break,
        };
        compared.entries += 1;
        let our = if order.is_le() { ours.next() } else { None };
        let their = if order.is_ge() { theirs.next() } else { None };
        let kind = match (&our, &their) {
            (Some((_, our)), Some((_, their))) if our == their => continue,
            (Some(_), Some(_)) => DifferenceKind::Value,
            (Some(_), None) => DifferenceKind::Missing,
            (None, _) => DifferenceKind::Extra,
        };
        let key = our.or(their).map_or_else(Vec::new, |(key, _)| key.to_vec());
        compared.differing.push(Difference { table, key, kind });
    }
    cursor.advance(last.as_deref());
    Ok(compared)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Engine;
    use crate::engines::memory::Memory;
    use mks_logic::port::Change;

    fn holding(entries: &[(Table, &'static str, &'static str)]) -> Memory {
        let memory = Memory::default();
        let put = |(table, key, value): &(Table, &'static str, &'static str)| Change::Put {
            table: *table,
            key: (*key).into(),
            value: (*value).into(),
        };
        memory.write(entries.iter().map(put).collect()).expect("the memory engine never fails");
        memory
    }

    #[test]
    fn every_difference_is_found_once_whatever_the_size_of_a_page() {
        use Table::{Digests, Log, Records};
        let store = holding(&[(Records, "a", "1"), (Records, "b", "2"), (Records, "c", "33333"), (Digests, "z", "1")]);
        let shadow = holding(&[
            (Records, "a", "1"),
            (Records, "aa", "x"),
            (Records, "c", "4"),
            (Log, "l", "1"),
            (Log, "m", "1"),
        ]);
        let expected = [
            (Records, "aa", DifferenceKind::Extra),
            (Records, "b", DifferenceKind::Missing),
            (Records, "c", DifferenceKind::Value),
            (Log, "l", DifferenceKind::Extra),
            (Log, "m", DifferenceKind::Extra),
            (Digests, "z", DifferenceKind::Missing),
        ];
        let expected = expected.map(|(table, key, kind)| Difference { table, key: key.into(), kind });
        for bytes_max in 1..20 {
            let (mut cursor, mut entries, mut differing) = (ScanCursor::default(), 0, Vec::new());
            while cursor.table().is_some() {
                let compared = compare(&store, &shadow, &mut cursor, bytes_max).expect("memory can be read");
                entries += compared.entries;
                differing.extend(compared.differing);
            }
            assert_eq!((entries, &differing[..]), (7, &expected[..]), "pages of {bytes_max} bytes");
        }
        assert_eq!(expected[1].to_string(), "records b: missing in the shadow");
    }
}
