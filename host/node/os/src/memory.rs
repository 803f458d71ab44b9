//! Divides a node's memory limit among the storage engine, the queues and the metadata cache. The limit is
//! `node.memory_bytes_max`, or comes from the node's container.
//!
//! The storage engine and the queues that grow with the load each get a bounded share. The metadata cache gets the
//! rest, and shrinks when the process nears the limit.

mod machine;

pub use machine::{LIMIT_BYTES_MIN, Machine};

use mks_logic::model::limits::Limits;
use std::ops::RangeInclusive;

const MIB: u64 = 1 << 20;

/// The memory that an idle node needs for its code, threads and digests.
const BASE_BYTES: u64 = 96 * MIB;
/// Without a memory limit, the metadata cache gets the host's RAM divided by this, but at least
/// [`META_CACHE_BYTES_MIN`].
const META_CACHE_DIVISOR: u64 = 16;
const META_CACHE_BYTES_MIN: u64 = 32 * MIB;
/// The default buffer sizes, for a node without a memory limit. `INTAKE_BYTES` is for all incoming requests together.
/// `OUTBOX_BYTES` is for the outgoing messages to one peer.
const INTAKE_BYTES: usize = 256 << 20;
const OUTBOX_BYTES: usize = 128 << 20;
/// On a node without a memory limit, the buffer for incoming requests holds at least this number of maximum-size batch
/// requests.
const INTAKE_BATCHES: usize = 4;
/// How many threads overlap slow reads for the writer thread, and again for the reader threads.
const EXTRA_READERS: RangeInclusive<usize> = 4..=64;
/// The memory of such a thread: its stack, and the pages that the allocator keeps for it.
const THREAD_BYTES: usize = 1 << 20;

/// Tells the kernel to give this process no further transparent huge pages.
pub fn refuse_huge_pages() {
    #[cfg(target_os = "linux")]
    #[expect(unsafe_code, reason = "the standard library does not have this call")]
    // SAFETY: the call takes only numbers, and changes no memory of the process.
    unsafe {
        libc::prctl(libc::PR_SET_THP_DISABLE, 1_usize, 0_usize, 0_usize, 0_usize);
    }
}

/// The memory that each component of a node may use, in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The memory limit of the whole process, if there is one.
    pub limit: Option<u64>,
    /// The memory for the block cache and write buffers of each storage engine.
    pub engine: u64,
    /// The memory up to which the engines in the sandbox may grow together. They take only what their keys need.
    pub sandboxed_engines: u64,
    /// The memory for the cache of record metadata.
    pub meta_cache: u64,
    /// The node-wide memory limit for partly received requests. Unread scan and watch results get the same amount, and
    /// so do other unread responses.
    pub intake: usize,
    /// The memory for outgoing messages that are queued for one peer.
    pub outbox: usize,
    /// The most threads that overlap slow reads for the writer thread. The reader threads together get as many.
    pub extra_readers: usize,
    /// The node's configured limits, with queue sizes lowered to fit the memory limit.
    pub limits: Limits,
}

impl Budget {
    /// The default cache and buffer sizes, for a node that has no memory limit.
    #[must_use]
    pub fn unlimited(engine: u64, limits: &Limits, machine_bytes: u64) -> Self {
        Self {
            limit: None,
            engine,
            sandboxed_engines: machine_bytes / 2,
            meta_cache: (machine_bytes / META_CACHE_DIVISOR).max(META_CACHE_BYTES_MIN),
            intake: INTAKE_BYTES.max(limits.batch_bytes_max.saturating_mul(INTAKE_BATCHES)),
            outbox: OUTBOX_BYTES,
            extra_readers: *EXTRA_READERS.end(),
            limits: limits.clone(),
        }
    }

    /// Scales this budget to fit into `limit` bytes, for a node with `engines` storage engines.
    ///
    /// Of the memory beyond an idle node's needs:
    /// - Native engines together get at most two fifths, and sandboxed engines two thirds.
    /// - The metadata cache gets all the rest, even if that is more than in `self`.
    /// - Each large queue gets at most a sixteenth, unless the largest allowed request needs more.
    /// - The threads that overlap slow reads get a sixteenth together.
    ///
    /// The shares of the queues and of sandboxed engines overlap the cache's. This works because the cache shrinks when
    /// memory runs short.
    #[must_use]
    pub fn within(self, limit: u64, engines: u64) -> Self {
        let usable = limit.saturating_sub(BASE_BYTES);
        let engine = self.engine.min(usable / 5 * 2 / engines);
        let queue = usize::try_from(usable / 16).unwrap_or(usize::MAX);
        // The memory for requests must always hold the largest allowed request, including its keys and framing.
        let requests = queue.max(self.limits.batch_bytes_max.saturating_add(self.limits.batch_bytes_max / 4));
        let limits = Limits {
            operations_bytes_max: self.limits.operations_bytes_max.min(requests),
            lingering_bytes_max: self.limits.lingering_bytes_max.min(queue / 2),
            repairs_bytes_max: self.limits.repairs_bytes_max.min(queue / 2),
            change_log_bytes_max: self.limits.change_log_bytes_max.min(queue / 2),
            ..self.limits
        };
        Self {
            limit: Some(limit),
            engine,
            sandboxed_engines: usable / 3 * 2,
            meta_cache: usable - engine * engines,
            intake: self.intake.min(requests),
            outbox: self.outbox.min(requests),
            extra_readers: (queue / 2 / THREAD_BYTES).clamp(*EXTRA_READERS.start(), self.extra_readers),
            limits,
        }
    }

    /// Returns the current size limit of the metadata cache, which depends on the process's resident memory.
    ///
    /// The goal is to keep the process at three quarters of its memory limit. The last quarter absorbs bursts, and
    /// freed memory that the allocator still holds.
    #[must_use]
    pub fn meta_cache_now(&self, cache_bytes: u64, resident_bytes: u64) -> u64 {
        let available = |limit: u64| (cache_bytes + limit / 4 * 3).saturating_sub(resident_bytes);
        self.limit.map_or(u64::MAX, available).min(self.meta_cache)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unlimited() -> Budget {
        Budget::unlimited(256 * MIB, &Limits::default(), 16_384 * MIB)
    }

    #[test]
    fn without_a_limit_the_settings_apply_and_the_machine_sizes_the_meta_cache() {
        let budget = unlimited();
        assert_eq!((budget.engine, budget.meta_cache, &budget.limits), (256 * MIB, 1_024 * MIB, &Limits::default()));
        assert_eq!(budget.meta_cache_now(0, u64::MAX), 1_024 * MIB);
        assert_eq!(Budget::unlimited(MIB, &Limits::default(), 0).meta_cache, 32 * MIB);
    }

    #[test]
    fn a_small_limit_shrinks_the_engines_and_still_admits_the_largest_batch() {
        let budget = unlimited().within(LIMIT_BYTES_MIN, 1);
        assert_eq!((budget.engine, budget.meta_cache), (64 * MIB, 96 * MIB));
        assert_eq!(unlimited().within(LIMIT_BYTES_MIN, 2).engine, 32 * MIB);
        for bytes in [budget.intake, budget.outbox, budget.limits.operations_bytes_max] {
            assert_eq!(bytes, 20 << 20);
        }
    }

    #[test]
    fn the_threads_for_slow_reads_follow_the_limit() {
        let threads = |mib| unlimited().within(mib * MIB, 1).extra_readers;
        assert_eq!([256, 512, 1_024, 4_096].map(threads), [5, 13, 29, 64]);
    }

    #[test]
    fn a_large_limit_goes_to_the_meta_cache_and_raises_no_setting() {
        let budget = unlimited().within(65_536 * MIB, 1);
        let (meta_cache, sandboxed_engines) = ((65_536 - 96 - 256) * MIB, budget.sandboxed_engines);
        assert_eq!(budget, Budget { limit: Some(65_536 * MIB), meta_cache, sandboxed_engines, ..unlimited() });
    }

    #[test]
    fn sandboxed_engines_follow_the_limit_or_else_the_machine() {
        assert_eq!(unlimited().sandboxed_engines, 8_192 * MIB);
        assert_eq!([1, 2].map(|engines| unlimited().within(1_596 * MIB, engines).sandboxed_engines), [1_000 * MIB; 2]);
    }

    #[test]
    fn the_meta_cache_shrinks_when_the_process_nears_its_limit() {
        let budget = unlimited().within(1_000 * MIB, 1);
        assert_eq!(budget.meta_cache_now(0, 60 * MIB), budget.meta_cache);
        assert_eq!(budget.meta_cache_now(300 * MIB, 700 * MIB), 350 * MIB);
        assert_eq!(budget.meta_cache_now(300 * MIB, 850 * MIB), 200 * MIB);
        assert_eq!(budget.meta_cache_now(300 * MIB, 2_000 * MIB), 0);
    }
}
