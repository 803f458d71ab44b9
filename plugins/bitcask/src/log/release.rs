//! Takes cleaned segments out of the log, and reuses or removes their files.
//!
//! Each step must be durable before the next. So each asks the node for a sync, which it runs before the next call of
//! `maintain`:
//!
//! 1. The copies of the live values are written, and perhaps a file of deletes.
//! 2. The marker moves past the segment, or the file of deletes gets its final name.
//! 3. The segment's file becomes a spare, or is removed.

use super::Log;
use super::name::Name;
use super::segments::{Segment, State};
use crate::entry::Position;
use mks_guest_sdk::engine::Failure;

/// The cleaner frees segments as fast as writers fill them, so few spares are enough.
const SPARES_MAX: usize = 2;
/// The bytes that one step cuts from the active segment's file. Freeing blocks can be slow.
const TRIM_BYTES: u64 = 4 << 20;

impl Log {
    /// Notes that a segment has no live values. `deletes_bytes` is the size of its file of deletes, if it has one.
    pub(crate) fn set_cleaned(&mut self, number: u32, deletes_bytes: Option<u64>) -> Result<(), Failure> {
        if self.is_format_1() && self.segments.active().bytes > 0 {
            // Format 1 takes damage in the last segment for a torn write, which must not lose the copies of old data.
            self.start_segment()?;
        }
        self.segments.set_cleaned(number, deletes_bytes);
        self.files.sync_later();
        Ok(())
    }

    /// Advances each cleaned segment that no view reads by one step. Returns true if there was one.
    ///
    /// Call it once in a call of `maintain`, before any segment is cleaned.
    pub(crate) fn release(&mut self, is_read: impl Fn(&Segment) -> bool) -> Result<bool, Failure> {
        let has_released = !self.released.is_empty();
        std::mem::take(&mut self.released).iter().for_each(|segment| self.dispose(segment));
        let leaving = self.segments.iter().take_while(|segment| !segment.is_in_use() && !is_read(segment)).count();
        let is_replaced = |segment: &Segment| has_deletes_file(segment) && !is_read(segment);
        if leaving == 0 && !self.segments.iter().any(is_replaced) {
            return Ok(has_released);
        }
        self.files.sync_later();
        // The marker covers the copies, so that their loss can't pass for a torn write.
        let synced =
            self.synced.map(|synced| self.segments.iter().filter_map(cleaned_since).fold(synced, Position::max));
        self.rename_marker(self.segments.first() + leaving as u32, synced)?;
        self.segments.edit(|list| {
            self.released.extend(list.drain(..leaving));
            for segment in list.iter_mut().filter(|segment| is_replaced(segment)) {
                let file = Name::Deletes(segment.number, segment.salt).to_string();
                self.files.rename(&Name::NewDeletes(segment.number).to_string(), &file)?;
                self.released.push(Segment::new(segment.number, segment.salt));
                segment.file = file;
                segment.state = State::Deletes;
            }
            Ok(true)
        })
    }

    fn dispose(&mut self, segment: &Segment) {
        if has_deletes_file(segment) {
            self.remove(&Name::NewDeletes(segment.number).to_string());
        }
        let is_wanted = segment.state != State::Deletes && self.spares.len() < SPARES_MAX && !self.is_format_1();
        let fits = || self.files.length(&segment.file).is_ok_and(|length| length < 2 * self.segment_bytes());
        let file = Name::Spare(segment.number).to_string();
        if is_wanted && fits() && self.files.rename(&segment.file, &file).is_ok() {
            self.spares.push_back(file);
        } else {
            self.remove(&segment.file);
        }
    }

    /// Removes a file that is not needed. If that fails, the next start removes it.
    pub(crate) fn remove(&self, file: &str) {
        let _ = self.files.remove(file);
    }

    /// Renames a spare to `file`, and returns its length.
    pub(super) fn reuse_spare(&mut self, file: &str) -> Option<u64> {
        let spare = self.spares.pop_front()?;
        let length = self.files.length(&spare).ok()?;
        self.files.rename(&spare, file).ok().map(|()| length)
    }

    /// Frees the spares, and a part of the old bytes in the active segment's file. Returns true if more are left.
    pub(crate) fn trim(&mut self) -> Result<bool, Failure> {
        std::mem::take(&mut self.spares).iter().for_each(|spare| self.remove(spare));
        if self.tail.file_bytes > self.used_bytes() {
            self.cut(self.tail.file_bytes.saturating_sub(TRIM_BYTES).max(self.used_bytes()))?;
        }
        Ok(self.tail.file_bytes > self.used_bytes())
    }
}

fn has_deletes_file(segment: &Segment) -> bool {
    matches!(segment.state, State::Cleaned { has_deletes_file: true, .. })
}

fn cleaned_since(segment: &Segment) -> Option<Position> {
    if let State::Cleaned { since, .. } = segment.state { Some(since) } else { None }
}
