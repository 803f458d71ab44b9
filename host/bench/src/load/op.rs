//! The requests of a benchmark, and their outcomes.

use bytes::Bytes;
use mks_proto::v1::condition::When;
use mks_proto::v1::{
    GetRequest, GetResponse, Key, PutIfRequest, PutRequest, RangeRequest, RangeResponse, WriteResponse,
};

/// A kind of operation, with its own latencies in the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OpKind {
    Put,
    Get,
    /// A put of a new record.
    Insert,
    /// A range, with all its pages.
    Scan,
    /// A get, and then a put of the same key.
    ReadModifyWrite,
}

/// One request.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Put(PutRequest),
    PutIf(PutIfRequest),
    Get(GetRequest),
    Range(RangeRequest),
}

impl Op {
    /// The partition key.
    pub(crate) fn key(&self) -> Bytes {
        let key = match self {
            Self::Put(put) => put.key.as_ref(),
            Self::PutIf(request) => request.put.as_ref().and_then(|put| put.key.as_ref()),
            Self::Get(get) => get.key.as_ref(),
            Self::Range(range) => range.key.as_ref(),
        };
        key.map(|key| key.partition_key.clone()).unwrap_or_default()
    }

    /// The request for a store without keyspaces and options.
    pub(crate) fn into_operands(self) -> Operands {
        let (key, action) = match self {
            Self::Put(put) => (put.key, Action::Put(put.value)),
            Self::PutIf(PutIfRequest { put, condition }) => {
                let PutRequest { key, value, .. } = put.unwrap_or_default();
                match condition.and_then(|condition| condition.when) {
                    Some(When::Revision(revision)) => (key, Action::PutIf { value, revision }),
                    _ => (key, Action::PutIf { value, revision: 0 }),
                }
            }
            Self::Get(get) => (get.key, Action::Get),
            Self::Range(RangeRequest { key, start, limit, .. }) => {
                let start = key.map(|key| Key { sort_key: start.unwrap_or_default(), ..key });
                (start, Action::Scan { limit: limit.unwrap_or_default() })
            }
        };
        let Key { partition_key, sort_key, .. } = key.unwrap_or_default();
        Operands { partition_key, sort_key, action }
    }
}

/// A request to another store.
#[derive(Debug)]
pub(crate) struct Operands {
    pub(crate) partition_key: Bytes,
    /// Empty, unless the workload scans.
    pub(crate) sort_key: Bytes,
    pub(crate) action: Action,
}

/// What another store should do with a key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Get,
    Put(Bytes),
    /// The key must have this revision, or be absent if that is 0.
    PutIf {
        value: Bytes,
        revision: u64,
    },
    /// Reads the records of the partition key, from the sort key on.
    Scan {
        limit: u32,
    },
}

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// A put succeeded and gave the key this revision. It is 0 where values have no revisions.
    Written(u64),
    /// The condition of a put did not hold. The key has this revision, or 0 if it is absent.
    Conflict(u64),
    /// A get succeeded and found no value.
    Absent,
    /// A scan returned this number of values. `next` is the token of a further page, or empty.
    Page {
        records: u32,
        next: Bytes,
    },
    /// The operation failed for this reason, such as `TIMEOUT`.
    Failed(String),
}

impl From<WriteResponse> for Outcome {
    fn from(written: WriteResponse) -> Self {
        Self::Written(written.revision)
    }
}

impl From<GetResponse> for Outcome {
    fn from(found: GetResponse) -> Self {
        found.version.map_or(Self::Absent, |_| Self::Done)
    }
}

impl From<RangeResponse> for Outcome {
    fn from(page: RangeResponse) -> Self {
        let values = page.items.iter().filter_map(|item| item.record.as_ref()?.version.as_ref());
        Self::Page { records: values.count() as u32, next: page.next }
    }
}
