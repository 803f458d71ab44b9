//! Watches: a client follows the changes of one partition by long polls. docs/design/queries.md explains the protocol.
//!
//! An owner keeps no queue for a watcher. Each poll brings a [`Cursor`], and its answer has the next one.

use crate::model::id::{Epoch, Incarnation, NodeId};
use crate::protocol::page::{Listed, Show, Span};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// One request of a watcher.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Poll {
    /// The watched keys.
    pub span: Span,
    /// Values, or keys alone.
    pub show: Show,
    /// What the watcher has received.
    pub cursor: Cursor,
    /// True: wait until there are changes, and return none. False: return changes at once. So a watcher can wait on
    /// many partitions, and holds pages of only a few.
    pub waits: bool,
}

/// How far a watcher has followed one partition. Tokens of clients contain it, so its encoding must stay readable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cursor {
    /// What another owner must send if `source` is lost.
    pub since: Since,
    /// The change log that the watcher follows. `None`: it has not polled yet.
    pub source: Option<Source>,
    /// A read of several pages that has not ended.
    pub pass: Option<Pass>,
}

impl Cursor {
    /// The cursor of a new watch. With `existing`, the watcher first gets all keys that exist.
    #[must_use]
    pub const fn new(existing: bool) -> Self {
        Self { since: if existing { Since::Ever } else { Since::Now }, source: None, pass: None }
    }

    /// Whether the watcher follows an owner, and has all existing keys that it asked for.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        matches!(self.since, Since::Sealed(_))
    }
}

/// Which changes a watcher may lack.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Since {
    /// Those after its first poll.
    Now,
    /// All: it needs every key.
    Ever,
    /// Those of later epochs. All owners have the writes up to this sealed epoch, and accept no further ones.
    Sealed(Epoch),
}

/// A position in the change log of one process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Source {
    /// The followed owner.
    pub node: NodeId,
    /// Its process: a restart loses the change log.
    pub incarnation: Incarnation,
    /// The first entry that the watcher has not received.
    pub position: u64,
}

/// A read of changed keys in the order of their engine keys, page by page.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pass {
    /// The least engine key of the next page.
    pub from: Vec<u8>,
    /// It reads the keys of the change log below this position. `None`: it is a replay, which searches the store.
    pub upto: Option<u64>,
    /// [`Cursor::since`] after the last page.
    pub then: Since,
}

/// The answer to a [`Poll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Polled {
    /// The present state of keys that may have changed. A deleted key has one tombstone, or no version.
    pub changes: Vec<Listed>,
    /// The cursor for the next poll.
    pub cursor: Cursor,
    /// The watcher must forget the keys of this partition: all that exist follow, beginning with `changes`.
    pub reset: bool,
    /// There may be more changes, so the next poll should not wait.
    pub more: bool,
    /// Bytes that a replay has read from the store, for the rate limit of scans.
    pub replayed_bytes: u64,
}

impl Polled {
    /// An answer without changes.
    #[must_use]
    pub const fn empty(cursor: Cursor, more: bool) -> Self {
        Self { changes: Vec::new(), cursor, reset: false, more, replayed_bytes: 0 }
    }
}
