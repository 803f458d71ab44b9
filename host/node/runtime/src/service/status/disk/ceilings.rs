//! Warnings about sizes at which a node will become slow.

use crate::service::handle::Handle;
use mks_format::warning::{Code, Warning};
use mks_logic::cluster::State;
use mks_logic::port::StoreStats;
use mks_logic::protocol::job::WideKey;
use std::cmp::Reverse;

/// fjall takes cubic time in the number of its files to choose a compaction, and writes wait meanwhile.
const FJALL_BYTES_MAX: u64 = 80_000_000_000;
/// The number of wide keys that get a warning.
const WIDE_KEYS_MAX: usize = 3;
/// Digests may take this part of the memory limit.
const DIGESTS_DIVISOR: u64 = 4;

pub(super) fn warnings(handle: &Handle, store: &StoreStats) -> Vec<Warning> {
    let digest_bytes = handle.lifecycle.digests.get().map(|digests| digests.bytes());
    let digests = digest_bytes.zip(handle.site.memory_bytes_max).and_then(|(bytes, limit)| of_digests(bytes, limit));
    let wide_keys = of_keys(&handle.state.load(), handle.view.load().scrub.wide_keys.clone());
    of_store(store).into_iter().chain(wide_keys).chain(digests).collect()
}

fn of_store(store: &StoreStats) -> Option<Warning> {
    (store.engine == "fjall" && store.disk_bytes >= FJALL_BYTES_MAX).then(|| {
        let text = format!(
            "the store of this node has over {} GB. Beyond about 100 GB, the engine fjall stalls writes. Change \
             storage.adapter to rocksdb, or add nodes",
            FJALL_BYTES_MAX / 1_000_000_000
        );
        Code::StoreLarge.warn(text, "mks status")
    })
}

fn of_keys(state: &State, mut keys: Vec<WideKey>) -> Vec<Warning> {
    keys.sort_by_key(|wide| Reverse(wide.bytes));
    let warning = |WideKey { key, bytes }: &WideKey| {
        let text = format!(
            "the partition key {:?} of keyspace {:?} has {} MiB. To repair or back up one of its sort keys, a node \
             must read all of them. Spread the sort keys over several partition keys, such as one for each month, and \
             then scrub again",
            String::from_utf8_lossy(&key.partition_key),
            state.keyspaces.get(&key.keyspace)?.name,
            bytes >> 20
        );
        Some(Code::KeyTooWide.warn(text, "mks scrub"))
    };
    keys.iter().filter_map(warning).take(WIDE_KEYS_MAX).collect()
}

fn of_digests(bytes: u64, limit: u64) -> Option<Warning> {
    (bytes > limit / DIGESTS_DIVISOR).then(|| {
        let text = format!(
            "the digests of this node take over a quarter of its {} MiB of memory, which leaves less for its caches. \
             Digests grow with the number of keyspaces. Raise node.memory_bytes_max or the limit of its container, \
             drop keyspaces, or add nodes",
            limit >> 20
        );
        Code::DigestsLarge.warn(text, "mks keyspace list")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_fjall_store_gets_a_warning() {
        let warns =
            |(engine, disk_bytes)| of_store(&StoreStats { engine, disk_bytes, ..StoreStats::default() }).is_some();
        let stores = [("fjall", FJALL_BYTES_MAX - 1), ("fjall", FJALL_BYTES_MAX), ("rocksdb", u64::MAX)];
        assert_eq!(stores.map(warns), [false, true, false]);
    }

    #[test]
    fn digests_get_a_warning_above_a_quarter_of_the_memory() {
        assert_eq!([128 << 20, 129 << 20].map(|bytes| of_digests(bytes, 512 << 20).is_some()), [false, true]);
    }
}
