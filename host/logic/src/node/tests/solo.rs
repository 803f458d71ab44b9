//! A test harness for a single node. The test plays its clients, its peers and its disk.

use crate::cluster::gossip::GossipSettings;
use crate::cluster::{MemberState, RingDigest, State};
use crate::model::id::{Key, NodeId};
use crate::model::limits::Limits;
use crate::model::time::{Hlc, Now};
use crate::model::version::Version;
use crate::node::{Node, NodeOptions};
use crate::protocol::answer::Reply;
use crate::protocol::event::{Effect, Input, Ticket};
use crate::protocol::job::{GcJob, GcOutcome, GcWork, Job, JobId, Outcome};
use crate::protocol::message::{Message, ReadOutcome, Tag, WriteOutcome};
use crate::protocol::request::Request;
use crate::protocol::write::{Write, WriteOrigin};
use crate::replica::scrub::StoredScrub;
use crate::testing::{FakeResolver, done};
use std::sync::Arc;

/// The Unix time at which a test starts, in milliseconds.
pub(super) const START_MS: u64 = 1_800_000_000_000;

/// The timestamp `ms` milliseconds after the start of the test.
pub(super) fn timestamp(ms: u64) -> Hlc {
    Hlc::from_ms(START_MS + ms)
}

pub(super) struct Solo {
    pub(super) node: Node,
    pub(super) now: Now,
    pub(super) rules: FakeResolver,
}

impl Solo {
    /// Submits the retry of a causal write, and answers for all owners that they have no receipt of it.
    pub(super) fn retry_without_receipt(&mut self, request: Request) -> Vec<Effect> {
        let (asked, none) = (self.submit(request), WriteOutcome::DedupAnswer(None));
        let mut out = self.feed(done(own_lookup(&asked), Outcome::Written(none.clone())));
        for (owner, message) in sends(&asked) {
            let Message::Dedup { tag, .. } = message else { panic!("{message:?} is no search for a receipt") };
            out.extend(self.receive(owner, Message::Written { tag, outcome: none.clone() }));
        }
        out
    }

    /// Creates a node that has no cluster state yet. Both its node id and its boot id are `me`.
    pub(super) fn new(me: u64, limits: Limits) -> Self {
        let (boot_id, gossip) = (u128::from(me), GossipSettings::default());
        let node = Node::new(NodeOptions {
            me: NodeId(me),
            boot_id,
            limits,
            gossip,
            seed: 1,
            scrub: StoredScrub::default(),
            unsettled: Vec::new(),
            may_lack_unsynced: false,
        });
        Self { node, now: Now { mono_us: 0, wall_ms: START_MS }, rules: FakeResolver::Work }
    }

    /// Creates a member of a formed cluster. It is connected to all other members, and their clocks agree with its own.
    pub(super) fn member(me: u64, state: &State) -> Self {
        Self::bounded(me, state, Limits::default())
    }

    /// Creates a connected member that is still joining, so that it forwards reads too.
    pub(super) fn joining(me: NodeId, state: &State) -> Self {
        let mut state = state.clone();
        state.members.get_mut(&me).unwrap().state = MemberState::Joining;
        Self::member(me.0, &state)
    }

    /// Creates a connected member of a formed cluster, with custom limits.
    pub(super) fn bounded(me: u64, state: &State, limits: Limits) -> Self {
        let mut solo = Self::new(me, limits);
        solo.set_state(state);
        for peer in state.members.keys().copied().filter(|id| id.0 != me) {
            solo.link(peer, true);
            solo.feed(Input::Clock { from: peer, clock: timestamp(0).into() });
        }
        solo
    }

    /// Passes one input to the node, and returns the effects. Gossip and tombstone GC are left out: they have their own
    /// tests.
    pub(super) fn feed(&mut self, input: Input) -> Vec<Effect> {
        let mut out = Vec::new();
        self.node.step(self.now, input, &self.rules, &mut out);
        // The node asks its disk up to which watermark each partition's tombstones were purged. Answer at once that no
        // partition was ever purged.
        let watermark_job = |effect: &Effect| match effect {
            Effect::Disk(Job::Gc(GcJob { job, work: GcWork::Watermarks })) => Some(*job),
            _ => None,
        };
        for job in out.iter().filter_map(watermark_job).collect::<Vec<_>>() {
            let outcome = GcOutcome::Watermarks(Vec::new());
            self.node.step(self.now, done(job, Outcome::Gc(outcome)), &self.rules, &mut out);
        }
        out.retain(|effect| !matches!(effect, Effect::Datagram { .. } | Effect::Disk(Job::Gc(_))));
        out
    }

    pub(super) fn set_state(&mut self, state: &State) -> Vec<Effect> {
        self.feed(Input::Cluster(Arc::new(state.clone())))
    }

    pub(super) fn submit(&mut self, request: Request) -> Vec<Effect> {
        self.feed(Input::Client { ticket: Ticket(1), request })
    }

    /// Submits a request that the node must answer at once, and returns the reply.
    pub(super) fn refusal(&mut self, request: Request) -> Reply {
        let out = self.submit(request);
        assert_eq!(out.len(), 1, "{out:?}");
        reply(&out).expect("an immediate reply")
    }

    /// Delivers a message from a peer to the node, with a ring digest that matches the node's own ring.
    pub(super) fn receive(&mut self, from: NodeId, mut message: Message) -> Vec<Effect> {
        if let Message::Write { ring_digest, .. }
        | Message::StoreHint { ring_digest, .. }
        | Message::Read { ring_digest, .. } = &mut message
        {
            *ring_digest = self.node.view.state.ring_digest();
        }
        self.receive_raw(from, message)
    }

    pub(super) fn receive_raw(&mut self, from: NodeId, message: Message) -> Vec<Effect> {
        let clock = Hlc::from_ms(self.now.wall_ms).into();
        self.feed(Input::Peer { from, clock, message })
    }

    pub(super) fn written(&mut self, from: NodeId, tag: Tag, outcome: WriteOutcome) -> Vec<Effect> {
        self.receive(from, Message::Written { tag, outcome })
    }

    pub(super) fn found(&mut self, from: NodeId, tag: Tag, outcome: ReadOutcome) -> Vec<Effect> {
        self.receive(from, Message::Found { tag, outcome })
    }

    pub(super) fn link(&mut self, peer: NodeId, up: bool) -> Vec<Effect> {
        self.feed(Input::Link { peer, up })
    }

    /// Advances the simulated time, and runs the node's timers.
    pub(super) fn after(&mut self, ms: u64) -> Vec<Effect> {
        self.now.mono_us += ms * 1_000;
        self.now.wall_ms += ms;
        self.feed(Input::Tick)
    }

    /// Simulates the successful completion of the node's local disk write. Returns the node's resulting outputs.
    pub(super) fn store_local(&mut self, effects: &[Effect]) -> Vec<Effect> {
        let job = own_write(effects).0;
        self.feed(done(job, Outcome::Written(WriteOutcome::Stored)))
    }

    /// Whether the node has replied to all requests. Operations may still wait for late answers of slow owners.
    pub(super) fn is_idle(&self) -> bool {
        let node = &self.node;
        let empty = node.operations() == 0
            && node.ops.deadlines().len() == node.ops.lingering()
            && node.ops.awaiting_epoch.is_empty();
        empty && node.early.messages.is_empty() && node.ops.unreplied_bytes() == 0
    }

    /// Whether the node has finished all work on requests, including read repairs and waiting for slow owners.
    pub(super) fn is_quiet(&self) -> bool {
        let node = &self.node;
        self.is_idle() && node.ops.tags().is_empty() && node.ops.lingering_bytes() == 0 && node.repairs.len() == 0
    }
}

/// Extracts the node's reply to the client, if there is one.
pub(super) fn reply(effects: &[Effect]) -> Option<Reply> {
    effects.iter().find_map(|effect| match effect {
        Effect::Reply { reply, .. } => Some(reply.clone()),
        _ => None,
    })
}

/// Extracts the messages that the node sent to peers.
pub(super) fn sends(effects: &[Effect]) -> Vec<(NodeId, Message)> {
    let send = |effect: &Effect| match effect {
        Effect::Send { to, message } => Some((*to, message.clone())),
        _ => None,
    };
    effects.iter().filter_map(send).collect()
}

/// Extracts the first local disk write that the node started, and the version that it writes.
pub(super) fn own_write(effects: &[Effect]) -> (JobId, Version) {
    let job = effects.iter().find_map(|effect| match effect {
        Effect::Disk(Job::Write(job)) => Some((job.job, job.write.version.clone())),
        _ => None,
    });
    job.expect("a write job")
}

/// Extracts the first local disk read that the node started.
pub(super) fn own_read(effects: &[Effect]) -> JobId {
    let job = effects.iter().find_map(|effect| match effect {
        Effect::Disk(Job::Read(job)) => Some(job.job),
        _ => None,
    });
    job.expect("a read job")
}

/// Finds the first read, write or forwarded request to a peer among the node's outputs. Returns its tag, the id that
/// the answer must repeat.
pub(super) fn tag(effects: &[Effect]) -> Tag {
    let tag = sends(effects).into_iter().find_map(|(_, message)| match message {
        Message::Write { tag, .. } | Message::Read { tag, .. } | Message::Forward { tag, .. } => Some(tag),
        _ => None,
    });
    tag.expect("a request to a peer")
}

/// Builds a test message in which a coordinator sends `version` to an owner. The message id (`tag`) is the arbitrary
/// constant 77.
pub(super) fn write_of(key: &Key, version: Version, origin: WriteOrigin) -> Message {
    let (superseded, durability) = (crate::model::context::Context::default(), crate::port::Durability::Sync);
    let ring_digest = RingDigest::default();
    Message::Write {
        tag: Tag(77),
        ring_digest,
        write: Write::new(key.clone(), version, superseded, origin, durability),
    }
}

/// The id of the job that looks for a receipt in the node's own store.
pub(super) fn own_lookup(effects: &[Effect]) -> JobId {
    let lookup = |effect: &Effect| if let Effect::Disk(Job::Receipt(job)) = effect { Some(job.job) } else { None };
    effects.iter().find_map(lookup).unwrap_or_else(|| panic!("no lookup in {effects:?}"))
}
