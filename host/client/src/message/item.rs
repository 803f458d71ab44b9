//! Helpers that build the items of a transaction.

use bytes::Bytes;
use mks_proto::v1::transact_item::Action;
use mks_proto::v1::{Condition, Key, TransactItem};

fn item(key: Key, action: Action) -> TransactItem {
    TransactItem { key: Some(key), action: Some(action), ..TransactItem::default() }
}

/// An item of a transaction that stores a value.
#[must_use]
pub fn put_item(key: Key, value: impl Into<Bytes>) -> TransactItem {
    item(key, Action::Put(value.into()))
}

/// An item of a transaction that deletes a value.
#[must_use]
pub fn delete_item(key: Key) -> TransactItem {
    item(key, Action::Delete(true))
}

/// An item of a transaction that applies an operation of the keyspace's data type, such as `take 2`.
#[must_use]
pub fn apply_item(key: Key, operation: impl Into<Bytes>) -> TransactItem {
    item(key, Action::Apply(operation.into()))
}

/// An item of a transaction that reads a value.
#[must_use]
pub fn get_item(key: Key) -> TransactItem {
    item(key, Action::Get(true))
}

/// An item of a transaction that leaves its key unchanged, and fails the transaction unless `condition` holds.
#[must_use]
pub fn check_item(key: Key, condition: Condition) -> TransactItem {
    TransactItem { key: Some(key), condition: Some(condition), ..TransactItem::default() }
}

pub(crate) const fn is_write(item: &TransactItem) -> bool {
    matches!(item.action, Some(Action::Put(_) | Action::Delete(_) | Action::Apply(_)))
}
