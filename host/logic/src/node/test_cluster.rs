//! A test cluster: a few nodes with in-memory disks, and a network that delivers in order unless a test cuts it.

use super::{Node, NodeOptions, SyncStats};
use crate::cluster::gossip::GossipSettings;
use crate::cluster::{Entry, LEVEL, State};
use crate::index::digest::{Age, Range};
use crate::model::id::{Epoch, Key, NodeId, PartitionId};
use crate::model::limits::Limits;
use crate::model::time::{Clocks, Hlc, Now};
use crate::model::version::Version;
use crate::protocol::answer::Reply;
use crate::protocol::event::{Effect, Input, Ticket};
use crate::protocol::exchange::Work;
use crate::protocol::job::{Done, Job, MoveJob, MoveWork};
use crate::protocol::message::{Message, WriteOutcome};
use crate::protocol::request::Request;
use crate::replica::{load_unsettled, merge_writes, scrub};
use crate::testing::{Disk, FakeResolver, PARTITION_BITS, formed, job, key, version};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub(super) struct TestCluster {
    pub(super) state: State,
    pub(super) nodes: BTreeMap<NodeId, (Node, Disk)>,
    pub(super) now: Now,
    /// Messages in flight: sender, receiver and message.
    pub(super) wire: VecDeque<(NodeId, NodeId, Message)>,
    /// Changes to the cluster state that nodes have proposed, and that are not applied yet.
    pub(super) log: VecDeque<Entry>,
    /// The number of messages delivered so far.
    pub(super) delivered: usize,
    /// The network drops all messages after it has delivered this many.
    pub(super) cut_after: usize,
    pub(super) records_read: usize,
    pub(super) replies: Vec<(Ticket, Reply)>,
    /// The fake resolver of each node on which a test injects a resolver fault.
    pub(super) rules: BTreeMap<NodeId, FakeResolver>,
    /// If set, the results of disk jobs that remove a partition are held back here, until the test delivers them.
    pub(super) drops: Option<Vec<(NodeId, PartitionId, Done)>>,
}

const START_MS: u64 = 1_800_000_000_000;

fn new_node(id: u64, limits: &Limits, disk: &Disk) -> Node {
    let scrub = scrub::load(disk).expect("the disk reads");
    let unsettled = load_unsettled(disk, PARTITION_BITS).expect("the disk reads");
    let (boot_id, gossip, limits) = (u128::from(id), GossipSettings::default(), limits.clone());
    Node::new(NodeOptions {
        me: NodeId(id),
        boot_id,
        limits,
        gossip,
        seed: id,
        scrub,
        unsettled,
        may_lack_unsynced: false,
    })
}

impl TestCluster {
    pub(super) fn new(limits: &Limits) -> Self {
        let state = formed(3, (3, 2, 2));
        let now = Now { mono_us: 0, wall_ms: START_MS };
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            now,
            wire: VecDeque::new(),
            log: VecDeque::new(),
            delivered: 0,
            cut_after: usize::MAX,
            records_read: 0,
            replies: Vec::new(),
            rules: BTreeMap::new(),
            drops: None,
            state,
        };
        for id in 1..=3 {
            let node = new_node(id, limits, &Disk::default());
            cluster.nodes.insert(NodeId(id), (node, Disk::default()));
        }
        for id in [1, 2, 3].map(NodeId) {
            cluster.feed(id, Input::Cluster(Arc::new(cluster.state.clone())));
            for peer in [1, 2, 3].map(NodeId).into_iter().filter(|peer| *peer != id) {
                cluster.link(id, peer);
            }
        }
        cluster
    }

    /// Adds a node to the cluster, and requests a ring change that gives it partitions.
    pub(super) fn join(&mut self, id: u64, limits: &Limits) {
        let member = formed(id, (3, 2, 2)).members.remove(&NodeId(id)).expect("the new member");
        self.state.members.insert(NodeId(id), member);
        self.state.requested_changes += 1;
        let node = new_node(id, limits, &Disk::default());
        self.nodes.insert(NodeId(id), (node, Disk::default()));
        self.publish_state();
        for peer in self.nodes.keys().copied().filter(|peer| peer.0 != id).collect::<Vec<_>>() {
            self.link(peer, NodeId(id));
            self.link(NodeId(id), peer);
        }
    }

    /// Restarts a node with the same disk.
    pub(super) fn restart(&mut self, id: u64, limits: &Limits) {
        let node = new_node(id, limits, self.disk(id));
        self.nodes.get_mut(&NodeId(id)).expect("a node of the cluster").0 = node;
        self.feed(NodeId(id), Input::Cluster(Arc::new(self.state.clone())));
        for peer in self.nodes.keys().copied().filter(|peer| peer.0 != id).collect::<Vec<_>>() {
            self.link(NodeId(id), peer);
        }
    }

    /// Brings up the link from `id` to `peer`, and reports the peer's feature level and clocks.
    fn link(&mut self, id: NodeId, peer: NodeId) {
        self.feed(id, Input::Link { peer, up: true });
        self.feed(id, Input::Supports { peer, level: LEVEL });
        self.feed(id, Input::Clock { from: peer, clock: self.clocks(peer) });
    }

    /// The clock readings that a node sends along with its messages.
    pub(super) fn clocks(&self, node: NodeId) -> Clocks {
        let (hybrid, wall_ms) = (self.nodes.get(&node).map(|(node, _)| node.clock()), self.now.wall_ms);
        Clocks { hybrid: hybrid.unwrap_or_default().max(Hlc::from_ms(wall_ms)), wall_ms }
    }

    /// Sends the current cluster state to all nodes.
    pub(super) fn publish_state(&mut self) {
        let state = Arc::new(self.state.clone());
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.disk(id.0).digests(|digests| digests.set_keyspaces(self.state.all_copies_max()));
            self.feed(id, Input::Cluster(Arc::clone(&state)));
        }
    }

    /// Applies the change to the cluster state that the Raft leader would propose next.
    pub(super) fn apply_due(&mut self) {
        let due = self.state.due().expect("an entry is due");
        self.apply(&due);
    }

    pub(super) fn disk(&self, id: u64) -> &Disk {
        &self.nodes[&NodeId(id)].1
    }

    /// Writes to one node's disk only, as if the other nodes had been down.
    pub(super) fn write(&mut self, id: u64, name: &str, at: u64) {
        self.write_key(id, &key(name), id, at);
    }

    /// Stores a write of the node `author` on the disk of the node `id` only.
    pub(super) fn write_key(&mut self, id: u64, key: &Key, author: u64, at: u64) {
        let version = Version { epoch: self.state.epoch, ..version(author, at, Hlc(at), Some("v")) };
        let jobs = [job(key, version).into_repair()];
        let rules = self.rules.get(&NodeId(id)).copied().unwrap_or(FakeResolver::Work);
        assert_eq!(merge_writes(self.disk(id).ports(&rules), &jobs).0, [WriteOutcome::Stored]);
    }

    pub(super) fn feed(&mut self, id: NodeId, input: Input) {
        let rules = self.rules.get(&id).copied().unwrap_or(FakeResolver::Work);
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let (node, disk) = self.nodes.get_mut(&id).expect("a node of the cluster");
            let mut out = Vec::new();
            node.step(self.now, input, &rules, &mut out);
            for effect in out {
                match effect {
                    Effect::Send { to, message } => self.wire.push_back((id, to, message)),
                    Effect::Disk(job) => {
                        let reads_records = matches!(&job, Job::Compare(job) if !matches!(job.work, Work::Digests(_)));
                        self.records_read += usize::from(reads_records);
                        match (&mut self.drops, &job) {
                            (Some(drops), Job::Move(MoveJob { work: MoveWork::Drop { partition, .. }, .. })) => {
                                drops.push((id, *partition, job.run(disk.ports(&rules))));
                            }
                            _ => inputs.push_back(Input::Done(job.run(disk.ports(&rules)))),
                        }
                    }
                    Effect::Reply { ticket, reply } => self.replies.push((ticket, reply)),
                    Effect::Propose { entry } => self.log.push_back(entry),
                    Effect::Datagram { .. } | Effect::Cancel(_) | Effect::Opened(_) => {}
                }
            }
        }
    }

    /// Sends a client's request to a node, and returns the reply that it gets without any timer.
    pub(super) fn run(&mut self, id: u64, request: Request) -> Reply {
        self.feed(NodeId(id), Input::Client { ticket: Ticket(1), request });
        self.deliver();
        self.replies.pop().expect("a reply without a timer").1
    }

    pub(super) fn deliver(&mut self) {
        while let Some((from, to, message)) = self.wire.pop_front() {
            self.delivered += 1;
            if self.delivered <= self.cut_after {
                self.feed(to, Input::Peer { from, clock: self.clocks(from), message });
            }
        }
        if let Some(entry) = self.log.pop_front() {
            self.apply(&entry);
        }
    }

    /// Applies a change to the cluster state, and sends the new state to all nodes at once. A refused change has no
    /// effect.
    pub(super) fn apply(&mut self, entry: &Entry) {
        if self.state.apply(entry).is_ok() {
            self.publish_state();
        }
        self.deliver();
    }

    /// Advances time in steps of 100 ms. Each step ticks all nodes and delivers their messages.
    pub(super) fn advance(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(100) {
            self.now.mono_us += 100_000;
            self.now.wall_ms += 100;
            for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.feed(id, Input::Tick);
            }
            self.deliver();
        }
    }

    pub(super) fn repair(&mut self, id: u64) {
        self.feed(NodeId(id), Input::Repair { partition: None });
        self.deliver();
    }

    pub(super) fn stats(&self, id: u64) -> SyncStats {
        self.nodes[&NodeId(id)].0.sync_stats()
    }

    pub(super) fn are_equal(&self) -> bool {
        let digests_of = |id: u64, partition| {
            let range = |age| Range {
                partition: PartitionId(partition),
                copies_min: 3,
                epoch: self.state.epoch,
                age,
                purged: Epoch(0),
                closed: Epoch(0),
            };
            self.disk(id).digests(|digests| Age::ALL.map(|age| digests.bucket_digests(range(age))))
        };
        (0..1 << PARTITION_BITS).all(|p| digests_of(1, p) == digests_of(2, p) && digests_of(2, p) == digests_of(3, p))
    }
}
