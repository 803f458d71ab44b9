//! Starts, crashes and restarts the process of a machine.

use super::World;
use super::event::{Event, ProcessEvent};
use crate::mocks::digests::SharedDigests;
use crate::mocks::log;
use crate::mutation::Mutation;
use crate::plan::{MS, PARTITION_BITS};
use mks_logic::index::dots::DotAllocator;
use mks_logic::model::id::NodeId;
use mks_logic::node::{Node, NodeOptions};
use mks_logic::replica::{load_unsettled, scrub};
use std::sync::Arc;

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
        machine.calls.clear();
        machine.committing = false;
        machine.wake_us = u64::MAX;
        machine.paused_until = 0;
        machine.has_crashed = true;
        if power {
            machine.disk.lose_power();
            let fsyncs = machine.disk.fsyncs();
            // A power cut also rolls the node's cluster state back to the last fsync.
            if let Some((_, state, applied)) = machine.unsynced.iter().find(|(at, ..)| *at == fsyncs) {
                machine.state = Arc::clone(state);
                machine.applied = *applied;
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
        let is_of_old_log = |world: &Self| world.sim.log.is_of_old_log(world.sim.machine(id).applied);
        if is_of_old_log(self) {
            self.follow_recovery(id);
        }
        if is_of_old_log(self) || !self.has_reported_salvage(id) || !self.open_digests(id) {
            // The process waits for the epoch log. If it cannot read its disk, it exits and is restarted.
            self.schedule(20 * MS, Event::Start { node: id });
            return;
        }
        let boot_id = self.machine(id).damage.boot_id.take().unwrap_or_else(|| self.draw_boot_id());
        self.machine(id).boot_id = boot_id;
        self.open(id);
        // Catch up with the epoch log, and propose to rejoin the cluster with a new incarnation number.
        let upto = self.sim.log.entries.len();
        let delay = self.node_rng.between(100, self.sim.plan.lag_us);
        self.schedule(delay, Event::Deliver { node: id, upto });
        self.propose(log::open(id, boot_id));
    }

    /// Each start has a new random boot id. Message ids derive from it, so a late reply from before a restart cannot
    /// match a new message.
    pub(crate) fn draw_boot_id(&mut self) -> u128 {
        u128::from(self.node_rng.draw()) << 64 | u128::from(self.node_rng.draw())
    }

    /// Loads a node's anti-entropy state from its disk: the hashes, and the keys to recheck after corruption. Returns
    /// false if the disk fails.
    pub(crate) fn open_digests(&mut self, id: NodeId) -> bool {
        let keyspaces = self.sim.copies_known(&self.sim.machine(id).state);
        let machine = self.machine(id);
        let opened = SharedDigests::open(&machine.disk, keyspaces).and_then(|digests| {
            Ok((digests, scrub::load(&machine.disk)?, load_unsettled(&machine.disk, PARTITION_BITS)?))
        });
        match opened {
            Ok((digests, scrub, unsettled)) => {
                machine.unsettled = unsettled;
                machine.digests = digests;
                machine.scrub = scrub;
                true
            }
            Err(error) => {
                self.note(|| format!("{id} does not start: {error}"));
                false
            }
        }
    }

    pub(crate) fn open(&mut self, id: NodeId) {
        let limits = self.sim.plan.limits.clone();
        let gossip = self.sim.plan.gossip;
        let seed = self.node_rng.draw();
        let machine = self.machine(id);
        let boot_id = machine.boot_id;
        let scrub = std::mem::take(&mut machine.scrub);
        let unsettled = std::mem::take(&mut machine.unsettled);
        // The simulator stops no node in order.
        let may_lack_unsynced = machine.has_crashed;
        machine.node =
            Some(Node::new(NodeOptions { me: id, boot_id, limits, gossip, seed, scrub, unsettled, may_lack_unsynced }));
        self.note(|| format!("{id} starts as {boot_id}"));
        self.show_disk(id);
        self.publish_state(id);
        for to in (1..=self.sim.plan.machines()).map(NodeId).filter(|other| *other != id) {
            self.net.stream(id, to).breaking = false;
            let delay = self.node_rng.between(MS, 10 * MS);
            self.schedule(delay, Event::Connect { from: id, to });
        }
    }

    /// Crashes a simulated node after `delay` microseconds plus up to 5 ms, as a real node exits after a fatal storage
    /// error. Until the crash, the node may still send replies.
    pub(crate) fn die_soon(&mut self, id: NodeId, delay: u64) {
        let after = self.rng.between(delay, delay + 5 * MS);
        self.schedule_local(id, after, ProcessEvent::Die);
    }
}
