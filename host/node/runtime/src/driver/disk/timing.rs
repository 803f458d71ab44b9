//! Times the calls of the store, including those that have not returned. Overlaps reads that are slow.

use super::extra_readers::{ExtraReaders, ReadTime};
use bytes::Bytes;
use mks_logic::port::{Batch, Durability, EngineMemory, Read, Store, StoreError, StoreStats, Table, Visit, VisitValue};
use mks_logic::protocol::timing::DiskDelay;
use parking_lot::Mutex;
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Collects the longest calls of the store. Each thread has its own timer, so the threads don't contend for a lock.
#[derive(Debug)]
pub struct StoreTimers {
    /// The most threads that overlap the slow reads of a thread that commits, or of all reader threads together.
    pub(super) extra_readers: usize,
    reads: Mutex<Vec<Arc<CallTimer>>>,
    writes: Mutex<Vec<Arc<CallTimer>>>,
}

impl StoreTimers {
    #[must_use]
    pub fn new(extra_readers: usize) -> Self {
        Self { extra_readers, reads: Mutex::default(), writes: Mutex::default() }
    }

    /// Wraps `store` for a thread that serves reads.
    pub(super) fn for_reader(&self, store: &Arc<dyn Store>) -> Arc<dyn Store> {
        self.timed(store, &mut self.reads.lock())
    }

    /// Wraps `store` for a thread that commits. Its reads delay its commits, so they count as writes.
    pub fn for_writer(&self, store: &Arc<dyn Store>) -> Arc<dyn Store> {
        self.timed(store, &mut self.writes.lock())
    }

    fn timed(&self, store: &Arc<dyn Store>, timers: &mut Vec<Arc<CallTimer>>) -> Arc<dyn Store> {
        let store = TimedStore::new(Arc::clone(store), self.extra_readers);
        timers.push(Arc::clone(&store.timer));
        Arc::new(store)
    }

    /// The age of the oldest running call of a thread that commits.
    pub fn write_wait(&self) -> Duration {
        let oldest = self.writes.lock().iter().filter_map(|timer| timer.0.lock().running.iter().min().copied()).min();
        oldest.map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// The longest calls that are running, or have ended since the previous reading.
    pub(super) fn take_delay(&self) -> DiskDelay {
        let [read_us, write_us] = [&self.reads, &self.writes]
            .map(|timers| timers.lock().iter().map(|timer| timer.take_longest()).max().unwrap_or_default())
            .map(|longest| longest.as_micros() as u64);
        DiskDelay { read_us, write_us }
    }
}

#[derive(Debug, Default)]
struct CallTimer(Mutex<Calls>);

#[derive(Debug, Default)]
struct Calls {
    /// When each running call began.
    running: Vec<Instant>,
    longest_ended: Duration,
}

impl CallTimer {
    fn start(&self) -> RunningCall<'_> {
        let began = Instant::now();
        self.0.lock().running.push(began);
        RunningCall { timer: self, began }
    }

    fn take_longest(&self) -> Duration {
        let mut calls = self.0.lock();
        let ended = take(&mut calls.longest_ended);
        calls.running.iter().map(Instant::elapsed).fold(ended, Duration::max)
    }
}

/// A call that ends when this is dropped.
struct RunningCall<'a> {
    timer: &'a CallTimer,
    began: Instant,
}

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        let took = self.began.elapsed();
        let mut calls = self.timer.0.lock();
        calls.longest_ended = calls.longest_ended.max(took);
        if let Some(at) = calls.running.iter().position(|began| *began == self.began) {
            calls.running.swap_remove(at);
        }
    }
}

struct TimedStore {
    store: Arc<dyn Store>,
    timer: Arc<CallTimer>,
    /// The time of the reads of `get_each`.
    read_time: Arc<ReadTime>,
    extra_readers: ExtraReaders,
}

impl TimedStore {
    fn new(store: Arc<dyn Store>, extra_readers: usize) -> Self {
        Self {
            store,
            timer: Arc::default(),
            read_time: Arc::default(),
            extra_readers: ExtraReaders::new(extra_readers),
        }
    }

    /// Times the wait for each entry of a scan. Neither many entries nor a slow visitor mean that the disk is slow.
    fn time_entries<T>(&self, visit: Visit<'_>, scan: impl FnOnce(Visit<'_>) -> T) -> T {
        let mut call = Some(self.timer.start());
        scan(&mut |key, value| {
            drop(call.take());
            let flow = visit(key, value);
            call = Some(self.timer.start());
            flow
        })
    }
}

impl Read for TimedStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let _call = self.timer.start();
        self.store.get(table, key)
    }

    fn get_each(&self, table: Table, keys: &[Bytes], visit: VisitValue<'_>) {
        if keys.is_empty() {
            return;
        }
        let (store, timer, read_time) = (Arc::clone(&self.store), Arc::clone(&self.timer), Arc::clone(&self.read_time));
        let get = move |key: &[u8]| {
            let call = timer.start();
            let value = store.get(table, key);
            read_time.observe(call.began.elapsed());
            value
        };
        for (at, key) in keys.iter().enumerate() {
            if self.read_time.is_slow() && at + 1 < keys.len() {
                return self.extra_readers.get_each(&keys[at..], get, &mut |later, value| visit(at + later, value));
            }
            if visit(at, get(key)).is_break() {
                return;
            }
        }
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.time_entries(visit, |visit| self.store.scan(table, start, end, visit))
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.time_entries(visit, |visit| self.store.scan_back(table, start, end, visit))
    }
}

impl Store for TimedStore {
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        let _call = self.timer.start();
        self.store.apply(batch, durability)
    }

    fn apply_in_reserve(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        let _call = self.timer.start();
        self.store.apply_in_reserve(batch, durability)
    }

    fn note_garbage(&self, bytes: u64) {
        self.store.note_garbage(bytes);
    }

    fn compact(&self) -> u64 {
        self.store.compact()
    }

    fn set_background_percent(&self, percent: u8) {
        self.store.set_background_percent(percent);
    }

    fn snapshot(&self) -> Box<dyn Read + Send + '_> {
        self.store.snapshot()
    }

    fn upgrade_format(&self) -> Result<(), StoreError> {
        self.store.upgrade_format()
    }

    fn memory(&self) -> Option<EngineMemory> {
        self.store.memory()
    }

    fn stats(&self) -> StoreStats {
        self.store.stats()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::ControlFlow;

    #[test]
    fn a_call_counts_while_it_runs_and_once_after_its_end() {
        let timer = CallTimer::default();
        let hung = timer.start();
        for ms in 1..=3 {
            drop(timer.start());
            std::thread::sleep(Duration::from_millis(1));
            assert!(timer.take_longest().as_millis() >= ms);
        }
        drop(hung);
        assert!(timer.take_longest().as_millis() >= 3);
        assert_eq!(timer.take_longest(), Duration::ZERO);
    }

    /// A store whose reads take 2 ms. It notes the threads that read.
    #[derive(Default)]
    struct SlowStore(Mutex<Vec<std::thread::ThreadId>>);

    impl Read for SlowStore {
        fn get(&self, _: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.0.lock().push(std::thread::current().id());
            std::thread::sleep(Duration::from_millis(2));
            Ok(Some(Bytes::copy_from_slice(key)))
        }

        fn scan(&self, _: Table, _: &[u8], _: Option<&[u8]>, _: Visit<'_>) -> Result<(), StoreError> {
            unreachable!("the test only gets")
        }
    }

    impl Store for SlowStore {
        fn apply(&self, _: Batch, _: Durability) -> Result<(), StoreError> {
            unreachable!("the test only gets")
        }

        fn snapshot(&self) -> Box<dyn Read + Send + '_> {
            unreachable!("the test only gets")
        }

        fn stats(&self) -> StoreStats {
            StoreStats::default()
        }
    }

    #[test]
    fn the_writer_hands_slow_reads_to_other_threads() {
        let (slow, mut values) = (Arc::new(SlowStore::default()), Vec::new());
        let keys = Vec::from_iter((0..200).map(|byte| Bytes::from(vec![byte])));
        TimedStore::new(Arc::clone(&slow) as _, 64).get_each(Table::Records, &keys, &mut |at, value| {
            values.push((at, value.unwrap().unwrap()));
            ControlFlow::Continue(())
        });
        assert_eq!(values, Vec::from_iter(keys.into_iter().enumerate()));
        assert!(slow.0.lock().iter().filter(|reader| **reader == std::thread::current().id()).count() <= 2);
    }

    #[test]
    fn a_scan_is_timed_only_outside_its_visitor() {
        let options = mks_store::Options { engine: mks_store::Engine::Memory, ..mks_store::Options::default() };
        let store = TimedStore::new(mks_store::open(&options).unwrap(), 1);
        let running = || store.timer.0.lock().running.len();
        let mut inside = None;
        let mut visit = |_: &[u8], _: &[u8]| {
            inside = Some(running());
            ControlFlow::Continue(())
        };
        let around = store.time_entries(&mut visit, |visit| (running(), visit(b"k", b"v").is_continue(), running()));
        assert_eq!((around, inside, running()), ((1, true, 1), Some(0), 0));
    }
}
