//! Reads a table around its damaged places, with any engine.

use crate::port::{Read, StoreError, Table};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::ControlFlow;

/// How often a range with damage at both ends is halved, and how many ranges are halved in all. Each half costs two
/// reads that may fail.
const DEPTH_MAX: u32 = 48;
const HALVINGS_MAX: u32 = 2_048;

/// A range of keys. Without an end, it reaches to the end of the table.
pub(super) type KeyRange = (Vec<u8>, Option<Vec<u8>>);

/// Receives the entries of a table. Its error ends the read.
pub(super) type Take<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), StoreError>;

/// Passes each readable entry from `start` on to `take`, in any order. Returns the ranges that could not be read.
pub(super) fn read(old: &dyn Read, table: Table, start: &[u8], take: Take<'_>) -> Result<Vec<KeyRange>, StoreError> {
    let mut unreadable = Vec::new();
    // The largest ranges come first, so that one lost file does not use up all halvings.
    let mut ranges = VecDeque::from([((start.to_vec(), None), 0)]);
    let mut halvings = 0;
    while let Some((range, depth)) = ranges.pop_front() {
        let Some(rest) = read_from_one_end(old, table, range, false, take)? else { continue };
        let Some((start, end)) = read_from_one_end(old, table, rest, true, take)? else { continue };
        match middle(&start, end.as_deref()).filter(|_| depth < DEPTH_MAX && halvings < HALVINGS_MAX) {
            Some(middle) => {
                halvings += 1;
                ranges.extend([(start, Some(middle.clone())), (middle, end)].map(|half| (half, depth + 1)));
            }
            None => unreadable.push((start, end)),
        }
    }
    Ok(unreadable)
}

/// Reads a range until the engine fails, and returns the rest of it.
fn read_from_one_end(
    old: &dyn Read,
    table: Table,
    (start, end): KeyRange,
    is_backwards: bool,
    take: Take<'_>,
) -> Result<Option<KeyRange>, StoreError> {
    let (mut last, mut taken) = (Vec::new(), Ok(()));
    let mut visit = |key: &[u8], value: &[u8]| {
        last.clear();
        last.extend_from_slice(key);
        taken = take(key, value);
        if taken.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    let scanned = match is_backwards {
        false => old.scan(table, &start, end.as_deref(), &mut visit),
        true => old.scan_back(table, &start, end.as_deref(), &mut visit),
    };
    taken?;
    Ok(scanned.is_err().then(|| match (last.is_empty(), is_backwards) {
        (true, _) => (start, end),
        (false, false) => ([&last[..], &[0]].concat(), end),
        (false, true) => (start, Some(last)),
    }))
}

/// The first eight bytes of a key, as a number.
pub(super) fn prefix(key: &[u8]) -> u64 {
    u64::from_be_bytes(core::array::from_fn(|at| key.get(at).copied().unwrap_or(0)))
}

/// A key between `start` and `end`, if the eight bytes after their common prefix leave room for one.
fn middle(start: &[u8], end: Option<&[u8]>) -> Option<Vec<u8>> {
    let shared = start.iter().zip(end.unwrap_or_default()).take_while(|(low, high)| low == high).count();
    let (low, high) = (prefix(&start[shared..]), end.map_or(u64::MAX, |end| prefix(&end[shared..])));
    (high.saturating_sub(low) > 1).then(|| [&start[..shared], &low.midpoint(high).to_be_bytes()].concat())
}
