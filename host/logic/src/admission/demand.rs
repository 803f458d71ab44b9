//! What a request needs of its coordinator: how much work it is, and how much memory it may take.

use crate::model::id::{Key, KeyspaceId};
use crate::model::limits::Limits;
use crate::protocol::operation::{Operation, OperationKind, Target};
use crate::protocol::page::partition_key_end;
use crate::protocol::reach::Reach;
use crate::protocol::request::{CallPart, Request};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// One unit of cost is a get or a put of a small value. So are this many bytes of values, and this many rows of a page.
pub const BYTES_PER_COST: usize = 16 << 10;
const ROWS_PER_COST: u32 = 16;
/// The cost of reading a watcher's changes, whose number is not known in advance.
const CHANGES_COST: u64 = 4;
/// A call begins with at most this many of its gets, because the size of their values is not known yet.
pub const FIRST_GETS_MAX: usize = 16;
/// A call runs at most this many of its gets at once.
pub const GETS_AT_ONCE_MAX: usize = 128;

/// Requests that take similar paths through a node, and so have similar latencies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Class {
    Read,
    Write,
    /// A write that reads the stored value first.
    Update,
    /// A transaction or one of its steps, which may wait for other transactions.
    Transaction,
    Range,
    Scan,
    Watch,
}

impl Class {
    pub(super) const fn writes(self) -> bool {
        matches!(self, Self::Write | Self::Update | Self::Transaction)
    }

    /// Whether a request holds a stored value in any kind of keyspace.
    pub(super) const fn finds_value(self) -> bool {
        matches!(self, Self::Read | Self::Update | Self::Transaction)
    }
}

/// The requests of one class in one keyspace. Each flow has its own window and its own queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct FlowId {
    pub(super) keyspace: KeyspaceId,
    pub(super) class: Class,
    /// The requests that wait for a region which is cut off must not hold up those for another one.
    reach: Reach,
    /// Whether the flow has calls of several requests, which take longer than one.
    has_calls: bool,
}

impl FlowId {
    pub(super) fn of(request: &Request) -> Self {
        let class = match &request.operation {
            Operation::List(_) if request.operation.kind() == OperationKind::Range => Class::Range,
            Operation::List(_) | Operation::Pack(_) => Class::Scan,
            Operation::Watch(_) => Class::Watch,
            Operation::Transaction { .. } | Operation::Step(_) => Class::Transaction,
            operation if operation.reads() => Class::Read,
            Operation::Touch { .. } | Operation::Apply { .. } | Operation::PutState { .. } => Class::Update,
            Operation::Put { .. } if request.keeps_ttl => Class::Update,
            _ if request.condition.is_some() => Class::Update,
            _ => Class::Write,
        };
        let keyspace = request.operation.first_keyspace();
        let reach = if matches!(request.reach, Reach::RegionOf(_)) { Reach::Own } else { request.reach };
        Self { keyspace, class, reach, has_calls: request.part != CallPart::Whole }
    }
}

/// What one request needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    pub(super) flow: FlowId,
    /// Whether it works on a stored value, whose size is not known in advance.
    pub(super) finds_value: bool,
    /// The work, without that for the values which a read will find.
    cost: u64,
    /// How much the request counts towards [`Limits::operations_max`].
    pub(super) operations: usize,
    /// The size of the request itself.
    pub(super) own_bytes: usize,
    /// The size limit of its page, if it reads one.
    page_bytes: usize,
    /// How many values it may find at once, if it reads keys.
    values: usize,
    /// The most that it reserves for several values. The gets of a call must fit beside the call's own grant.
    values_bytes_max: usize,
    /// For the opening of a call: the operations that its requests will take later.
    pub(super) later_operations: usize,
}

impl Demand {
    /// `puts_read` says whether even a plain put or delete reads the stored value of its key.
    pub(crate) fn of(request: &Request, operations: usize, puts_read: bool, limits: &Limits) -> Self {
        let (requests, later_operations) = match request.part {
            CallPart::Opens { requests } => (requests as usize, GETS_AT_ONCE_MAX.min(requests as usize)),
            CallPart::Whole | CallPart::Continues => (1, 0),
        };
        let (flow, own_bytes) = (FlowId::of(request), request.bytes());
        let rows_cost = |rows: u32| u64::from(rows.min(limits.page_records_max).div_ceil(ROWS_PER_COST)).max(1);
        let (cost, page_bytes) = match &request.operation {
            Operation::List(listing) => (rows_cost(listing.limit), limits.page_bytes_max),
            Operation::Pack(_) => (rows_cost(u32::MAX), limits.page_bytes_max),
            Operation::Watch(_) => (CHANGES_COST, limits.page_bytes_max),
            _ if flow.class == Class::Read => (1, 0),
            write => ((write.count() + own_bytes / BYTES_PER_COST) as u64, 0),
        };
        let (cost, operations, own_bytes) = (cost * requests as u64, operations * requests, own_bytes * requests);
        let (values, values_bytes_max) = (FIRST_GETS_MAX.min(requests), limits.operations_bytes_max / 2);
        let finds_value = flow.class.finds_value() || flow.class == Class::Write && puts_read;
        Self { flow, finds_value, cost, operations, own_bytes, page_bytes, values, values_bytes_max, later_operations }
    }

    /// The cost, if a read of one key is expected to find `value_bytes`.
    pub(super) const fn cost(&self, value_bytes: usize) -> u64 {
        self.cost + (self.values * value_bytes / BYTES_PER_COST) as u64
    }

    /// The memory to reserve, if a read of one key is expected to find `value_bytes`.
    pub(super) fn bytes(&self, value_bytes: usize) -> usize {
        self.own_bytes + self.page_bytes + (self.values * value_bytes).min(self.values_bytes_max.max(value_bytes))
    }
}

/// A hash of the key by which a request takes turns. A range has its partition key, and a batch its first key.
pub(super) fn turn_key(operation: &Operation) -> u64 {
    let of_key = |key: &Key| xxh3_64_with_seed(&key.sort_key, xxh3_64(&key.partition_key));
    match operation.target() {
        Target::Key(key, _) => of_key(key),
        Target::Span(span) => xxh3_64(&span.start[..partition_key_end(&span.start).unwrap_or(span.start.len())]),
        Target::Items(items) => items.first().map_or(0, |item| of_key(&item.key)),
        Target::Transaction(items) => items.first().map_or(0, |item| of_key(&item.key)),
    }
}

/// The key of a request, or the partition key of a range. `None` for a scan.
pub(super) fn named_key(operation: &Operation) -> Option<Key> {
    match operation.target() {
        Target::Key(key, _) => Some(key.clone()),
        Target::Span(span) => Key::from_engine_key(&span.start[..partition_key_end(&span.start)?]),
        Target::Items(items) => items.first().map(|item| item.key.clone()),
        Target::Transaction(items) => items.first().map(|item| item.key.clone()),
    }
}
