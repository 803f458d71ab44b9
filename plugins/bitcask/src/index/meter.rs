//! Counts the memory of the index, including the tree nodes that only views still hold.

use std::cell::Cell;
use std::rc::Rc;

/// The memory of an index and of its views, in bytes.
#[derive(Debug, Default)]
pub(super) struct Meter {
    /// The tree nodes of the current index.
    pub(super) current: Cell<u64>,
    /// All tree nodes.
    pub(super) total: Cell<u64>,
}

/// The share of one tree node in a [`Meter`].
///
/// A clone takes its original's place in the current index, so cloning and dropping change only the total. A node that
/// leaves the index in another way must set its charge to zero.
#[derive(Debug)]
pub(super) struct Charge {
    pub(super) meter: Rc<Meter>,
    bytes: usize,
}

impl Charge {
    pub(super) fn new(meter: &Rc<Meter>) -> Self {
        Self { meter: Rc::clone(meter), bytes: 0 }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn set(&mut self, bytes: usize) {
        for sum in [&self.meter.current, &self.meter.total] {
            sum.set(sum.get() + bytes as u64 - self.bytes as u64);
        }
        self.bytes = bytes;
    }
}

impl Clone for Charge {
    fn clone(&self) -> Self {
        self.meter.total.set(self.meter.total.get() + self.bytes as u64);
        Self { meter: Rc::clone(&self.meter), bytes: self.bytes }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.meter.total.set(self.meter.total.get() - self.bytes as u64);
    }
}
