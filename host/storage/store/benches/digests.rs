//! Measures what maintaining the anti-entropy digests adds to a put. Each persistent engine runs the same writes with
//! and without digests, in alternating rounds.
//!
//! `cargo bench -p mks-store --bench digests`

use bytes::Bytes;
use mks_logic::index::digest::{
    BucketDigests, Buckets, Contributions, Delta, DigestTable, Digests, HoldsDigests, Range,
};
use mks_logic::index::dots::DotAllocator;
use mks_logic::index::metadata::{Fingerprint, MetaTable, RecordMeta};
use mks_logic::model::context::Context;
use mks_logic::model::id::{Dot, Epoch, Incarnation, Key, KeyspaceId, NodeId, PartitionId, Place};
use mks_logic::model::kind::KeyspaceKind;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::{Lineage, Version, value_digest};
use mks_logic::port::{
    Batch, Columns, DataTypes, Durability, Finding, InspectError, InspectedRow, Inspectors, Merged, NewState, Policy,
    Resolve, ResolveError, ResolverHash, Role, Siblings, Store, TypeError, Verdict,
};
use mks_logic::protocol::job::{JobId, WriteJob};
use mks_logic::protocol::message::WriteOutcome;
use mks_logic::protocol::write::{Write, WriteOrigin};
use mks_logic::replica::{MetaCache, Ports, merge_writes};
use mks_store::{BUILT, Engine, Options, open};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Instant;

const KEYSPACE: KeyspaceId = KeyspaceId(1);
const PARTITION_BITS: u8 = 8;
const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 1024;
/// Writes per group commit. This is the typical number with 64 busy clients.
const GROUP: u64 = 32;
const ROUNDS: usize = 12;
const GROUPS_PER_ROUND: u64 = 600;
/// Unit of the CPU times in `/proc/self/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

/// The baseline of the benchmark, which maintains no anti-entropy digests.
struct NoDigests;

impl Digests for NoDigests {
    fn copies(&self, _: KeyspaceId) -> Option<u8> {
        Some(3)
    }

    fn stage(&self, _: Vec<Delta>) -> Batch {
        Batch::new()
    }

    fn finish(&self, _: bool) {}

    fn bucket_digests(&self, _: Range) -> Option<BucketDigests> {
        None
    }

    fn keyspace_digests(&self, _: PartitionId, _: KeyspaceId) -> BucketDigests {
        BucketDigests::new()
    }

    fn corrections(&self, _: PartitionId, _: u16, _: &BTreeMap<(KeyspaceId, Epoch), u128>) -> Vec<Delta> {
        Vec::new()
    }

    fn bucket_sum(&self, _: Place) -> Option<u128> {
        None
    }

    fn bytes(&self) -> u64 {
        0
    }

    fn held(&self) -> Vec<(PartitionId, u8)> {
        Vec::new()
    }

    fn first_filled(&self, _: PartitionId, _: KeyspaceId, _: u16) -> Option<u16> {
        None
    }

    fn dropped(&self, _: KeyspaceId) -> Option<PartitionId> {
        None
    }

    fn differing(&self, _: PartitionId, _: Buckets, _: &Contributions) -> Vec<u16> {
        Vec::new()
    }
}

/// Maintains anti-entropy digests as a node does.
struct NodeDigests(Mutex<DigestTable>);

impl HoldsDigests for NodeDigests {
    fn with_digests<T>(&self, work: impl FnOnce(&mut DigestTable) -> T) -> T {
        work(&mut self.0.lock())
    }
}

/// A cache of record metadata. It has the same capacity as the cache in a real node.
struct CachedMeta(Mutex<MetaTable>);

impl CachedMeta {
    fn table<T>(&self, ask: impl FnOnce(&mut MetaTable) -> T) -> T {
        ask(&mut self.0.lock())
    }
}

fn fingerprint(key: &[u8]) -> Fingerprint {
    Fingerprint::of(&[0; 16], key)
}

impl MetaCache for CachedMeta {
    fn get(&self, key: &[u8]) -> Option<RecordMeta> {
        self.table(|table| table.get(fingerprint(key)))
    }

    fn put(&self, key: &[u8], meta: RecordMeta) {
        self.table(|table| table.put(fingerprint(key), meta));
    }

    fn forget(&self, key: &[u8]) {
        self.table(|table| table.forget(fingerprint(key)));
    }

    fn clear(&self) {
        self.table(MetaTable::clear);
    }
}

/// A resolver that keeps the last version in its input. That equals last-write-wins, because the benchmark writes in
/// timestamp order.
struct LastWins;

impl Resolve for LastWins {
    fn resolve(&self, _: ResolverHash, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError> {
        Ok((0..conflicts.len()).map(|i| Verdict::Keep(conflicts.rows(i).len() as u32 - 1)).collect())
    }

    fn has(&self, _: ResolverHash) -> bool {
        true
    }

    fn merge(&self, resolver: ResolverHash, _: &Siblings) -> Result<Merged, ResolveError> {
        Err(ResolveError::Unknown(resolver))
    }
}

impl Inspectors for LastWins {
    fn inspect(&self, _: ResolverHash, _: &[u8], _: &[InspectedRow]) -> Result<Vec<Finding>, InspectError> {
        unreachable!("a merge calls no inspector")
    }
}

impl DataTypes for LastWins {
    fn apply(&self, _: ResolverHash, _: (Dot, Hlc), _: &[Bytes], _: &Bytes) -> Result<NewState, TypeError> {
        Err(TypeError::Failed("there are none".into()))
    }

    fn join(&self, _: ResolverHash, _: &[Bytes]) -> Result<Bytes, TypeError> {
        Err(TypeError::Failed("there are none".into()))
    }

    fn view(&self, _: ResolverHash, _: &[Bytes], _: &Bytes) -> Result<Bytes, TypeError> {
        Err(TypeError::Failed("there are none".into()))
    }
}

/// Derives a key by hashing a counter, so that the engine can't benefit from a sequential access pattern.
fn mix(n: u64) -> u64 {
    (n ^ (n >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20
}

fn write(n: u64) -> WriteJob {
    let words = (0..VALUE_BYTES as u64 / 8).flat_map(|part| mix(n * 131 + part).wrapping_mul(n | 1).to_le_bytes());
    let value: Bytes = words.collect::<Vec<u8>>().into();
    let partition_key = format!("{:016}", mix(n) % KEYS).into();
    let version = Version {
        dot: Dot { node: NodeId(1), incarnation: Incarnation(1), counter: n },
        written: Hlc(n),
        epoch: Epoch(2),
        expires_ms: 0,
        digest: value_digest(Some(&value)),
        value: Some(value),
        lineage: Lineage::NONE,
        trail: None,
    };
    let key = Key { keyspace: KEYSPACE, partition_key, sort_key: Bytes::new() };
    let policy = Policy::new(KeyspaceKind::LastWriteWins, ResolverHash([1; 32]), Role::Resolver);
    let (superseded, durability) = (Context::default(), Durability::Os);
    WriteJob::new(JobId(n), Write::new(key, version, superseded, WriteOrigin::Client, durability), policy)
}

/// One variant of the benchmark: a store with or without anti-entropy digests, and its measured times.
struct Side {
    store: Arc<dyn Store>,
    digests: Box<dyn Digests>,
    meta_cache: CachedMeta,
    /// The wall time and the CPU time of each benchmark round, in seconds. CPU time includes the engine's threads.
    rounds: Vec<(f64, f64)>,
    _directory: tempfile::TempDir,
}

impl Side {
    fn new(engine: Engine, has_digests: bool) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let options = Options { directory: directory.path().to_owned(), engine, ..Options::default() };
        let store = open(&options).expect("a fresh directory opens");
        let digests: Box<dyn Digests> = if has_digests {
            Box::new(NodeDigests(Mutex::new(DigestTable::open(&*store, [(KEYSPACE, 3)]).expect("a fresh store reads"))))
        } else {
            Box::new(NoDigests)
        };
        let meta_cache = CachedMeta(Mutex::new(MetaTable::new(32 << 20)));
        Self { store, digests, meta_cache, rounds: Vec::new(), _directory: directory }
    }

    fn round(&mut self, from: u64) {
        let groups: Vec<Vec<WriteJob>> =
            (0..GROUPS_PER_ROUND).map(|g| (0..GROUP).map(|i| write(from + g * GROUP + i)).collect()).collect();
        let (store, digests, meta_cache) = (&*self.store, &*self.digests, &self.meta_cache);
        let dot_allocators = DotAllocator::default();
        let (resolve, partition_bits) = (&LastWins, PARTITION_BITS);
        let ports = Ports {
            store,
            meta_cache,
            digests,
            dots: &dot_allocators,
            resolve,
            types: &LastWins,
            inspectors: &LastWins,
            partition_bits,
        };
        let (wall, cpu) = (Instant::now(), cpu_seconds());
        for group in &groups {
            let (outcomes, _) = merge_writes(ports, group);
            assert!(
                outcomes.iter().all(|outcome| *outcome == WriteOutcome::Stored),
                "each write supersedes the previous one"
            );
        }
        self.rounds.push((wall.elapsed().as_secs_f64(), cpu_seconds() - cpu));
    }

    /// Microseconds per put: the median of the wall times, and the mean of the CPU times.
    fn per_put(&self) -> (f64, f64) {
        let puts = (GROUPS_PER_ROUND * GROUP) as f64;
        let mut wall: Vec<f64> = self.rounds.iter().map(|(wall, _)| wall / puts * 1e6).collect();
        wall.sort_by(f64::total_cmp);
        let cpu: f64 = self.rounds.iter().map(|(_, cpu)| cpu).sum::<f64>() / self.rounds.len() as f64;
        (wall[wall.len() / 2], cpu / puts * 1e6)
    }
}

fn cpu_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").expect("Linux provides /proc/self/stat");
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |at: usize| fields[at].parse::<f64>().expect("a number");
    (ticks(11) + ticks(12)) / TICKS_PER_SECOND
}

fn main() {
    for &engine in BUILT.iter().filter(|engine| **engine != Engine::Memory) {
        let mut sides = [Side::new(engine, false), Side::new(engine, true)];
        for round in 0..ROUNDS {
            // Swap the order in each round, so that neither benchmark variant (with or without anti-entropy digests) is
            // always measured first.
            sides.reverse();
            for side in &mut sides {
                side.round(1 + round as u64 * GROUPS_PER_ROUND * GROUP);
            }
        }
        if ROUNDS % 2 == 1 {
            sides.reverse();
        }
        let [(bare_wall, bare_cpu), (wall, cpu)] = sides.each_ref().map(Side::per_put);
        println!(
            "{engine}: {bare_wall:.2} us per put ({bare_cpu:.2} us CPU) without digests, \
             {wall:.2} us ({cpu:.2} us CPU) with: {:+.1} % time, {:+.1} % CPU",
            (wall / bare_wall - 1.0) * 100.0,
            (cpu / bare_cpu - 1.0) * 100.0,
        );
    }
}
