//! Fault injection: starts and ends faults. Each fault class has its own random number generator and schedule.

mod clocks;
mod old_disks;
mod damage;
mod lone_owners;
mod releases;
pub(super) mod drops;
mod access;
mod illness;
mod validators;
mod regions;
mod mutations;
mod erasure_bugs;

pub(super) use regions::RegionCut;

use super::World;
use super::event::{Event, FaultEnd};
use crate::fault::Fault;
use crate::mocks::disk::DiskFault;
use crate::mocks::inspectors::VALIDATORS;
use crate::mocks::log::{KEYSPACE, NEIGHBOUR, shadow};
use crate::mocks::machine::Machine;
use crate::mocks::plugins::{MockPlugins, other_version};
use crate::plan::MS;
use crate::sim_state::Phase;
use crate::workloads::Workload;
use mks_logic::cluster::{ChangeRequest, Copies, Entry, Keyspace, MemberState, State};
use mks_logic::model::id::NodeId;
use mks_logic::model::limits::Limits;
use mks_logic::port::StoreError;
use std::sync::Arc;

pub(super) const DAY_US: u64 = 86_400_000 * MS;
/// The longest time for which the simulator switches a node off.
const AWAY_DAYS_MAX: u64 = 30;
/// The largest jump of a wall clock.
const JUMP_MS: u64 = 10_000;

impl World {
    /// Injects a fault of this class, and schedules the next fault of the class.
    pub(crate) fn fault(&mut self, fault: Fault) {
        if self.sim.phase != Phase::Safety {
            return;
        }
        let every = self.sim.plan.every_us;
        let lasting = self.sim.plan.lasting_us;
        let rng = &mut self.fault_rngs[fault as usize];
        let pause = rng.between(every / 4, every * 2);
        let (a, b, lasts) = {
            let nodes = self.sim.plan.machines();
            let a = 1 + rng.below(nodes);
            let b = 1 + (a + rng.below(nodes - 1)) % nodes;
            (NodeId(a), NodeId(b), rng.between(5 * MS, lasting))
        };
        let number = rng.draw();
        let load_us = self.sim.plan.load_us;
        let pause = match (fault, self.sim.plan.workload) {
            // Leave long pauses between changes of the membership or of the replication factor. Tombstone GC needs
            // these pauses to make progress.
            (Fault::Members | Fault::Copies, Workload::Tombstones) => load_us / 10 + number % (load_us / 3),
            (Fault::Releases, _) => load_us / 30 + number % (load_us / 15),
            (Fault::Members | Fault::Copies | Fault::Validator | Fault::Regions, _) => {
                load_us / 40 + number % (load_us / 10)
            }
            _ => pause,
        };
        self.schedule(pause, Event::Fault(fault));
        self.report.count(fault);
        self.note(|| format!("FAULT {} {a} {b} for {} ms", fault.name(), lasts / MS));
        self.inject(fault, a, b, lasts, number);
    }

    fn quarantine(&mut self, node: NodeId, lasts: u64, number: u64) {
        let plugin = self.sim.log.plugin();
        let reason = "injected fault".into();
        self.propose(Entry::QuarantinePlugin { plugin, node, reason });
        self.propose(shadow(number.is_multiple_of(2)));
        self.schedule(lasts, Event::FaultEnd(FaultEnd::Quarantine));
    }

    fn jump_clock(&mut self, node: NodeId, number: u64) {
        let reach = if number.is_multiple_of(3) { JUMP_MS } else { 2 * self.sim.plan.skew_ms };
        self.machine(node).skew_ms = self.fault_rngs[Fault::Jump as usize].around(reach);
    }

    fn fail_disk(&mut self, fault: Fault, node: NodeId, lasts: u64, number: u64) {
        let disk_fault = match (fault, number % 2) {
            (Fault::DiskFull, _) => DiskFault::Writes(StoreError::Full("no free space".into())),
            (_, 0) => DiskFault::Writes(StoreError::Io("injected fault".into())),
            _ => DiskFault::ReadsAndWrites(StoreError::Io("injected fault".into())),
        };
        self.machine(node).disk.fault(disk_fault);
        self.schedule(lasts, Event::FaultEnd(FaultEnd::DiskError(node)));
    }

    fn inject(&mut self, fault: Fault, a: NodeId, b: NodeId, lasts: u64, number: u64) {
        let now_us = self.sim.now_us;
        match fault {
            Fault::Break => self.break_stream(a, b),
            Fault::Cut => [(a, b), (b, a)].into_iter().for_each(|(x, y)| self.cut(x, y, lasts, number)),
            Fault::OneWay => self.cut(a, b, lasts, number),
            Fault::Isolate => {
                let links = self.net.pairs().into_iter().filter(|(x, y)| *x == a || *y == a);
                links.for_each(|(x, y)| self.cut(x, y, lasts, number));
            }
            Fault::Swizzle => self.swizzle(lasts),
            Fault::SlowLink => {
                self.net.stream(a, b).slow_us = lasts / 4;
                self.schedule(lasts, Event::FaultEnd(FaultEnd::SlowLink(a, b)));
            }
            Fault::Kill => self.crash(a, false, lasts),
            Fault::PowerCut => self.crash(a, true, lasts),
            Fault::Blackout => {
                for id in 1..=self.sim.plan.machines() {
                    self.crash(NodeId(id), true, lasts / 2 + number % (lasts / 2 + 1));
                }
            }
            Fault::Pause => self.machine(a).paused_until = now_us + lasts,
            Fault::DiskFull | Fault::DiskError => self.fail_disk(fault, a, lasts, number),
            Fault::DiskSlow => {
                self.machine(a).slow = 2 + number % 60;
                self.schedule(lasts, Event::FaultEnd(FaultEnd::DiskSlow(a)));
            }
            Fault::DiskSync => self.machine(a).disk.fault(DiskFault::Fsync(number.is_multiple_of(2))),
            // Corrupt only one record at a time, or all W copies of an acknowledged write could be destroyed. Wait
            // until the previous corrupt record is restored, and anti-entropy has checked it.
            Fault::BitFlip if self.sim.present().any(|machine| !machine.disk.is_intact()) => {}
            Fault::BitFlip => drop(self.machine(a).disk.flip(number)),
            Fault::Jump => self.jump_clock(a, number),
            Fault::LogLag => self.machine(a).log_lag_until = now_us + lasts,
            Fault::Epoch => self.propose(Entry::Advance),
            Fault::Resolver => {
                self.machine(a).plugins = MockPlugins::FAILURES[number as usize % MockPlugins::FAILURES.len()];
                self.schedule(lasts, Event::FaultEnd(FaultEnd::Resolver(a)));
            }
            Fault::Members => self.change_members(number),
            Fault::Away => {
                self.crash(a, self.sim.plan.loses_power(), lasts);
                self.schedule(lasts / 2, Event::SkipTime((1 + number % AWAY_DAYS_MAX) * DAY_US));
            }
            Fault::Copies => self.change_replication(number),
            Fault::Upgrade => self.propose(self.sim.log.upgrade()),
            Fault::Releases => self.upgrade(),
            Fault::LogStall => self.sim.log.stalled_until = now_us + lasts,
            Fault::Quarantine => self.quarantine(a, lasts, number),
            Fault::SetBack => self.set_ahead(a, lasts, number),
            Fault::Restart => self.restart_all(lasts / 2),
            Fault::Drop => self.churn_keyspace(number),
            Fault::Access => self.administer(number),
            Fault::OldDisk => self.old_disk(a, lasts, number),
            Fault::Damage => self.damage(a, lasts, number),
            Fault::OwnerPause => self.pause_first_owner(number),
            Fault::RoundJump => self.next_round_jump_us = Some(lasts),
            Fault::LateRetry => self.outlast_trail(),
            Fault::IllNode => self.make_ill(a, number),
            Fault::Validator => self.change_validator(a, lasts, number),
            Fault::RegionCut => self.cut_region(a, lasts, RegionCut::drawn(number)),
            Fault::Regions => self.change_regions(number),
            Fault::RegionLost => self.lose_region(a),
            Fault::MajorityLost => self.lose_majority(a, number),
            Fault::Erase => self.sim.log.begin_erasing().into_iter().for_each(|entry| self.propose(entry)),
            // These faults need no start event, because they are active for the whole run.
            Fault::Datagrams | Fault::Skew | Fault::Drift | Fault::Late | Fault::BulkStream => {}
        }
    }

    /// Requests a random membership change, or starts a spare node that can then join.
    fn change_members(&mut self, number: u64) {
        let state = Arc::clone(&self.sim.log.state);
        let of = |member_state| {
            let members = state.members.iter().filter(move |(_, member)| member.state == member_state);
            members.map(|(node, _)| *node).collect::<Vec<NodeId>>()
        };
        let (up, joining) = (of(MemberState::Up), of(MemberState::Joining));
        let pick = |from: &[NodeId]| (!from.is_empty()).then(|| from[(number >> 8) as usize % from.len()]);
        let is_spare = |machine: &&Machine| machine.gone && self.sim.is_unused(machine.id);
        let spare = self.sim.machines.iter().find(is_spare).map(|machine| machine.id);
        let request = match number % 16 {
            0..8 if !joining.is_empty() && state.regions.exist() => {
                if let Some(entry) = pick(&joining).and_then(|node| self.accept_into_region(node)) {
                    self.propose(entry);
                }
                None
            }
            0..8 if !joining.is_empty() => pick(&joining).map(|node| ChangeRequest::Accept { node }),
            0..8 => {
                if let Some(spare) = spare {
                    self.machine(spare).gone = false;
                    self.start(spare);
                }
                None
            }
            8..11 => pick(&up).map(|node| ChangeRequest::Leave { node, dead: false }),
            11..13 => pick(&up).map(|node| ChangeRequest::Weight { node, weight: 50 + (number >> 16) as u32 % 150 }),
            13 => pick(&up).map(|node| ChangeRequest::Zone { node, zone: format!("z{}", (number >> 16) % 3) }),
            _ => {
                let region = pick(&up).map(|node| self.sim.plan.region_of(node));
                let by = joining.iter().copied().find(|node| Some(self.sim.plan.region_of(*node)) == region);
                self.declare_dead(pick(&up), by)
            }
        };
        if let Some(request) = request {
            self.propose(Entry::Change { request, seen: None });
        }
    }

    /// Randomly changes a keyspace's replication settings. Either N changes and R and W become majorities, or only R
    /// and W change. N stays at least 2 if a disk can lose data in this run.
    fn change_replication(&mut self, number: u64) {
        let state = &self.sim.log.state;
        let faults = self.sim.plan.faults;
        let which = if self.sim.plan.neighbour && number >> 50 & 1 == 1 { NEIGHBOUR } else { KEYSPACE };
        let Some(keyspace) = state.keyspaces.get(&which) else { return };
        let least = if faults.has(Fault::Members) || self.sim.plan.corrupts_disks() { 2 } else { 1 };
        let Copies { n, r, w } = if number >> 32 & 7 == 0 && state.change.is_some() {
            // Cancel a pending change of N, R or W by requesting the keyspace's current settings.
            keyspace.copies()
        } else if number >> 32 & 3 == 0 && !keyspace.is_linearizable() {
            // Pick W above N/2, so that any two write quorums overlap. Otherwise only clocks would order the writes.
            let n = u64::from(if state.regions.exist() { keyspace.n.min(state.regions.copies) } else { keyspace.n });
            let w = n / 2 + 1 + (number >> 34) % (n - n / 2);
            let r = n + 1 - w + (number >> 44) % w;
            Copies { n: keyspace.n, r: r as u8, w: w as u8 }
        } else if state.regions.exist() {
            let regions = 1 + number % u64::from(state.regions.width() / state.regions.copies);
            let n = regions as u8 * state.regions.copies;
            if keyspace.is_linearizable() { Copies::majority(n) } else { Copies { n, ..keyspace.copies() } }
        } else {
            Copies::majority((least + number % (6 - least)) as u8)
        };
        let keyspace = Keyspace { n, r, w, ..keyspace.clone() };
        self.propose(Entry::AlterKeyspace { keyspace });
    }

    /// Returns a request that declares the member `gone` dead, which loses its data. Returns `None` if the run already
    /// has a dead member or corrupts disks, because a second loss could destroy a write's last copy.
    fn declare_dead(&mut self, gone: Option<NodeId>, by: Option<NodeId>) -> Option<ChangeRequest> {
        let node = gone?;
        if self.sim.node_lost || self.sim.plan.corrupts_disks() {
            return None;
        }
        let request = match by {
            Some(by) => ChangeRequest::Replace { gone: node, by, dead: true },
            None => ChangeRequest::Leave { node, dead: true },
        };
        let entry = Entry::Change { request: request.clone(), seen: None };
        if State::clone(&self.sim.log.state).apply(&entry).is_err() {
            return None;
        }
        self.sim.node_lost = true;
        Some(request)
    }

    /// Switches one node off for a long time (the plan's `away_us`). In half of the runs, the cluster declares the node
    /// dead in the meantime.
    pub(crate) fn away(&mut self) {
        let away_us = self.sim.plan.away_us;
        let number = self.fault_rngs[Fault::Away as usize].draw();
        let node = NodeId(1 + number % self.sim.plan.nodes);
        self.report.count(Fault::Away);
        let starts = self.machine(node).node.is_some();
        self.crash(node, self.sim.plan.loses_power(), away_us);
        if starts && number >> 32 & 1 == 1 {
            self.sim.node_lost = true;
            let entry = Entry::Change { request: ChangeRequest::Leave { node, dead: true }, seen: None };
            self.schedule(away_us / 4, Event::Propose(Box::new(entry)));
        }
    }

    /// Cuts about 70 % of all network links between nodes, one by one. Restores the links in a different order.
    fn swizzle(&mut self, lasts: u64) {
        for (x, y) in self.net.pairs() {
            let rng = &mut self.fault_rngs[Fault::Swizzle as usize];
            if rng.chance(70) {
                let begin = rng.below(lasts / 2);
                let number = rng.draw();
                let lasts = rng.between(lasts / 2, lasts);
                self.schedule(begin, Event::Cut(x, y, lasts, number));
            }
        }
    }

    /// Cuts a network link in one direction for `lasts` microseconds. Half of the cuts break the connection; the others
    /// buffer its messages.
    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId, lasts: u64, number: u64) {
        self.net.stream(from, to).cuts += 1;
        if number.is_multiple_of(2) {
            self.break_stream(from, to);
        }
        self.schedule(lasts, Event::FaultEnd(FaultEnd::Cut(from, to)));
    }

    pub(crate) fn end_fault(&mut self, end: FaultEnd) {
        match end {
            FaultEnd::Cut(from, to) => {
                let stream = self.net.stream(from, to);
                stream.cuts = stream.cuts.saturating_sub(1);
                if stream.cuts == 0 {
                    for (header, frame) in std::mem::take(&mut stream.held) {
                        self.transmit(from, to, header, frame);
                    }
                }
            }
            FaultEnd::SlowLink(from, to) => self.net.stream(from, to).slow_us = 0,
            FaultEnd::DiskError(node) => self.machine(node).disk.fault(DiskFault::None),
            FaultEnd::DiskSlow(node) => self.machine(node).slow = 1,
            FaultEnd::Resolver(node) => self.machine(node).plugins = self.healthy_plugins(node),
            FaultEnd::RestartAll => self.restart_all(50 * MS),
            FaultEnd::ClockAhead(node) => self.machine(node).ahead_ms = 0,
            FaultEnd::ValidatorQuarantine => {
                VALIDATORS.into_iter().for_each(|plugin| self.propose(Entry::ReleasePlugin { plugin }));
            }
            FaultEnd::Quarantine => {
                let current = self.sim.log.plugin();
                [current, other_version(current)]
                    .into_iter()
                    .for_each(|plugin| self.propose(Entry::ReleasePlugin { plugin }));
            }
        }
    }

    /// Ends all faults: restarts crashed nodes, restores links and disks, lengthens short disk queues, and limits clock
    /// skew to 100 ms.
    pub(crate) fn heal(&mut self) {
        self.sim.phase = Phase::Recovery;
        self.sim.healed_us = self.sim.now_us;
        self.sim.log.stalled_until = self.sim.log.stalled_until.min(self.sim.now_us);
        self.note(|| "HEAL".into());
        self.accept_losses();
        let disk_jobs_max = Limits::default().disk_jobs_max;
        self.sim.plan.limits.disk_jobs_max = disk_jobs_max;
        for id in (1..=self.sim.plan.machines()).map(NodeId) {
            let now_us = self.sim.now_us;
            let plugins = self.healthy_plugins(id);
            let machine = self.machine(id);
            machine.disk.heal();
            machine.node.iter_mut().for_each(|node| node.set_disk_jobs_max(disk_jobs_max));
            machine.plugins = plugins;
            machine.slow = 1;
            machine.paused_until = machine.paused_until.min(now_us);
            machine.log_lag_until = 0;
            machine.skew_ms = machine.skew_ms.clamp(-100, 100);
            machine.ahead_ms = 0;
            self.schedule(0, Event::Start { node: id });
        }
        for (from, to) in self.net.pairs() {
            self.net.stream(from, to).slow_us = 0;
            self.net.stream(from, to).cuts = 0;
            self.end_fault(FaultEnd::Cut(from, to));
        }
        if self.sim.plan.faults.has(Fault::Quarantine) {
            self.end_fault(FaultEnd::Quarantine);
        }
        if self.sim.plan.faults.has(Fault::Validator) {
            self.end_fault(FaultEnd::ValidatorQuarantine);
        }
    }
}
