//! A simulated machine with its process, disk and clocks. Also crashes and restarts the process.

use crate::digests::SharedDigests;
use crate::disk::Disk;
use crate::log;
use crate::mutation::Mutation;
use crate::old_disks::Marks;
use crate::plan::MS;
use crate::plugins::MockPlugins;
use crate::world::{Event, World};
use bytes::Bytes;
use mks_logic::cluster::access::Access;
use mks_logic::cluster::{LEVEL, State};
use mks_logic::index::dots::DotAllocator;
use mks_logic::model::id::{Epoch, Key, NodeId};
use mks_logic::model::time::Now;
use mks_logic::node::{Node, NodeOptions};
use mks_logic::protocol::job::WriteJob;
use mks_logic::replica::{Ports, scrub};
use std::sync::Arc;

/// Unix time at the start of every run.
pub const START_MS: u64 = 1_800_000_000_000;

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
    pub marks: Marks,
    /// The in-memory hashes of stored records, which anti-entropy compares between replicas.
    pub digests: SharedDigests,
    /// The keys that were restored after corruption and still await an anti-entropy check. Loaded from disk at startup.
    pub unverified: Vec<Key>,
    pub dots: DotAllocator,
    /// The node's mock plugins: conflict resolvers and CRDTs.
    pub plugins: MockPlugins,
    /// This node's view of the cluster state, from the log entries that it has applied.
    pub state: Arc<State>,
    /// The number of entries of the cluster's metadata log that this node has applied.
    pub applied: usize,
    /// Earlier cluster states of this node, so that a power cut can roll it back to its last fsync. Each entry holds:
    /// - the disk's fsync count when the state was replaced
    /// - the state
    /// - the number of log entries that the state includes
    pub unsynced: Vec<(u64, Arc<State>, usize)>,
    /// Until this time, the node receives no entries of the cluster's metadata log.
    pub log_lag_until: u64,
    /// Writes that wait for the next group commit.
    pub waiting: Vec<WriteJob>,
    /// The CRDT operations that this node has run. Only the injected bug [`Mutation::ApplyAgain`] uses them.
    pub operations: Vec<Bytes>,
    /// The epoch up to which the injected bug [`Mutation::PurgeEarly`] has purged tombstones.
    pub purged_early: Epoch,
    /// Whether the node's next group commit is already in the simulator's event queue.
    pub committing: bool,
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
            marks: Marks::default(),
            digests: SharedDigests::default(),
            unverified: Vec::new(),
            dots: DotAllocator::default(),
            plugins: MockPlugins::Healthy,
            state,
            applied,
            unsynced: Vec::new(),
            log_lag_until: 0,
            waiting: Vec::new(),
            operations: Vec::new(),
            purged_early: Epoch(0),
            committing: false,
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
            partition_bits,
        }
    }
}

impl World {
    /// Crashes a process, and restarts it after `lasts` microseconds. With `power`, the disk also loses its unsynced
    /// writes.
    pub(crate) fn crash(&mut self, id: NodeId, power: bool, lasts: u64) {
        self.note(|| format!("{id} dies{}", if power { " without power" } else { "" }));
        let keeps_cache = self.sim.plan.mutation == Some(Mutation::StaleMetadata);
        let machine = self.machine(id);
        machine.dying = false;
        if machine.node.take().is_none() {
            return;
        }
        machine.waiting.clear();
        machine.committing = false;
        machine.wake_us = u64::MAX;
        machine.paused_until = 0;
        if power {
            machine.disk.lose_power();
            let fsyncs = machine.disk.fsyncs();
            // A power cut also rolls the node's cluster state back to the last fsync.
            if let Some((_, state, applied)) = machine.unsynced.iter().find(|(at, ..)| *at == fsyncs) {
                (machine.state, machine.applied) = (Arc::clone(state), *applied);
            }
            machine.unsynced.clear();
        }
        machine.disk.open();
        machine.dots = DotAllocator::default();
        if !keeps_cache {
            machine.disk.drop_cache();
        }
        for other in (1..=self.sim.plan.machines()).map(NodeId).filter(|other| *other != id) {
            let stream = self.net.stream(id, other);
            stream.connected = false;
            stream.held.clear();
            self.break_stream(other, id);
        }
        self.registers_crashed(id);
        self.backups_crashed(id);
        for client in self.clients.on_crash(id) {
            self.schedule(MS, Event::Client(client));
        }
        self.schedule(lasts, Event::Start { node: id });
    }

    /// Stops a simulated node permanently, because it left the cluster or was declared dead.
    pub(crate) fn retire(&mut self, id: NodeId) {
        self.note(|| format!("{id} is gone"));
        self.machine(id).gone = true;
        self.crash(id, false, MS);
    }

    pub(crate) fn start(&mut self, id: NodeId) {
        if self.machine(id).node.is_some() || self.machine(id).gone {
            return;
        }
        if !self.open_digests(id) {
            // A process that cannot read its disk exits and is restarted.
            self.schedule(20 * MS, Event::Start { node: id });
            return;
        }
        // Pick a new random boot id at each start. Message ids derive from it, so a late reply from before the restart
        // cannot match a new message.
        let boot_id = u128::from(self.node_rng.draw()) << 64 | u128::from(self.node_rng.draw());
        self.machine(id).boot_id = boot_id;
        self.open(id);
        // Catch up with the metadata log, and propose to rejoin the cluster with a new incarnation number.
        let upto = self.sim.log.entries.len();
        let delay = self.node_rng.between(100, self.sim.plan.lag_us);
        self.schedule(delay, Event::Deliver { node: id, upto });
        self.propose(log::open(id, boot_id));
    }

    /// Loads a node's anti-entropy state from its disk: the hashes, and the keys to recheck after corruption. Returns
    /// false if the disk fails.
    pub(crate) fn open_digests(&mut self, id: NodeId) -> bool {
        let keyspaces = self.sim.copies_known(&self.sim.machine(id).state);
        let machine = self.machine(id);
        let opened = SharedDigests::open(&machine.disk, keyspaces)
            .and_then(|digests| Ok((digests, scrub::unsure(&machine.disk)?)));
        match opened {
            Ok((digests, unsure)) => {
                (machine.digests, machine.unverified) = (digests, unsure);
                true
            }
            Err(error) => {
                self.note(|| format!("{id} does not start: {error}"));
                false
            }
        }
    }

    pub(crate) fn open(&mut self, id: NodeId) {
        let (limits, gossip) = (self.sim.plan.limits.clone(), self.sim.plan.gossip);
        let seed = self.node_rng.draw();
        let machine = self.machine(id);
        let (boot_id, unverified) = (machine.boot_id, std::mem::take(&mut machine.unverified));
        machine.node = Some(Node::new(NodeOptions { me: id, boot_id, limits, gossip, seed, unverified }));
        self.note(|| format!("{id} starts as {boot_id}"));
        self.show_disk(id);
        self.publish_state(id);
        for to in (1..=self.sim.plan.machines()).map(NodeId).filter(|other| *other != id) {
            self.net.stream(id, to).breaking = false;
            let delay = self.node_rng.between(MS, 10 * MS);
            self.schedule(delay, Event::Connect { from: id, to });
        }
    }
}
