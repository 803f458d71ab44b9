//! The kinds of requests: what each one asks for, and the data that it needs.

use crate::etcd;
use bytes::Bytes;
use clap::ValueEnum;
use mks_proto::v1::{
    ApplyRequest, BatchItem, BatchRequest, Filter, GetManyRequest, GetRequest, Key, PutRequest, RangeRequest,
    ReadOptions, ScanRequest, Scope, WatchRequest, WriteOptions,
};
use serde::Serialize;
use std::sync::LazyLock;
use std::time::Duration;

/// The keyspace that gets the overload.
pub(crate) const KEYSPACE: &str = "loaded";
/// The number of keys in a batch, and in a get of many.
const KEYS_PER_CALL: u64 = 100;
/// The filter of a scan keeps one of this many documents.
const FILTER_STEP: u64 = 10;
const LARGE_BYTES: usize = 1 << 20;

/// The source of all values. It is pseudo-random, so that an engine can't compress it.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let states = std::iter::successors(Some(1_u64), |state| {
        Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407))
    });
    states.map(|state| (state >> 56) as u8).take(2 * LARGE_BYTES).collect()
});

#[derive(Clone, Copy, Debug, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Puts,
    Gets,
    LargePuts,
    LargeGets,
    Batches,
    GetsOfMany,
    Ranges,
    FilteredScans,
    Operations,
    LinearizableWrites,
    Watches,
    /// Puts with a call for each. Only run on request
    UnaryPuts,
    /// The same puts to three members of etcd, which must be in PATH. Only run on request
    EtcdPuts,
}

/// One request. A read of several keys also has the number of keys that a complete answer has.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    Put(PutRequest),
    EtcdPut(etcd::Put),
    Get(GetRequest),
    Apply(ApplyRequest),
    Batch(BatchRequest),
    GetMany(GetManyRequest),
    Range { range: RangeRequest, keys: u64 },
    Scan { scan: ScanRequest, keys: u64 },
    Watch { watch: WatchRequest, keys: u64 },
}

/// The keys and values that a kind works on.
#[derive(Debug)]
struct Data {
    partition_keys: u64,
    /// The number of keys under each partition key.
    sort_keys: u64,
    value_bytes: usize,
}

impl Kind {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().expect("no variant is skipped").get_name().to_owned()
    }

    /// Whether the kind only serves the comparison with etcd.
    pub(crate) fn is_comparison(self) -> bool {
        matches!(self, Self::UnaryPuts | Self::EtcdPuts)
    }

    pub(crate) fn writes(self) -> bool {
        use Kind::{Batches, LargePuts, LinearizableWrites, Operations, Puts};
        self.is_comparison() || matches!(self, Puts | LargePuts | Batches | Operations | LinearizableWrites)
    }

    /// The flags of `mks keyspace create`.
    pub(crate) fn keyspace_flags(self) -> &'static [&'static str] {
        match self {
            Self::Operations => &["--datatype", "pn-counter"],
            Self::LinearizableWrites => &["--linearizable"],
            _ => &[],
        }
    }

    /// Whether the load uses `Kv.Session` streams. The other kinds make a call for each request.
    pub(crate) fn is_pipelined(self) -> bool {
        matches!(self, Self::Puts | Self::Gets | Self::Operations | Self::LinearizableWrites)
    }

    /// The numbers of requests in flight with which the closed loop looks for the best rate. The first one
    /// keeps the nodes busy already, and gives the normal latency.
    pub(crate) fn concurrencies(self) -> &'static [usize] {
        if self.is_pipelined() || self.is_comparison() { &[256, 1_024] } else { &[3, 8, 24] }
    }

    /// The most requests in flight in the open loop. It bounds the memory of the generator.
    pub(crate) fn in_flight_max(self) -> usize {
        match self {
            Self::LargePuts => 1_024,
            _ if self.is_pipelined() => 2_000_000,
            _ => 10_000,
        }
    }

    fn data(self) -> Data {
        let (partition_keys, sort_keys, value_bytes) = match self {
            Self::Puts | Self::Gets | Self::UnaryPuts | Self::EtcdPuts => (10_000, 1, 100),
            Self::Operations | Self::LinearizableWrites => (4_000, 1, 100),
            Self::LargePuts | Self::LargeGets => (32, 1, LARGE_BYTES),
            Self::Batches | Self::GetsOfMany => (4_000, 1, 1_024),
            Self::Ranges => (16, 500, 1_024),
            Self::FilteredScans => (500, 1, 200),
            Self::Watches => (64, 100, 1_024),
        };
        Data { partition_keys, sort_keys, value_bytes }
    }

    /// The key of the request `number`. Successive requests take the partition keys in turn.
    fn key(self, number: u64) -> Key {
        key(KEYSPACE, number % self.data().partition_keys)
    }

    fn value(self, number: u64) -> Bytes {
        let bytes = self.data().value_bytes;
        if self != Self::FilteredScans {
            return noise(number, bytes);
        }
        let state = if number.is_multiple_of(FILTER_STEP) { "open" } else { "closed" };
        format!(r#"{{"state":"{state}","text":"{number:0bytes$}"}}"#).into()
    }

    /// The writes that create all keys of the kind. So each later run finds the same number of keys.
    pub(crate) fn fill(self) -> Vec<Request> {
        let data = self.data();
        let numbers: Vec<u64> = (0..data.partition_keys * data.sort_keys).collect();
        if matches!(self, Self::LargePuts | Self::LargeGets) {
            return numbers.iter().map(|number| put(self.key(*number), self.value(*number), None)).collect();
        }
        if self == Self::Operations {
            return numbers.iter().map(|number| self.request(*number, Duration::from_secs(5))).collect();
        }
        let item = |number: &u64| {
            let mut key = self.key(*number);
            if data.sort_keys > 1 {
                key.sort_key = format!("{:06}", number / data.partition_keys).into();
            }
            BatchItem { key: Some(key), value: Some(self.value(*number)), ..BatchItem::default() }
        };
        let batch = |numbers: &[u64]| BatchRequest { items: numbers.iter().map(item).collect(), options: None };
        numbers.chunks(KEYS_PER_CALL as usize).map(batch).map(Request::Batch).collect()
    }

    /// The request `number` of a load, whose deadline ends after the time `left`.
    pub(crate) fn request(self, number: u64, left: Duration) -> Request {
        let deadline_ms = Some((left.as_millis() as u64).max(1));
        let write = || Some(WriteOptions { deadline_ms, ..WriteOptions::default() });
        let read = || Some(ReadOptions { deadline_ms, ..ReadOptions::default() });
        let many = number * KEYS_PER_CALL..(number + 1) * KEYS_PER_CALL;
        let key = self.key(number);
        match self {
            Self::Puts | Self::UnaryPuts | Self::LargePuts | Self::LinearizableWrites => {
                put(key, self.value(number), write())
            }
            Self::EtcdPuts => Request::EtcdPut(etcd::Put { key: key.partition_key, value: self.value(number) }),
            Self::Gets | Self::LargeGets => Request::Get(GetRequest { key: Some(key), options: read() }),
            Self::Operations => {
                Request::Apply(ApplyRequest { key: Some(key), operation: "add 1".into(), options: write() })
            }
            Self::Batches => {
                let item = |n| BatchItem { key: Some(self.key(n)), value: Some(self.value(n)), ..BatchItem::default() };
                Request::Batch(BatchRequest { items: many.map(item).collect(), options: write() })
            }
            Self::GetsOfMany => {
                Request::GetMany(GetManyRequest { keys: many.map(|n| self.key(n)).collect(), options: read() })
            }
            Self::Ranges => {
                let range = RangeRequest { key: Some(key), options: read(), ..RangeRequest::default() };
                Request::Range { range, keys: self.data().sort_keys }
            }
            Self::FilteredScans => {
                let filter = Some(Filter { plugin: String::new(), argument: r#"{"where":{"/state":"open"}}"#.into() });
                let scan = ScanRequest { keyspace: KEYSPACE.into(), filter, options: read(), ..ScanRequest::default() };
                Request::Scan { scan, keys: self.data().partition_keys / FILTER_STEP }
            }
            Self::Watches => {
                let scope = Scope::PartitionKey.into();
                let watch = WatchRequest { key: Some(key), scope, existing: true, ..WatchRequest::default() };
                Request::Watch { watch, keys: self.data().sort_keys }
            }
        }
    }
}

pub(crate) fn key(keyspace: &str, number: u64) -> Key {
    Key { keyspace: keyspace.into(), partition_key: format!("k{number}").into(), sort_key: Bytes::new() }
}

pub(crate) fn put(key: Key, value: Bytes, options: Option<WriteOptions>) -> Request {
    Request::Put(PutRequest { key: Some(key), value, options })
}

/// A value of up to 1 MiB that differs from those of the neighboring numbers.
pub(crate) fn noise(number: u64, bytes: usize) -> Bytes {
    let start = number as usize * 1_031 % LARGE_BYTES;
    Bytes::from_static(&NOISE[start..start + bytes])
}
