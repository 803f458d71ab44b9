//! Generates a deterministic sequence of operations and keys from a seed.

use crate::args::{BenchArgs, Distribution};
use crate::keys::{OwnKeys, key_of};
use bytes::Bytes;
use mks_client::durability;
use mks_proto::v1::condition::When;
use mks_proto::v1::{GetRequest, Key, PutIfRequest, PutRequest, ReadOptions, WriteOptions};
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rand_distr::{Distribution as _, Zipf};
use std::sync::Arc;

/// Values are slices of a pool of random bytes, at this number of different offsets, so that no engine can compress
/// them away.
const VALUE_OFFSETS: usize = 4_096;

/// Which operations to generate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkloadPlan {
    /// Every key once, in order, puts only.
    Fill,
    /// An endless mix of puts and gets, as the arguments specify.
    Mixed,
}

/// One operation.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Put(PutRequest),
    PutIf(PutIfRequest),
    Get(GetRequest),
}

impl Op {
    pub(crate) const fn kind(&self) -> OpKind {
        match self {
            Self::Put(_) | Self::PutIf(_) => OpKind::Put,
            Self::Get(_) => OpKind::Get,
        }
    }

    /// The partition key.
    pub(crate) fn key(&self) -> Bytes {
        let key = match self {
            Self::Put(put) => put.key.as_ref(),
            Self::PutIf(request) => request.put.as_ref().and_then(|put| put.key.as_ref()),
            Self::Get(get) => get.key.as_ref(),
        };
        key.map(|key| key.partition_key.clone()).unwrap_or_default()
    }

    /// The operation for a store without keyspaces and options.
    pub(crate) fn into_operands(self) -> Operands {
        let (put, revision) = match self {
            Self::Put(put) => (put, None),
            Self::PutIf(PutIfRequest { put, condition }) => match condition.and_then(|condition| condition.when) {
                Some(When::Revision(revision)) => (put.unwrap_or_default(), Some(revision)),
                _ => (put.unwrap_or_default(), Some(0)),
            },
            Self::Get(get) => {
                return Operands { key: get.key.unwrap_or_default().partition_key, value: None, revision: None };
            }
        };
        Operands { key: put.key.unwrap_or_default().partition_key, value: Some(put.value), revision }
    }
}

/// A key, and for a put its value.
#[derive(Debug)]
pub(crate) struct Operands {
    pub(crate) key: Bytes,
    pub(crate) value: Option<Bytes>,
    /// For a conditional put: the revision that the key must have, or 0 if the key must be absent.
    pub(crate) revision: Option<u64>,
}

/// Put or get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpKind {
    Put,
    Get,
}

/// The generator of operations.
#[derive(Debug)]
pub(crate) struct Workload {
    rng: ChaCha8Rng,
    plan: WorkloadPlan,
    picker: KeyPicker,
    reads: f64,
    keyspace: String,
    own_keys: Option<Arc<OwnKeys>>,
    write: WriteOptions,
    read: ReadOptions,
    pool: Bytes,
    value_size: usize,
}

impl Workload {
    pub(crate) fn new(args: &BenchArgs, plan: WorkloadPlan) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(args.seed);
        let value_size = args.value_size as usize;
        let mut pool = vec![0; value_size + VALUE_OFFSETS];
        rng.fill_bytes(&mut pool);
        let deadline_ms = args.deadline.map(|deadline| u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX));
        let durability = durability(args.durability).into();
        // An empty name means the default keyspace, and keeps requests small.
        let keyspace = if args.keyspace == "default" { String::new() } else { args.keyspace.clone() };
        Self {
            rng,
            plan,
            picker: KeyPicker::new(args.keys, args.distribution, args.skew),
            reads: args.reads,
            keyspace,
            own_keys: args.own_keys.clone(),
            write: WriteOptions { durability, deadline_ms, ..WriteOptions::default() },
            read: ReadOptions { deadline_ms, ..ReadOptions::default() },
            pool: pool.into(),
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

    /// Whether the run was interrupted.
    pub(crate) fn is_closed(&self) -> bool {
        self.own_keys.as_deref().is_some_and(OwnKeys::is_closed)
    }

    /// The next operation; `None` when a fill is complete. `index` counts operations from 0.
    pub(crate) fn next(&mut self, index: u64) -> Option<Op> {
        let (number, is_read) = match self.plan {
            WorkloadPlan::Fill if index >= self.picker.keys => return None,
            WorkloadPlan::Fill => (index, false),
            WorkloadPlan::Mixed => (self.picker.pick(&mut self.rng), self.rng.random_bool(self.reads)),
        };
        let partition_key = match &self.own_keys {
            None => key_of(number),
            Some(own) if is_read => own.key(number),
            Some(own) => own.key_for_put(number),
        };
        let key = Some(Key { keyspace: self.keyspace.clone(), partition_key, sort_key: Bytes::new() });
        if is_read {
            return Some(Op::Get(GetRequest { key, options: Some(self.read.clone()) }));
        }
        let start = self.rng.random_range(0..VALUE_OFFSETS);
        let value = self.pool.slice(start..start + self.value_size);
        Some(Op::Put(PutRequest { key, value, options: Some(self.write.clone()) }))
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
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: BenchArgs,
    }

    fn args(line: &str) -> BenchArgs {
        Line::try_parse_from(line.split(' ')).unwrap().args
    }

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
            let Some(Op::Put(put)) = workload.next(number) else { panic!("a put was due") };
            assert_eq!(put.key.unwrap().partition_key, key_of(number));
            assert_eq!(put.value.len(), 10);
        }
        assert!(workload.next(3).is_none());
    }

    #[test]
    fn the_same_seed_generates_the_same_operations() {
        let run = |seed: u32| {
            let mut workload = Workload::new(&args(&format!("bench --reads 0.3 --seed {seed}")), WorkloadPlan::Mixed);
            (0..50).map(|index| format!("{:?}", workload.next(index))).collect::<Vec<_>>()
        };
        assert_eq!(run(1), run(1));
        assert_ne!(run(1), run(2));
    }

    #[test]
    fn the_share_of_reads_is_kept() {
        let mut workload = Workload::new(&args("bench --reads 0.25"), WorkloadPlan::Mixed);
        let reads = (0..10_000).filter(|index| matches!(workload.next(*index), Some(Op::Get(_)))).count();
        assert!((2_200..2_800).contains(&reads), "{reads}");
    }
}
