//! A page holds the digests of one keyspace in one partition. It is the unit of checkpointing.

use super::part::Part;
use super::{Age, Delta, Sums};
use crate::model::id::{BUCKETS, Epoch, KeyspaceId, PartitionId};
use alloc::vec::Vec;

/// The number of deltas after which a commit writes one full page. A page has at most 48 KiB, so checkpoints cost about
/// 24 bytes per delta. A smaller page is written after fewer deltas.
pub const FLUSH_EVERY: usize = 2_048;

/// The number of digests in a full page: the base and two epochs.
const PAGE_SUMS_MAX: usize = 3 * BUCKETS as usize;

/// The fixed cost of writing a page, expressed as a number of digests.
const PAGE_COST: usize = 32;

pub(super) type PageId = (PartitionId, KeyspaceId);

/// The digests of one keyspace in one partition. The latest two epochs are separate, and earlier epochs are folded into
/// `base`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Page {
    base: Part,
    /// At most two consecutive epochs, in ascending order.
    epochs: Vec<(Epoch, Part)>,
    /// The first commit that is missing from the stored page. `None` if the stored page is current.
    pub(super) dirty: Option<u64>,
}

impl Page {
    fn newest(&self) -> Epoch {
        self.epochs.last().map_or(Epoch(0), |(epoch, _)| *epoch)
    }

    pub(super) fn add(&mut self, delta: &Delta) {
        if self.epochs.is_empty() || delta.epoch > self.newest() {
            self.epochs.push((delta.epoch, Part::default()));
            self.fold();
        }
        let previous = self.newest().0.saturating_sub(1);
        if delta.epoch.0 == previous && self.epochs.iter().all(|(epoch, _)| *epoch != delta.epoch) {
            self.epochs.insert(0, (delta.epoch, Part::default()));
        }
        let own = self.epochs.iter_mut().find(|(epoch, _)| *epoch == delta.epoch);
        own.map_or(&mut self.base, |(_, sums)| sums).add(delta.bucket, delta.sum);
    }

    /// Adds all epochs before the latest two to the base.
    fn fold(&mut self) {
        let kept = self.newest().0.saturating_sub(1);
        while let Some((epoch, _)) = self.epochs.first().filter(|(epoch, _)| epoch.0 < kept) {
            debug_assert!(epoch.0 < kept);
            let (_, sums) = self.epochs.remove(0);
            sums.iter().for_each(|(bucket, sum)| self.base.add(bucket, sum));
        }
    }

    /// The epoch under which [`Self::add`] files `epoch`. Epochs that are folded into the base map to epoch 0.
    pub(super) fn part_of(&self, epoch: Epoch) -> Epoch {
        if epoch.0.saturating_add(1) < self.newest().0 { Epoch(0) } else { epoch }
    }

    /// Adds the digests of `age`, relative to `current`, to `into`. Returns false if the page has a later epoch than
    /// `current`, because the requested epochs may be folded together with others.
    pub(super) fn add_to(&self, current: Epoch, age: Age, into: &mut Sums) -> bool {
        if self.newest() > current && age != Age::Any {
            return false;
        }
        let base = matches!(age, Age::Closed | Age::Any).then_some(&self.base);
        let own = self.epochs.iter().filter(|(epoch, _)| age.spans(*epoch, current));
        for sums in base.into_iter().chain(own.map(|(_, sums)| sums)) {
            for (bucket, sum) in sums.iter() {
                let all = &mut into[usize::from(bucket)];
                *all = all.wrapping_add(sum);
            }
        }
        true
    }

    /// The base, as epoch 0, followed by the separate epochs. Pages are stored in this order.
    pub(super) fn parts(&self) -> Vec<(Epoch, &Part)> {
        let base = [(Epoch(0), &self.base)];
        base.into_iter().chain(self.epochs.iter().map(|(epoch, sums)| (*epoch, sums))).collect()
    }

    /// Whether any digest is nonzero.
    pub(super) fn holds_some(&self) -> bool {
        self.parts().iter().any(|(_, sums)| sums.iter().next().is_some())
    }

    /// The first bucket at or after `bucket` with a nonzero digest.
    pub(super) fn filled(&self, bucket: u16) -> Option<u16> {
        let first = |sums: &Part| sums.iter().map(|(filled, _)| filled).find(|filled| *filled >= bucket);
        self.parts().into_iter().filter_map(|(_, sums)| first(sums)).min()
    }

    /// The cost of writing this page, expressed as a number of deltas.
    pub(super) fn cost(&self) -> usize {
        let sums = self.base.weight() + self.epochs.iter().map(|(_, sums)| sums.weight()).sum::<usize>();
        (FLUSH_EVERY * (PAGE_COST + sums)).div_ceil(PAGE_SUMS_MAX).min(FLUSH_EVERY)
    }

    /// The inverse of [`Self::parts`]. Returns `None` if the number of parts is invalid.
    pub(super) fn of_parts(mut parts: Vec<(Epoch, Part)>) -> Option<Self> {
        if parts.is_empty() || parts.len() > 3 {
            return None;
        }
        let (_, base) = parts.remove(0);
        Some(Self { base, epochs: parts, dirty: None })
    }
}
