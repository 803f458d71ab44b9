//! Allocates the dots of writes in causal keyspaces (dotted version vectors).
//!
//! A causal context stays small only if the dots of a key have no gaps. So the writer thread counts dots for each key.
//! The next counter is one above the highest counter of this boot in the record, whether live or superseded.
//!
//! This is safe only while the record contains all dots that were allocated for it. A record that was lost and restored
//! from other owners may lack the latest dots. A reused dot loses data: other owners mistake the second write for the
//! superseded first write, and drop it.
//!
//! So after a boot or a data loss, a key's counter jumps to the current value of this node's clock. The clock advances
//! at least as fast as the counters, so its value is above all earlier counters. Each such jump adds one span to the
//! context.
//!
//! Purging a record also removes the latest dots of its key. A client's old context may then bring earlier dots back
//! into the record. So the counter also jumps to the clock's value if the record's highest counter is below the highest
//! counter of all purged records. Unlike after a data loss, no live version can use the skipped counters. So the write
//! marks them as superseded, and this jump leaves no gap in the context.

use crate::model::context::Context;
use crate::model::id::Incarnation;
use core::sync::atomic::{AtomicU64, Ordering};

/// A sentinel for the field `trusted_from`, which holds the lowest dot counter that is safe to increment. It means that
/// no counter is safe, because the node has lost data and any record may lack its latest dots. The next dot allocation
/// replaces the sentinel.
const LOST: u64 = u64::MAX;

/// Allocates dots during one boot of a node. All code that changes the node's records shares one allocator.
#[derive(Debug, Default)]
pub struct DotAllocator {
    /// The first dot counter allocated after this node's latest data loss, or zero if there was no loss. A lower
    /// counter predates the loss. Its record may have been restored without its latest dots, so incrementing the
    /// counter could reuse a dot.
    trusted_from: AtomicU64,
    /// The highest dot counter of all purged records.
    purged: AtomicU64,
}

/// The counter of a new dot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Allocated {
    pub counter: u64,
    /// The number of unused counter values directly below `counter`. They are skipped if a purged record may have used
    /// them. The write must mark them as superseded, so that the causal context has no gap.
    pub skipped: u64,
}

impl DotAllocator {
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

    /// Returns the counter for the dot of a record's next write: usually `highest + 1`, and `clock` if that could reuse
    /// a dot.
    ///
    /// `highest` is the record's highest counter among the dots allocated since this node booted. `clock` is this
    /// node's hybrid logical clock at the time of the write, and is unique per write.
    ///
    /// Returns `None` if `highest >= clock`. This node never allocates a counter above its clock value, so it cannot
    /// have allocated such a dot.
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

    /// Returns the actor id under which this node updates CRDT states. Call it after [`Self::next`].
    ///
    /// A CRDT requires that an actor's state contains all earlier updates of that actor. A data loss may break this
    /// rule, so the node then needs a new actor id. The new id is the node's clock at the first dot allocation after
    /// the loss. The usual id is the node's boot number (`incarnation`). Clock values are far larger, so the ids can't
    /// collide.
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
