//! The log, its index and the open views, which every change must keep in step.

use crate::entry::Pointer;
use crate::index::Index;
use crate::log::Log;
use crate::memory::Limits;
use crate::views::Views;
use mks_guest_sdk::engine::Change;

pub(crate) struct Store {
    pub(crate) log: Log,
    pub(crate) index: Index,
    pub(crate) views: Views,
    pub(crate) limits: Limits,
}

impl Store {
    /// Applies a change that is in the log. `pointer` says where the value of a put lies.
    pub(crate) fn apply(&mut self, change: Change<'_>, pointer: Pointer) {
        let segments = &mut self.log.segments;
        if let Change::Put { key, .. } = change {
            segments.add_live(key.len(), pointer);
        }
        // The bitmaps only save time, so they yield their memory to the index and the views.
        let spare_bytes = |index: &Index| self.limits.total.saturating_sub(index.bytes_with_views());
        let bitmap_bytes_max = (self.index.bytes() / 8).min(spare_bytes(&self.index) / 2);
        self.index.apply(change, pointer, |key_bytes, dead| {
            segments.remove_live(key_bytes, dead);
            segments.note_dead(dead.position, bitmap_bytes_max);
        });
        segments.limit_bitmaps(spare_bytes(&self.index));
        self.views.shrink_to(&self.index, self.limits.total);
    }
}
