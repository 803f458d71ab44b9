//! Tracks the buckets that a session transfers whole, without comparing their records.

use crate::model::id::Place;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// How far a node has copied a partition of which it had nothing. The default is the partition's start.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CopyCursor {
    pub(super) bucket: u16,
    /// The last storage key that was copied, if it is in `bucket`.
    pub(super) after: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TransferDirection {
    Push,
    Pull,
}

/// The hash buckets that anti-entropy transfers in full, without comparing individual records. This node first sends
/// the buckets in `push`, and then fetches the buckets in `pull`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Bulk {
    /// The hash buckets whose records this node must send to the anti-entropy peer, in ascending order.
    pub(super) push: VecDeque<u16>,
    /// Buckets to fetch, in ascending order.
    pub(super) pull: VecDeque<u16>,
    /// The storage key after which the transfer of a partly transferred hash bucket resumes.
    pub(super) after: Bytes,
}

impl Bulk {
    /// Adds a bucket to one of the queues, unless it is there.
    pub(super) fn add(&mut self, way: TransferDirection, bucket: u16) {
        let queue = if way == TransferDirection::Push { &mut self.push } else { &mut self.pull };
        if let Err(at) = queue.binary_search(&bucket) {
            queue.insert(at, bucket);
        }
    }

    /// Returns the hash buckets for the next anti-entropy request, and whether this node sends or fetches them. Their
    /// records are transferred without being compared.
    pub(super) fn page(&self) -> Option<(TransferDirection, Vec<u16>)> {
        let (way, queue) = if self.push.is_empty() {
            (TransferDirection::Pull, &self.pull)
        } else {
            (TransferDirection::Push, &self.push)
        };
        let buckets: Vec<u16> = queue.iter().take(PAGE_BUCKETS).copied().collect();
        (!buckets.is_empty()).then_some((way, buckets))
    }

    /// Removes the fully transferred hash buckets from the push or pull queue. If `more` is set, the next request
    /// resumes after the storage key `next`.
    pub(super) fn advance(&mut self, way: TransferDirection, more: bool, next: Bytes) {
        let queue = if way == TransferDirection::Push { &mut self.push } else { &mut self.pull };
        let page = queue.len().min(PAGE_BUCKETS);
        let at = if more && next > self.after { Place::of_engine_key(&next) } else { None };
        let done = at.map_or(page, |at| queue.iter().take(page).take_while(|bucket| **bucket < at.bucket).count());
        queue.drain(..done);
        self.after = if done < page { next } else { Bytes::new() };
    }
}

/// The maximum number of hash buckets that one anti-entropy request compares or transfers. The message size limit may
/// allow fewer.
pub(super) const PAGE_BUCKETS: usize = 64;
