//! Reads one page of a range read or a scan from an owner's store.

mod gaps;

use crate::model::id::{BUCKETS, Key, Place};
use crate::model::record::{DecodeError, Record};
use crate::port::{StoreError, Table, Visit};
use crate::protocol::message::{PageOutcome, Refused};
use crate::protocol::page::{Page, PageAsk, Row, Span, fingerprint, record_bytes};
use crate::replica::{Ports, refusal};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use core::ops::ControlFlow;

/// The approximate limit on the bytes that are read for one page. It bounds the client's wait.
const READ_BYTES_MAX: usize = 8 << 20;

/// The records of a scan share buffers of this size, which saves four allocations per record.
const SCAN_BUFFER_BYTES: usize = 32 << 10;

/// Reads a page of this owner's records. If the read fails on a damaged record, also returns that record's key.
#[must_use]
pub fn read_page(ports: Ports<'_>, ask: &PageAsk) -> (PageOutcome, Option<Key>) {
    let span = &ask.span;
    let known = ask.known.iter().zip(0..).map(|(print, i)| (*print, i)).collect();
    let buffer = BytesMut::with_capacity(if ask.scans { SCAN_BUFFER_BYTES } else { 0 });
    let mut reading =
        PageBuilder { ask, known, buffer, page: Page::default(), bytes: 0, read: 0, last: None, failed: None };
    if let Some(keys) = &ask.only {
        for engine_key in keys.iter().filter(|engine_key| span.contains(engine_key)) {
            let flow = match ports.store.get(Table::Records, engine_key) {
                Ok(Some(value)) => reading.take(engine_key, &value),
                Ok(None) => reading.add(engine_key, Record::default(), 0),
                Err(error) => return (PageOutcome::Refused(refusal(&error)), None),
            };
            if flow.is_break() {
                break;
            }
        }
        return reading.outcome();
    }
    let read = if ask.may_omit_tombstones && gaps::is_contiguous(span) {
        gaps::read_values(ports, &mut reading)
    } else {
        scan_span(ports, span, &mut |engine_key, value| reading.take(engine_key, value))
    };
    match read {
        Ok(()) => reading.outcome(),
        Err(error) => (PageOutcome::Refused(refusal(&error)), None),
    }
}

/// Visits the storage keys and encoded records in `span`.
pub(super) fn scan_span(ports: Ports<'_>, span: &Span, take: Visit<'_>) -> Result<(), StoreError> {
    let (first, last) = span.partition.engine_keys();
    let mut at = span.start.clone().max(first);
    let end = span.end.clone().min(last);
    while at < end {
        let mut elsewhere = None;
        let mut visit = |engine_key: &[u8], value: &[u8]| {
            if engine_key.get(4..8).is_some_and(|keyspace| keyspace == span.keyspace.0.to_be_bytes()) {
                take(engine_key, value)
            } else {
                elsewhere = Some(Bytes::copy_from_slice(engine_key));
                ControlFlow::Break(())
            }
        };
        if span.reverse {
            ports.store.scan_back(Table::Records, &at, Some(&end), &mut visit)?;
        } else {
            ports.store.scan(Table::Records, &at, Some(&end), &mut visit)?;
        }
        // The store sorts records by hash bucket first and by keyspace second, so one keyspace's records are not
        // contiguous. Seek past the records of other keyspaces.
        match elsewhere.and_then(|met| next_place(ports, span, &met)) {
            Some(next) if next > at => at = next,
            _ => break,
        }
    }
    Ok(())
}

/// Returns the next storage key at which the requested keyspace may have records. The scan seeks there after meeting
/// `met`, a key of another keyspace.
fn next_place(ports: Ports<'_>, span: &Span, met: &[u8]) -> Option<Bytes> {
    let Place { bucket, .. } = Place::of_engine_key(met)?;
    let is_before = met.get(4..8)? < &span.keyspace.0.to_be_bytes()[..];
    let from = if is_before { bucket } else { bucket.checked_add(1)? };
    let bucket = ports.digests.first_filled(span.partition, span.keyspace, from).filter(|b| u32::from(*b) < BUCKETS)?;
    let start = [&span.partition.0.to_be_bytes()[..], &bucket.to_be_bytes(), &span.keyspace.0.to_be_bytes()];
    Some(start.concat().into())
}

struct PageBuilder<'a> {
    ask: &'a PageAsk,
    /// The fingerprints of the coordinator's records that this owner has not found in its own store yet. Each maps to
    /// its index in the request.
    known: BTreeMap<u64, u32>,
    buffer: BytesMut,
    page: Page,
    /// The size of the records collected for this page of results so far, in bytes.
    bytes: usize,
    /// The bytes read from the store, including records that the page omits.
    read: usize,
    last: Option<Vec<u8>>,
    failed: Option<(Refused, Option<Key>)>,
}

impl PageBuilder<'_> {
    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        self.buffer.extend_from_slice(bytes);
        self.buffer.split().freeze()
    }

    fn take(&mut self, engine_key: &[u8], value: &[u8]) -> ControlFlow<()> {
        let record = self.decode(engine_key, value)?;
        self.add(engine_key, record, value.len())
    }

    /// Decodes a stored record. If that fails, so does the page.
    fn decode(&mut self, engine_key: &[u8], value: &[u8]) -> ControlFlow<(), Record> {
        match Record::decode(&self.copy(value)) {
            Ok(record) => ControlFlow::Continue(record),
            Err(error) => {
                let refused =
                    if matches!(error, DecodeError::FutureFormat(_)) { Refused::Store } else { Refused::DamagedRecord };
                let key = if refused == Refused::DamagedRecord { Key::from_engine_key(engine_key) } else { None };
                self.failed = Some((refused, key));
                ControlFlow::Break(())
            }
        }
    }

    fn is_full(&self) -> bool {
        self.read >= READ_BYTES_MAX || self.page.rows.len() >= self.ask.records_max.max(1) as usize
    }

    fn add(&mut self, engine_key: &[u8], record: Record, stored_bytes: usize) -> ControlFlow<()> {
        if self.is_full() {
            return self.stop();
        }
        let print = fingerprint(engine_key, &record);
        if self.known.remove(&print).is_none() {
            let bytes = 64 + engine_key.len() + record_bytes(&record);
            if self.bytes + bytes > self.ask.bytes_max as usize && !self.page.rows.is_empty() {
                return self.stop();
            }
            self.bytes += bytes;
            let engine_key = self.copy(engine_key);
            self.page.rows.push(Row { engine_key, print, record });
        }
        self.pass(engine_key, stored_bytes);
        ControlFlow::Continue(())
    }

    /// Extends the key range of the page over a record.
    fn pass(&mut self, engine_key: &[u8], stored_bytes: usize) {
        self.read += engine_key.len() + stored_bytes;
        let last = self.last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(engine_key);
    }

    /// Ends a full page, and sets the position at which the next page starts.
    fn stop(&mut self) -> ControlFlow<()> {
        self.page.stop = self.last.as_ref().map(|last| self.ask.span.after(last));
        ControlFlow::Break(())
    }

    fn outcome(mut self) -> (PageOutcome, Option<Key>) {
        if let Some((refused, key)) = self.failed {
            return (PageOutcome::Refused(refused), key);
        }
        self.page.missing = self.known.into_values().collect();
        self.page.missing.sort_unstable();
        (PageOutcome::Page(self.page), None)
    }
}
