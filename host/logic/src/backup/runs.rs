//! Plans an incremental backup of one keyspace in one partition, by comparing digests with those of an earlier backup.

use crate::model::id::BUCKETS;
use alloc::vec::Vec;
use core::ops::Range;

/// Consecutive buckets whose records a backup has stored together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    pub buckets: Range<u16>,
    /// The wrapping sum of [`super::record_digest`] over the stored records.
    pub digest: u128,
    /// Whether the backup has a [`super::RunIndex`] of the records. Only then can a patch store their changes.
    pub has_index: bool,
}

/// What a backup does with a range of buckets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// The known run with this index is unchanged, so the backup refers to it again.
    Reuse(usize),
    /// The known run with this index has changed, so the backup adds a [`super::RunPatch`] to it.
    Patch(usize),
    /// The backup reads and stores these buckets.
    Read(Range<u16>),
}

/// Returns the steps that cover all buckets with records, by ascending bucket.
///
/// `digests` are an owner's current bucket digests. `known` are the runs of an earlier backup. A known run is ignored
/// if it overlaps another one or lies outside the partition.
#[must_use]
pub fn plan(known: &[Run], digests: &[(u16, u128)]) -> Vec<Step> {
    let within = |buckets: Range<u16>| digests.iter().filter(move |(bucket, _)| buckets.contains(bucket));
    let step_of = |(index, run): (usize, &Run)| match within(run.buckets.clone())
        .fold(0, |sum: u128, (_, digest)| sum.wrapping_add(*digest))
    {
        sum if sum == 0 || u32::from(run.buckets.end) > BUCKETS => None,
        sum if sum == run.digest => Some((run.buckets.clone(), Step::Reuse(index))),
        _ => run.has_index.then(|| (run.buckets.clone(), Step::Patch(index))),
    };
    let read = |buckets: Range<u16>| within(buckets.clone()).next().map(|_| Step::Read(buckets));
    let mut usable: Vec<(Range<u16>, Step)> = known.iter().enumerate().filter_map(step_of).collect();
    usable.sort_by_key(|(buckets, _)| buckets.start);
    let mut steps = Vec::new();
    let mut covered = 0;
    for (buckets, step) in usable {
        if buckets.start >= covered {
            steps.extend(read(covered..buckets.start));
            steps.push(step);
            covered = buckets.end;
        }
    }
    steps.extend(read(covered..BUCKETS as u16));
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_changed_runs_are_read_and_emptied_runs_are_dropped() {
        let known = [(0..10, 3), (10..20, 4), (20..30, 5), (30..40, 6), (40..1024, 7)];
        for (has_index, changed) in [(false, Step::Read(10..20)), (true, Step::Patch(1))] {
            let known = known.clone().map(|(buckets, digest)| Run { buckets, digest, has_index });
            let steps = plan(&known, &[(0, 1), (9, 2), (10, 9), (25, 5), (1023, 7)]);
            assert_eq!(steps, [Step::Reuse(0), changed, Step::Reuse(2), Step::Reuse(4)]);
        }
        assert_eq!(plan(&[], &[(7, 1)]), [Step::Read(0..1024)]);
    }

    proptest! {
        #[test]
        fn each_bucket_with_records_is_covered_once_whatever_the_known_runs_are(
            known in prop::collection::vec((0u16..12, 0u16..12, 0u128..4, any::<bool>()), 0..8),
            digests in prop::collection::btree_map(0u16..12, 1u128..3, 0..8),
        ) {
            let run = |(from, to, digest, has_index)| Run { buckets: from..to, digest, has_index };
            let known: Vec<Run> = known.into_iter().map(run).collect();
            let digests: Vec<(u16, u128)> = digests.into_iter().collect();
            let steps = plan(&known, &digests);
            for (bucket, _) in &digests {
                let covers = |step: &&Step| match step {
                    Step::Reuse(index) | Step::Patch(index) => known[*index].buckets.contains(bucket),
                    Step::Read(buckets) => buckets.contains(bucket),
                };
                prop_assert_eq!(steps.iter().filter(covers).count(), 1);
            }
        }
    }
}
