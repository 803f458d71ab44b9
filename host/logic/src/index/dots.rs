//! Allocates the dots of writes in causal keyspaces (dotted version vectors).
//!
//! Each key has its own counter, which normally grows by one: dots without gaps keep the causal context small.
//!
//! A dot must never be reused, or other owners would drop the new write as already superseded. So if a record may lack
//! its latest dots, the counter jumps to this node's clock value, which is above all earlier counters. This happens:
//!
//! - After a boot or a data loss. The jump adds one span to the context.
//! - If a purged record had a higher counter, because it may have been the same key. No live version uses the skipped
//!   counters, so the write marks them as superseded and leaves no gap.

use crate::model::context::Context;
use crate::model::id::Incarnation;
use core::sync::atomic::{AtomicU64, Ordering};

/// A sentinel for `trusted_from`: the node has just lost data, so no dot counter is safe to increment. The next dot
/// allocation replaces it.
const LOST: u64 = u64::MAX;

/// Allocates dots during one boot of a node. All code that changes the node's records shares one allocator.
#[derive(Debug, Default)]
pub struct DotAllocator {
    /// The lowest dot counter that is safe to increment; zero if this node has lost no data. Lower counters predate the
    /// latest loss, so their successors may already have been used.
    trusted_from: AtomicU64,
    /// The highest dot counter of all purged records.
    purged: AtomicU64,
}

/// The counter of a new dot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Allocated {
    pub counter: u64,
    /// How many counters were skipped to avoid reusing a purged dot: a jump from 5 to 9 skips 3. The write must mark
    /// them as superseded, so that the causal context has no gap.
    pub skipped: u64,
}

impl DotAllocator {
    /// Returns an independent allocator that predicts the next dots of this one. Its dots must not be stored.
    pub(crate) fn snapshot(&self) -> Self {
        let copy = |counter: &AtomicU64| AtomicU64::new(counter.load(Ordering::Acquire));
        Self { trusted_from: copy(&self.trusted_from), purged: copy(&self.purged) }
    }

    /// Reports a data loss to the dot allocator. A record may now lack its latest dots, so incrementing its highest
    /// counter could reuse a dot. Call this after records were lost, dropped or restored from other owners, and before
    /// the next write.
    pub fn mark_lost(&self) {
        self.trusted_from.store(LOST, Ordering::Release);
    }

    /// Tells the dot allocator that a record with this causal context is being purged. The allocator remembers the
    /// highest purged counter, so that it never reuses a purged dot.
    pub fn mark_purged(&self, context: &Context) {
        let highest = context.spans().iter().map(|span| span.last).max();
        self.purged.fetch_max(highest.unwrap_or(0), Ordering::AcqRel);
    }

    /// Returns the counter for a record's next dot: usually `highest + 1`. If that could reuse a dot, jumps to `clock`,
    /// the write's unique timestamp.
    ///
    /// `highest` is the record's highest counter since this node booted. A valid one is always below `clock`; otherwise
    /// the result is `None`.
    #[must_use]
    pub fn next(&self, highest: Option<u64>, clock: u64) -> Option<Allocated> {
        let mut from = self.trusted_from.load(Ordering::Acquire);
        if from == LOST {
            self.trusted_from.store(clock, Ordering::Release);
            from = clock;
        }
        let (counter, skipped) = match highest {
            Some(highest) if highest >= clock => return None,
            Some(highest) if highest >= from.max(self.purged.load(Ordering::Acquire)) => (highest + 1, 0),
            Some(highest) if highest >= from => (clock, clock - highest - 1),
            Some(_) | None => (clock, 0),
        };
        Some(Allocated { counter, skipped })
    }

    /// Returns the id under which this node updates CRDT values. Normally that is `incarnation`, the number of the
    /// node's current start.
    ///
    /// A CRDT requires that no id loses its own updates. So if [`Self::next`] has detected a loss of data, the node
    /// switches to a new id, a clock value that no incarnation can equal.
    #[must_use]
    pub fn actor(&self, incarnation: Incarnation) -> Incarnation {
        match self.trusted_from.load(Ordering::Acquire) {
            0 | LOST => incarnation,
            clock => Incarnation(clock),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    impl DotAllocator {
        fn counter(&self, highest: Option<u64>, clock: u64) -> Option<u64> {
            self.next(highest, clock).map(|allocated| allocated.counter)
        }
    }

    proptest! {
        /// Tests that dots stay unique when a node loses a record and gets an outdated copy back from another owner.
        #[test]
        fn no_dot_is_allocated_twice(
            steps in prop::collection::vec((0u8..10, 1u64..4, any::<prop::sample::Index>()), 1..80),
        ) {
            let (dots, mut clock, mut allocated, mut known) = (DotAllocator::default(), 100, Vec::new(), None);
            for (what, pause, back_to) in steps {
                clock += pause;
                if what == 0 {
                    dots.mark_lost();
                    // The test pretends that its one record was lost and then restored from an outdated owner. The
                    // restored record may lack any number of its newest dots.
                    let upto = back_to.index(allocated.len() + 1);
                    known = allocated[..upto].iter().copied().max();
                    continue;
                }
                let counter = dots.counter(known, clock).unwrap();
                allocated.push(counter);
                known = known.max(Some(counter));
            }
            let distinct: BTreeSet<u64> = allocated.iter().copied().collect();
            prop_assert_eq!(distinct.len(), allocated.len(), "{:?}", allocated);
        }
    }

    #[test]
    fn dots_of_one_key_have_no_gaps_until_data_is_lost() {
        let dots = DotAllocator::default();
        assert_eq!(dots.counter(None, 1_000), Some(1_000));
        assert_eq!(dots.counter(Some(1_000), 2_000), Some(1_001));
        dots.mark_lost();
        assert_eq!(dots.counter(Some(1_000), 3_000), Some(3_000), "the record lost the allocated dot 1,001");
        assert_eq!(dots.counter(Some(3_000), 4_000), Some(3_001));
        assert_eq!(dots.counter(Some(1_001), 4_001), Some(4_001), "a record not written since the loss");
    }

    #[test]
    fn the_actor_id_changes_after_a_data_loss() {
        let (dots, me) = (DotAllocator::default(), Incarnation(7));
        assert_eq!((dots.counter(None, 1_000), dots.actor(me)), (Some(1_000), me));
        dots.mark_lost();
        assert_eq!((dots.counter(Some(1_000), 3_000), dots.actor(me)), (Some(3_000), Incarnation(3_000)));
        assert_eq!((dots.counter(Some(3_000), 4_000), dots.actor(me)), (Some(3_001), Incarnation(3_000)));
    }

    #[test]
    fn a_counter_at_or_above_the_clock_is_rejected() {
        assert_eq!(DotAllocator::default().counter(Some(u64::MAX), 10), None);
        assert_eq!(DotAllocator::default().counter(Some(10), 10), None);
    }

    #[test]
    fn an_old_context_does_not_make_a_purged_dot_be_allocated_again() {
        let dots = DotAllocator::default();
        let purged = crate::model::id::Dot { counter: 1_005, ..Default::default() };
        dots.mark_purged(&[purged].into_iter().collect());
        assert_eq!(dots.next(Some(1_002), 2_000), Some(Allocated { counter: 2_000, skipped: 997 }));
        assert_eq!(dots.next(Some(2_000), 3_000), Some(Allocated { counter: 2_001, skipped: 0 }));
    }
}
