//! Summarizes sections for the initiator of a session, and lists the records in which its peer differs.
//!
//! Each side reads a section once. All sizes follow from that of a message, so that a list always fits into one.

use super::scan::{HashedRecord, RangeScan, slice_of};
use crate::port::StoreError;
use crate::protocol::exchange::{Found, List, SLICE_BITS_MAX, Section, Sketch};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// The target number of keys per slice, the part of a section that one digest covers. If a slice's digests differ,
/// anti-entropy compares its records one by one.
pub const SLICE_KEYS: usize = 32;

/// The maximum number of fingerprints that a list has for one slice. A later round finds the omitted records.
const SLICE_PRINTS_MAX: usize = 4_096;

/// The peer takes a section for far larger if it has this many times the records or bytes of a full one.
const LARGER: usize = 4;

/// A number of records, and their stored size.
#[derive(Clone, Copy, Default)]
struct Amount {
    keys: usize,
    bytes: usize,
}

impl Amount {
    /// What a section holds. It has the bytes of a message, and its fingerprints fill a thirty-second of one.
    fn of_section(message_bytes: usize) -> Self {
        Self { keys: (message_bytes / 256).max(1), bytes: message_bytes.max(256) }
    }

    /// What the initiator reads in one disk job. A longer job would delay other sessions.
    fn of_job(message_bytes: usize) -> Self {
        Self::of_section(message_bytes).times(32)
    }

    const fn times(self, factor: usize) -> Self {
        Self { keys: self.keys.saturating_mul(factor), bytes: self.bytes.saturating_mul(factor) }
    }

    const fn plus(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes }
    }

    const fn reaches(self, limit: Self) -> bool {
        self.keys >= limit.keys || self.bytes >= limit.bytes
    }
}

/// The hashes of the records that a scan has read.
#[derive(Default)]
struct Hashes {
    /// The hash of each key, and the fingerprint of its record.
    pairs: Vec<(u64, u64)>,
    bytes: usize,
    last_key: Vec<u8>,
}

impl Hashes {
    fn add(&mut self, seen: &HashedRecord<'_>) {
        self.pairs.push((seen.slice, seen.print));
        self.bytes += seen.bytes;
        self.last_key.clear();
        self.last_key.extend_from_slice(seen.engine_key);
    }

    const fn amount(&self) -> Amount {
        Amount { keys: self.pairs.len(), bytes: self.bytes }
    }

    fn split(&self, section: &Section) -> (Section, Section) {
        section.split_at(Bytes::copy_from_slice(&self.last_key))
    }

    fn digests(&self, bits: u8) -> Vec<u64> {
        let mut digests = alloc::vec![0u64; 1 << bits];
        for (key_hash, print) in &self.pairs {
            let digest = &mut digests[usize::from(slice_of(*key_hash, bits))];
            *digest = digest.wrapping_add(*print);
        }
        digests
    }

    /// Lists the records in the `differing` slices, as far as they fit into `space` bytes.
    fn list(&self, section: Section, bits: u8, differing: impl Iterator<Item = u16>) -> List {
        let mut list = List { section, bits, slices: Vec::new(), prints: Vec::new(), more: false };
        let mut by_slice: BTreeMap<u16, Vec<u64>> = differing.map(|slice| (slice, Vec::new())).collect();
        for (key_hash, print) in &self.pairs {
            match by_slice.get_mut(&slice_of(*key_hash, bits)) {
                Some(prints) if prints.len() < SLICE_PRINTS_MAX => prints.push(*print),
                Some(_) => list.more = true,
                None => {}
            }
        }
        for (slice, prints) in by_slice {
            list.slices.push(slice);
            list.prints.extend(prints);
        }
        list.prints.sort_unstable();
        list
    }
}

/// The sketches of one message.
#[derive(Default)]
struct Sketches {
    done: Vec<Sketch>,
    bytes: usize,
    read: Amount,
}

impl Sketches {
    fn add(&mut self, section: Section, hashes: &Hashes) {
        let suits = (hashes.pairs.len() / SLICE_KEYS).max(1).next_power_of_two().trailing_zeros() as u8;
        let bits = suits.min(SLICE_BITS_MAX);
        let sketch = Sketch { section, bits, digests: hashes.digests(bits) };
        (self.bytes, self.read) = (self.bytes + sketch.bytes(), self.read.plus(hashes.amount()));
        self.done.push(sketch);
    }

    fn is_full(&self, bytes_max: usize) -> bool {
        !self.done.is_empty() && (self.bytes >= bytes_max || self.read.reaches(Amount::of_job(bytes_max)))
    }
}

pub(super) fn sketch(scan: RangeScan<'_>, sections: &[Section], bytes_max: usize) -> Result<Found, StoreError> {
    let (mut sketches, mut rest) = (Sketches::default(), Vec::new());
    for section in sections {
        let (mut open, mut hashes) = (section.clone(), Hashes::default());
        if !sketches.is_full(bytes_max) {
            scan.section(section, &[], |seen| {
                if hashes.amount().reaches(Amount::of_section(bytes_max)) {
                    let full;
                    (full, open) = hashes.split(&open);
                    sketches.add(full, &core::mem::take(&mut hashes));
                    if sketches.is_full(bytes_max) {
                        return ControlFlow::Break(());
                    }
                }
                hashes.add(&seen);
                ControlFlow::Continue(())
            })?;
        }
        if sketches.is_full(bytes_max) { rest.push(open) } else { sketches.add(open, &hashes) }
    }
    Ok(Found::Sketches { sketches: sketches.done, rest, read_bytes: sketches.read.bytes })
}

pub(super) fn list(scan: RangeScan<'_>, sketches: &[Sketch], bytes_max: usize) -> Result<Found, StoreError> {
    let (mut lists, mut covered) = (Vec::new(), 0);
    let (mut bytes, mut read) = (0, Amount::default());
    for Sketch { section, bits, digests } in sketches {
        if *bits > SLICE_BITS_MAX || digests.len() != 1 << bits {
            return Ok(Found::Failed);
        }
        if covered > 0 && (bytes >= bytes_max || read.reaches(Amount::of_job(bytes_max).times(2))) {
            break;
        }
        let (mut hashes, mut is_cut) = (Hashes::default(), false);
        scan.section(section, &[], |seen| {
            is_cut = hashes.amount().reaches(Amount::of_section(bytes_max).times(LARGER));
            if is_cut {
                return ControlFlow::Break(());
            }
            hashes.add(&seen);
            ControlFlow::Continue(())
        })?;
        (covered, read) = (covered + 1, read.plus(hashes.amount()));
        // The initiator's digests say nothing about a part of their section.
        let slices = (0u16..).zip(hashes.digests(*bits).into_iter().zip(digests));
        let differing = slices.filter(|(_, (mine, theirs))| is_cut || mine != *theirs).map(|(slice, _)| slice);
        let section = if is_cut { hashes.split(section).0 } else { section.clone() };
        let list = hashes.list(section, *bits, differing);
        if !list.slices.is_empty() {
            bytes += list.bytes();
            lists.push(list);
        }
    }
    Ok(Found::Lists { lists, covered })
}
