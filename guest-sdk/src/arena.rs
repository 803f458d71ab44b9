//! A bump allocator for plugins. It frees all memory at once when no allocation is live, normally at the end of a call.
//!
//! The first [`FRONT_BYTES`] come from a static buffer, without growing the memory. That makes short calls two to three
//! times as fast as with Rust's default allocator.
//!
//! Do not use it in a plugin that keeps allocations between calls, such as a `static` cache. Its memory would never be
//! freed. Libraries often do so, and a call that allocates much needs the sum of all its allocations.
//!
//! The export macros install it on `wasm32-unknown-unknown`, unless the feature `no-arena` is on. `mks plugin new`
//! turns that feature on. WASI targets have no arena, because their C library grows the memory too. Inspectors have
//! none, because they keep their state between calls.

use core::alloc::Layout;

/// The size of the arena's static buffer, which is available without growing the memory.
pub const FRONT_BYTES: usize = 256 << 10;

/// A memory range from which the bump allocator hands out consecutive blocks.
#[derive(Debug)]
pub struct Region {
    start: usize,
    next: usize,
    end: usize,
}

impl Region {
    /// Creates a bump allocator's memory region over the addresses `start..end`, with nothing allocated yet.
    #[must_use]
    pub const fn new(start: usize, end: usize) -> Self {
        Self { start, next: start, end }
    }

    /// Allocates a block for `layout` and returns its address.
    ///
    /// # Errors
    /// If the block does not fit, returns the number of missing bytes.
    #[inline]
    pub fn allocate(&mut self, layout: Layout) -> Result<usize, usize> {
        let address = self.next.checked_next_multiple_of(layout.align()).ok_or(usize::MAX)?;
        let next = address.checked_add(layout.size()).ok_or(usize::MAX)?;
        if next > self.end {
            return Err(next - self.end);
        }
        self.next = next;
        Ok(address)
    }

    /// Grows or shrinks the most recent allocation in place. Returns false if `address` is not the most recent
    /// allocation, or if the new size does not fit.
    #[inline]
    pub fn resize_last(&mut self, address: usize, old_size: usize, new_size: usize) -> bool {
        let is_last = address >= self.start && address + old_size == self.next;
        let fits = new_size <= self.end.saturating_sub(address);
        if is_last && fits {
            self.next = address + new_size;
        }
        is_last && fits
    }

    /// Frees all blocks that the bump allocator has handed out from this memory range.
    #[inline]
    pub fn reset(&mut self) {
        self.next = self.start;
    }
}

/// Makes the arena the global allocator.
#[cfg(all(target_os = "unknown", not(feature = "no-arena")))]
#[doc(hidden)]
#[macro_export]
macro_rules! install_arena {
    () => {
        #[global_allocator]
        static ARENA: $crate::arena::Arena = $crate::arena::Arena::new();
    };
}

/// Leaves the choice of the allocator to the plugin.
#[cfg(not(all(target_os = "unknown", not(feature = "no-arena"))))]
#[doc(hidden)]
#[macro_export]
macro_rules! install_arena {
    () => {};
}

#[cfg(all(target_arch = "wasm32", target_os = "unknown"))]
pub use wasm::Arena;

#[cfg(all(target_arch = "wasm32", target_os = "unknown"))]
mod wasm {
    use super::{FRONT_BYTES, Region};
    use core::alloc::{GlobalAlloc, Layout};
    use core::arch::wasm32::{memory_grow, memory_size};
    use core::cell::UnsafeCell;

    const PAGE_BYTES: usize = 64 << 10;

    struct State {
        front: Region,
        /// The memory added with `memory.grow` once the static buffer is full. It is contiguous, because only this
        /// allocator grows the memory.
        back: Region,
        /// The number of allocations that have not been freed.
        alive: usize,
    }

    /// The global bump allocator that the export macros install. It resets when no allocation is live.
    pub struct Arena {
        front: UnsafeCell<[u64; FRONT_BYTES / 8]>,
        state: UnsafeCell<State>,
    }

    // SAFETY: plugins are built without threads, and the allocator never calls back into itself.
    unsafe impl Sync for Arena {}

    impl Arena {
        /// Creates an empty arena.
        pub const fn new() -> Self {
            Self {
                front: UnsafeCell::new([0; FRONT_BYTES / 8]),
                state: UnsafeCell::new(State { front: Region::new(0, 0), back: Region::new(0, 0), alive: 0 }),
            }
        }

        #[allow(clippy::mut_from_ref)]
        fn state(&self) -> &mut State {
            // SAFETY: plugins are single-threaded, and every caller drops this mutable reference before it returns.
            let state = unsafe { &mut *self.state.get() };
            if state.front.end == 0 {
                let start = self.front.get() as usize;
                state.front = Region::new(start, start + FRONT_BYTES);
            }
            state
        }
    }

    impl Default for Arena {
        fn default() -> Self {
            Self::new()
        }
    }

    impl core::fmt::Debug for Arena {
        fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
            f.write_str("Arena")
        }
    }

    impl State {
        fn allocate(&mut self, layout: Layout) -> Option<usize> {
            if let Ok(address) = self.front.allocate(layout) {
                return Some(address);
            }
            let missing = match self.back.allocate(layout) {
                Ok(address) => return Some(address),
                Err(missing) => missing,
            };
            // Grow the memory by `align` extra bytes, because the new block may need padding to be aligned.
            let pages = missing.checked_add(layout.align())?.div_ceil(PAGE_BYTES);
            let old_end = memory_size(0) * PAGE_BYTES;
            if memory_grow(0, pages) == usize::MAX {
                return None;
            }
            if self.back.end == 0 {
                self.back = Region::new(old_end, old_end);
            }
            self.back.end += pages * PAGE_BYTES;
            self.back.allocate(layout).ok()
        }
    }

    // SAFETY: every block is aligned and inside the arena's memory. Live blocks never overlap, because this bump
    // allocator starts over only after all blocks have been freed.
    unsafe impl GlobalAlloc for Arena {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            let state = self.state();
            let Some(address) = state.allocate(layout) else { return core::ptr::null_mut() };
            state.alive += 1;
            address as *mut u8
        }

        unsafe fn dealloc(&self, _: *mut u8, _: Layout) {
            let state = self.state();
            state.alive -= 1;
            if state.alive == 0 {
                state.front.reset();
                state.back.reset();
            }
        }

        unsafe fn realloc(&self, old: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
            let state = self.state();
            let address = old as usize;
            if state.front.resize_last(address, layout.size(), new_size)
                || state.back.resize_last(address, layout.size(), new_size)
            {
                return old;
            }
            // SAFETY: the caller guarantees that `new_size` is valid for the alignment.
            let new = unsafe { Layout::from_size_align_unchecked(new_size, layout.align()) };
            // SAFETY: `old` is a live block of `layout.size()` bytes, and the new block does not overlap it.
            unsafe {
                let to = self.alloc(new);
                if !to.is_null() {
                    core::ptr::copy_nonoverlapping(old, to, layout.size().min(new_size));
                    self.dealloc(old, layout);
                }
                to
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(size: usize, align: usize) -> Layout {
        Layout::from_size_align(size, align).expect("a valid layout")
    }

    #[test]
    fn blocks_are_aligned_and_do_not_overlap() {
        let mut region = Region::new(3, 100);
        assert_eq!(region.allocate(layout(1, 1)), Ok(3));
        assert_eq!(region.allocate(layout(8, 8)), Ok(8));
        assert_eq!(region.allocate(layout(4, 4)), Ok(16));
    }

    #[test]
    fn a_full_region_returns_the_missing_bytes_and_is_unchanged() {
        let mut region = Region::new(0, 16);
        assert_eq!(region.allocate(layout(20, 4)), Err(4));
        assert_eq!(region.allocate(layout(16, 4)), Ok(0));
        assert_eq!(region.allocate(layout(1, 1)), Err(1));
        assert_eq!(region.allocate(layout(isize::MAX as usize - 7, 8)).unwrap_err(), isize::MAX as usize - 7);
    }

    #[test]
    fn only_the_last_block_is_resized_and_only_within_the_region() {
        let mut region = Region::new(0, 32);
        let first = region.allocate(layout(8, 8)).expect("the block fits");
        let second = region.allocate(layout(8, 8)).expect("the block fits");
        assert!(!region.resize_last(first, 8, 4));
        assert!(region.resize_last(second, 8, 24));
        assert!(!region.resize_last(second, 24, 25));
        assert!(region.resize_last(second, 24, 1));
        assert_eq!(region.allocate(layout(1, 1)), Ok(9));
        assert!(!region.resize_last(100, 4, 2), "an address of another region");
    }

    #[test]
    fn a_reset_region_allocates_from_its_start() {
        let mut region = Region::new(8, 32);
        region.allocate(layout(24, 8)).expect("the block fits");
        region.reset();
        assert_eq!(region.allocate(layout(24, 8)), Ok(8));
    }
}
