//! The heap blocks of tree nodes.

use std::ops::Range;

/// Allocations are multiples of this size, so that a freed block fits another leaf.
const ALLOCATION_STEP: usize = 64;

pub(super) fn capacity_for<T>(length: usize) -> usize {
    length.next_multiple_of(ALLOCATION_STEP / size_of::<T>())
}

/// Replaces a range of `items`, and keeps its capacity within one allocation step of its length.
pub(super) fn splice<T: Copy + Default>(items: &mut Vec<T>, range: Range<usize>, new: &[T]) {
    let (before, after) = (items.len(), items.len() - range.len() + new.len());
    let capacity = capacity_for::<T>(after);
    if capacity == items.capacity() {
        items.resize(before.max(after), T::default());
        items.copy_within(range.end..before, range.start + new.len());
        items[range.start..][..new.len()].copy_from_slice(new);
        items.truncate(after);
    } else {
        // A new block fills a gap in the heap. Shrinking in place would leave a gap that is too small for any leaf.
        let mut moved = Vec::with_capacity(capacity);
        [&items[..range.start], new, &items[range.end..]].iter().for_each(|part| moved.extend_from_slice(part));
        *items = moved;
    }
}

/// Starts to load a block into the CPU's cache, by reading four items. WebAssembly has no prefetch instruction.
#[inline(always)]
pub(super) fn touch<T>(items: &[T], read: impl Fn(&T) -> u32) {
    let quarter = |n: usize| items.get(items.len() * n / 4).map_or(0, &read);
    std::hint::black_box(quarter(0) ^ quarter(1) ^ quarter(2) ^ quarter(3));
}
