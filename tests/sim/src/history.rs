//! The history of client operations, which the invariants check. Written values are unique, so a read identifies the
//! write that it observed.

use std::collections::{BTreeMap, BTreeSet};

/// A time on the simulator's global clock, which has no skew or drift, in microseconds.
pub type TimeUs = u64;

/// A client's operation on one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// A write of this value, or a delete (`None`).
    Write(Option<u64>),
    /// A read that returned these values. There are several if the keyspace keeps siblings or its resolver failed.
    Read(Vec<Option<u64>>),
}

/// One operation in the history, with its start and end time.
#[derive(Clone, Debug, Hash)]
pub struct Event {
    /// The operation's key, as an index into the list of all keys of the simulation run.
    pub key: usize,
    pub action: Action,
    /// When the client first sent the request, before any retry.
    pub began: TimeUs,
    /// When the operation succeeded. `None` if the outcome is uncertain: the client got no success reply, or the write
    /// relied on hints or could be undone by a power cut. Such a write may take effect later, or never.
    pub ended: Option<TimeUs>,
    /// For a write in a causal keyspace: the values that the writer had seen, which the write supersedes.
    pub observed: Observed,
}

/// The values of one key that a client has read or written.
pub type Observed = BTreeSet<u64>;

/// All operations of the clients in a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// All client operations, ordered by start time.
    pub events: Vec<Event>,
    /// The key index and value of every put that was sent.
    pub attempted: BTreeSet<(usize, u64)>,
    /// The expiry time of each expiring write, in Unix milliseconds. A write is given by its index in `events`.
    pub expiries: BTreeMap<usize, u64>,
}

impl History {
    /// Records the start of an operation, and returns its index in `events`.
    pub fn begin(&mut self, key: usize, action: Action, began: TimeUs, observed: Observed) -> usize {
        if let Action::Write(Some(value)) = action {
            self.attempted.insert((key, value));
        }
        self.events.push(Event { key, action, began, ended: None, observed });
        self.events.len() - 1
    }
}
