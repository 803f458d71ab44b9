//! Threads that overlap the reads of one disk thread while those reads are slow.
//!
//! A read from a cache takes less than a handover to another thread. A read from the disk takes far more, and the disk
//! serves many at once. So the time of recent reads decides, and threads exist only while they are needed.

use bytes::Bytes;
use mks_logic::port::{StoreError, VisitValue};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The most bytes of the reads in flight for the writer thread, judged by its recent records.
const BYTES_MAX: usize = 16 << 20;
/// The largest record whose reads overlap for the reader threads.
const OVERLAPPED_BYTES_MAX: usize = 1 << 20;
/// Reads are slow if they take this long on average.
const SLOW: Duration = Duration::from_micros(60);
/// A longer read counts as this long, so that one preemption does not pass for a slow disk.
const COUNTED_MAX: Duration = Duration::from_millis(1);
/// The average covers about this many reads.
const AVERAGED: u64 = 32;

/// The moving average of the time of a read, in nanoseconds.
#[derive(Debug, Default)]
pub(super) struct ReadTime(AtomicU64);

impl ReadTime {
    /// Concurrent calls may lose a sample.
    pub(super) fn observe(&self, took: Duration) {
        let (before, sample) = (self.0.load(Relaxed), took.min(COUNTED_MAX).as_nanos() as u64);
        self.0.store(before - before / AVERAGED + sample / AVERAGED, Relaxed);
    }

    /// Like [`Self::observe`], but a large record ends the overlap at once. It takes long even from a cache, and each
    /// further thread would hold several copies of one.
    pub(super) fn observe_sized(&self, took: Duration, bytes: usize) {
        if bytes > OVERLAPPED_BYTES_MAX { self.0.store(0, Relaxed) } else { self.observe(took) }
    }

    pub(super) fn is_slow(&self) -> bool {
        Duration::from_nanos(self.0.load(Relaxed)) >= SLOW
    }
}

/// A pool that starts threads on demand, and ends idle ones. Dropping it waits for the running reads.
#[derive(Debug)]
pub(super) struct ExtraReaders {
    threads_max: usize,
    /// Only its pool for blocking work is used. `None` if it could not be created.
    runtime: OnceLock<Option<Runtime>>,
    /// The size of the largest recent record.
    largest_bytes: AtomicUsize,
}

impl ExtraReaders {
    pub(super) const fn new(threads_max: usize) -> Self {
        Self { threads_max, runtime: OnceLock::new(), largest_bytes: AtomicUsize::new(0) }
    }

    /// Runs `read` on another thread, or on this one if there is no pool.
    pub(super) fn spawn(&self, read: impl FnOnce() + Send + 'static) {
        let build = || {
            Builder::new_current_thread().max_blocking_threads(self.threads_max).thread_name("mks-fetch").build().ok()
        };
        match self.runtime.get_or_init(build) {
            Some(runtime) => drop(runtime.spawn_blocking(read)),
            None => read(),
        }
    }

    /// Calls `get` for many `keys` at once, and `visit` with the values in the order of the keys.
    pub(super) fn get_each<G>(&self, keys: &[Bytes], get: G, visit: VisitValue<'_>)
    where
        G: Fn(&[u8]) -> Result<Option<Bytes>, StoreError> + Send + Sync + 'static,
    {
        let (get, mut running) = (Arc::new(get), VecDeque::new());
        for (at, key) in keys.iter().enumerate() {
            let largest = self.largest_bytes.load(Relaxed);
            let width = (BYTES_MAX / largest.max(1)).clamp(1, self.threads_max);
            for key in keys.iter().take(at + width).skip(at + running.len()) {
                let ((sender, receiver), get, key) = (sync_channel(1), Arc::clone(&get), key.clone());
                self.spawn(move || drop(sender.send(get(&key))));
                running.push_back(receiver);
            }
            // A read that has panicked does so again here, which stops the node.
            let value = running.pop_front().and_then(|read| read.recv().ok()).unwrap_or_else(|| get(key));
            let bytes = value.iter().flatten().map(Bytes::len).sum();
            self.largest_bytes.store((largest - largest / 1_024).max(bytes), Relaxed);
            if visit(at, value).is_break() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::ControlFlow;
    use std::sync::Barrier;

    const READS_MAX: usize = 64;

    #[test]
    fn one_long_read_is_no_slow_disk_but_a_tenth_of_them_is() {
        let time = ReadTime::default();
        let observe = |period: u32| {
            let took = |read| Duration::from_micros(if read % period == 0 { 20_000 } else { 5 });
            (1..=1_000).for_each(|read| time.observe(took(read)));
            time.is_slow()
        };
        assert_eq!([1_000, 10, 1, 2_000].map(observe), [false, true, true, false]);
    }

    #[test]
    fn reads_of_large_records_are_no_slow_disk() {
        let time = ReadTime::default();
        let observe = |bytes| {
            (0..100).for_each(|_| time.observe_sized(Duration::from_millis(20), bytes));
            time.is_slow()
        };
        assert_eq!([100, 16 << 20].map(observe), [true, false]);
    }

    #[test]
    fn reads_overlap_and_their_values_arrive_in_order() {
        let keys = Vec::from_iter((0..=u8::MAX).map(|byte| Bytes::from(vec![byte])));
        // No read ends before all threads have begun one.
        let all_read = Barrier::new(READS_MAX);
        let get = move |key: &[u8]| {
            all_read.wait();
            Ok(Some(Bytes::copy_from_slice(key)))
        };
        let mut values = Vec::new();
        ExtraReaders::new(READS_MAX).get_each(&keys, get, &mut |at, value| {
            assert_eq!(at, values.len());
            values.extend(value.unwrap());
            ControlFlow::Continue(())
        });
        assert_eq!(values, keys);
    }

    #[test]
    fn few_reads_of_large_records_run_ahead() {
        let (readers, begun) = (ExtraReaders::new(READS_MAX), Arc::new(AtomicUsize::new(0)));
        for count in [1, 100] {
            let counter = Arc::clone(&begun);
            let get = move |_: &[u8]| {
                counter.fetch_add(1, Relaxed);
                Ok(Some(vec![0; BYTES_MAX / 4].into()))
            };
            readers.get_each(&vec![Bytes::new(); count], get, &mut |_, _| ControlFlow::Break(()));
        }
        drop(readers);
        assert!(begun.load(Relaxed) <= 1 + 4);
    }
}
