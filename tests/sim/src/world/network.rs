//! The simulated network: one-way streams between nodes, and datagrams for gossip.
//!
//! A stream delivers small frames in order. If a stream breaks, its frames in flight are lost, and only the sender is
//! notified. A cut link buffers frames until the cut ends or the stream breaks.

use super::World;
use super::event::{Event, Frame, FrameHeader, ProcessEvent};
use crate::fault::Fault;
use crate::mocks::log::KEYSPACE;
use crate::mutation::Mutation;
use crate::plan::MS;
use crate::sim_state::{Phase, SimState};
use crate::workloads::Workload;
use bytes::Bytes;
use mks_logic::index::digest::{Age, Range};
use mks_logic::model::context::Context;
use mks_logic::model::id::{Epoch, Incarnation, NodeId};
use mks_logic::model::time::{Clocks, Hlc};
use mks_logic::node::Node;
use mks_logic::protocol::event::Input;
use mks_logic::protocol::exchange::{SyncAnswer, SyncAsk};
use mks_logic::protocol::message::{Message, WriteOutcome};
use mks_logic::protocol::timing::{Echo, FrameTiming};
use mks_logic::protocol::write::{Write, WriteOrigin};

/// A simulated node retries a failed connection to a peer after the heartbeat interval divided by this number.
const RECONNECT_DIVISOR: u64 = 25;

/// The chance, in percent, that the simulator breaks a connection while a write is in flight on it. The write is still
/// delivered, but late. Applies only while [`Fault::Late`] is enabled.
const LATE_PERCENT: u64 = 2;

/// The chance that a coordinator crashes just after sending a client's write to a replica. Applies only to runs that
/// test tombstone GC and enable [`Fault::Kill`].
const DIES_PERCENT: u64 = 1;

/// The share of messages that count as large under [`Fault::BulkStream`].
const BULK_PERCENT: u64 = 20;
/// Large messages take up to this many times the usual delay.
const BULK_DELAY_FACTOR: u64 = 30;

/// The one-way connection from one node to another.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    pub connected: bool,
    /// The connection broke, and the sender has not been notified yet. The sender does not reconnect before the
    /// notification.
    pub breaking: bool,
    /// The number of the current connection between two nodes. A message that was sent on an earlier connection is
    /// dropped.
    pub connection: u32,
    /// When the most recently sent message arrives. Later messages never arrive earlier, which keeps them in order.
    pub last_arrival: u64,
    /// The same for large messages, which others overtake.
    pub last_bulk_arrival: u64,
    /// What the sender has heard from the receiver.
    pub echo: Echo,
    /// The number of active faults that cut this link.
    pub cuts: u32,
    /// The extra delay of each message while a fault slows this network link, in microseconds.
    pub slow_us: u64,
    /// The messages that were sent while the network link was cut, and that wait for the cut to end.
    pub held: Vec<(FrameHeader, Frame)>,
}

/// The simulated connections between all pairs of nodes.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    nodes: usize,
    streams: Vec<Stream>,
}

impl Network {
    /// Creates a simulated network in which no nodes are connected yet.
    #[must_use]
    pub(crate) fn new(nodes: usize) -> Self {
        Self { nodes, streams: vec![Stream::default(); nodes * nodes] }
    }

    fn at(&self, from: NodeId, to: NodeId) -> usize {
        (from.0 as usize - 1) * self.nodes + to.0 as usize - 1
    }

    pub(crate) fn stream(&mut self, from: NodeId, to: NodeId) -> &mut Stream {
        let at = self.at(from, to);
        &mut self.streams[at]
    }

    /// All ordered pairs of different nodes.
    #[must_use]
    pub(crate) fn pairs(&self) -> Vec<(NodeId, NodeId)> {
        let ids = 1..=self.nodes as u64;
        ids.clone().flat_map(|a| ids.clone().map(move |b| (NodeId(a), NodeId(b)))).filter(|(a, b)| a != b).collect()
    }
}

/// Whether a message is a write or hint that may still arrive long after its connection broke.
fn late(sim: &SimState, frame: &Frame) -> bool {
    let Frame::Message(message) = frame else { return false };
    let write = matches!(
        **message,
        Message::Write { .. } | Message::Relay { .. } | Message::StoreHint { .. } | Message::Paxos { .. }
    );
    write && sim.phase == Phase::Safety && sim.plan.faults.has(Fault::Late)
}

impl World {
    pub(crate) fn datagram(&mut self, id: NodeId, to: NodeId, data: &Bytes) {
        let incarnation = self.machine(id).node.as_ref().map_or(Incarnation(0), Node::incarnation);
        let rough = self.sim.plan.faults.has(Fault::Datagrams);
        let copies = match self.rng.below(100) {
            0..15 if rough => 0,
            15..25 if rough => 2,
            _ => 1,
        };
        for _ in 0..copies {
            let delay = self.rng.between(100, self.sim.plan.delay_us * if rough { 5 } else { 1 });
            let event = Event::Datagram { from: id, incarnation, to, data: data.clone() };
            self.schedule(delay + self.sim.plan.link_delay_us(id, to), event);
        }
    }

    /// Lets each running node time its disk, and send a frame to each peer.
    pub(crate) fn send_heartbeats(&mut self) {
        self.time_disks();
        for (from, to) in self.net.pairs() {
            if self.machine(from).paused_until <= self.sim.now_us {
                self.send(from, to, Frame::Clock);
            }
        }
        self.starve();
        self.schedule(self.sim.plan.idle_us, Event::Idle);
    }

    pub(crate) fn send(&mut self, from: NodeId, to: NodeId, frame: Frame) {
        let now_us = self.sim.now_us;
        let machine = self.sim.machine(from);
        let Some(node) = &machine.node else { return };
        if machine.dying {
            return;
        }
        let now = machine.now(now_us);
        let is_bulk = matches!(frame, Frame::Message(_))
            && self.sim.phase == Phase::Safety
            && self.sim.plan.faults.has(Fault::BulkStream)
            && self.fault_rngs[Fault::BulkStream as usize].chance(BULK_PERCENT);
        let stream = self.net.stream(from, to);
        let echo_us = if is_bulk { stream.echo.of_latest(now.mono_us) } else { stream.echo.take(now.mono_us) };
        let timing = FrameTiming { echo_us, report: node.speed_report(), is_bulk };
        let header = FrameHeader {
            clock: self.sim.clocks(node, now.wall_ms),
            mark: machine.mark(),
            sent_us: now.mono_us,
            timing,
        };
        if stream.connected && stream.cuts > 0 {
            stream.held.push((header, frame));
        } else {
            self.transmit(from, to, header, frame);
        }
    }

    pub(crate) fn transmit(&mut self, from: NodeId, to: NodeId, header: FrameHeader, frame: Frame) {
        let now_us = self.sim.now_us;
        let usual = self.sim.plan.delay_us;
        let longest = if self.rng.chance(8) { 5 * usual } else { usual };
        if self.breaks_at(from, to, &frame) {
            let boot_id = self.machine(to).boot_id;
            self.lost(from, to, boot_id, header.clock, frame);
            self.break_stream(from, to);
            return;
        }
        let is_bulk = header.timing.is_bulk;
        let longest = if is_bulk { BULK_DELAY_FACTOR * usual } else { longest };
        let delay = self.rng.between(100, longest) + self.ill_link_us(from, to) + self.sim.plan.link_delay_us(from, to);
        self.may_die_at(from, &frame);
        let boot_id = self.machine(to).boot_id;
        let stream = self.net.stream(from, to);
        if stream.connected {
            let last = if is_bulk { &mut stream.last_bulk_arrival } else { &mut stream.last_arrival };
            *last = (now_us + delay + stream.slow_us).max(*last);
            let after = *last - now_us;
            let connection = stream.connection;
            self.schedule(after, Event::Arrive { from, to, connection, boot_id, header, frame });
        }
    }

    pub(crate) fn arrive(
        &mut self,
        from: NodeId,
        to: NodeId,
        connection: u32,
        boot_id: u128,
        header: FrameHeader,
        frame: Frame,
    ) {
        let stream = self.net.stream(from, to);
        if !stream.connected || stream.connection != connection {
            self.lost(from, to, boot_id, header.clock, frame);
            return;
        }
        self.observe_mark(from, to, header.mark);
        self.time_frame(from, to, header.sent_us, header.timing);
        let clock = self.received_clocks(to, header.clock);
        match frame {
            Frame::Opened => {
                self.step(to, Input::Arrived { peer: from });
                let level = self.machine(from).level;
                self.step(to, Input::Supports { peer: from, level });
            }
            Frame::Clock => self.step(to, Input::Clock { from, clock }),
            Frame::Message(message) => self.receive(from, to, clock, *message),
        }
    }

    /// Randomly decides whether the connection breaks while this message is in flight.
    fn breaks_at(&mut self, from: NodeId, to: NodeId, frame: &Frame) -> bool {
        let connected = self.net.stream(from, to).connected;
        let rng = &mut self.fault_rngs[Fault::Late as usize];
        connected && late(&self.sim, frame) && rng.chance(LATE_PERCENT)
    }

    /// Sometimes crashes a coordinator that has sent a write to only some replicas. The other replicas miss the write,
    /// and no node stores a hint for them. Applies only to runs that test tombstone GC.
    fn may_die_at(&mut self, from: NodeId, frame: &Frame) {
        let plan = &self.sim.plan;
        let dies =
            plan.workload == Workload::Tombstones && plan.faults.has(Fault::Kill) && self.sim.phase == Phase::Safety;
        let Frame::Message(message) = frame else { return };
        let is_new = matches!(
            **message,
            Message::Write { write: Write { origin: WriteOrigin::Client | WriteOrigin::Ordered, .. }, .. }
        );
        if dies && is_new && self.fault_rngs[Fault::Kill as usize].chance(DIES_PERCENT) {
            self.machine(from).dying = true;
            self.schedule_local(from, 0, ProcessEvent::Die);
        }
    }

    /// Drops a message that was in flight when its connection broke. With [`Fault::Late`], a write is instead delivered
    /// much later, unless the receiver has restarted.
    fn lost(&mut self, from: NodeId, to: NodeId, boot_id: u128, clock: Clocks, frame: Frame) {
        if !late(&self.sim, &frame) {
            return;
        }
        if let Frame::Message(message) = frame {
            let lasting = self.sim.plan.lasting_us;
            let delay = self.fault_rngs[Fault::Late as usize].between(0, 2 * lasting);
            self.schedule(delay, Event::Late { from, to, boot_id, clock, message });
        }
    }

    /// Delivers a message to a node, after applying the deliberate bugs that change messages.
    pub(crate) fn receive(&mut self, from: NodeId, to: NodeId, clock: Clocks, mut message: Message) {
        self.count_offer(to, &message);
        if self.intercept_list(from, to, &message) || !self.mutate_paxos(from, to, &mut message) {
            return;
        }
        if let Some(answer) = self.mutate_across_regions(from, to, &mut message) {
            return self.send(to, from, Frame::Message(Box::new(answer)));
        }
        let mut twice = None;
        match (self.sim.plan.mutation, &mut message) {
            (Some(Mutation::RefusalAsAck), Message::Written { outcome, .. }) => {
                if matches!(outcome, WriteOutcome::Refused(_)) {
                    *outcome = WriteOutcome::Stored;
                }
            }
            (Some(Mutation::AckTwice), Message::Written { outcome: WriteOutcome::Stored, .. }) => {
                let other = (1..=self.sim.plan.machines())
                    .map(NodeId)
                    .filter(|id| *id != from && *id != to)
                    .collect::<Vec<_>>();
                twice = Some((self.rng.pick(&other), message.clone()));
            }
            (Some(Mutation::AnyEpoch), Message::Write { ring_digest, write: Write { version, .. }, .. }) => {
                let state = &self.sim.machine(to).state;
                version.epoch = version.epoch.max(state.epoch);
                *ring_digest = state.ring_digest();
            }
            (Some(Mutation::UnionQuorum), Message::Written { outcome: WriteOutcome::Stored, .. }) => {
                // Injected bug: during a partition move, one acknowledgement counts for both the old and the new
                // replicas. Forge a second acknowledgement from a replica of the other set.
                twice = self.opposite_owner(to, from).map(|other| (other, message.clone()));
            }
            (Some(mutation), Message::Sync { tag, ask: SyncAsk::Root { range, .. }, .. })
                if self.skips_comparison(mutation, range) =>
            {
                let same = Message::Synced { tag: *tag, answer: SyncAnswer::Same, promised: Hlc::ZERO };
                self.send(to, from, Frame::Message(Box::new(same)));
                return;
            }
            (Some(Mutation::DeadSession), Message::Sync { ring_digest, ask, .. }) => {
                let state = &self.sim.machine(to).state;
                let epoch = state.epoch;
                let (SyncAsk::Root { range, .. }
                | SyncAsk::Sketches { range, .. }
                | SyncAsk::Repair { range, .. }
                | SyncAsk::Pull { range, .. }) = ask;
                if range.age == Age::Any {
                    let is_behind = range.epoch > epoch;
                    range.epoch = epoch;
                    *ring_digest = state.ring_digest();
                    if is_behind && self.sim.phase == Phase::Safety {
                        // Delay new cluster metadata for the node that receives this message, so that the node stays
                        // outdated for a while.
                        self.machine(to).log_lag_until = self.sim.now_us + self.sim.plan.lasting_us;
                    }
                }
            }
            (Some(Mutation::WriteWithoutContext), Message::Write { write: Write { superseded, .. }, .. }) => {
                *superseded = Context::default()
            }
            _ => {}
        }
        self.take_closed(to, &message);
        for other in self.forged_voters(from, to, &message) {
            self.step(to, Input::Peer { from: other, clock, message: message.clone() });
        }
        self.step(to, Input::Peer { from, clock, message });
        if let Some((other, message)) = twice {
            self.step(to, Input::Peer { from: other, clock, message });
        }
    }

    /// Whether a deliberate bug makes two owners count as equal in `range`, without a comparison.
    fn skips_comparison(&self, mutation: Mutation, range: &Range) -> bool {
        match mutation {
            Mutation::CutoverBeforeSync => range.age == Age::Any,
            Mutation::ConfirmUnseen => range.closed > Epoch(0),
            // The comparisons of moves can't be told from those of backups, so leave runs with moves alone.
            Mutation::PackUncompared => {
                range.age == Age::Any && range.closed == Epoch(0) && self.backups.is_running() && !self.sim.plan.moves()
            }
            _ => false,
        }
    }

    /// Returns a node on the other side of a partition move from `one`: a new owner if `one` is an old owner, and vice
    /// versa. Uses `coordinator`'s view of the cluster.
    fn opposite_owner(&self, coordinator: NodeId, one: NodeId) -> Option<NodeId> {
        let state = &self.sim.machine(coordinator).state;
        let moving = state.change.iter().flat_map(|change| change.next.iter().map(|(partition, _)| partition));
        moving
            .filter_map(|partition| {
                let tables = state.owners_of(partition, KEYSPACE);
                let next = tables.next?;
                let only = |a: &[NodeId], b: &[NodeId]| a.iter().find(|node| !b.contains(node)).copied();
                match (tables.old.contains(&one), next.contains(&one)) {
                    (true, false) => only(next, tables.old),
                    (false, true) => only(tables.old, next),
                    _ => None,
                }
            })
            .next()
    }

    pub(crate) fn connect(&mut self, from: NodeId, to: NodeId) {
        let there = self.machine(to).node.is_some() && self.machine(to).paused_until <= self.sim.now_us;
        if self.machine(from).node.is_none() || self.net.stream(from, to).connected {
            return;
        }
        // Connecting needs a handshake, so the network link must work in both directions.
        let open = !self.net.stream(from, to).breaking
            && self.net.stream(from, to).cuts == 0
            && self.net.stream(to, from).cuts == 0;
        if there && open {
            let stream = self.net.stream(from, to);
            stream.connected = true;
            stream.connection += 1;
            self.send(from, to, Frame::Opened);
            self.step(from, Input::Link { peer: to, up: true });
        } else {
            self.schedule(self.sim.plan.idle_us / RECONNECT_DIVISOR, Event::Connect { from, to });
        }
    }

    pub(crate) fn break_stream(&mut self, from: NodeId, to: NodeId) {
        let stream = self.net.stream(from, to);
        if stream.connected {
            stream.connected = false;
            stream.breaking = true;
            let held = std::mem::take(&mut stream.held);
            let boot_id = self.machine(from).boot_id;
            let delay = self.rng.below(20 * MS);
            self.schedule(delay, Event::Broken { from, to, boot_id });
            let boot_id = self.machine(to).boot_id;
            for (header, frame) in held {
                self.lost(from, to, boot_id, header.clock, frame);
            }
        }
    }
}
