//! A page holds the digests of one keyspace in one partition. It is the unit of checkpointing.

use super::part::CompactDigests;
use super::{Age, BucketDigests, Delta};
use crate::model::id::{BUCKETS, Epoch, KeyspaceId, PartitionId};
use alloc::vec::Vec;

/// A node writes one full-size snapshot of digests (48 KiB) per this many digest changes: about 24 bytes per change.
/// Smaller snapshots are written proportionally more often.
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
pub(super) struct DigestPage {
    base: CompactDigests,
    /// The anti-entropy digests of the records written in the latest two cluster epochs: up to two entries, oldest
    /// first. Each entry has one digest per bucket.
    epochs: Vec<(Epoch, CompactDigests)>,
    /// The sequence number of the first storage commit that changed these anti-entropy digests since their last
    /// snapshot on disk. `None` if the snapshot is up to date.
    pub(super) dirty: Option<u64>,
}

impl DigestPage {
    fn newest(&self) -> Epoch {
        self.epochs.last().map_or(Epoch(0), |(epoch, _)| *epoch)
    }

    pub(super) fn add(&mut self, delta: &Delta) {
        if self.epochs.is_empty() || delta.epoch > self.newest() {
            self.epochs.push((delta.epoch, CompactDigests::default()));
            self.fold();
        }
        let previous = self.newest().0.saturating_sub(1);
        if delta.epoch.0 == previous && self.epochs.iter().all(|(epoch, _)| *epoch != delta.epoch) {
            self.epochs.insert(0, (delta.epoch, CompactDigests::default()));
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

    /// Adds the digests of the records that `age` selects to `into`. `age` is relative to the epoch `current`.
    ///
    /// Returns false if `self` has records newer than `current`, because the requested epochs may already be merged.
    /// `Age::Any` always succeeds.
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

    /// Returns the digests by epoch, in storage order: first the sum of all old epochs, labelled epoch 0, then up to
    /// two latest epochs.
    pub(super) fn parts(&self) -> Vec<(Epoch, &CompactDigests)> {
        let base = [(Epoch(0), &self.base)];
        base.into_iter().chain(self.epochs.iter().map(|(epoch, digests)| (*epoch, digests))).collect()
    }

    /// Whether any digest is nonzero.
    pub(super) fn has_records(&self) -> bool {
        self.parts().iter().any(|(_, digests)| digests.iter().next().is_some())
    }

    /// The first bucket at or after `bucket` with a nonzero digest.
    pub(super) fn first_filled(&self, bucket: u16) -> Option<u16> {
        let first =
            |digests: &CompactDigests| digests.iter().map(|(filled, _)| filled).find(|filled| *filled >= bucket);
        self.parts().into_iter().filter_map(|(_, digests)| first(digests)).min()
    }

    /// Returns how many digest updates pay for one snapshot of these digests. Larger snapshots cost more, which bounds
    /// the bytes written per update.
    pub(super) fn cost(&self) -> usize {
        let digests = self.base.weight() + self.epochs.iter().map(|(_, digests)| digests.weight()).sum::<usize>();
        (FLUSH_EVERY * (PAGE_COST + digests)).div_ceil(PAGE_DIGESTS_MAX).min(FLUSH_EVERY)
    }

    /// Builds the digests from their stored `parts`: one for all old epochs, then up to two for the latest epochs. Any
    /// other number of parts gives `None`.
    pub(super) fn of_parts(mut parts: Vec<(Epoch, CompactDigests)>) -> Option<Self> {
        if parts.is_empty() || parts.len() > 3 {
            return None;
        }
        let (_, base) = parts.remove(0);
        Some(Self { base, epochs: parts, dirty: None })
    }
}
