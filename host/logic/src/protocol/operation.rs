//! The operations that clients request, and their properties.
//!
//! Rate limits, the audit log, metrics, access rights and forwarding read these properties instead of inspecting
//! [`Operation`] themselves. No `match` in this module has a wildcard arm. So a new operation compiles only when all
//! its properties are defined.

pub mod transaction;

use crate::cluster::access::Right;
use crate::model::context::Context;
use crate::model::id::{Key, KeyspaceId, PartitionId};
use crate::model::time::Hlc;
use crate::protocol::operation::transaction::{KeyStep, TransactionItem, TransactionStep};
use crate::protocol::pack::Pack;
use crate::protocol::page::{Listing, Span};
use crate::protocol::watch::Poll;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// What a client request does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Stores a value.
    Put { key: Key, value: Bytes },
    /// Reads a value.
    Get { key: Key },
    /// Removes a value.
    Delete { key: Key },
    /// Gives a value the lifetime of the request. An absent key gets the answer of a get.
    Touch { key: Key },
    /// Several puts and deletes. Items are independent: there is no atomicity across keys.
    Batch { items: Vec<Item> },
    /// Changes a value by an operation of the keyspace's data type.
    Apply { key: Key, operation: Bytes },
    /// Queries a value through the keyspace's data type. An empty query returns the whole value.
    View { key: Key, query: Bytes },
    /// Reads one page of a range or a scan.
    List(Listing),
    /// A long poll for changed keys in a partition. It waits if there are no changes yet.
    Watch(Box<Poll>),
    /// A request to overwrite a key's CRDT with an exported state. A listing of states exports them.
    PutState { key: Key, state: Bytes },
    /// Reads digests or stored records for a backup.
    Pack(Box<Pack>),
    /// Checks, reads and writes several keys of linearizable keyspaces at one instant.
    Transaction { items: Vec<TransactionItem> },
    /// One step of a transaction. Only nodes send it.
    Step(Box<KeyStep>),
}

/// What must be true of a key for a write to be applied. Only linearizable keyspaces accept conditions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// The key has no value: it was never written, was deleted, or has expired.
    Absent,
    /// The key has a value.
    Present,
    /// The key has the value with this revision.
    Revision(Hlc),
}

impl Condition {
    /// Whether the condition holds for a key whose value has the revision `current`. `None`: the key has no value.
    #[must_use]
    pub fn holds(self, current: Option<Hlc>) -> bool {
        match self {
            Self::Absent => current.is_none(),
            Self::Present => current.is_some(),
            Self::Revision(revision) => current == Some(revision),
        }
    }
}

/// One put or delete of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Item {
    pub key: Key,
    /// The new value. `None` deletes the key.
    pub value: Option<Bytes>,
    /// In a causal keyspace: the context of the read that this write follows.
    pub context: Option<Context>,
    /// When the value expires, in Unix milliseconds. It overrides the expiry of the batch. Zero: never.
    pub expires_ms: Option<u64>,
    pub condition: Option<Condition>,
}

/// Declares the enum [`OperationKind`]. Each row gives a variant, its name, the access right that it needs, and its
/// feature level.
macro_rules! kinds {
    ($($kind:ident: $name:literal, $right:ident;)*) => {
        /// The type of an [`Operation`], without its arguments. Metrics, access rights and the audit log use it.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum OperationKind { $($kind,)* }

        impl OperationKind {
            /// All kinds of client operation, in the order of their declaration.
            pub const ALL: [Self; [$($name,)*].len()] = [$(Self::$kind,)*];

            /// The name under which this kind of operation appears in metric labels and in the audit log.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            /// The right that a user needs on the keyspace.
            #[must_use]
            pub const fn right(self) -> Right {
                match self { $(Self::$kind => Right::$right,)* }
            }
        }
    };
}

kinds! {
    Put: "put", Write;
    Get: "get", Read;
    Delete: "delete", Write;
    Batch: "batch", Write;
    Apply: "apply", Write;
    View: "view", Read;
    Range: "range", Read;
    Scan: "scan", Read;
    Watch: "watch", Read;
    PutState: "put_state", Write;
    Pack: "pack", Read;
    Touch: "touch", Write;
    Transaction: "transaction", Write;
    ConsistentRead: "consistent_read", Read;
}

/// The keys that an operation reads or writes.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// The request addresses one key. The second field is the client's payload, if any: a value, or an operation or
    /// query for a plugin.
    Key(&'a Key, Option<&'a Bytes>),
    /// Consecutive keys of one partition.
    Span(&'a Span),
    /// The items of a batch, which may be in any keyspaces and partitions.
    Items(&'a [Item]),
    /// The items of a transaction.
    Transaction(&'a [TransactionItem]),
}

/// One key or key range that an operation accesses. Rate limits and the audit log count these accesses.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a> {
    /// The kind of the operation. An item of a batch or a transaction counts as its single request.
    pub kind: OperationKind,
    pub keyspace: KeyspaceId,
    /// The key that the operation accesses. `None` if the operation reads a key range.
    pub key: Option<&'a Key>,
    /// The size of the key plus its value or plugin input. Zero for a key range.
    pub bytes: usize,
}

impl<'a> Access<'a> {
    fn of_key(kind: OperationKind, key: &'a Key, payload: Option<&Bytes>) -> Self {
        let bytes = key.partition_key.len() + key.sort_key.len() + payload.map_or(0, Bytes::len);
        Self { kind, keyspace: key.keyspace, key: Some(key), bytes }
    }
}

impl Operation {
    #[must_use]
    pub fn kind(&self) -> OperationKind {
        match self {
            Self::Put { .. } => OperationKind::Put,
            Self::Get { .. } => OperationKind::Get,
            Self::Delete { .. } => OperationKind::Delete,
            Self::Touch { .. } => OperationKind::Touch,
            Self::Batch { .. } => OperationKind::Batch,
            Self::Apply { .. } => OperationKind::Apply,
            Self::View { .. } => OperationKind::View,
            Self::List(Listing { scans: false, .. }) => OperationKind::Range,
            Self::List(Listing { scans: true, .. }) => OperationKind::Scan,
            Self::Watch(_) => OperationKind::Watch,
            Self::PutState { .. } => OperationKind::PutState,
            Self::Pack(_) => OperationKind::Pack,
            Self::Transaction { items } if !items.iter().any(TransactionItem::writes) => OperationKind::ConsistentRead,
            Self::Step(step) if step.step == TransactionStep::Read => OperationKind::ConsistentRead,
            Self::Transaction { .. } | Self::Step(_) => OperationKind::Transaction,
        }
    }

    #[must_use]
    pub fn target(&self) -> Target<'_> {
        match self {
            Self::Get { key } | Self::Delete { key } | Self::Touch { key } => Target::Key(key, None),
            Self::Put { key, value } => Target::Key(key, Some(value)),
            Self::Apply { key, operation } => Target::Key(key, Some(operation)),
            Self::View { key, query } => Target::Key(key, Some(query)),
            Self::PutState { key, state } => Target::Key(key, Some(state)),
            Self::Batch { items } => Target::Items(items),
            Self::List(listing) => Target::Span(&listing.span),
            Self::Watch(poll) => Target::Span(&poll.span),
            Self::Pack(pack) => Target::Span(&pack.span),
            Self::Transaction { items } => Target::Transaction(items),
            Self::Step(step) => Target::Key(&step.item.key, step.item.payload()),
        }
    }

    /// The operation's key, if it accesses exactly one key.
    #[must_use]
    pub fn key(&self) -> Option<&Key> {
        match self.target() {
            Target::Key(key, _) => Some(key),
            Target::Span(_) | Target::Items(_) | Target::Transaction(_) => None,
        }
    }

    /// The keyspace and the partition that the operation accesses. `None` if it may span several.
    #[must_use]
    pub fn place(&self, partition_bits: u8) -> Option<(KeyspaceId, PartitionId)> {
        match self.target() {
            Target::Key(key, _) => Some((key.keyspace, key.place(partition_bits).partition)),
            Target::Span(span) => Some(span.place()),
            Target::Items(_) | Target::Transaction(_) => None,
        }
    }

    /// Calls `visit` for each key or key range that the operation accesses.
    pub fn for_each_access<'a>(&'a self, mut visit: impl FnMut(Access<'a>)) {
        match self.target() {
            Target::Key(key, payload) => visit(Access::of_key(self.kind(), key, payload)),
            Target::Span(span) => visit(Access { kind: self.kind(), keyspace: span.keyspace, key: None, bytes: 0 }),
            Target::Items(items) => {
                items.iter().for_each(|item| visit(Access::of_key(item.kind(), &item.key, item.value.as_ref())));
            }
            Target::Transaction(items) => {
                items.iter().for_each(|item| visit(Access::of_key(item.kind(), &item.key, item.payload())));
            }
        }
    }

    /// The size of all keys, values, range bounds and causal contexts that the operation holds in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let mut bytes = match self.target() {
            Target::Key(..) => 0,
            Target::Span(span) => span.start.len() + span.end.len(),
            Target::Items(items) => items.iter().filter_map(|item| item.context.as_ref()).map(Context::bytes).sum(),
            Target::Transaction(items) => items.iter().filter_map(|item| item.question.as_ref()).map(Bytes::len).sum(),
        };
        self.for_each_access(|access| bytes += access.bytes);
        bytes
    }

    /// How much this operation counts towards the coordinator's limit of operations. Each item of a batch counts as
    /// one.
    #[must_use]
    pub fn count(&self) -> usize {
        match self.target() {
            Target::Key(..) | Target::Span(_) => 1,
            Target::Items(items) => items.len(),
            Target::Transaction(items) => items.len(),
        }
    }

    /// The keyspace in which the operation takes its turn. For a batch, that of its first item.
    #[must_use]
    pub fn first_keyspace(&self) -> KeyspaceId {
        match self.target() {
            Target::Key(key, _) => key.keyspace,
            Target::Span(span) => span.keyspace,
            Target::Items(items) => items.first().map_or(KeyspaceId(0), |item| item.key.keyspace),
            Target::Transaction(items) => items.first().map_or(KeyspaceId(0), |item| item.key.keyspace),
        }
    }

    /// Whether the operation only waits for a change of watched keys.
    #[must_use]
    pub fn is_long_poll(&self) -> bool {
        matches!(self, Self::Watch(poll) if poll.waits)
    }

    /// Whether the operation changes nothing, so that a node may safely run it twice.
    #[must_use]
    pub fn reads(&self) -> bool {
        matches!(self.kind().right(), Right::Read)
    }

    /// Whether the operation ends an intent or a note of a transaction.
    #[must_use]
    pub fn settles(&self) -> bool {
        matches!(self, Self::Step(step) if step.step.settles())
    }

    /// Whether a second copy of the operation could write again, unless its key recognizes that.
    #[must_use]
    pub fn needs_trail(&self) -> bool {
        if let Self::Step(step) = self { matches!(step.step, TransactionStep::Commit(_)) } else { !self.reads() }
    }

    /// Whether metrics count the operation. The wait of a long poll is no latency. And if one owner does not show what
    /// it stores, no client's request has failed.
    #[must_use]
    pub fn is_measured(&self) -> bool {
        let is_long_poll = matches!(self, Self::Watch(poll) if poll.waits);
        !is_long_poll && !matches!(self, Self::List(listing) if listing.show.is_stored())
    }
}

impl Item {
    #[must_use]
    pub const fn kind(&self) -> OperationKind {
        if self.value.is_some() { OperationKind::Put } else { OperationKind::Delete }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::key;

    #[test]
    fn each_item_of_a_batch_is_an_access_of_its_own_kind_and_size() {
        let item = |name, value| Item { key: key(name), value, context: None, expires_ms: None, condition: None };
        let batch = Operation::Batch { items: vec![item("ab", Some("xyz".into())), item("c", None)] };
        let mut accesses = Vec::new();
        batch.for_each_access(|access| accesses.push((access.kind.name(), access.bytes)));
        assert_eq!(accesses, [("put", 5), ("delete", 1)]);
        assert_eq!((batch.bytes(), batch.count(), batch.key(), batch.reads()), (6, 2, None, false));
    }
}
