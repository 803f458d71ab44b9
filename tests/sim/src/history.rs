//! The history of client operations, which the invariants check. Written values are unique, so a read identifies the
//! write that it observed.

use std::collections::BTreeSet;

/// Simulated true time, in microseconds.
pub type At = u64;

/// A client's operation on one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Act {
    /// A write of this value, or a delete (`None`).
    Write(Option<u64>),
    /// A read that returned these values. There are several if the keyspace keeps siblings or its resolver failed.
    Read(Vec<Option<u64>>),
}

/// One operation in the history, with its start and end time.
#[derive(Clone, Debug, Hash)]
pub struct Event {
    /// Index into the keys of the run.
    pub key: usize,
    pub act: Act,
    /// When the client sent the first attempt.
    pub began: At,
    /// When the client received a success that it can rely on. A write with `None` may take effect at any later time,
    /// or never.
    pub ended: Option<At>,
    /// For a write in a causal keyspace: the values that the writer had seen, which the write supersedes.
    pub saw: Saw,
}

/// The values that a client has seen.
pub type Saw = BTreeSet<u64>;

/// All operations of the clients in a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Ordered by start time.
    pub events: Vec<Event>,
    /// The key index and value of every put that was sent.
    pub asked: BTreeSet<(usize, u64)>,
}

impl History {
    /// Records the start of an operation, and returns its index in `events`.
    pub fn begin(&mut self, key: usize, act: Act, began: At, saw: Saw) -> usize {
        if let Act::Write(Some(value)) = act {
            self.asked.insert((key, value));
        }
        self.events.push(Event { key, act, began, ended: None, saw });
        self.events.len() - 1
    }
}
