//! Stores the bucket digests of one epoch. A sparse list replaces the full array while few buckets are in use, so a
//! small keyspace needs little memory.

use super::zeroed;
use crate::model::id::BUCKETS;
use alloc::vec::Vec;

/// Maximum number of nonzero bucket digests in a sparse list. With more, the list becomes an array of all buckets.
const SPARSE_MAX: usize = 128;

/// One digest for each bucket, all zero by default.
#[derive(Clone, Debug)]
pub(super) enum CompactDigests {
    /// (bucket, digest) pairs for the buckets whose digest is not zero, ordered by bucket.
    Sparse(Vec<(u16, u128)>),
    /// The digest of every bucket, including zero digests. The index is the bucket number.
    Dense(Vec<u128>),
}

impl Default for CompactDigests {
    fn default() -> Self {
        Self::Sparse(Vec::new())
    }
}

/// Two values are equal if they hold the same digests, even if one is stored sparsely and the other densely.
impl PartialEq for CompactDigests {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for CompactDigests {}

impl CompactDigests {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Sparse(pairs) => pairs.capacity() * size_of::<(u16, u128)>(),
            Self::Dense(digests) => digests.capacity() * size_of::<u128>(),
        }
    }

    /// Adds `digest` to the digest of `bucket`, with wrapping addition.
    pub(super) fn add(&mut self, bucket: u16, digest: u128) {
        let bucket = bucket % BUCKETS as u16;
        match self {
            Self::Sparse(sparse) => match sparse.binary_search_by_key(&bucket, |(bucket, _)| *bucket) {
                Ok(at) => {
                    sparse[at].1 = sparse[at].1.wrapping_add(digest);
                    if sparse[at].1 == 0 {
                        sparse.remove(at);
                    }
                }
                Err(_) if digest == 0 => {}
                Err(at) if sparse.len() < SPARSE_MAX => sparse.insert(at, (bucket, digest)),
                Err(_) => {
                    let mut dense = zeroed();
                    sparse.iter().for_each(|(bucket, digest)| dense[usize::from(*bucket)] = *digest);
                    dense[usize::from(bucket)] = digest;
                    *self = Self::Dense(dense);
                }
            },
            Self::Dense(dense) => {
                let kept = &mut dense[usize::from(bucket)];
                *kept = kept.wrapping_add(digest);
            }
        }
    }

    pub(super) fn get(&self, bucket: u16) -> u128 {
        match self {
            Self::Sparse(sparse) => {
                sparse.binary_search_by_key(&bucket, |(bucket, _)| *bucket).map_or(0, |at| sparse[at].1)
            }
            Self::Dense(dense) => dense.get(usize::from(bucket)).copied().unwrap_or(0),
        }
    }

    /// The buckets with a nonzero digest, in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u16, u128)> + '_ {
        let (sparse, dense) = match self {
            Self::Sparse(sparse) => (&sparse[..], &[][..]),
            Self::Dense(dense) => (&[][..], &dense[..]),
        };
        let dense = dense.iter().zip(0..).filter(|(digest, _)| **digest != 0).map(|(digest, bucket)| (bucket, *digest));
        sparse.iter().copied().chain(dense)
    }

    /// The number of bucket digests in memory, as an estimate of the cost of writing a snapshot.
    pub(super) fn weight(&self) -> usize {
        match self {
            Self::Sparse(sparse) => sparse.len(),
            Self::Dense(dense) => dense.len(),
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
            let (mut part, mut plain) = (CompactDigests::default(), zeroed());
            for (bucket, digest) in deltas {
                let digest = digest.wrapping_sub(1);
                part.add(bucket, digest);
                plain[usize::from(bucket)] = plain[usize::from(bucket)].wrapping_add(digest);
            }
            prop_assert!((0..BUCKETS as u16).all(|bucket| part.get(bucket) == plain[usize::from(bucket)]));
            let some = plain.iter().zip(0u16..).filter(|(digest, _)| **digest != 0);
            prop_assert!(part.iter().eq(some.map(|(digest, bucket)| (bucket, *digest))));
        }
    }
}
