//! The list of the log's segments, and how much of each is live.

use super::dead_values::DeadValues;
use super::name::Name;
use crate::entry::{Pointer, Position, Salt};
use std::collections::VecDeque;

/// Replaying an entry takes about as long as reading this many bytes of the log.
pub(crate) const ENTRY_WORK: u64 = 1 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    /// The index may point into the segment.
    InUse,
    /// The segment has had no live value since the log ended at `since`. Older views may still read it.
    Cleaned { since: Position, has_deletes_file: bool },
    /// A file with the segment's deletes has taken its place.
    Deletes,
}

#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) number: u32,
    pub(crate) salt: Salt,
    pub(crate) file: String,
    pub(crate) state: State,
    /// The size of the entries, without the one that closes the segment.
    pub(crate) bytes: u64,
    /// The size of the entries that the index points to.
    pub(crate) live_bytes: u64,
    /// What the entries after the checkpoint cost a start: their bytes, plus [`ENTRY_WORK`] for each.
    pub(crate) work: u64,
    pub(crate) dead_values: DeadValues,
}

impl Segment {
    pub(super) fn new(number: u32, salt: Salt) -> Self {
        let file = Name::Segment(number, salt).to_string();
        let dead_values = DeadValues::default();
        Self { number, salt, file, state: State::InUse, bytes: 0, live_bytes: 0, work: 0, dead_values }
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.state == State::InUse
    }

    pub(crate) fn dead_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.live_bytes)
    }
}

/// Segments with consecutive numbers. The last one is the active segment, and is always in use.
#[derive(Debug)]
pub(crate) struct Segments {
    list: VecDeque<Segment>,
    /// Sums over the list, which the node asks for after each batch.
    bytes: u64,
    live_bytes: u64,
    work: u64,
    bitmap_bytes: u64,
}

impl Segments {
    pub(super) fn new(list: Vec<Segment>) -> Self {
        let mut segments = Self { list: list.into(), bytes: 0, live_bytes: 0, work: 0, bitmap_bytes: 0 };
        segments.edit(|_| ());
        segments
    }

    /// Changes the list, and computes its sums again.
    pub(super) fn edit<T>(&mut self, edit: impl FnOnce(&mut VecDeque<Segment>) -> T) -> T {
        let result = edit(&mut self.list);
        self.bytes = self.remaining().map(|segment| segment.bytes).sum();
        self.work = self.iter().map(|segment| segment.work).sum();
        self.bitmap_bytes = self.iter().map(|segment| segment.dead_values.bytes()).sum();
        result
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Segment> {
        self.list.iter()
    }

    /// Returns the segments from the oldest one in use. Those before it go without further cleaning.
    pub(crate) fn remaining(&self) -> impl Iterator<Item = &Segment> {
        self.iter().skip_while(|segment| !segment.is_in_use())
    }

    pub(crate) fn first(&self) -> u32 {
        self.list[0].number
    }

    pub(crate) fn active(&self) -> &Segment {
        &self.list[self.list.len() - 1]
    }

    pub(crate) fn end(&self) -> Position {
        Position { segment: self.active().number, at: self.active().bytes as u32 }
    }

    fn slot(&self, number: u32) -> usize {
        number.wrapping_sub(self.first()) as usize
    }

    /// Returns a segment that the index, a view or the cleaner refers to. Such a segment is in the list.
    pub(crate) fn get(&self, number: u32) -> &Segment {
        &self.list[self.slot(number)]
    }

    pub(crate) fn is_in_use(&self, number: u32) -> bool {
        self.list.get(self.slot(number)).is_some_and(Segment::is_in_use)
    }

    /// Returns the size of the [remaining](Self::remaining) segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Returns the bytes that cleaning could free.
    pub(crate) fn dead_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.live_bytes)
    }

    /// Returns the sum of [`Segment::work`].
    pub(crate) fn work(&self) -> u64 {
        self.work
    }

    /// Counts entries that were appended to the active segment.
    pub(super) fn grow(&mut self, entries: u64, bytes: u64) {
        let (last, work) = (self.list.len() - 1, entries * ENTRY_WORK + bytes);
        self.list[last].bytes += bytes;
        self.list[last].work += work;
        self.bytes += bytes;
        self.work += work;
    }

    pub(crate) fn add_live(&mut self, key_bytes: usize, pointer: Pointer) {
        let slot = self.slot(pointer.position.segment);
        self.list[slot].live_bytes += pointer.entry_bytes(key_bytes);
        self.live_bytes += pointer.entry_bytes(key_bytes);
    }

    pub(crate) fn remove_live(&mut self, key_bytes: usize, pointer: Pointer) {
        let slot = self.slot(pointer.position.segment);
        self.list[slot].live_bytes -= pointer.entry_bytes(key_bytes);
        self.live_bytes -= pointer.entry_bytes(key_bytes);
    }

    /// Remembers that the value at `position` is dead, if all bitmaps then need at most `bitmap_bytes_max`.
    pub(crate) fn note_dead(&mut self, position: Position, bitmap_bytes_max: u64) {
        let (slot, is_closed) = (self.slot(position.segment), position.segment < self.active().number);
        let Segment { bytes, dead_values, .. } = &mut self.list[slot];
        if dead_values.bytes() == 0
            && is_closed
            && self.bitmap_bytes + DeadValues::bytes_for(*bytes) <= bitmap_bytes_max
        {
            *dead_values = DeadValues::new(*bytes);
            self.bitmap_bytes += dead_values.bytes();
        }
        dead_values.insert(position.at);
    }

    /// Frees the bitmaps of dead values if they need more than `bytes_max`.
    pub(crate) fn limit_bitmaps(&mut self, bytes_max: u64) {
        if self.bitmap_bytes > bytes_max {
            self.edit(|list| list.iter_mut().for_each(|segment| segment.dead_values = DeadValues::default()));
        }
    }

    /// Marks a segment as cleaned. `deletes_bytes` is the size of its file of deletes, if it has one.
    pub(super) fn set_cleaned(&mut self, number: u32, deletes_bytes: Option<u64>) {
        let state = State::Cleaned { since: self.end(), has_deletes_file: deletes_bytes.is_some() };
        let slot = self.slot(number);
        self.edit(|list| {
            let segment = &mut list[slot];
            segment.state = state;
            segment.dead_values = DeadValues::default();
            if let Some(bytes) = deletes_bytes {
                segment.bytes = bytes;
                // A delete has about 32 bytes.
                segment.work = segment.work.min(bytes / 32 * ENTRY_WORK);
            }
        });
    }

    /// Forgets the work that a new checkpoint saves: all before segment `number`, and `work` of that segment.
    pub(crate) fn forget_work(&mut self, number: u32, work: u64) {
        self.edit(|list| {
            for segment in list.iter_mut().take_while(|segment| segment.number <= number) {
                segment.work = if segment.number < number { 0 } else { segment.work.saturating_sub(work) };
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bitmaps_stay_within_their_memory_and_go_with_their_segment() {
        let list = (1..=4).map(|number| Segment { bytes: 1_000, ..Segment::new(number, Salt::NONE) });
        let (mut segments, two_bitmaps) = (Segments::new(list.collect()), 2 * DeadValues::bytes_for(1_000));
        let known = |segments: &Segments| Vec::from_iter(segments.iter().map(|one| one.dead_values.contains(16)));
        (1..=4).rev().for_each(|segment| segments.note_dead(Position { segment, at: 16 }, two_bitmaps));
        assert_eq!(known(&segments), [false, true, true, false]);
        segments.set_cleaned(2, None);
        segments.note_dead(Position { segment: 1, at: 16 }, two_bitmaps);
        segments.limit_bitmaps(two_bitmaps);
        assert_eq!(known(&segments), [true, false, true, false]);
        segments.limit_bitmaps(two_bitmaps - 1);
        assert_eq!(known(&segments), [false; 4]);
    }
}
