//! Fuzzes a whole node with a script of frames from two peers, client requests, and clock advances. Even an
//! authenticated peer may send wrong messages. The node must keep running and stay within its limits.

use super::frame::{encoded, key, lock, messages, paxos};
use super::{cluster, parts, request_of, script};
use mks_logic::cluster::gossip::GossipSettings;
use mks_logic::cluster::{RingDigest, State};
use mks_logic::index::dots::DotAllocator;
use mks_logic::model::id::NodeId;
use mks_logic::model::limits::Limits;
use mks_logic::model::time::Now;
use mks_logic::node::{Node, NodeOptions};
use mks_logic::protocol::event::{Effect, Input, Ticket};
use mks_logic::protocol::message::{Message, Tag};
use mks_logic::protocol::operation::{Condition, Operation};
use mks_logic::protocol::request::Request;
use mks_logic::replica::Ports;
use mks_logic::replica::scrub::StoredScrub;
use mks_proto::v1::Frame;
use mks_runtime::driver::peer::convert::from_wire;
use mks_runtime::driver::peer::forward::{decode_request, encode_request};
use mks_runtime::driver::peer::{clocks, timing};
use mks_tests_sim::digests::SharedDigests;
use mks_tests_sim::disk::Disk;
use mks_tests_sim::log::PARTITION_BITS;
use mks_tests_sim::plugins::MockPlugins;
use prost::Message as _;
use std::sync::{Arc, LazyLock};

const ME: NodeId = NodeId(1);
/// Limit on the steps of one script.
const PARTS_MAX: usize = 64;
/// Limit on the effects that one input causes, directly or indirectly. More effects indicate an endless loop.
const EFFECTS_MAX: usize = 20_000;
const OPERATIONS_MAX: usize = 32;

static FORMED: LazyLock<Arc<State>> = LazyLock::new(|| Arc::new(cluster()));

struct Harness {
    node: Node,
    disk: Disk,
    digests: SharedDigests,
    dot_allocators: DotAllocator,
    table: RingDigest,
    mono_us: u64,
    /// The tags of the node's requests to peers. Fuzzed responses get one of these tags, or the node would ignore them.
    request_tags: Vec<Tag>,
    effects: Vec<Effect>,
}

impl Harness {
    fn new() -> Self {
        let limits = Limits {
            operations_max: OPERATIONS_MAX,
            early_messages_max: 16,
            disk_jobs_max: 64,
            lingering_max: 16,
            repairs_max: 8,
            sync_period_ms: 500,
            sync_quiet_ms: 50,
            sync_message_bytes_max: 4 << 10,
            ..Limits::default()
        };
        // The cluster state has this boot id for the node, so the node is admitted.
        let options = NodeOptions {
            me: ME,
            boot_id: 1,
            limits,
            gossip: GossipSettings::default(),
            seed: 1,
            scrub: StoredScrub::default(),
            unsettled: Vec::new(),
            may_lack_unsynced: false,
        };
        let disk = Disk::default();
        let keyspaces = FORMED.all_copies_max();
        let digests = SharedDigests::open(&disk, keyspaces).expect("an empty disk reads");
        let mut harness = Self {
            node: Node::new(options),
            disk,
            digests,
            dot_allocators: DotAllocator::default(),
            table: FORMED.ring_digest(),
            mono_us: 5_000_000,
            request_tags: Vec::new(),
            effects: Vec::new(),
        };
        harness.step(Input::Cluster(Arc::clone(&FORMED)));
        for peer in [NodeId(2), NodeId(3)] {
            harness.step(Input::Link { peer, up: true });
            harness.step(Input::Arrived { peer });
        }
        harness
    }

    fn now(&self) -> Now {
        Now { mono_us: self.mono_us, wall_ms: 1_800_000_000_000 + self.mono_us / 1_000 }
    }

    /// Feeds one input to the node, and carries out all resulting effects.
    fn step(&mut self, input: Input) {
        self.node.step(self.now(), input, &MockPlugins::Healthy, &mut self.effects);
        let mut done = 0;
        while !self.effects.is_empty() {
            for effect in std::mem::take(&mut self.effects) {
                done += 1;
                assert!(done < EFFECTS_MAX, "one input causes endless effects");
                if let Some(input) = self.carry_out(effect) {
                    self.node.step(self.now(), input, &MockPlugins::Healthy, &mut self.effects);
                }
            }
        }
        assert!(self.node.operations() <= OPERATIONS_MAX, "{} operations", self.node.operations());
    }

    fn carry_out(&mut self, effect: Effect) -> Option<Input> {
        let ports = Ports {
            store: &self.disk,
            meta_cache: &self.disk,
            digests: &self.digests,
            dots: &self.dot_allocators,
            resolve: &MockPlugins::Healthy,
            types: &MockPlugins::Healthy,
            inspectors: &MockPlugins::Healthy,
            partition_bits: PARTITION_BITS,
        };
        match effect {
            Effect::Send { message, .. } => {
                self.request_tags.extend(request_tag(&message));
                None
            }
            Effect::Disk(job) => Some(Input::Done(job.run(ports))),
            _ => None,
        }
    }

    fn receive(&mut self, from: NodeId, frame: Frame, is_bulk: bool) {
        self.step(Input::Timing { from, timing: timing::from_wire(&frame, is_bulk) });
        let clock = clocks::from_wire(&frame);
        if frame.messages.is_empty() {
            self.step(Input::Clock { from, clock });
        }
        for message in frame.messages {
            let Ok(mut message) = from_wire(message) else { continue };
            if let (Some(tag), false) = (answer_tag(&mut message), self.request_tags.is_empty()) {
                *tag = self.request_tags[tag.0 as usize % self.request_tags.len()];
            }
            // A request with another table digest is refused at once, and would reach no further code.
            if let Some(table) = request_table(&mut message) {
                *table = self.table;
            }
            self.step(Input::Peer { from, clock, message });
        }
    }

    fn wait(&mut self, mono_us: u64) {
        let end = self.mono_us + mono_us;
        // Bounded, in case the wake time does not advance.
        for _ in 0..1_000 {
            let Some(wake) = self.node.next_wake().filter(|wake| *wake <= end) else { break };
            self.mono_us = self.mono_us.max(wake);
            self.step(Input::Tick);
        }
        self.mono_us = end;
        self.step(Input::Tick);
    }
}

fn request_tag(message: &Message) -> Option<Tag> {
    match message {
        Message::Write { tag, .. } | Message::Read { tag, .. } | Message::Forward { tag, .. } => Some(*tag),
        Message::Sync { tag, .. } | Message::Paxos { tag, .. } => Some(*tag),
        _ => None,
    }
}

fn request_table(message: &mut Message) -> Option<&mut RingDigest> {
    match message {
        Message::Write { ring_digest, .. }
        | Message::StoreHint { ring_digest, .. }
        | Message::Read { ring_digest, .. } => Some(ring_digest),
        Message::Sync { ring_digest, .. } | Message::Paxos { ring_digest, .. } => Some(ring_digest),
        Message::Relay { write, .. } => request_table(write),
        _ => None,
    }
}

fn answer_tag(message: &mut Message) -> Option<&mut Tag> {
    match message {
        Message::Written { tag, .. } | Message::Found { tag, .. } | Message::Forwarded { tag, .. } => Some(tag),
        Message::Synced { tag, .. } | Message::Voted { tag, .. } => Some(tag),
        _ => None,
    }
}

pub fn run(input: &[u8]) {
    let mut harness = Harness::new();
    for (number, (what, part)) in parts(input).take(PARTS_MAX).enumerate() {
        match what % 8 {
            kind @ 0..=3 => {
                if let Ok(frame) = Frame::decode(part) {
                    harness.receive(NodeId(2 + u64::from(kind % 2)), frame, kind >= 2);
                }
            }
            4 | 5 => {
                if let Ok(request) = decode_request(part.to_vec().into()) {
                    harness.step(Input::Client { ticket: Ticket(number as u64), request });
                }
            }
            6 => harness.wait(u64::from(what / 8) * 50_000),
            _ => {
                let peer = NodeId(2 + u64::from(what / 8 % 2));
                harness.step(Input::Link { peer, up: what & 0x10 != 0 });
                harness.step(Input::Arrived { peer });
            }
        }
    }
    harness.wait(120_000_000);
    let load = harness.node.load();
    assert_eq!(harness.node.operations(), 0, "operations never ended: {load:?}");
}

fn request(operation: Operation) -> Vec<u8> {
    encode_request(&request_of(operation)).to_vec()
}

#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let put = request(Operation::Put { key: key("a"), value: "mine".into() });
    let get = request(Operation::Get { key: key("a") });
    let delete = request(Operation::Delete { key: key("a") });
    let mut seeds: Vec<Vec<u8>> = vec![
        script([(4, put.clone()), (6 + 8, Vec::new()), (5, get), (6 + 8 * 20, Vec::new())]),
        script([
            (4, put.clone()),
            (7, Vec::new()),
            (6 + 8 * 30, Vec::new()),
            (7 + 0x10, Vec::new()),
            (6 + 8 * 31, Vec::new()),
        ]),
        script([(4, delete), (1, encoded(vec![messages().remove(0)])), (6 + 8 * 31, Vec::new())]),
    ];
    for (number, message) in messages().into_iter().enumerate() {
        let frame = encoded(vec![message.clone(), message]);
        seeds.push(script([(4, put.clone()), ((number % 2) as u8, frame), (6 + 8 * 12, Vec::new())]));
    }
    // A node coordinates a forwarded request itself, so these seeds start a Paxos round on it.
    let put = request_of(Operation::Put { key: lock(), value: "mine".into() });
    let request = Request { condition: Some(Condition::Absent), ..put };
    let own = encode_request(&request).to_vec();
    let forward = encoded(vec![Message::Forward { tag: Tag(5), request: Box::new(request), remaining_ms: 800 }]);
    for message in paxos(FORMED.epoch) {
        let (frame, wait) = (encoded(vec![message]), (6 + 8 * 12, Vec::new()));
        seeds.push(script([(0, forward.clone()), (0, frame.clone()), (1, frame), (4, own.clone()), wait]));
    }
    seeds
}
