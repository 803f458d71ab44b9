//! A simulated machine with its process, disk and clocks.

use super::digests::SharedDigests;
use super::disk::Disk;
use super::plugins::MockPlugins;
use crate::plan::{MS, START_MS};
use bytes::Bytes;
use mks_logic::cluster::access::Access;
use mks_logic::cluster::{DiskHistory, DiskMark, LEVEL, MarkKeeper, State};
use mks_logic::index::dots::DotAllocator;
use mks_logic::model::id::{Epoch, Key, NodeId};
use mks_logic::model::time::Now;
use mks_logic::model::version::Version;
use mks_logic::node::Node;
use mks_logic::protocol::event::Ticket;
use mks_logic::protocol::job::{JobId, WriteJob};
use mks_logic::protocol::request::Request;
use mks_logic::replica::Ports;
use mks_logic::replica::scrub::StoredScrub;
use mks_logic::salvage::Salvage;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A call of several gets on the server of a machine.
#[derive(Debug)]
pub struct Call {
    pub get: Request,
    pub unanswered: u64,
    pub is_open: bool,
}

#[derive(Debug)]
pub struct Machine {
    pub id: NodeId,
    /// The running database node, or `None` while its process is down.
    pub node: Option<Node>,
    /// The machine is an unused spare, or is switched off permanently.
    pub gone: bool,
    /// A random id of the node's current process, which changes at each restart.
    pub boot_id: u128,
    /// The highest cluster feature level that the software release on this node supports.
    pub level: u32,
    /// The users and access rights that this node enforces.
    pub enforced: Access,
    pub disk: Disk,
    pub marks: DiskMarks,
    pub(crate) damage: Damage,
    /// The in-memory hashes of stored records, which anti-entropy compares between replicas.
    pub digests: SharedDigests,
    /// The keys that were restored after corruption and still await an anti-entropy check. Loaded from disk at startup.
    pub scrub: StoredScrub,
    pub unsettled: Vec<(Key, Version)>,
    /// Whether a process has ended on this machine.
    pub has_crashed: bool,
    pub dots: DotAllocator,
    /// The node's mock plugins: conflict resolvers, CRDTs and inspectors.
    pub plugins: MockPlugins,
    /// This node's view of the cluster state, from the log entries that it has applied.
    pub state: Arc<State>,
    /// The number of entries of the epoch log that this node has applied.
    pub applied: usize,
    /// Earlier cluster states of this node, so that a power cut can roll it back to its last fsync. Each entry holds:
    /// - the disk's fsync count when the state was replaced
    /// - the state
    /// - the number of log entries that the state includes
    pub unsynced: Vec<(u64, Arc<State>, usize)>,
    /// Until this time, the node receives no entries of the epoch log.
    pub log_lag_until: u64,
    /// Writes that wait for the next group commit.
    pub waiting: Vec<WriteJob>,
    /// The disk jobs that the node has cancelled, and that have not ended.
    pub cancelled: BTreeSet<JobId>,
    /// The calls of several gets that wait for their turn on this node, or have it.
    pub calls: BTreeMap<Ticket, Call>,
    /// The CRDT operations that this node has run. Only the injected bug `Mutation::ApplyAgain` uses them.
    pub operations: Vec<Bytes>,
    /// The epoch up to which the injected bug `Mutation::PurgeEarly` has purged tombstones.
    pub purged_early: Epoch,
    /// Whether the node's next group commit is already in the simulator's event queue.
    pub committing: bool,
    pub commit_began_us: u64,
    /// The duration of the longest commit since the node last timed its disk.
    pub longest_commit_us: u64,
    /// The node is about to crash, and sends no more messages.
    pub dying: bool,
    /// The factor by which the disk is slower than normal.
    pub slow: u64,
    /// The process is suspended until this time.
    pub paused_until: u64,
    /// What a correct wall clock shows at the start of the run, in Unix milliseconds.
    pub start_ms: u64,
    /// How far this node's wall clock is ahead of the simulator's global clock; negative if it is behind.
    pub skew_ms: i64,
    /// An injected error of hours or days that puts the wall clock ahead, on top of its usual skew.
    pub ahead_ms: u64,
    /// Whether this node's wall clock has ever been far ahead in this run. Even after the clock is corrected, other
    /// nodes may still consider it ahead.
    pub was_ahead: bool,
    /// How much faster this node's clocks run than the simulator's global clock, in parts per million.
    pub drift: i64,
    /// The total idle time that the simulator jumped over. Clock drift does not apply to this time.
    pub skipped_us: u64,
    /// When the node's next timer fires, on the simulator's global clock; `u64::MAX` if no timer is set.
    pub wake_us: u64,
}

impl Machine {
    /// Creates a machine whose process is not running.
    #[must_use]
    pub fn new(id: NodeId, state: Arc<State>, applied: usize) -> Self {
        Self {
            id,
            node: None,
            gone: false,
            boot_id: u128::from(id.0),
            level: LEVEL,
            enforced: Access::default(),
            disk: Disk::default(),
            marks: DiskMarks::default(),
            damage: Damage::default(),
            digests: SharedDigests::default(),
            scrub: StoredScrub::default(),
            unsettled: Vec::new(),
            has_crashed: false,
            dots: DotAllocator::default(),
            plugins: MockPlugins::Healthy,
            state,
            applied,
            unsynced: Vec::new(),
            log_lag_until: 0,
            waiting: Vec::new(),
            cancelled: BTreeSet::new(),
            calls: BTreeMap::new(),
            operations: Vec::new(),
            purged_early: Epoch(0),
            committing: false,
            commit_began_us: 0,
            longest_commit_us: 0,
            dying: false,
            slow: 1,
            paused_until: 0,
            start_ms: START_MS,
            skew_ms: 0,
            ahead_ms: 0,
            was_ahead: false,
            drift: 0,
            skipped_us: 0,
            wake_us: u64::MAX,
        }
    }

    /// This node's wall and monotonic clocks at the global simulation time `true_us`. The monotonic clocks of different
    /// nodes have different origins.
    #[must_use]
    pub fn now(&self, true_us: u64) -> Now {
        let ran_us = true_us.saturating_sub(self.skipped_us);
        let own_us = true_us.saturating_add_signed(ran_us as i64 * self.drift / 1_000_000);
        let wall_ms = (self.start_ms + self.ahead_ms + own_us / MS).saturating_add_signed(self.skew_ms);
        Now { mono_us: self.zero() + own_us, wall_ms }
    }

    /// The earliest global simulation time at which this node's monotonic clock reaches `mono_us`.
    #[must_use]
    pub fn when(&self, mono_us: u64) -> u64 {
        let own_us = mono_us.saturating_sub(self.zero()).saturating_sub(self.skipped_us);
        let rate = 1_000_000u64.saturating_add_signed(self.drift);
        let mut true_us = (self.skipped_us + own_us * 1_000_000 / rate.max(1)).saturating_sub(2);
        while self.now(true_us).mono_us < mono_us {
            true_us += 1;
        }
        true_us
    }

    fn zero(&self) -> u64 {
        self.id.0 * 1_000_000_007
    }

    /// The store, caches and plugins that the node uses as a replica.
    #[must_use]
    pub fn ports(&self) -> Ports<'_> {
        let partition_bits = self.state.partition_bits;
        Ports {
            store: &self.disk,
            meta_cache: &self.disk,
            digests: &self.digests,
            dots: &self.dots,
            resolve: &self.plugins,
            types: &self.plugins,
            inspectors: &self.plugins,
            partition_bits,
        }
    }

    /// Whether the machine may lack records that its damaged store had.
    pub(crate) fn is_rebuilding(&self, state: &State) -> bool {
        !self.gone && (self.damage.salvage.is_some() || state.rebuilds.running(self.id).is_some())
    }

    /// The disk mark that the machine sends with a frame.
    pub(crate) fn mark(&self) -> DiskMark {
        DiskMark { boot_id: self.boot_id, batches: self.disk.fsyncs() }
    }
}

/// What a machine keeps on its disk to recognize old copies.
#[derive(Debug, Default)]
pub struct DiskMarks {
    pub(crate) history: DiskHistory,
    pub(crate) keeper: MarkKeeper,
    /// For each peer, the fsyncs that its disk had made when its admitted process sent the latest frame. The simulator
    /// knows from this which copies `keeper` must refuse.
    pub(crate) heard: BTreeMap<NodeId, u64>,
    /// An earlier state of the disk, with the history that it holds.
    pub(crate) copy: Option<(Disk, DiskHistory)>,
}

/// What the simulator knows about the damage of a machine's store.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// The storage keys of the records that the running rebuild must fetch.
    pub(crate) keys: BTreeSet<Bytes>,
    /// Set until the epoch log knows of the new store, and its records are sifted.
    pub(crate) salvage: Option<Salvage>,
    /// The process that waits for that.
    pub(crate) boot_id: Option<u128>,
    /// An earlier state of the disk, to which later damage may take it back.
    pub(crate) earlier: Option<Disk>,
}
