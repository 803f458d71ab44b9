//! Runs values through a chain of storage adapters, such as compression and encryption, on their way to and from the
//! engine.
//!
//! Only user data passes through the adapters: records, hints, and records that scrub or a rebuild has set aside. The
//! epoch log, the node's metadata and the digests contain no user data, and change too often to justify the cost.
//!
//! Plugins have little memory, so a call gets at most [`CALL_BYTES`], and long values are split into parts. The engine
//! stores a value in one of two formats:
//!
//! ```text
//! 1, length, encoded                     up to PART_BYTES
//! 2, length, lengths of the encoded parts, encoded parts
//! ```
//!
//! The first byte names the format. All lengths are varints. `length` is the size of the value before encoding. It
//! bounds the output of a call in advance, and is checked after decoding.

use crate::engine::KEYS_END;
use bytes::{BufMut, Bytes};
use mks_logic::port::{
    Adapt, AdaptError, Batch, Change, Durability, EngineMemory, Read, Rows, Store, StoreError, StoreStats, Table,
    UNREADABLE, Unpacked, Visit,
};
use mks_logic::replica::scrub::QUARANTINE;
use mks_logic::salvage::withheld::WITHHELD;
use std::mem;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Maximum size of one part of a value, in bytes. Larger values are split before compression or encryption, because the
/// plugins that do this work have little memory.
const PART_BYTES: usize = 1 << 20;

/// Maximum total bytes of the values in one call to an adapter, measured before encoding.
const CALL_BYTES: usize = 1 << 20;

/// A scan passes entries to the adapters in batches. The first batch has `MIN` entries, and the size doubles with each
/// batch, up to `MAX`.
const PAGE_ROWS_MIN: usize = 16;
const PAGE_ROWS_MAX: usize = 512;

/// The first byte of a stored value. It is `WHOLE` if the value is in one piece, and `PARTS` if the value was split
/// into separately encoded parts.
const WHOLE: u8 = 1;
const PARTS: u8 = 2;

/// The adapters of a store, in the order in which a write passes them.
#[derive(Clone, Default)]
pub(crate) struct AdapterChain(Vec<Arc<dyn Adapt>>);

/// A key and its value as the engine stores them: the value is still encoded (compressed or encrypted, for example).
type EncodedEntry<'a> = (&'a [u8], &'a [u8]);

impl AdapterChain {
    pub(crate) fn new(adapters: Vec<Arc<dyn Adapt>>) -> Self {
        Self(adapters)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Replaces each value of `batch` that holds user data with the output of the adapters.
    ///
    /// # Errors
    /// If an adapter fails. The caller must then write nothing of the batch.
    pub(crate) fn pack(&self, mut batch: Batch) -> Result<Batch, StoreError> {
        if self.is_empty() {
            return Ok(batch);
        }
        let mut calls = CallBatcher::default();
        for change in &batch {
            if let Change::Put { table, key, value } = change
                && covers(*table, key)
            {
                calls.add_parts(*table, key, split(value), value.len());
            }
        }
        for rows in &mut calls.calls {
            self.0.iter().try_for_each(|adapter| adapter.pack(rows)).map_err(failed)?;
        }
        let mut packed = calls.calls.iter().flat_map(Rows::iter);
        for change in &mut batch {
            if let Change::Put { table, key, value } = change
                && covers(*table, key)
            {
                let parts: Vec<&[u8]> = packed.by_ref().take(parts_of(value.len())).collect();
                *value = join(value.len(), &parts);
            }
        }
        Ok(batch)
    }

    pub(crate) fn get(&self, from: &dyn Read, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let Some(stored) = from.get(table, key)? else { return Ok(None) };
        if self.is_empty() || !covers(table, key) {
            return Ok(Some(stored));
        }
        let values = self.unpack(table, &[(key, &stored)])?;
        Ok(values.into_iter().next().map(Bytes::from))
    }

    pub(crate) fn scan(
        &self,
        from: &dyn Read,
        table: Table,
        start: &[u8],
        end: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.walk(table, end, visit, &mut |visit| from.scan(table, start, end, visit))
    }

    pub(crate) fn scan_back(
        &self,
        from: &dyn Read,
        table: Table,
        start: &[u8],
        end: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.walk(table, end, visit, &mut |visit| from.scan_back(table, start, end, visit))
    }

    /// Runs `scan` on the engine, decodes (decrypts, decompresses) the values in batches, and passes the entries to
    /// `visit`. Works for ascending and descending scans.
    fn walk(
        &self,
        table: Table,
        end: Option<&[u8]>,
        visit: Visit<'_>,
        scan: &mut dyn FnMut(Visit<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if self.is_empty() || !covers_some(table, end) {
            return scan(visit);
        }
        let mut page = ScanBatch { rows_max: PAGE_ROWS_MIN, ..ScanBatch::default() };
        let mut failed = None;
        let scanned = scan(&mut |key, value| {
            if page.add(key, value) {
                return ControlFlow::Continue(());
            }
            self.visit_page(table, page.take(), visit).unwrap_or_else(|error| {
                failed = Some(error);
                ControlFlow::Break(())
            })
        });
        if let Some(error) = failed {
            return Err(error);
        }
        match self.visit_page(table, page.take(), visit)? {
            ControlFlow::Continue(()) => scanned,
            ControlFlow::Break(()) => Ok(()),
        }
    }

    /// Decodes (decrypts, decompresses) a batch of stored entries, and passes them to `visit`. Returns `Break` if
    /// `visit` has stopped the scan.
    fn visit_page(
        &self,
        table: Table,
        page: Vec<(Vec<u8>, Vec<u8>)>,
        visit: Visit<'_>,
    ) -> Result<ControlFlow<()>, StoreError> {
        let covered = page.iter().filter(|(key, _)| covers(table, key));
        let covered: Vec<EncodedEntry<'_>> = covered.map(|(key, value)| (&key[..], &value[..])).collect();
        let mut values = self.unpack(table, &covered)?.into_iter();
        for (key, stored) in &page {
            let value = if covers(table, key) { values.next() } else { None };
            if visit(key, value.as_deref().unwrap_or(stored)).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Decodes the value of each entry through the adapters. A value that can't be decoded is returned as the prefix
    /// [`UNREADABLE`] plus its stored bytes.
    fn unpack(&self, table: Table, entries: &[EncodedEntry<'_>]) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut calls = CallBatcher::default();
        let stored: Vec<Option<StoredParts<'_>>> =
            entries.iter().map(|(_, stored)| StoredParts::read(stored)).collect();
        for ((key, _), stored) in entries.iter().zip(&stored) {
            if let Some(stored) = stored {
                calls.add_parts(table, key, stored.parts.iter().copied(), stored.bytes);
            }
        }
        let mut outcomes = Vec::new();
        for rows in &mut calls.calls {
            outcomes.extend(self.unpack_call(rows)?);
        }
        let mut parts = calls.calls.iter().flat_map(Rows::iter).zip(outcomes);
        let mut values = Vec::with_capacity(entries.len());
        for ((_, bytes), stored) in entries.iter().zip(&stored) {
            let value = stored.as_ref().and_then(|stored| stored.join(&mut parts));
            values.push(value.unwrap_or_else(|| [&[UNREADABLE][..], *bytes].concat()));
        }
        Ok(values)
    }

    fn unpack_call(&self, rows: &mut Rows) -> Result<Vec<Unpacked>, StoreError> {
        let mut outcomes = vec![Unpacked::Intact; rows.len()];
        for adapter in self.0.iter().rev() {
            let found = adapter.unpack(rows).map_err(failed)?;
            // Keep each value's first failure. Later adapters still process that value, but their results mean nothing.
            for (outcome, found) in outcomes.iter_mut().zip(found) {
                *outcome = if *outcome == Unpacked::Intact { found } else { *outcome };
            }
        }
        Ok(outcomes)
    }
}

fn failed(error: AdaptError) -> StoreError {
    StoreError::Io(error.to_string())
}

/// Returns whether the value of `key` is user data, which the storage adapters (such as encryption) must encode.
fn covers(table: Table, key: &[u8]) -> bool {
    let is_users = match table {
        Table::Records | Table::Hints => true,
        Table::Digests => key.starts_with(QUARANTINE) || key.starts_with(WITHHELD),
        Table::Log | Table::Meta => false,
    };
    is_users && key < KEYS_END
}

/// Returns whether the keys of `table` below `end` may hold user data. Only user data is stored encoded (such as
/// encrypted), so other scans can skip decoding.
fn covers_some(table: Table, end: Option<&[u8]>) -> bool {
    match table {
        Table::Records | Table::Hints => true,
        Table::Digests => end.is_none_or(|end| end > QUARANTINE),
        Table::Log | Table::Meta => false,
    }
}

/// Returns the number of parts that a value of length `bytes` is split into, to fit a plugin's memory. An empty value
/// has one part.
fn parts_of(bytes: usize) -> usize {
    bytes.div_ceil(PART_BYTES).max(1)
}

fn split(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..parts_of(value.len())).map(|i| &value[i * PART_BYTES..value.len().min((i + 1) * PART_BYTES)])
}

/// Groups values into adapter calls of bounded size. Long values are split into parts.
#[derive(Default)]
struct CallBatcher {
    calls: Vec<Rows>,
    /// Total bytes of the values in the next plugin call, measured before encoding.
    bytes: usize,
}

impl CallBatcher {
    /// Queues the `parts` of one value for a plugin to encode or decode. `bytes` is the whole value's length before
    /// encoding.
    fn add_parts<'a>(&mut self, table: Table, key: &[u8], parts: impl Iterator<Item = &'a [u8]>, bytes: usize) {
        let count = parts_of(bytes);
        for (i, part) in parts.enumerate() {
            let rest = bytes - i * PART_BYTES;
            if count == 1 {
                self.add(&[table.name().as_bytes(), &[WHOLE], key], part, rest);
            } else {
                let place = [(i as u32).to_be_bytes(), (count as u32).to_be_bytes()].concat();
                self.add(&[table.name().as_bytes(), &[PARTS], &place, key], part, rest.min(PART_BYTES));
            }
        }
    }

    fn add(&mut self, name: &[&[u8]], part: &[u8], bytes: usize) {
        if self.calls.is_empty() || self.bytes + bytes > CALL_BYTES {
            self.calls.push(Rows::default());
            self.bytes = 0;
        }
        self.bytes += bytes;
        if let Some(rows) = self.calls.last_mut() {
            rows.push(name, part);
        }
    }
}

/// Builds the stored form of a value from its `parts`, which were encoded separately to fit a plugin's memory. `bytes`
/// is the value's length before encoding.
fn join(bytes: usize, parts: &[&[u8]]) -> Bytes {
    const HEAD_BYTES: usize = 16;
    let all: usize = parts.iter().map(|part| part.len()).sum();
    let mut out = Vec::with_capacity(HEAD_BYTES * parts.len() + all);
    out.put_u8(if parts.len() == 1 { WHOLE } else { PARTS });
    put_varint(&mut out, bytes);
    if parts.len() > 1 {
        parts.iter().for_each(|part| put_varint(&mut out, part.len()));
    }
    parts.iter().for_each(|part| out.put_slice(part));
    out.into()
}

/// A stored value, split into the parts that the adapters have yet to decode.
struct StoredParts<'a> {
    /// Length of the original value, before the adapters encoded it.
    bytes: usize,
    parts: Vec<&'a [u8]>,
}

impl<'a> StoredParts<'a> {
    /// Parses the stored format. Returns `None` if the bytes are malformed.
    fn read(stored: &'a [u8]) -> Option<Self> {
        let (kind, mut at) = stored.split_first()?;
        let bytes = get_varint(&mut at)?;
        let count = parts_of(bytes);
        match (*kind, count) {
            (WHOLE, 1) => Some(Self { bytes, parts: vec![at] }),
            // Reject an impossible number of parts: each part of the value needs at least one byte for its length.
            (PARTS, 2..) if count <= at.len() => {
                let lengths: Vec<usize> = (0..count).map(|_| get_varint(&mut at)).collect::<Option<_>>()?;
                let mut parts = Vec::with_capacity(count);
                for length in lengths {
                    let (part, rest) = at.split_at_checked(length)?;
                    parts.push(part);
                    at = rest;
                }
                at.is_empty().then_some(Self { bytes, parts })
            }
            _ => None,
        }
    }

    /// Joins the decoded parts of a value. Returns `None` if a part could not be decoded, or the total length is wrong.
    ///
    /// An unknown encryption key or format counts as corruption, because the configuration was verified when the store
    /// opened.
    fn join<'p>(&self, unpacked: &mut impl Iterator<Item = (&'p [u8], Unpacked)>) -> Option<Vec<u8>> {
        let mut value = Vec::with_capacity(self.bytes.min(CALL_BYTES));
        let mut is_intact = true;
        for (part, outcome) in unpacked.take(self.parts.len()) {
            value.extend_from_slice(part);
            is_intact &= outcome == Unpacked::Intact;
        }
        (is_intact && value.len() == self.bytes).then_some(value)
    }
}

/// Reads a value's original length, before the adapters encoded it, from the header of the stored value.
fn unpacked_bytes(stored: &[u8]) -> Option<usize> {
    let (_, mut at) = stored.split_first()?;
    get_varint(&mut at)
}

fn put_varint(out: &mut Vec<u8>, value: usize) {
    let mut rest = value as u64;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn get_varint(at: &mut &[u8]) -> Option<usize> {
    let mut value = 0_u64;
    for shift in (0..=56).step_by(7) {
        let (byte, rest) = at.split_first()?;
        *at = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return usize::try_from(value).ok();
        }
    }
    None
}

/// A batch of entries from a table scan, whose values are decoded (decrypted, decompressed) together.
#[derive(Default)]
struct ScanBatch {
    entries: Vec<(Vec<u8>, Vec<u8>)>,
    /// Total size of the entries' values after decoding, bytes.
    bytes: usize,
    rows_max: usize,
}

impl ScanBatch {
    /// Adds a scanned entry to this batch of entries to decode. Returns whether the batch has room for more entries.
    fn add(&mut self, key: &[u8], value: &[u8]) -> bool {
        self.bytes = self.bytes.saturating_add(value.len().max(unpacked_bytes(value).unwrap_or(0)));
        self.entries.push((key.to_vec(), value.to_vec()));
        self.entries.len() < self.rows_max && self.bytes < CALL_BYTES
    }

    fn take(&mut self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.bytes = 0;
        self.rows_max = (self.rows_max * 2).min(PAGE_ROWS_MAX);
        mem::take(&mut self.entries)
    }
}

/// A store whose values pass through a chain of adapters.
pub(crate) struct AdaptedStore<S> {
    store: S,
    chain: AdapterChain,
}

impl<S> AdaptedStore<S> {
    pub(crate) fn new(store: S, chain: AdapterChain) -> Self {
        Self { store, chain }
    }
}

impl<S: Read> Read for AdaptedStore<S> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.chain.get(&self.store, table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.chain.scan(&self.store, table, start, end, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.chain.scan_back(&self.store, table, start, end, visit)
    }
}

impl<S: Store> Store for AdaptedStore<S> {
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.store.apply(self.chain.pack(batch)?, durability)
    }

    fn apply_in_reserve(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.store.apply_in_reserve(self.chain.pack(batch)?, durability)
    }

    fn note_garbage(&self, bytes: u64) {
        self.store.note_garbage(bytes);
    }

    fn compact(&self) -> u64 {
        self.store.compact()
    }

    fn set_background_percent(&self, percent: u8) {
        self.store.set_background_percent(percent);
    }

    fn snapshot(&self) -> Box<dyn Read + Send + '_> {
        Box::new(DecodingView { view: self.store.snapshot(), chain: &self.chain })
    }

    fn memory(&self) -> Option<EngineMemory> {
        self.store.memory()
    }

    fn upgrade_format(&self) -> Result<(), StoreError> {
        self.store.upgrade_format()
    }

    fn find_damage(&self, goes_on: &dyn Fn() -> bool) -> Option<String> {
        self.store.find_damage(goes_on)
    }

    fn stats(&self) -> StoreStats {
        self.store.stats()
    }
}

/// A snapshot of the storage engine that decodes (decrypts, decompresses) values as they are read.
struct DecodingView<'a> {
    view: Box<dyn Read + Send + 'a>,
    chain: &'a AdapterChain,
}

impl Read for DecodingView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.chain.get(&*self.view, table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.chain.scan(&*self.view, table, start, end, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.chain.scan_back(&*self.view, table, start, end, visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn parsing_arbitrary_stored_bytes_never_panics(bytes in vec(any::<u8>(), 0..60), kind in 0..4_u8) {
            let bytes = [&[kind][..], &bytes].concat();
            if let Some(stored) = StoredParts::read(&bytes) {
                prop_assert_eq!(stored.parts.len(), parts_of(stored.bytes));
                prop_assert!(stored.parts.iter().map(|part| part.len()).sum::<usize>() <= bytes.len());
            }
        }

        #[test]
        fn the_stored_format_round_trips(
            rest in 0..PART_BYTES, parts in vec(vec(any::<u8>(), 0..30), 1..9),
        ) {
            let bytes = (parts.len() - 1) * PART_BYTES + rest.max(1);
            let parts: Vec<&[u8]> = parts.iter().map(Vec::as_slice).collect();
            let joined = join(bytes, &parts);
            let stored = StoredParts::read(&joined).expect("`join` writes a valid format");
            prop_assert_eq!((stored.bytes, stored.parts), (bytes, parts));
        }

        #[test]
        fn a_varint_round_trips(length in any::<u32>(), shift in 0..32) {
            let length = length as usize >> shift;
            let mut bytes = Vec::new();
            put_varint(&mut bytes, length);
            let mut at = &bytes[..];
            prop_assert_eq!((get_varint(&mut at), at.len()), (Some(length), 0));
        }
    }
}
