//! Generates a deterministic sequence of operations and keys from a seed.

use super::op::{Op, OpKind};
use super::ycsb::{Records, SCAN_RECORDS_MAX};
use crate::args::{BenchArgs, Distribution};
use crate::keys::{OwnKeys, key_of};
use bytes::Bytes;
use mks_client::{durability, key};
use mks_proto::v1::{GetRequest, Key, PutRequest, RangeRequest, ReadOptions, WriteOptions};
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rand_distr::{Distribution as _, Zipf};
use std::ops::Range;
use std::sync::Arc;

/// Values are slices of a pool of random bytes, at this number of different offsets, so that no engine can compress
/// them away.
const VALUE_OFFSETS: usize = 4_096;
/// The load of a core workload gives up after this number of failed puts in a row.
const FILL_FAILURES_MAX: u32 = 1_000;

/// Which operations to generate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkloadPlan {
    /// Every key once, in order, puts only.
    Fill,
    /// An endless mix of operations, as the arguments specify.
    Mixed,
}

/// One operation, which may take several requests.
#[derive(Debug)]
pub(crate) struct Task {
    pub(crate) kind: OpKind,
    /// The number of its key.
    pub(crate) number: u64,
    /// The first request.
    pub(crate) op: Op,
    pub(crate) rest: Option<Box<Rest>>,
}

/// What an operation does after an answer.
#[derive(Clone, Debug)]
pub(crate) enum Rest {
    /// Writes the key that it has read.
    Put(PutRequest),
    /// Reads pages until it has the limit of `range`, or the last page. Fewer than `expected` records are an error.
    Pages { range: RangeRequest, found: u32, expected: u32 },
}

/// The generator of operations.
#[derive(Debug)]
pub(crate) struct Workload {
    rng: ChaCha8Rng,
    plan: WorkloadPlan,
    picker: KeyPicker,
    reads: f64,
    /// For the mix of a core workload. It then replaces `picker` and `reads`.
    records: Option<Records>,
    /// Whether the run is a core workload, in which each record must exist.
    needs_all_keys: bool,
    /// The keys that a fill has not yet sent, and those that it must send again.
    unsent: Range<u64>,
    failed: Vec<u64>,
    failures_in_a_row: u32,
    /// The puts in flight that a fill must send again if they fail.
    unanswered: u64,
    keyspace: String,
    own_keys: Option<Arc<OwnKeys>>,
    write: WriteOptions,
    read: ReadOptions,
    pool: Bytes,
    value_size: usize,
}

/// The bytes of which each value of `value_size` is a slice. All runs use the same, so that they know their values.
pub(super) fn value_pool(value_size: usize) -> Vec<u8> {
    let mut pool = vec![0; value_size + VALUE_OFFSETS];
    ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut pool);
    pool
}

impl Workload {
    pub(crate) fn new(args: &BenchArgs, plan: WorkloadPlan) -> Self {
        let rng = ChaCha8Rng::seed_from_u64(args.seed);
        let value_size = args.value_size as usize;
        let deadline_ms = args.deadline.map(|deadline| u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX));
        let durability = durability(args.durability).into();
        // An empty name means the default keyspace, and keeps requests small.
        let keyspace = if args.keyspace == "default" { String::new() } else { args.keyspace.clone() };
        Self {
            rng,
            plan,
            picker: KeyPicker::new(args.keys, args.distribution, args.skew),
            reads: args.reads,
            records: if plan == WorkloadPlan::Mixed {
                args.workload.map(|core| Records::new(core, args.keys))
            } else {
                None
            },
            needs_all_keys: args.workload.is_some(),
            unsent: 0..args.keys,
            failed: Vec::new(),
            failures_in_a_row: 0,
            unanswered: 0,
            keyspace,
            own_keys: args.own_keys.clone(),
            write: WriteOptions { durability, deadline_ms, ..WriteOptions::default() },
            read: ReadOptions { deadline_ms, ..ReadOptions::default() },
            pool: value_pool(value_size).into(),
            value_size,
        }
    }

    /// Bytes of each value.
    pub(crate) const fn value_size(&self) -> usize {
        self.value_size
    }

    /// Whether this workload is the initial `--fill`.
    pub(crate) fn is_fill(&self) -> bool {
        self.plan == WorkloadPlan::Fill
    }

    /// Whether a key without a value is an error.
    pub(crate) const fn needs_all_keys(&self) -> bool {
        self.needs_all_keys
    }

    /// Whether the run was interrupted, or a fill will have nothing more to send.
    pub(crate) fn is_over(&self) -> bool {
        let is_filled = self.is_fill() && self.unsent.is_empty() && self.failed.is_empty() && self.unanswered == 0;
        let is_closed = self.own_keys.as_deref().is_some_and(OwnKeys::is_closed);
        is_filled || is_closed || self.failures_in_a_row >= FILL_FAILURES_MAX
    }

    /// The next operation; `None` when a fill has nothing to send.
    pub(crate) fn next(&mut self) -> Option<Task> {
        let (kind, number) = match (self.plan, &mut self.records) {
            (WorkloadPlan::Fill, _) => (OpKind::Put, self.failed.pop().or_else(|| self.unsent.next())?),
            (WorkloadPlan::Mixed, Some(records)) => records.draw(&mut self.rng),
            (WorkloadPlan::Mixed, None) => {
                let number = self.picker.pick(&mut self.rng);
                (if self.rng.random_bool(self.reads) { OpKind::Get } else { OpKind::Put }, number)
            }
        };
        self.unanswered += u64::from(self.is_fill() && self.needs_all_keys);
        let (op, rest) = match kind {
            OpKind::Put | OpKind::Insert => (Op::Put(self.put(number)), None),
            OpKind::Get => (self.get(number), None),
            OpKind::ReadModifyWrite => (self.get(number), Some(Rest::Put(self.put(number)))),
            OpKind::Scan => {
                let range = self.range(number);
                let expected = self.records.as_ref().map_or(0, |records| records.count_from(number)).min(range.limit());
                (Op::Range(range.clone()), Some(Rest::Pages { range, found: 0, expected }))
            }
        };
        Some(Task { kind, number, op, rest: rest.map(Box::new) })
    }

    /// Notes the end of an operation from [`Self::next`].
    pub(crate) fn end(&mut self, kind: OpKind, number: u64, has_failed: bool) {
        self.unanswered = self.unanswered.saturating_sub(1);
        if let (OpKind::Insert, Some(records)) = (kind, &mut self.records) {
            records.end_insert(number, !has_failed);
        } else if has_failed && self.is_fill() && self.needs_all_keys {
            self.failed.push(number);
            self.failures_in_a_row += 1;
        } else {
            self.failures_in_a_row = 0;
        }
    }

    /// Ends a fill after an error that no repetition can cure.
    pub(crate) fn give_up(&mut self) {
        if self.is_fill() && self.needs_all_keys {
            self.failures_in_a_row = FILL_FAILURES_MAX;
        }
    }

    /// Forgets the operations that got no answer.
    pub(crate) fn abandon(&mut self) {
        if let Some(records) = &mut self.records {
            records.abandon_inserts();
        }
    }

    fn key(&self, number: u64) -> Key {
        match &self.own_keys {
            Some(own) => own.key(&self.keyspace, number),
            None => key(&self.keyspace, key_of(number)),
        }
    }

    fn get(&self, number: u64) -> Op {
        Op::Get(GetRequest { key: Some(self.key(number)), options: Some(self.read.clone()) })
    }

    fn put(&mut self, number: u64) -> PutRequest {
        if let Some(own) = &self.own_keys {
            own.note_put(number);
        }
        let start = self.rng.random_range(0..VALUE_OFFSETS);
        let value = self.pool.slice(start..start + self.value_size);
        PutRequest { key: Some(self.key(number)), value, options: Some(self.write.clone()) }
    }

    fn range(&mut self, number: u64) -> RangeRequest {
        let mut key = self.key(number);
        let start = Some(std::mem::take(&mut key.sort_key));
        let limit = Some(self.rng.random_range(1..=SCAN_RECORDS_MAX));
        RangeRequest { key: Some(key), start, limit, options: Some(self.read.clone()), ..RangeRequest::default() }
    }
}

/// Draws numbers below `keys`.
#[derive(Debug)]
pub(crate) struct KeyPicker {
    keys: u64,
    zipf: Option<Zipf<f64>>,
}

impl KeyPicker {
    pub(crate) fn new(keys: u64, distribution: Distribution, skew: f64) -> Self {
        let zipf = match distribution {
            Distribution::Uniform => None,
            // `BenchArgs::check` has already rejected invalid skews.
            Distribution::Zipfian => Zipf::new(keys as f64, skew).ok(),
        };
        Self { keys, zipf }
    }

    /// Draws a key number. With the zipfian distribution, 0 is the most popular. Hashing spreads the popular keys over
    /// the ring.
    pub(crate) fn pick(&self, rng: &mut ChaCha8Rng) -> u64 {
        match &self.zipf {
            None => rng.random_range(0..self.keys),
            Some(zipf) => (zipf.sample(rng) as u64).clamp(1, self.keys) - 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::tests::args;

    fn counts(distribution: Distribution) -> Vec<u32> {
        let picker = KeyPicker::new(1_000, distribution, 0.99);
        let mut rng = ChaCha8Rng::seed_from_u64(7);
        let mut counts = vec![0; 1_000];
        for _ in 0..100_000 {
            counts[usize::try_from(picker.pick(&mut rng)).unwrap()] += 1;
        }
        counts
    }

    #[test]
    fn uniform_picks_all_keys_about_equally_often() {
        let counts = counts(Distribution::Uniform);
        // Each count has a mean of 100 and a standard deviation of 10. Allow six standard deviations.
        assert!(counts.iter().all(|count| (40..160).contains(count)), "{counts:?}");
    }

    #[test]
    fn zipfian_counts_follow_zipfs_law() {
        let counts = counts(Distribution::Zipfian);
        let harmonic: f64 = (1..=1_000).map(|rank| f64::from(rank).powf(-0.99)).sum();
        for rank in [1, 2, 3, 10, 30] {
            let expected = 100_000.0 * f64::from(rank).powf(-0.99) / harmonic;
            let seen = f64::from(counts[rank as usize - 1]);
            // Six standard deviations of a count.
            assert!((seen - expected).abs() < 6.0 * expected.sqrt(), "rank {rank}: {seen} instead of {expected}");
        }
    }

    #[test]
    fn a_fill_puts_every_key_once_and_ends() {
        let mut workload = Workload::new(&args("bench --keys 3 --value-size 10"), WorkloadPlan::Fill);
        for number in 0..3 {
            let Op::Put(put) = workload.next().unwrap().op else { panic!("a put was due") };
            assert_eq!(put.key.unwrap().partition_key, key_of(number));
            assert_eq!(put.value.len(), 10);
        }
        assert!(workload.next().is_none());
    }

    #[test]
    fn the_load_of_a_core_workload_repeats_failed_puts_up_to_a_limit() {
        let mut workload = Workload::new(&args("bench --workload a --keys 1"), WorkloadPlan::Fill);
        for _ in 0..FILL_FAILURES_MAX {
            assert!(!workload.is_over());
            assert_eq!(workload.next().unwrap().number, 0);
            workload.end(OpKind::Put, 0, true);
        }
        assert!(workload.is_over());
    }

    #[test]
    fn the_load_of_a_core_workload_waits_for_its_last_put_unless_it_gives_up() {
        let mut workload = Workload::new(&args("bench --workload a --keys 1"), WorkloadPlan::Fill);
        assert!(workload.next().is_some() && !workload.is_over());
        workload.end(OpKind::Put, 0, true);
        assert!(workload.next().is_some() && !workload.is_over());
        workload.give_up();
        assert!(workload.is_over());
    }

    #[test]
    fn scans_have_each_length_from_1_to_100() {
        let mut workload = Workload::new(&args("bench --workload e --keys 1"), WorkloadPlan::Mixed);
        let limits: std::collections::BTreeSet<u32> = (0..2_000).map(|_| workload.range(0).limit()).collect();
        assert!(limits.into_iter().eq(1..=100));
    }

    #[test]
    fn the_same_seed_generates_the_same_operations() {
        let run = |seed: u32| {
            let mut workload = Workload::new(&args(&format!("bench --reads 0.3 --seed {seed}")), WorkloadPlan::Mixed);
            (0..50).map(|_| format!("{:?}", workload.next())).collect::<Vec<_>>()
        };
        assert_eq!(run(1), run(1));
        assert_ne!(run(1), run(2));
    }

    #[test]
    fn the_share_of_reads_is_kept() {
        let mut workload = Workload::new(&args("bench --reads 0.25"), WorkloadPlan::Mixed);
        let reads = (0..10_000).map(|_| workload.next().unwrap().op).filter(|op| matches!(op, Op::Get(_))).count();
        assert!((2_200..2_800).contains(&reads), "{reads}");
    }
}
