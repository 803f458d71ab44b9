//! Estimates the size of each keyspace by reading a bounded sample of the store and extrapolating.
//!
//! The store is sorted by the hash of the partition key, and each partition is divided into hash ranges (buckets). So
//! any sequence of whole buckets is a uniform sample. Sampling reads one partition after another until its read budget
//! is spent. If the whole store fits in the budget, the counts are exact.

use bytes::Bytes;
use mks_logic::cluster::{PurgeRule, State};
use mks_logic::model::id::{BUCKETS, Key, KeyspaceId, NodeId, PartitionId, Place};
use mks_logic::model::record::Record;
use mks_logic::port::{Read, Store, StoreError, StoreStats, Table};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The read budget for sampling the store. Once the budget is spent, sampling stops at the end of the current hash
/// bucket.
pub(super) const BUDGET: Cost = Cost { records: 20_000, bytes: 64 << 20 };
/// One partition key may use at most 1/`KEY_SHARE` of a sample's read budget. The key's remaining records are skipped.
const KEY_SHARE: u64 = 4;
/// A sample that used at least 1/`COSTLY_SHARE` of its read budget is too expensive to repeat for every usage request.
const COSTLY_SHARE: u64 = 10;
/// Assume that sampling missed data if the storage engine's record and byte counts both exceed the estimates by more
/// than this factor.
const MISSED_FACTOR: u64 = 4;

/// A number of records and bytes: a sample's read budget, or the part of it that is spent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    records: u64,
    bytes: u64,
}

impl Cost {
    const fn add(&mut self, bytes: u64) {
        self.records += 1;
        self.bytes += bytes;
    }

    /// Whether `self` has reached the fraction 1/`share` of `budget`, either in records or in bytes.
    const fn reaches(self, budget: Self, share: u64) -> bool {
        self.records * share >= budget.records || self.bytes * share >= budget.bytes
    }
}

/// A key count and byte counts within one keyspace. Bytes include keys and metadata, before compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of keys that have a value. Each pair of partition key and sort key counts as one key.
    pub keys: u64,
    /// The number of keys that have several values, or several states of a data type.
    pub keys_with_siblings: u64,
    /// The total bytes of the records that are neither deleted nor expired.
    pub live_bytes: u64,
    /// The size of the records that are deleted or have expired.
    pub dead_bytes: u64,
}

impl Totals {
    const fn plus(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            keys_with_siblings: self.keys_with_siblings + other.keys_with_siblings,
            live_bytes: self.live_bytes + other.live_bytes,
            dead_bytes: self.dead_bytes + other.dead_bytes,
        }
    }

    fn scaled(self, to: u64, from: u64) -> Self {
        let scale = |count| scale(count, to, from);
        Self {
            keys: scale(self.keys),
            keys_with_siblings: scale(self.keys_with_siblings),
            live_bytes: scale(self.live_bytes),
            dead_bytes: scale(self.dead_bytes),
        }
    }
}

/// Extrapolates a `count` that was measured in `from` hash buckets to `to` hash buckets. Returns `count * to / from`,
/// rounded.
fn scale(count: u64, to: u64, from: u64) -> u64 {
    let scaled = (u128::from(count) * u128::from(to) + u128::from(from / 2)) / u128::from(from.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

/// The estimated size of one keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Estimate {
    /// The size of the keyspace's data on this node.
    pub node: Totals,
    /// The size of the keyspace in the whole cluster, with each key counted once.
    pub cluster: Totals,
    /// Whether the sizes are exact, because this node has read every key of the keyspace.
    pub is_exact: bool,
    /// Whether the estimate is too low, because sampling skipped part of a very large partition key.
    pub is_lower_bound: bool,
}

/// The keyspace sizes that were estimated from one sample of the store.
#[derive(Debug)]
pub struct Sample {
    /// The size estimate of each keyspace. A keyspace is missing if the read budget ran out before sampling reached it.
    pub keyspaces: BTreeMap<KeyspaceId, Estimate>,
    /// Whether the storage engine reports far more data than the keyspace size estimates account for. This can happen
    /// if one partition key has many records, and none of them were sampled.
    pub has_missed_data: bool,
    /// The earliest expiry time among the values that were read, in Unix milliseconds.
    pub(super) next_expiry_ms: u64,
    /// Whether this sample was expensive enough that later usage requests should reuse it.
    pub(super) was_costly: bool,
}

/// The counts that sampling has collected for one keyspace.
#[derive(Debug, Default)]
struct Tally {
    totals: Totals,
    /// The counts for the first partition key that was too large to read completely. They are not extrapolated, because
    /// it may be the only such key.
    outlier: Option<Totals>,
    /// The number of hash buckets that were sampled for this keyspace.
    buckets: u64,
}

/// The partition key that the scan is reading.
#[derive(Default)]
struct CurrentPartitionKey {
    /// The prefix that all records of this partition key share in the storage engine.
    prefix: Vec<u8>,
    keyspace: KeyspaceId,
    totals: Totals,
    cost: Cost,
}

/// Why the scan of a partition has stopped before its end.
enum StopReason {
    /// The partition key that is being sampled has too many records, or too much data, to read completely.
    LargeKey,
    /// The read budget is spent. Holds the number of hash buckets read in the current partition.
    Spent(u64),
}

struct Scan {
    budget: Cost,
    wall_ms: u64,
    cost: Cost,
    next_expiry_ms: u64,
    tallies: BTreeMap<KeyspaceId, Tally>,
    run: CurrentPartitionKey,
    /// The hash bucket (a subrange of the partition) of the last record that was read.
    bucket: u16,
    /// Whether sampling stopped in the middle of a hash bucket. That happens only when it has spent twice its read
    /// budget.
    is_cut: bool,
}

/// The keyspaces that a node stores in one partition.
type StoredKeyspaces = BTreeMap<KeyspaceId, PurgeRule>;

impl Scan {
    fn new(budget: Cost, wall_ms: u64) -> Self {
        let (cost, tallies, run) = Default::default();
        Self { budget, wall_ms, cost, next_expiry_ms: u64::MAX, tallies, run, bucket: 0, is_cut: false }
    }

    /// Reads a partition until the scan's read budget is spent. Returns the number of hash buckets read.
    fn partition(
        &mut self,
        store: &dyn Read,
        partition: PartitionId,
        held: &StoredKeyspaces,
    ) -> Result<u64, StoreError> {
        let mut start = partition.0.to_be_bytes().to_vec();
        let end = [partition.0.to_be_bytes(), (BUCKETS as u16).to_be_bytes()].concat();
        let buckets = loop {
            let mut stop = None;
            store.scan(Table::Records, &start, Some(&end), &mut |key, value| {
                stop = self.visit(key, value, held);
                if stop.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            match stop {
                None => break BUCKETS.into(),
                Some(StopReason::Spent(buckets)) => break buckets,
                Some(StopReason::LargeKey) => start = self.skip_run(),
            }
        };
        self.end_run();
        for keyspace in held.keys() {
            self.tallies.entry(*keyspace).or_default().buckets += buckets;
        }
        Ok(buckets)
    }

    fn visit(&mut self, engine_key: &[u8], value: &[u8], held: &StoredKeyspaces) -> Option<StopReason> {
        let key = Key::from_engine_key(engine_key)?;
        let place = Place::of_engine_key(engine_key)?;
        if self.cost.reaches(self.budget, 1) {
            let twice = Cost { records: 2 * self.budget.records, bytes: 2 * self.budget.bytes };
            self.is_cut = place.bucket == self.bucket && self.cost.reaches(twice, 1);
            if place.bucket != self.bucket || self.is_cut {
                return Some(StopReason::Spent(u64::from(place.bucket) + u64::from(self.is_cut)));
            }
        }
        let prefix = &engine_key[..engine_key.len() - key.sort_key.len()];
        if prefix != self.run.prefix {
            self.end_run();
            self.run = CurrentPartitionKey {
                prefix: prefix.to_vec(),
                keyspace: key.keyspace,
                ..CurrentPartitionKey::default()
            };
        } else if self.run.cost.reaches(self.budget, KEY_SHARE) {
            return Some(StopReason::LargeKey);
        }
        let bytes = (engine_key.len() + value.len()) as u64;
        self.bucket = place.bucket;
        self.cost.add(bytes);
        self.run.cost.add(bytes);
        // Skip the records of dropped keyspaces and of partitions that have moved away. Also skip damaged records,
        // which the scrub reports.
        let rule = held.get(&key.keyspace)?;
        let record = Record::decode(&Bytes::copy_from_slice(value)).ok()?;
        let is_dead = match rule {
            PurgeRule::Latest => record.last_write().is_none_or(|version| version.is_absent(self.wall_ms)),
            _ => record.is_absent(self.wall_ms),
        };
        let totals = &mut self.run.totals;
        if is_dead {
            totals.dead_bytes += bytes;
        } else {
            totals.keys += 1;
            let values = record.versions().iter().filter(|version| !version.is_absent(self.wall_ms));
            totals.keys_with_siblings += u64::from(values.count() > 1);
            totals.live_bytes += bytes;
        }
        let expiries = record.versions().iter().map(|version| version.expires_ms);
        self.next_expiry_ms = expiries.filter(|ms| *ms > self.wall_ms).fold(self.next_expiry_ms, u64::min);
        None
    }

    fn end_run(&mut self) {
        let CurrentPartitionKey { keyspace, totals, .. } = std::mem::take(&mut self.run);
        let tally = self.tallies.entry(keyspace).or_default();
        tally.totals = tally.totals.plus(totals);
    }

    /// Skips the rest of the current partition key. Returns the storage key at which the scan continues.
    fn skip_run(&mut self) -> Vec<u8> {
        let mut next = self.run.prefix.clone();
        let tally = self.tallies.entry(self.run.keyspace).or_default();
        if tally.outlier.is_none() && self.run.totals != Totals::default() {
            tally.outlier = Some(std::mem::take(&mut self.run.totals));
        }
        self.end_run();
        // The records of a partition key share a prefix that ends with the bytes 00 01. Incrementing the last byte
        // gives a storage key that sorts after all those records.
        if let Some(last) = next.last_mut() {
            *last += 1;
        }
        next
    }

    /// Reads the given partitions until the scan's read budget is spent. Returns the number of hash buckets read.
    fn partitions(&mut self, store: &dyn Read, owned: &[(PartitionId, StoredKeyspaces)]) -> Result<u64, StoreError> {
        let mut buckets = 0;
        for (partition, held) in owned {
            if self.cost.reaches(self.budget, 1) {
                break;
            }
            buckets += self.partition(store, *partition, held)?;
        }
        Ok(buckets)
    }

    /// Extrapolates the sampled size of each keyspace to this node's `owned` partitions, and to the whole cluster.
    fn estimates(&self, owned: &[(PartitionId, StoredKeyspaces)], partitions: u64) -> BTreeMap<KeyspaceId, Estimate> {
        let all = partitions * u64::from(BUCKETS);
        let estimate = |(keyspace, tally): (&KeyspaceId, &Tally)| {
            let here = owned.iter().filter(|(_, held)| held.contains_key(keyspace)).count() as u64;
            let scaled = |to| tally.totals.scaled(to, tally.buckets).plus(tally.outlier.unwrap_or_default());
            let is_lower_bound = tally.outlier.is_some() || self.is_cut;
            let (node, cluster) = (scaled(here * u64::from(BUCKETS)), scaled(all));
            (*keyspace, Estimate { node, cluster, is_exact: tally.buckets == all && !is_lower_bound, is_lower_bound })
        };
        self.tallies.iter().filter(|(_, tally)| tally.buckets > 0).map(estimate).collect()
    }

    /// Whether the storage engine reports far more records and bytes than the sample suggests. The sample covered
    /// `read` of this node's `owned` hash buckets.
    ///
    /// Small differences are normal, because the engine also counts old versions and fixed overhead.
    fn has_missed_data(&self, stats: &StoreStats, read: u64, owned: u64) -> bool {
        let limit = |count| scale(count, owned * MISSED_FACTOR, read);
        read < owned
            && stats.records_estimate > limit(self.cost.records)
            && stats.disk_bytes.saturating_sub(stats.reclaim.garbage_bytes) > limit(self.cost.bytes)
    }
}

/// Samples the partitions from which `node` serves reads.
pub(super) fn take(
    store: &dyn Store,
    state: &State,
    node: NodeId,
    wall_ms: u64,
    budget: Cost,
) -> Result<Sample, StoreError> {
    let held = |partition| -> StoredKeyspaces {
        let here = state.keyspaces.iter().filter(|(id, _)| state.owners_of(partition, **id).read.contains(&node));
        here.map(|(id, keyspace)| (*id, keyspace.purge_rule())).collect()
    };
    let mut owned: Vec<_> = state.partitions().map(|partition| (partition, held(partition))).collect();
    let partitions = owned.len() as u64;
    owned.retain(|(_, held)| !held.is_empty());
    // Read the partitions with the most keyspaces first. Otherwise the read budget could run out before reaching a
    // keyspace that only a few of them hold.
    owned.sort_by_key(|(_, held)| Reverse(held.len()));
    let mut scan = Scan::new(budget, wall_ms);
    let read = scan.partitions(store, &owned)?;
    Ok(Sample {
        keyspaces: scan.estimates(&owned, partitions),
        has_missed_data: scan.has_missed_data(&store.stats(), read, owned.len() as u64 * u64::from(BUCKETS)),
        next_expiry_ms: scan.next_expiry_ms,
        was_costly: scan.cost.reaches(budget, COSTLY_SHARE),
    })
}

#[cfg(test)]
mod tests;
