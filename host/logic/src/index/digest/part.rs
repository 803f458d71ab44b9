//! Stores the digests of one epoch in a sparse or a dense array. So a small keyspace needs little memory in each
//! partition.

use super::nothing;
use crate::model::id::BUCKETS;
use alloc::vec::Vec;

/// With more nonzero digests than this, a [`Part`] switches to the dense form.
const FEW_MAX: usize = 128;

/// One digest for each bucket, all zero by default.
#[derive(Clone, Debug)]
pub(super) enum Part {
    /// The nonzero digests, ordered by bucket.
    Few(Vec<(u16, u128)>),
    /// All digests, indexed by bucket.
    Many(Vec<u128>),
}

impl Default for Part {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

/// Compares the digests, regardless of the sparse or dense form.
impl PartialEq for Part {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Part {}

impl Part {
    /// Adds to a bucket's digest, with wrapping.
    pub(super) fn add(&mut self, bucket: u16, sum: u128) {
        let bucket = bucket % BUCKETS as u16;
        match self {
            Self::Few(few) => match few.binary_search_by_key(&bucket, |(bucket, _)| *bucket) {
                Ok(at) => {
                    few[at].1 = few[at].1.wrapping_add(sum);
                    if few[at].1 == 0 {
                        few.remove(at);
                    }
                }
                Err(_) if sum == 0 => {}
                Err(at) if few.len() < FEW_MAX => few.insert(at, (bucket, sum)),
                Err(_) => {
                    let mut many = nothing();
                    few.iter().for_each(|(bucket, sum)| many[usize::from(*bucket)] = *sum);
                    many[usize::from(bucket)] = sum;
                    *self = Self::Many(many);
                }
            },
            Self::Many(many) => {
                let kept = &mut many[usize::from(bucket)];
                *kept = kept.wrapping_add(sum);
            }
        }
    }

    pub(super) fn get(&self, bucket: u16) -> u128 {
        match self {
            Self::Few(few) => few.binary_search_by_key(&bucket, |(bucket, _)| *bucket).map_or(0, |at| few[at].1),
            Self::Many(many) => many.get(usize::from(bucket)).copied().unwrap_or(0),
        }
    }

    /// The buckets with a nonzero digest, in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u16, u128)> + '_ {
        let (few, many) = match self {
            Self::Few(few) => (&few[..], &[][..]),
            Self::Many(many) => (&[][..], &many[..]),
        };
        let many = many.iter().zip(0..).filter(|(sum, _)| **sum != 0).map(|(sum, bucket)| (bucket, *sum));
        few.iter().copied().chain(many)
    }

    /// The number of digests in memory, as an estimate of the stored size.
    pub(super) fn weight(&self) -> usize {
        match self {
            Self::Few(few) => few.len(),
            Self::Many(many) => many.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_part_behaves_like_a_plain_array(deltas in prop::collection::vec((0u16..300, 0u128..3), 0..900)) {
            let (mut part, mut plain) = (Part::default(), nothing());
            for (bucket, sum) in deltas {
                let sum = sum.wrapping_sub(1);
                part.add(bucket, sum);
                plain[usize::from(bucket)] = plain[usize::from(bucket)].wrapping_add(sum);
            }
            prop_assert!((0..BUCKETS as u16).all(|bucket| part.get(bucket) == plain[usize::from(bucket)]));
            let some = plain.iter().zip(0u16..).filter(|(sum, _)| **sum != 0);
            prop_assert!(part.iter().eq(some.map(|(sum, bucket)| (bucket, *sum))));
        }
    }
}
