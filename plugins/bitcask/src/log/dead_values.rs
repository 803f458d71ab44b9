//! Remembers which values of a segment have died, so that the cleaner need not look them up in the index.

use crate::entry::HEAD_BYTES;
use std::cell::Cell;
use std::rc::Rc;

/// A bit for every [`HEAD_BYTES`] bytes of a segment. A header lies between any two values, so no two share a bit.
/// Clones share the bits.
///
/// A set bit proves that the value is dead. A clear one proves nothing: the bitmap may be younger than the segment.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeadValues(Rc<[Cell<u8>]>);

/// Returns the byte and the bit of the value at offset `at`.
fn place(at: u32) -> (usize, u8) {
    let bit = at as usize / HEAD_BYTES;
    (bit / 8, 1 << (bit % 8))
}

impl DeadValues {
    /// Returns the memory that the bitmap of a segment needs.
    pub(super) fn bytes_for(segment_bytes: u64) -> u64 {
        segment_bytes / (8 * HEAD_BYTES as u64) + 1
    }

    pub(super) fn new(segment_bytes: u64) -> Self {
        Self((0..Self::bytes_for(segment_bytes) as usize).map(|_| Cell::new(0)).collect())
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.len() as u64
    }

    pub(super) fn insert(&self, at: u32) {
        let (byte, bit) = place(at);
        if let Some(byte) = self.0.get(byte) {
            byte.set(byte.get() | bit);
        }
    }

    pub(crate) fn contains(&self, at: u32) -> bool {
        let (byte, bit) = place(at);
        self.0.get(byte).is_some_and(|byte| byte.get() & bit != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_death_of_a_value_says_nothing_about_its_nearest_neighbors() {
        for at in 16..=1_000 {
            let dead = DeadValues::new(1_000);
            dead.insert(at);
            assert_eq!([at - 16, at, at + 16].map(|at| dead.contains(at)), [false, true, false], "{at}");
        }
    }
}
