//! The history of client operations, which the invariants check. Written values are unique, so a read identifies the
//! write that it observed.

pub mod register;
pub mod serial;
pub mod backups;

use crate::excuse::Excuse;
use mks_logic::model::id::{Key, RegionId};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use register::{Call, Value};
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
    /// The home region of the request, or [`ALL_REGIONS`]. [`RegionId::NONE`] if it is not known.
    pub home: RegionId,
}

impl Event {
    /// Whether the operation has succeeded before the time `at`.
    #[must_use]
    pub fn ended_before(&self, at: TimeUs) -> bool {
        self.ended.is_some_and(|ended| ended < at)
    }
}

/// The home of a request for all regions, and of each request in a cluster without regions.
pub const ALL_REGIONS: RegionId = RegionId::SEVERAL;

/// The values of one key that a client has read or written.
pub type Observed = BTreeSet<u64>;

/// One request in a linearizable keyspace, with all its retries.
#[derive(Clone, Debug)]
pub struct RegisterEvent {
    /// The index of the key in the list of the run's keys.
    pub key: usize,
    /// What the request tried to do, and when.
    pub call: Call,
    /// The revision that an acknowledged write got.
    pub revision: Option<Hlc>,
    /// When the written value expires, in Unix milliseconds. Zero: never.
    pub expires_ms: u64,
    /// The numbers in the answer to the question of an acknowledged increment.
    pub answer: Option<Vec<u64>>,
    /// What a read or a failed condition returned.
    pub seen: Option<ShownState>,
    /// The expiry that a view returned.
    pub viewed_expiry_ms: Option<u64>,
    /// Whether the request ended with an error which promises that nothing was changed.
    pub is_void: bool,
    /// Whether the request replaces a whole document.
    pub replaces: bool,
    /// For an item of a transaction: the position of its first item in [`History::registers`].
    pub transaction: Option<usize>,
}

/// The state of a key that a reply showed.
#[derive(Clone, Debug)]
pub enum ShownState {
    /// A value, its revision and its expiry, with the Paxos ballot under which they were read.
    Value { value: Value, revision: Option<Hlc>, expires_ms: u64, ballot: Hlc },
    /// The key had a value, which the reply leaves out.
    Omitted,
    /// The increments of a counter, in the order in which they were applied.
    List(Vec<u64>),
}

/// A touch sets the expiry to this Unix time in milliseconds plus its own number. So a read identifies the touch that
/// it observed. No clock of a run reaches this time.
pub const TOUCHED_MS: u64 = 4_000_000_000_000;

/// One touch under last-write-wins.
#[derive(Clone, Debug)]
pub struct Touch {
    /// The index of the key in the list of the run's keys.
    pub key: usize,
    pub began: TimeUs,
    /// As [`Event::home`].
    pub home: RegionId,
    /// When the touch was acknowledged, and the timestamp of the value that it has touched.
    pub acked: Option<(TimeUs, Hlc)>,
}

/// All operations of the clients in a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// All client operations, ordered by start time.
    pub events: Vec<Event>,
    /// The key index and value of every put that was sent.
    pub attempted: BTreeSet<(usize, u64)>,
    /// The expiry time of each expiring write, in Unix milliseconds. A write is given by its index in `events`.
    pub expiries: BTreeMap<usize, u64>,
    /// Why an acknowledged write binds no read, or only late ones. A write is given by its index in `events`.
    pub excuses: BTreeMap<usize, Excuse>,
    /// The keys of the ranges and scans of a linearizable keyspace.
    pub range_reads: Vec<Event>,
    /// The requests of a run with a linearizable keyspace. Its `events` are only those of watching clients.
    pub registers: Vec<RegisterEvent>,
    /// The touches of a run under last-write-wins. The index of each is its number.
    pub touches: Vec<Touch>,
    /// The reads with a filter. Each has the values as clients wrote them, before the filter replaced any.
    pub filtered_reads: Vec<Event>,
    pub writes_ahead: BTreeSet<WriteAhead>,
}

/// A write under erasing deletes whose timestamp is ahead of its coordinator's wall clock.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteAhead {
    pub key: Key,
    pub wall_ms: u64,
    pub written: Hlc,
}

impl History {
    /// Records a write that an owner stores, if it is a [`WriteAhead`].
    pub(crate) fn note_if_ahead(&mut self, key: &Key, version: &Version) {
        let wall_ms = version.lineage.expired_by.ms();
        if (1..version.written.ms()).contains(&wall_ms) {
            self.writes_ahead.insert(WriteAhead { key: key.clone(), wall_ms, written: version.written });
        }
    }

    /// Records the start of a request in a linearizable keyspace, and returns its index in `registers`.
    pub fn begin_register(&mut self, event: RegisterEvent) -> usize {
        self.attempted.extend(event.call.writes.flatten().map(|value| (event.key, value)));
        self.registers.push(event);
        self.registers.len() - 1
    }

    /// Records the start of an operation, and returns its index in `events`.
    pub fn begin(&mut self, key: usize, action: Action, began: TimeUs, observed: Observed, home: RegionId) -> usize {
        if let Action::Write(Some(value)) = action {
            self.attempted.insert((key, value));
        }
        self.events.push(Event { key, action, began, ended: None, observed, home });
        self.events.len() - 1
    }
}

/// A read that tests the guarantees of a client's session token.
#[derive(Clone, Debug)]
pub struct SessionRead {
    pub(crate) client: usize,
    pub key: Key,
    /// The lowest timestamp that the read may return, according to the client's session guarantees.
    pub promised: Hlc,
    /// Whether the version that the client saw earlier may have been purged. True if every node's tombstone GC cutoff
    /// had reached that version when the read began.
    pub below_watermark: bool,
    /// In a data type: the client's own additions to the key, if nothing can remove them.
    pub added: Observed,
}
