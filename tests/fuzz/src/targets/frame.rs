//! Fuzzes the frames between nodes. Every message is rejected, or round-trips through its encoding.

use super::{register, request_of, sample_context, version};
use bytes::Bytes;
use mks_logic::cluster::RingDigest;
use mks_logic::index::digest::{Age, Range};
use mks_logic::index::receipt::ReceiptId;
use mks_logic::model::context::Context;
use mks_logic::model::id::{BUCKETS, Epoch, Key, KeyspaceId, NodeId, PartitionId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::port::Durability;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::exchange::{List, Prints, Section, Sketch, SyncAnswer, SyncAsk, SyncRefused};
use mks_logic::protocol::message::{
    Message, OfferBase, PaxosAsk, ReadOutcome, Refused, Report, Tag, Vote, Want, WriteOutcome,
};
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::write::{Write, WriteOrigin};
use mks_proto::v1::{Frame, FrameTiming};
use mks_runtime::driver::peer::convert::{from_wire, to_wire};
use prost::Message as _;

pub fn run(input: &[u8]) {
    let Ok(frame) = Frame::decode(input) else { return };
    for message in frame.messages {
        let Ok(read) = from_wire(message) else { continue };
        let written = to_wire(read.clone());
        assert_eq!(from_wire(written), Ok(read), "a message must survive the wire");
    }
}

pub(super) fn encoded(messages: Vec<Message>) -> Vec<u8> {
    let messages = messages.into_iter().map(to_wire).collect();
    let timing = Some(FrameTiming {
        sent_us: 1,
        echo_us: Some(4_999_000),
        disk_read_us: 200,
        disk_write_us: 3_000,
        nearest_us: 500,
    });
    let wall_ms = 1_800_000_000_000;
    let frame = Frame { clock: (wall_ms << 16) | 3, wall_ms, messages, timing, ..Frame::default() };
    frame.encode_to_vec()
}

/// A key in the default keyspace of the test cluster.
pub(super) fn key(name: &'static str) -> Key {
    Key { keyspace: KeyspaceId(1), partition_key: name.into(), sort_key: Bytes::new() }
}

/// A key in the linearizable keyspace of the test cluster.
pub(super) fn lock() -> Key {
    Key { keyspace: KeyspaceId(2), ..key("lock") }
}

/// One Paxos message of each kind, for the key [`lock`].
pub(super) fn paxos(epoch: Epoch) -> Vec<Message> {
    let (tag, version) = (Tag(0), register(Some(b"agreed")));
    let (ballot, digest) = (version.written, Record::of(version.clone()).digest());
    let asks = [
        PaxosAsk::Peek(Want::Record),
        PaxosAsk::Prepare { ballot },
        PaxosAsk::Accept { version: version.clone(), next: Hlc(ballot.0 + 64), offer: None },
        PaxosAsk::Accept { version: version.clone(), next: Hlc(ballot.0 + 64), offer: Some(OfferBase::default()) },
    ];
    let votes = [
        Vote::Report(Box::default()),
        Vote::Report(Box::new(Report { version: Some(version), digest, ..Report::default() })),
        Vote::Accepted { promised_next: true },
        Vote::Outbid { ballot },
        Vote::StaleEpoch { current: Epoch(9) },
        Vote::Refused(Refused::Busy),
    ];
    let ask = |ask| Message::Paxos { tag, key: lock(), epoch, ring_digest: RingDigest(8), ask };
    asks.map(ask).into_iter().chain(votes.map(|vote| Message::Voted { tag, vote })).collect()
}

/// A write from the node 2 that the receiver passes on to the node 3.
fn relay(tag: Tag) -> Message {
    let write = Message::Write {
        tag,
        ring_digest: RingDigest(8),
        write: Write::new(
            key("a"),
            version(2, 3, Some(b"relayed")),
            Context::default(),
            WriteOrigin::Repair,
            Durability::Os,
        ),
    };
    Message::Relay { coordinator: NodeId(2), next: [NodeId(3)].into_iter().collect(), write: Box::new(write) }
}

/// One message of each kind, except for those of [`paxos`].
pub(super) fn messages() -> Vec<Message> {
    let tag = Tag(77);
    let request = request_of(Operation::Put { key: key("b"), value: "forwarded".into() });
    let mut messages = vec![
        Message::Write {
            tag,
            ring_digest: RingDigest(8),
            write: Write {
                receipt: Some(ReceiptId(5)),
                ..Write::new(
                    key("a"),
                    version(2, 1, Some(b"value")),
                    sample_context(),
                    WriteOrigin::Ordered,
                    Durability::Sync,
                )
            },
        },
        Message::repair(
            tag,
            Write::new(key("a"), version(2, 2, None), Context::default(), WriteOrigin::Repair, Durability::Os),
        ),
        relay(tag),
        Message::Dedup { tag, key: key("a"), id: ReceiptId(5), claim: Hlc(9), epoch: Some(Epoch(3)) },
        Message::Written { tag, outcome: WriteOutcome::Stored },
        Message::Written { tag, outcome: WriteOutcome::StaleTimestamp { latest: Hlc(9) } },
        Message::Written { tag, outcome: WriteOutcome::StaleEpoch { current: Epoch(9) } },
        Message::Written { tag, outcome: WriteOutcome::Refused(Refused::Busy) },
        Message::Read { tag, key: key("a"), epoch: Epoch(3), ring_digest: RingDigest(8), want: Want::Digest },
        Message::Found { tag, outcome: ReadOutcome::Record(Record::of(version(3, 4, Some(b"other")))) },
        Message::Found { tag, outcome: ReadOutcome::Digest(1) },
        Message::Forward { tag, request: Box::new(request), remaining_ms: 77 },
        Message::Forwarded { tag, reply: Err(OpError::NoOwner) },
        Message::Forwarded {
            tag,
            reply: Ok(Answer::Found {
                versions: vec![version(3, 4, Some(b"other"))],
                context: Some(sample_context()),
                latest: Hlc(4),
            }),
        },
    ];
    messages.extend(asks().map(|ask| Message::Sync { tag, ring_digest: RingDigest(8), ask }));
    messages.extend(answers().map(|answer| Message::Synced { tag, answer, promised: Hlc::ZERO }));
    messages
}

fn records() -> Vec<(Key, Record)> {
    vec![(key("a"), Record::of(version(2, 1, Some(b"value")))), (key("b"), Record::of(version(3, 2, None)))]
}

fn asks() -> impl Iterator<Item = SyncAsk> {
    let range = |age| Range {
        partition: PartitionId(3),
        copies_min: 3,
        epoch: Epoch(5),
        age,
        purged: Epoch(0),
        closed: Epoch(0),
    };
    let bucket = key("a").place(4).bucket;
    let section = Section { bucket, after: "a".into(), upto: "b".into() };
    let sketches = vec![Sketch { section: Section::whole(bucket), bits: 1, digests: vec![7, 0] }];
    let wants = vec![Prints { section, prints: vec![1, 1, u64::MAX], has_all: false }];
    [
        SyncAsk::Root { range: range(Age::Closed), plugin: 1, root: u128::MAX - 1 },
        SyncAsk::Sketches { range: range(Age::Previous), nonce: 1, sketches },
        SyncAsk::Repair {
            range: range(Age::Open),
            nonce: 2,
            records: records(),
            wants,
            after: Bytes::from_static(&[0, 3, 1]),
        },
        SyncAsk::Pull { range: range(Age::Closed), buckets: vec![bucket], after: "after".into() },
    ]
    .into_iter()
}

fn answers() -> impl Iterator<Item = SyncAnswer> {
    let mut digests = vec![0; BUCKETS as usize];
    digests[5] = 3;
    let list = List { section: Section::whole(3), bits: 12, slices: vec![0, 4_095], prints: vec![2, 3], more: true };
    [
        SyncAnswer::Same,
        SyncAnswer::Drift,
        SyncAnswer::Digests(digests),
        SyncAnswer::Lists { lists: vec![list], covered: 1 },
        SyncAnswer::Records { records: records(), more: true, next: "next".into(), refused: 3 },
        SyncAnswer::Refused(SyncRefused::OtherEpoch(Epoch(9))),
    ]
    .into_iter()
}

#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    messages().into_iter().chain(paxos(Epoch(3))).map(|message| encoded(vec![message])).collect()
}
