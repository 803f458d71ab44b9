//! A page holds the digests of one keyspace in one partition. It is the unit of checkpointing.

use super::part::Part;
use super::{Age, BucketDigests, Delta};
use crate::model::id::{BUCKETS, Epoch, KeyspaceId, PartitionId};
use alloc::vec::Vec;

/// The number of changes to anti-entropy digests that a node logs for each full-size checkpoint that it writes. A
/// checkpoint is a snapshot of one keyspace's digests in one partition. Its full size is 48 KiB, which averages about
/// 24 bytes per change. A smaller checkpoint needs proportionally fewer changes.
pub const FLUSH_EVERY: usize = 2_048;

/// Maximum number of anti-entropy digests for one keyspace in one partition. Each bucket (hash range) of the partition
/// has up to three digests: for the latest epoch, for the previous epoch, and for all older epochs.
const PAGE_DIGESTS_MAX: usize = 3 * BUCKETS as usize;

/// The fixed overhead of writing one snapshot of anti-entropy digests to disk, as an equivalent number of digests.
const PAGE_COST: usize = 32;

pub(super) type PageId = (PartitionId, KeyspaceId);

/// The digests of one keyspace in one partition. Each of the latest two epochs has its own digests. The digests of all
/// earlier epochs are summed in `base`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Page {
    base: Part,
    /// The anti-entropy digests of the records written in the latest two cluster epochs: up to two entries, oldest
    /// first. Each entry has one digest per bucket.
    epochs: Vec<(Epoch, Part)>,
    /// The sequence number of the first storage commit that changed these anti-entropy digests since their last
    /// snapshot on disk. `None` if the snapshot is up to date.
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
        own.map_or(&mut self.base, |(_, digests)| digests).add(delta.bucket, delta.digest);
    }

    /// Adds the digests of all but the latest two epochs to `base`, the combined digests of old epochs.
    fn fold(&mut self) {
        let kept = self.newest().0.saturating_sub(1);
        while let Some((epoch, _)) = self.epochs.first().filter(|(epoch, _)| epoch.0 < kept) {
            debug_assert!(epoch.0 < kept);
            let (_, digests) = self.epochs.remove(0);
            digests.iter().for_each(|(bucket, digest)| self.base.add(bucket, digest));
        }
    }

    /// The epoch number under which the digests of `epoch` are stored. The latest two epochs use their own numbers. All
    /// older epochs are summed under epoch 0.
    pub(super) fn part_of(&self, epoch: Epoch) -> Epoch {
        if epoch.0.saturating_add(1) < self.newest().0 { Epoch(0) } else { epoch }
    }

    /// Adds to `into` the anti-entropy digests of the records that `age` selects. `age` selects by the cluster epoch of
    /// the write: the epoch `current`, the previous epoch, all older epochs, or all epochs.
    ///
    /// Returns false if `self` has digests of an epoch after `current`, unless `age` selects all epochs. Only the
    /// latest two epochs have separate digests, so the requested ones may be impossible to separate.
    pub(super) fn add_to(&self, current: Epoch, age: Age, into: &mut BucketDigests) -> bool {
        if self.newest() > current && age != Age::Any {
            return false;
        }
        let base = matches!(age, Age::Closed | Age::Any).then_some(&self.base);
        let own = self.epochs.iter().filter(|(epoch, _)| age.spans(*epoch, current));
        for digests in base.into_iter().chain(own.map(|(_, digests)| digests)) {
            for (bucket, digest) in digests.iter() {
                let all = &mut into[usize::from(bucket)];
                *all = all.wrapping_add(digest);
            }
        }
        true
    }

    /// Returns the digests as (epoch, digests) pairs, in storage order. The first pair is labelled epoch 0, and holds
    /// the summed digests of all epochs before the latest two. Up to two more pairs follow, one for each of the latest
    /// two epochs.
    pub(super) fn parts(&self) -> Vec<(Epoch, &Part)> {
        let base = [(Epoch(0), &self.base)];
        base.into_iter().chain(self.epochs.iter().map(|(epoch, digests)| (*epoch, digests))).collect()
    }

    /// Whether any digest is nonzero.
    pub(super) fn has_records(&self) -> bool {
        self.parts().iter().any(|(_, digests)| digests.iter().next().is_some())
    }

    /// The first bucket at or after `bucket` with a nonzero digest.
    pub(super) fn first_filled(&self, bucket: u16) -> Option<u16> {
        let first = |digests: &Part| digests.iter().map(|(filled, _)| filled).find(|filled| *filled >= bucket);
        self.parts().into_iter().filter_map(|(_, digests)| first(digests)).min()
    }

    /// Returns the cost of writing a snapshot of these anti-entropy digests to disk. The unit is digest updates: each
    /// update adds one to the budget for snapshots. A larger snapshot costs more, so the snapshot bytes per update stay
    /// bounded.
    pub(super) fn cost(&self) -> usize {
        let digests = self.base.weight() + self.epochs.iter().map(|(_, digests)| digests.weight()).sum::<usize>();
        (FLUSH_EVERY * (PAGE_COST + digests)).div_ceil(PAGE_DIGESTS_MAX).min(FLUSH_EVERY)
    }

    /// Builds the anti-entropy digests of one keyspace in one partition from their stored form. The first element of
    /// `parts` covers the records of all old cluster epochs. Up to two more cover the latest two epochs. Returns `None`
    /// unless there are one to three elements.
    pub(super) fn of_parts(mut parts: Vec<(Epoch, Part)>) -> Option<Self> {
        if parts.is_empty() || parts.len() > 3 {
            return None;
        }
        let (_, base) = parts.remove(0);
        Some(Self { base, epochs: parts, dirty: None })
    }
}
