//! Reads a table around its damaged places, with any engine.

use crate::port::{Read, StoreError, Table};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::ControlFlow;

/// Ranges with damage at both ends are halved. These limit how often one range is halved, how often in a row without
/// finding a readable part, and how many ranges in all.
const DEPTH_MAX: u32 = 48;
const FRUITLESS_MAX: u32 = 8;
const HALVINGS_MAX: u32 = 4_096;

/// A range of keys. Without an end, it reaches to the end of the table.
pub(super) type KeyRange = (Vec<u8>, Option<Vec<u8>>);

/// Receives the entries of a table. Its error ends the read.
pub(super) type Take<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), StoreError>;

/// Passes each readable entry from `start` on to `take`, in any order. Returns the ranges that could not be read.
pub(super) fn read(old: &dyn Read, table: Table, start: &[u8], take: Take<'_>) -> Result<Vec<KeyRange>, StoreError> {
    let mut unreadable = Vec::new();
    // The largest ranges come first, so that one lost file does not use up all halvings.
    let damaged = read_from_both_ends(old, table, (start.to_vec(), None), take)?;
    let mut ranges = VecDeque::from_iter(damaged.map(|range| (range, 0, 0)));
    let mut halvings = 0;
    while let Some(((start, end), depth, fruitless)) = ranges.pop_front() {
        let goes_on = depth < DEPTH_MAX && fruitless < FRUITLESS_MAX && halvings < HALVINGS_MAX;
        let middle = if goes_on { middle(&start, end.as_deref()) } else { None };
        let Some(middle) = middle else {
            unreadable.push((start, end));
            continue;
        };
        halvings += 1;
        let halves = [(start, Some(middle.clone())), (middle, end)];
        let mut rests = Vec::new();
        for half in halves.clone() {
            rests.extend(read_from_both_ends(old, table, half, take)?);
        }
        let fruitless = if rests == halves { fruitless + 1 } else { 0 };
        ranges.extend(rests.into_iter().map(|rest| (rest, depth + 1, fruitless)));
    }
    Ok(unreadable)
}

/// Returns the part of a range from its first damage to its last.
fn read_from_both_ends(
    old: &dyn Read,
    table: Table,
    range: KeyRange,
    take: Take<'_>,
) -> Result<Option<KeyRange>, StoreError> {
    let rest = read_from_one_end(old, table, range, false, take)?;
    rest.map_or(Ok(None), |rest| read_from_one_end(old, table, rest, true, take))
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
