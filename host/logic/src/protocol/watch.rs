//! Watches: a client follows the changes of one partition by long polls. docs/design/queries.md explains the protocol.
//!
//! An owner keeps no queue for a watcher. Each poll carries a [`Cursor`], and its answer returns the next cursor.

use crate::model::id::{Epoch, Incarnation, NodeId};
use crate::protocol::page::{Listed, Show, Span};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// The longest pause before a watcher gets a key again whose siblings its resolver has failed to merge.
pub const REMERGE_MS_MAX: u64 = 60_000;

/// One long poll by which a watching client requests the changes of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Poll {
    /// The watched keys.
    pub span: Span,
    /// Whether to return values or only keys.
    pub show: Show,
    /// The position up to which the watcher has received changes.
    pub cursor: Cursor,
    /// If true, the owner waits for a change and returns no data. If false, it returns the changes at once. This lets a
    /// watcher wait on many partitions while it buffers data from only a few.
    pub waits: bool,
}

/// How far a watcher has followed one partition. Clients' resume tokens contain it, so its encoding must stay
/// compatible.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cursor {
    /// How far the watcher has caught up: it may have missed changes after this point. If the watcher switches to
    /// another owner, that owner must send all changes after this point.
    pub since: Since,
    /// The watcher's position in an owner's list of recently written keys. `None` before the watcher's first request.
    pub source: Option<LogPosition>,
    /// Where to continue if the owner has sent the watcher only some pages of the changed keys.
    pub pass: Option<Pass>,
}

impl Cursor {
    /// Creates the cursor of a new watch. If `existing` is set, the watcher first receives all existing keys.
    #[must_use]
    pub const fn new(existing: bool) -> Self {
        Self { since: if existing { Since::Ever } else { Since::Now }, source: None, pass: None }
    }

    /// Whether the watch is established: the watcher has polled an owner, and has received the existing keys if it
    /// requested them.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        matches!(self.since, Since::Watermark(_))
    }
}

/// The point in a partition's history after which a watching client still needs to receive changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Since {
    /// The watcher needs no history, only the changes that happen after its first poll.
    Now,
    /// The watcher needs the whole history, so the owner must send every existing key.
    Ever,
    /// The watcher has all changes up to this cluster epoch. No more can appear, because tombstone GC has closed these
    /// epochs to writes.
    Watermark(Epoch),
}

/// A watcher's position in an owner's change log, the in-memory list of recently written keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogPosition {
    /// The owner whose change log the watcher follows.
    pub node: NodeId,
    /// Identifies the owner's current process. A restart changes this number, and discards the owner's in-memory change
    /// log.
    pub incarnation: Incarnation,
    /// The watcher's position in the owner's list of recently written keys: the first entry not yet received.
    pub position: u64,
}

/// The progress of sending changed keys to a watcher over several pages. The keys are sent in storage order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pass {
    /// The storage key at which the next page starts.
    pub from: Vec<u8>,
    /// Where the changes being sent end (exclusive) in the owner's log of recent writes. `None` if they come from a
    /// scan of the store instead.
    pub upto: Option<u64>,
    /// The value that [`Cursor::since`] takes after the last page of changes.
    pub then: Since,
}

/// The answer to a [`Poll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Polled {
    /// The current state of the watched keys that may have changed since the client's last poll. A deleted key has one
    /// tombstone, or no version.
    pub changes: Vec<Listed>,
    /// The position that the watcher must send with its next poll.
    pub cursor: Cursor,
    /// If set, the watcher must discard all keys that it has received for this partition. The owner sends all keys
    /// again, and this answer holds the first of them.
    pub reset: bool,
    /// There may be more changes, so the next poll should not wait.
    pub more: bool,
    /// The number of bytes that the owner scanned in its store to find changes. These bytes count towards the rate
    /// limit for scans.
    pub replayed_bytes: u64,
}

impl Polled {
    /// Creates an answer to a watcher's poll that reports no changed keys.
    #[must_use]
    pub const fn empty(cursor: Cursor, more: bool) -> Self {
        Self { changes: Vec::new(), cursor, reset: false, more, replayed_bytes: 0 }
    }
}
