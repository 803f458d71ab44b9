//! Measures the CPU time per operation of the raw storage engine, in this process and including its background work.

use crate::args::BenchArgs;
use crate::cpu::CpuSample;
use crate::keys::key_of;
use crate::load::workload::KeyPicker;
use crate::shell::OpenEngine;
use anyhow::anyhow;
use bytes::Bytes;
use indicatif::ProgressBar;
use mks_logic::model::id::{Key, KeyspaceId};
use mks_logic::port::{Change, Durability, Store, Table};
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde::Serialize;
use std::time::{Duration, Instant};

/// Bytes of a stored record beyond its value.
const RECORD_OVERHEAD: usize = 45;
/// How long each kind of operation is repeated: `/proc` counts in hundredths of a second.
const PHASE: Duration = Duration::from_secs(4);
/// The number of operations between two reads of the clock.
const CHECK_EVERY: u64 = 64;
/// The default of `cluster.partition_bits`.
const PARTITION_BITS: u8 = 8;

/// CPU per operation, microseconds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct EngineCost {
    pub(super) engine: String,
    /// Writing one record in its own batch, without fsync.
    pub(super) put_us: f64,
    /// Reading one existing record.
    pub(super) get_us: f64,
}

/// Loads all keys, and then measures overwrites and reads. Blocks the caller, because other work would distort the
/// result.
pub(super) fn measure(name: &str, args: &BenchArgs, bar: &ProgressBar, open: OpenEngine) -> anyhow::Result<EngineCost> {
    let scratch = args.scratch()?;
    let store = open(name, scratch.path())?;
    let mut bench = EngineBench::new(&*store, args);
    bar.set_message("loading the engine");
    for number in 0..args.keys {
        bench.put(number)?;
        if number % CHECK_EVERY == 0 {
            bar.set_position(number);
        }
    }
    bar.set_message("engine puts");
    let put_us = bench.repeat(bar, EngineBench::put)?;
    bar.set_message("engine gets");
    let get_us = bench.repeat(bar, EngineBench::get)?;
    Ok(EngineCost { engine: name.to_owned(), put_us, get_us })
}

struct EngineBench<'a> {
    store: &'a dyn Store,
    rng: ChaCha8Rng,
    picker: KeyPicker,
    pool: Bytes,
    record_size: usize,
}

impl<'a> EngineBench<'a> {
    fn new(store: &'a dyn Store, args: &BenchArgs) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(args.seed);
        let record_size = args.value_size as usize + RECORD_OVERHEAD;
        let mut pool = vec![0; record_size + 4_096];
        rng.fill_bytes(&mut pool);
        let picker = KeyPicker::new(args.keys, args.distribution, args.skew);
        Self { store, rng, picker, pool: pool.into(), record_size }
    }

    fn put(&mut self, number: u64) -> anyhow::Result<()> {
        let start = self.rng.random_range(0..self.pool.len() - self.record_size);
        let value = self.pool.slice(start..start + self.record_size);
        let change = Change::Put { table: Table::Records, key: engine_key(number).into(), value };
        Ok(self.store.apply(vec![change], Durability::Os)?)
    }

    fn get(&mut self, number: u64) -> anyhow::Result<()> {
        let found = self.store.get(Table::Records, &engine_key(number))?;
        found.map(drop).ok_or_else(|| anyhow!("the engine lost key {number} during the benchmark"))
    }

    /// Repeats an operation for [`PHASE`]. Returns the whole process's CPU time per operation, which includes the flush
    /// and compaction threads.
    fn repeat(
        &mut self,
        bar: &ProgressBar,
        operation: impl Fn(&mut Self, u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<f64> {
        let started = Instant::now();
        let before = CpuSample::take(&[]);
        let mut count = 0u64;
        while !count.is_multiple_of(CHECK_EVERY) || started.elapsed() < PHASE {
            let number = self.picker.pick(&mut self.rng);
            operation(self, number)?;
            count += 1;
            if count.is_multiple_of(CHECK_EVERY * CHECK_EVERY) {
                bar.set_position(count);
            }
        }
        let spent = CpuSample::take(&[]).since(&before, started.elapsed());
        Ok(spent.client as f64 / count as f64)
    }
}

fn engine_key(number: u64) -> Vec<u8> {
    let key = Key { keyspace: KeyspaceId(1), partition_key: key_of(number), sort_key: Bytes::new() };
    key.engine_key(PARTITION_BITS)
}
