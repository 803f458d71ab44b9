//! Performs the store reads of an anti-entropy session, for both the initiator and its peer.

use super::scan::RangeScan;
use super::sketches::{list, sketch};
use crate::index::digest::{Age, Range};
use crate::model::id::Key;
use crate::port::StoreError;
use crate::protocol::exchange::{Found, List, Prints, Work, record_bytes};
use crate::protocol::message::{ReadOutcome, Want};
use crate::replica::{Ports, find};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cell::Cell;
use core::ops::ControlFlow;

/// Runs one store read for an anti-entropy session. The result is limited to `bytes_max` bytes, except that the first
/// record or bucket is always included.
#[must_use]
pub fn found(ports: Ports<'_>, work: &Work, bytes_max: usize) -> Found {
    let damaged = &Cell::new(None);
    let scan = |range, nonce, must_be_intact| RangeScan { ports, range, nonce, must_be_intact, damaged };
    // During a partition move, the new owner must be able to distinguish damaged records from absent records.
    let moves = |range: &Range| range.age == Age::Any;
    let done = match work {
        Work::Digests(range) => Ok(Found::Digests(ports.digests.bucket_digests(*range))),
        Work::Sketch { range, nonce, sections } => sketch(scan(range, *nonce, false), sections, bytes_max),
        Work::List { range, nonce, sketches } => list(scan(range, *nonce, moves(range)), sketches, bytes_max),
        Work::Differ { range, nonce, lists, after } => {
            find_differences(scan(range, *nonce, false), lists, after.as_ref(), bytes_max)
        }
        Work::Fetch { range, nonce, sent, wants, after } => {
            fetch(scan(range, *nonce, moves(range)), sent, wants, after, bytes_max)
        }
        Work::Page { range, buckets, after, must_be_intact } => {
            page(scan(range, 0, *must_be_intact), buckets, after, bytes_max)
        }
    };
    done.unwrap_or_else(|_| damaged.take().map_or(Found::Failed, Found::Damaged))
}

fn find_differences(
    scan: RangeScan<'_>,
    lists: &[List],
    after: Option<&Bytes>,
    bytes_max: usize,
) -> Result<Found, StoreError> {
    let mut records = Vec::new();
    let mut wants = Vec::new();
    let mut bytes = 0;
    let mut more = false;
    let mut next = Bytes::new();
    let mut read_bytes = 0;
    let gives = after.is_some();
    for (i, list) in lists.iter().enumerate() {
        if more && gives {
            break;
        }
        let listed: BTreeSet<u64> = list.prints.iter().copied().collect();
        let mut theirs = if gives { BTreeSet::new() } else { listed.clone() };
        let after: &[u8] = match after {
            Some(after) if i == 0 => after,
            _ => &[],
        };
        scan.section(&list.section, after, |seen| {
            read_bytes += seen.bytes;
            if list.slices.binary_search(&seen.slice(list.bits)).is_err() {
                return ControlFlow::Continue(());
            }
            theirs.remove(&seen.print);
            if listed.contains(&seen.print) {
                return ControlFlow::Continue(());
            }
            if bytes >= bytes_max {
                more = true;
                // The message is full. Scan on anyway, to find out which records in the peer's list this node lacks.
                return if theirs.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
            }
            let Some(key) = Key::from_engine_key(seen.engine_key) else { return ControlFlow::Continue(()) };
            bytes += record_bytes(&key, &seen.record);
            records.push((key, seen.record));
            next = Bytes::copy_from_slice(seen.engine_key);
            ControlFlow::Continue(())
        })?;
        if !theirs.is_empty() {
            wants.push(Prints { section: list.section.clone(), prints: theirs.into_iter().collect(), has_all: false });
        }
    }
    Ok(Found::Differences { records, wants, more, next, read_bytes })
}

fn fetch(
    scan: RangeScan<'_>,
    sent: &[(Key, u64)],
    wants: &[Prints],
    after: &Bytes,
    bytes_max: usize,
) -> Result<Found, StoreError> {
    let mut records = Vec::new();
    let mut bytes = 0;
    let mut more = false;
    let mut next = after.clone();
    let mut answered = BTreeSet::new();
    for (key, digest) in sent {
        if bytes >= bytes_max {
            // The answer is full. The requester finds the remaining differences when it compares these buckets again.
            more = true;
            break;
        }
        if let ReadOutcome::Record(record) = find(scan.ports, key, Want::Record)
            && record.digest() != *digest
        {
            bytes += record_bytes(key, &record);
            records.push((key.clone(), record));
            answered.insert(key);
        }
    }
    for (i, want) in wants.iter().enumerate() {
        if more {
            break;
        }
        let after = if i == 0 { &after[..] } else { &[] };
        scan.section(&want.section, after, |seen| {
            let is_wanted = want.has_all || want.prints.binary_search(&seen.print).is_ok();
            let key = is_wanted.then(|| Key::from_engine_key(seen.engine_key)).flatten();
            let Some(key) = key.filter(|key| !answered.contains(key)) else { return ControlFlow::Continue(()) };
            if bytes >= bytes_max {
                more = true;
                return ControlFlow::Break(());
            }
            next = Bytes::copy_from_slice(seen.engine_key);
            bytes += record_bytes(&key, &seen.record);
            records.push((key, seen.record));
            ControlFlow::Continue(())
        })?;
    }
    Ok(Found::Records { records, more, next })
}

fn page(scan: RangeScan<'_>, buckets: &[u16], after: &[u8], bytes_max: usize) -> Result<Found, StoreError> {
    let mut records = Vec::new();
    let mut bytes = 0;
    let mut more = false;
    let mut next = Bytes::new();
    // Read consecutive buckets in one scan. A bucket has few records, and starting a scan costs as much as reading
    // many.
    for neighbours in buckets.chunk_by(|a, b| a.checked_add(1) == Some(*b)) {
        let (Some(first), Some(last)) = (neighbours.first(), neighbours.last()) else { continue };
        scan.span(*first..=*last, (after, &[]), |seen| {
            if bytes >= bytes_max {
                more = true;
                return ControlFlow::Break(());
            }
            if let Some(key) = Key::from_engine_key(seen.engine_key) {
                bytes += record_bytes(&key, &seen.record);
                records.push((key, seen.record));
                next = Bytes::copy_from_slice(seen.engine_key);
            }
            ControlFlow::Continue(())
        })?;
        if more {
            break;
        }
    }
    Ok(Found::Records { records, more, next })
}
