//! Makes one node ill until the load ends, and lets nodes measure their links and disks.

use crate::fault::{IllNode, Illness};
use crate::mutation::Mutation;
use crate::plan::MS;
use crate::world::World;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::Input;
use mks_logic::protocol::timing::{DiskDelay, FrameTiming};

impl World {
    pub(super) fn make_ill(&mut self, node: NodeId, number: u64) {
        if self.sim.ill.is_some() {
            return;
        }
        let illness = Illness::ALL[number as usize % Illness::ALL.len()];
        let until_us = self.sim.plan.load_us + self.sim.skipped_us;
        self.note(|| format!("{node} is ill: {illness:?}"));
        self.sim.ill = Some(IllNode { node, illness, since_us: self.sim.now_us, until_us });
        if illness == Illness::Frozen {
            self.machine(node).paused_until = until_us;
        }
    }

    /// The time that an illness adds to a frame between two nodes.
    pub(crate) fn ill_link_us(&self, from: NodeId, to: NodeId) -> u64 {
        match self.sim.illness_of(from).or(self.sim.illness_of(to)) {
            Some(Illness::Far) => 200 * MS,
            Some(Illness::FullLink) => 600 * MS,
            _ => 0,
        }
    }

    /// The time that an illness adds to a commit which begins now.
    pub(crate) fn ill_commit_us(&self, node: NodeId) -> u64 {
        match self.sim.illness_of(node).zip(self.sim.ill) {
            Some((Illness::SlowDisk, _)) => 500 * MS,
            Some((Illness::HungDisk, ill)) => ill.until_us - self.sim.now_us,
            _ => 0,
        }
    }

    /// Lets each running node time its disk.
    pub(crate) fn time_disks(&mut self) {
        let now_us = self.sim.now_us;
        for id in (1..=self.sim.plan.machines()).map(NodeId) {
            let is_hidden = self.sim.plan.mutation == Some(Mutation::DiskUntimed);
            let machine = self.machine(id);
            if machine.paused_until > now_us {
                continue;
            }
            let running_us = if machine.committing { now_us - machine.commit_began_us } else { 0 };
            let write_us = std::mem::take(&mut machine.longest_commit_us).max(running_us);
            let disk =
                if is_hidden { DiskDelay::default() } else { DiskDelay { read_us: machine.slow * MS, write_us } };
            self.measure(id, Input::DiskDelay(disk));
        }
    }

    /// Pauses a starved node until just before the next heartbeat.
    pub(crate) fn starve(&mut self) {
        if let Some(ill) = self.sim.ill.filter(|ill| self.sim.illness_of(ill.node) == Some(Illness::Starved)) {
            self.machine(ill.node).paused_until = (self.sim.now_us + self.sim.plan.idle_us * 9 / 10).min(ill.until_us);
        }
    }

    /// Passes the timing of a frame to its receiver. `sent_us` is by the sender's clock.
    pub(crate) fn time_frame(&mut self, from: NodeId, to: NodeId, sent_us: u64, mut timing: FrameTiming) {
        if !timing.is_bulk {
            let now_us = self.sim.machine(to).now(self.sim.now_us).mono_us;
            self.net.stream(to, from).echo.note(sent_us, now_us);
        }
        match self.sim.plan.mutation {
            Some(Mutation::LinksUntimed) => timing.echo_us = None,
            Some(Mutation::DistanceUnreported) => timing.report.nearest_us = 0,
            _ => {}
        }
        self.measure(to, Input::Timing { from, timing });
    }

    /// Passes a measurement to a node. It has no effects, so the invariants need not run.
    fn measure(&mut self, id: NodeId, input: Input) {
        let now_us = self.sim.now_us;
        let machine = self.machine(id);
        let now = machine.now(now_us);
        let mut effects = Vec::new();
        if let Some(node) = &mut machine.node {
            node.step(now, input, &machine.plugins, &mut effects);
        }
        if !effects.is_empty() {
            self.violate("assertions", format!("a measurement has effects on {id}: {effects:?}"));
        }
    }
}
