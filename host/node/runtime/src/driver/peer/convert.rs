//! Converts the messages between nodes to protobuf and back. Decoding rejects malformed messages, and the peer server
//! counts the rejections.

mod list;
mod paxos;
mod sync;

use super::forward;
use bytes::Bytes;
use mks_logic::cluster::RingDigest;
use mks_logic::cluster::ring::RING_WIDTH_MAX;
use mks_logic::index::receipt::ReceiptId;
use mks_logic::model::context::Context;
use mks_logic::model::erasure::KnownDelete;
use mks_logic::model::id::{Dot, Epoch, Incarnation, Key, KeyspaceId, NodeId, PartitionId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::port::Durability;
use mks_logic::protocol::message::{ClaimAnswer, Message, ReadOutcome, Refused, Tag, Want, WriteOutcome};
use mks_logic::protocol::write::{Write, WriteOrigin};
use mks_proto::v1::peer_message::Body;
use mks_proto::v1::{self as wire, PeerKey, PeerMessage, found, written};

/// A peer sent an invalid message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a peer sent {0}")]
pub struct Malformed(&'static str);

#[must_use]
pub fn to_wire(message: Message) -> PeerMessage {
    let (tag, body) = match message {
        Message::Write { tag, ring_digest, write } => (tag, Body::Write(write_to_wire(ring_digest, write))),
        Message::Relay { coordinator, next, write } => return relay_to_wire(coordinator, &next, *write),
        Message::Dedup { tag, key, id, claim, epoch } => {
            let key = Some(key_to_wire(key));
            let (receipt, claim) = (Some(id.0), claim.0);
            let epoch = epoch.unwrap_or_default().0;
            (tag, Body::Read(wire::Read { key, epoch, record: false, ring_digest: 0, receipt, claim }))
        }
        Message::Claim { tag, id, is_timed, keyspace, partition } => {
            let (request_id, partition) = (Bytes::copy_from_slice(&id.to_be_bytes()), partition.0.into());
            (tag, Body::Claim(wire::Claim { request_id, timed: is_timed, keyspace: keyspace.0, partition }))
        }
        Message::Claimed { tag, answer: ClaimAnswer { taken_ms, has_rival } } => {
            (tag, Body::Claimed(wire::Claimed { taken_ms, has_rival }))
        }
        Message::Cancel { tag } => (tag, Body::Cancel(wire::Cancel {})),
        Message::StoreHint { tag, owner, key, version, superseded, ring_digest, durability } => {
            let record = Record::of(version).with_superseded(&superseded).encode();
            let sync = durability == Durability::Sync;
            let key = Some(key_to_wire(key));
            (tag, Body::StoreHint(wire::StoreHint { owner: owner.0, key, record, sync, ring_digest: ring_digest.0 }))
        }
        Message::Written { tag, outcome } => (tag, Body::Written(outcome_to_wire(outcome))),
        Message::Read { tag, key, epoch, ring_digest, want } => {
            let record = want == Want::Record;
            let key = Some(key_to_wire(key));
            let (epoch, ring_digest) = (epoch.0, ring_digest.0);
            (tag, Body::Read(wire::Read { key, epoch, record, ring_digest, receipt: None, claim: 0 }))
        }
        Message::Found { tag, outcome } => {
            let outcome = match outcome {
                ReadOutcome::Record(record) if record.is_empty() => found::Outcome::Record(Bytes::new()),
                ReadOutcome::Record(record) => found::Outcome::Record(record.encode()),
                ReadOutcome::Digest(digest) => found::Outcome::Digest(digest),
                ReadOutcome::StaleEpoch { current } => found::Outcome::StaleEpoch(current.0),
                ReadOutcome::Refused(refused) => found::Outcome::Refused(refused_to_wire(refused)),
            };
            (tag, Body::Found(wire::Found { outcome: Some(outcome) }))
        }
        Message::Forward { tag, request, remaining_ms } => {
            let request = forward::encode_request(&request);
            (tag, Body::Forward(wire::Forward { request, remaining_ms }))
        }
        Message::Forwarded { tag, reply } => {
            (tag, Body::Forwarded(wire::Forwarded { reply: forward::encode_reply(&reply) }))
        }
        Message::List { tag, epoch, ring_digest, ask } => (tag, Body::List(list::ask_to_wire(epoch, ring_digest, ask))),
        Message::Listed { tag, outcome } => (tag, Body::Listed(list::outcome_to_wire(outcome))),
        Message::Sync { tag, ring_digest, ask } => (tag, Body::Sync(sync::ask_to_wire(ring_digest, ask))),
        Message::Synced { tag, answer, promised } => {
            (tag, Body::Synced(wire::SyncAnswer { promised: promised.0, ..sync::answer_to_wire(answer) }))
        }
        Message::Paxos { tag, key, epoch, ring_digest, ask } => (tag, paxos::ask_to_wire(key, epoch, ring_digest, ask)),
        Message::Voted { tag, vote } => (tag, paxos::vote_to_wire(vote)),
    };
    PeerMessage { tag: tag.0, body: Some(body) }
}

fn write_to_wire(ring_digest: RingDigest, write: Write) -> wire::Write {
    let Write { key, version, superseded, origin, durability, receipt, restores } = write;
    wire::Write {
        key: Some(key_to_wire(key)),
        record: Record::of(version).with_superseded(&superseded).encode(),
        is_new: origin.is_new(),
        ordered: origin == WriteOrigin::Ordered,
        repeated_in: if let WriteOrigin::Repeat { epoch } = origin { Some(epoch.0) } else { None },
        sync: durability == Durability::Sync,
        ring_digest: ring_digest.0,
        receipt: receipt.map(|id| id.0),
        restores,
        relay_to: Vec::new(),
        coordinator: None,
    }
}

fn relay_to_wire(coordinator: NodeId, next: &[NodeId], write: Message) -> PeerMessage {
    let mut message = to_wire(write);
    if let Some(Body::Write(write)) = &mut message.body {
        write.coordinator = Some(coordinator.0);
        write.relay_to = next.iter().map(|node| node.0).collect();
    }
    message
}

/// Decodes a peer's message without copying its values. Validates every number that this node later uses as an index.
///
/// # Errors
/// If the message is malformed.
pub fn from_wire(message: PeerMessage) -> Result<Message, Malformed> {
    let tag = Tag(message.tag);
    match message.body.ok_or(Malformed("a message of an unknown kind"))? {
        Body::Write(write) => write_from_wire(tag, write),
        Body::StoreHint(keep) => {
            let durability = if keep.sync { Durability::Sync } else { Durability::Os };
            let owner = NodeId(keep.owner);
            let key = key_from_wire(keep.key)?;
            let (version, superseded) = single_version(&keep.record)?;
            let ring_digest = RingDigest(keep.ring_digest);
            Ok(Message::StoreHint { tag, owner, key, version, superseded, ring_digest, durability })
        }
        Body::Cancel(_) => Ok(Message::Cancel { tag }),
        Body::Claim(claim) => claim_from_wire(tag, &claim),
        Body::Claimed(wire::Claimed { taken_ms, has_rival }) => {
            Ok(Message::Claimed { tag, answer: ClaimAnswer { taken_ms, has_rival } })
        }
        Body::Written(written) => Ok(Message::Written { tag, outcome: written_from_wire(written)? }),
        Body::Read(read) if read.receipt.is_some() => {
            let id = ReceiptId(read.receipt.unwrap_or_default());
            let claim = Hlc(read.claim);
            let epoch = (read.epoch != 0).then_some(Epoch(read.epoch));
            Ok(Message::Dedup { tag, key: key_from_wire(read.key)?, id, claim, epoch })
        }
        Body::Read(read) => {
            let want = if read.record { Want::Record } else { Want::Digest };
            let epoch = Epoch(read.epoch);
            let ring_digest = RingDigest(read.ring_digest);
            Ok(Message::Read { tag, key: key_from_wire(read.key)?, epoch, ring_digest, want })
        }
        Body::Found(found) => Ok(Message::Found { tag, outcome: found_from_wire(found)? }),
        Body::Forward(forwarded) => {
            let request = forward::decode_request(forwarded.request).map_err(|_| Malformed("a damaged request"))?;
            let remaining_ms = forwarded.remaining_ms;
            Ok(Message::Forward { tag, request: Box::new(request), remaining_ms })
        }
        Body::Forwarded(forwarded) => {
            let reply = forward::decode_reply(forwarded.reply).map_err(|_| Malformed("a damaged reply"))?;
            Ok(Message::Forwarded { tag, reply })
        }
        Body::Sync(ask) => {
            let ring_digest = RingDigest(ask.ring_digest);
            Ok(Message::Sync { tag, ring_digest, ask: sync::ask_from_wire(ask)? })
        }
        Body::List(ask) => {
            let epoch = Epoch(ask.epoch);
            let ring_digest = RingDigest(ask.ring_digest);
            Ok(Message::List { tag, epoch, ring_digest, ask: list::ask_from_wire(ask)? })
        }
        Body::Listed(listed) => Ok(Message::Listed { tag, outcome: list::outcome_from_wire(listed)? }),
        Body::Synced(answer) => {
            Ok(Message::Synced { tag, promised: Hlc(answer.promised), answer: sync::answer_from_wire(answer)? })
        }
        Body::Paxos(ask) => paxos::ask_from_wire(tag, ask),
        Body::Vote(vote) => Ok(Message::Voted { tag, vote: paxos::vote_from_wire(vote)? }),
    }
}

fn write_from_wire(tag: Tag, sent: wire::Write) -> Result<Message, Malformed> {
    let origin = match (sent.repeated_in, sent.is_new, sent.ordered) {
        (Some(epoch), ..) => WriteOrigin::Repeat { epoch: Epoch(epoch) },
        (None, true, false) => WriteOrigin::Client,
        (None, true, true) => WriteOrigin::Ordered,
        (None, false, _) => WriteOrigin::Repair,
    };
    let durability = if sent.sync { Durability::Sync } else { Durability::Os };
    let key = key_from_wire(sent.key)?;
    let (version, superseded) = single_version(&sent.record)?;
    let (receipt, restores) = (sent.receipt.map(ReceiptId), sent.restores);
    let write = Write { key, version, superseded, origin, durability, receipt, restores };
    let write = Message::Write { tag, ring_digest: RingDigest(sent.ring_digest), write };
    let wire::Write { coordinator, relay_to, .. } = sent;
    match coordinator.map(NodeId) {
        None if relay_to.is_empty() => Ok(write),
        None => Err(Malformed("a relayed write without its coordinator")),
        Some(_) if relay_to.len() > usize::from(RING_WIDTH_MAX) => Err(Malformed("a write for too many owners")),
        Some(coordinator) => {
            Ok(Message::Relay { coordinator, next: relay_to.into_iter().map(NodeId).collect(), write: Box::new(write) })
        }
    }
}

fn outcome_to_wire(outcome: WriteOutcome) -> wire::Written {
    let delete = if let WriteOutcome::StoredAfter(delete) = outcome { delete } else { KnownDelete::default() };
    let (cutoff, old_delete) = if delete.erases { (delete.at.0, 0) } else { (0, delete.at.0) };
    let overruled = outcome == WriteOutcome::Overruled;
    wire::Written { outcome: Some(written_to_wire(outcome)), cutoff, overruled, old_delete }
}

fn claim_from_wire(tag: Tag, claim: &wire::Claim) -> Result<Message, Malformed> {
    let id = claim.request_id[..].try_into().map(u128::from_be_bytes).map_err(|_| Malformed("a damaged request id"))?;
    let partition = claim.partition.try_into().map(PartitionId).map_err(|_| Malformed("no such partition"))?;
    Ok(Message::Claim { tag, id, is_timed: claim.timed, keyspace: KeyspaceId(claim.keyspace), partition })
}

fn written_to_wire(outcome: WriteOutcome) -> written::Outcome {
    match outcome {
        WriteOutcome::Stored
        | WriteOutcome::StoredUnseen
        | WriteOutcome::StoredAfter(_)
        | WriteOutcome::Overruled
        | WriteOutcome::DotAllocated { .. }
        | WriteOutcome::Applied { .. } => written::Outcome::Stored(true),
        WriteOutcome::DedupAnswer(known) => written::Outcome::DedupAnswer(known.map_or_else(
            wire::DedupAnswer::default,
            |(Dot { node, incarnation, counter }, record)| wire::DedupAnswer {
                node: node.0,
                incarnation: incarnation.0,
                counter,
                record: record.encode(),
            },
        )),
        WriteOutcome::DedupUnknown { known_ms, has_synced: false } => written::Outcome::ReceiptsKnownMs(known_ms),
        WriteOutcome::DedupUnknown { known_ms, has_synced: true } => written::Outcome::MachineAgeMs(known_ms),
        WriteOutcome::StaleTimestamp { latest } => written::Outcome::StaleTimestamp(latest.0),
        WriteOutcome::StaleEpoch { current } => written::Outcome::StaleEpoch(current.0),
        WriteOutcome::Refused(refused) => written::Outcome::Refused(refused_to_wire(refused)),
        WriteOutcome::NotApplied(_) | WriteOutcome::HasValue(_) => {
            written::Outcome::Refused(refused_to_wire(Refused::Store))
        }
    }
}

fn written_from_wire(written: wire::Written) -> Result<WriteOutcome, Malformed> {
    Ok(match written.outcome.ok_or(Malformed("an answer without an outcome"))? {
        written::Outcome::Stored(_) if written.overruled => WriteOutcome::Overruled,
        written::Outcome::Stored(_) if written.cutoff.max(written.old_delete) != 0 => {
            let at = Hlc(written.cutoff.max(written.old_delete));
            WriteOutcome::StoredAfter(KnownDelete { erases: written.cutoff != 0, at })
        }
        written::Outcome::Stored(_) => WriteOutcome::Stored,
        written::Outcome::ReceiptsKnownMs(known_ms) => WriteOutcome::DedupUnknown { known_ms, has_synced: false },
        written::Outcome::MachineAgeMs(known_ms) => WriteOutcome::DedupUnknown { known_ms, has_synced: true },
        written::Outcome::StaleTimestamp(latest) => WriteOutcome::StaleTimestamp { latest: Hlc(latest) },
        written::Outcome::StaleEpoch(current) => WriteOutcome::StaleEpoch { current: Epoch(current) },
        written::Outcome::Refused(refused) => WriteOutcome::Refused(refused_from_wire(refused)?),
        written::Outcome::DedupAnswer(wire) if wire.node == 0 => WriteOutcome::DedupAnswer(None),
        written::Outcome::DedupAnswer(wire) => {
            let node = NodeId(wire.node);
            let incarnation = Incarnation(wire.incarnation);
            let record = Record::decode(&wire.record).map_err(|_| Malformed("a damaged record"))?;
            WriteOutcome::DedupAnswer(Some((Dot { node, incarnation, counter: wire.counter }, record)))
        }
    })
}

fn found_from_wire(found: wire::Found) -> Result<ReadOutcome, Malformed> {
    Ok(match found.outcome.ok_or(Malformed("an answer without an outcome"))? {
        found::Outcome::Record(bytes) => {
            ReadOutcome::Record(Record::decode(&bytes).map_err(|_| Malformed("a damaged record"))?)
        }
        found::Outcome::Digest(digest) => ReadOutcome::Digest(digest),
        found::Outcome::StaleEpoch(current) => ReadOutcome::StaleEpoch { current: Epoch(current) },
        found::Outcome::Refused(refused) => ReadOutcome::Refused(refused_from_wire(refused)?),
    })
}

fn single_version(record: &Bytes) -> Result<(Version, Context), Malformed> {
    let record = Record::decode(record).map_err(|_| Malformed("a damaged version"))?;
    let (versions, superseded) = record.into_parts();
    let [version] = <[Version; 1]>::try_from(versions).map_err(|_| Malformed("not one version"))?;
    // A version from a peer always has a dot (its unique id), which the coordinator allocates before replicating.
    if version.dot.counter == 0 { Err(Malformed("a version without a dot")) } else { Ok((version, superseded)) }
}

fn key_to_wire(key: Key) -> PeerKey {
    PeerKey { keyspace: key.keyspace.0, partition_key: key.partition_key, sort_key: key.sort_key }
}

fn key_from_wire(key: Option<PeerKey>) -> Result<Key, Malformed> {
    let PeerKey { keyspace, partition_key, sort_key } = key.ok_or(Malformed("a message without its key"))?;
    Ok(Key { keyspace: KeyspaceId(keyspace), partition_key, sort_key })
}

/// The wire code of each reason for which a replica refuses a request. The codes must not change between releases.
const REFUSALS: [(Refused, u32); 15] = [
    (Refused::NotOwner, 1),
    (Refused::UnknownKeyspace, 2),
    (Refused::TimestampFromFuture, 3),
    (Refused::Damaged, 4),
    (Refused::Busy, 5),
    (Refused::DiskFull, 6),
    (Refused::Store, 7),
    (Refused::TooManySiblings, 8),
    (Refused::ContextTooLarge, 9),
    (Refused::DamagedRecord, 10),
    (Refused::HintsFull, 12),
    (Refused::Closed, 13),
    (Refused::RingMismatch, 14),
    (Refused::MemoryFull, 15),
    (Refused::Rebuilding, 16),
];

fn refused_to_wire(refused: Refused) -> u32 {
    REFUSALS.iter().find(|(r, _)| *r == refused).map_or(0, |(_, number)| *number)
}

fn refused_from_wire(number: u32) -> Result<Refused, Malformed> {
    REFUSALS.iter().find(|(_, n)| *n == number).map(|(r, _)| *r).ok_or(Malformed("an unknown refusal"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::Dot;
    use mks_logic::model::version::value_digest;
    use mks_logic::protocol::operation::Operation;
    use mks_logic::protocol::request::Request;

    fn dedup_messages(tag: Tag, key: &Key, version: &Version) -> [Message; 8] {
        let known = (version.dot, Record::of(version.clone()));
        [
            Message::Dedup { tag, key: key.clone(), id: ReceiptId(9), claim: Hlc(4), epoch: None },
            Message::Claim { tag, id: 7 << 76, is_timed: true, keyspace: KeyspaceId(2), partition: PartitionId(3) },
            Message::Claimed { tag, answer: ClaimAnswer { taken_ms: Some(0), has_rival: true } },
            Message::Cancel { tag },
            Message::Claimed { tag, answer: ClaimAnswer { taken_ms: None, has_rival: false } },
            Message::Dedup { tag, key: key.clone(), id: ReceiptId(9), claim: Hlc(4), epoch: Some(Epoch(3)) },
            Message::Written { tag, outcome: WriteOutcome::DedupAnswer(None) },
            Message::Written { tag, outcome: WriteOutcome::DedupAnswer(Some(known)) },
        ]
    }

    fn sample_request(key: &Key) -> Request {
        Request {
            quorum: Some(2),
            deadline_ms: Some(5),
            request_id: Some(7),
            retried: true,
            sloppy: true,
            node_confirms: Some(2),
            connection: 8,
            expires_ms: Some(9),
            ..Request::new(Operation::Get { key: key.clone() })
        }
    }

    fn samples() -> Vec<Message> {
        let tag = Tag(u64::MAX);
        let key = Key { keyspace: KeyspaceId(9), partition_key: "p".into(), sort_key: "s".into() };
        let version = Version {
            dot: Dot { node: NodeId(1), incarnation: Incarnation(2), counter: 3 },
            written: Hlc(4),
            epoch: Epoch(5),
            expires_ms: 6,
            digest: value_digest(Some(b"value")),
            value: Some("value".into()),
            lineage: mks_logic::model::version::Lineage::NONE,
            trail: None,
        };
        let request = sample_request(&key);
        let superseded: Context = [4, 6, 7].map(|counter| Dot { counter, ..version.dot }).into_iter().collect();
        let mut samples = dedup_messages(tag, &key, &version).to_vec();
        let write =
            |origin, durability| Write::new(key.clone(), version.clone(), superseded.clone(), origin, durability);
        let restoring =
            Write { receipt: Some(ReceiptId(9)), restores: true, ..write(WriteOrigin::Ordered, Durability::Sync) };
        let others = [WriteOrigin::Client, WriteOrigin::Repeat { epoch: Epoch(7) }, WriteOrigin::Repair];
        let writes = others.map(|origin| write(origin, Durability::Os)).into_iter().chain([restoring]);
        samples.extend(writes.map(|write| Message::Write { tag, ring_digest: RingDigest(8), write }));
        samples.extend([
            Message::StoreHint {
                tag,
                owner: NodeId(3),
                key: key.clone(),
                version: version.clone(),
                superseded: superseded.clone(),
                ring_digest: RingDigest(8),
                durability: Durability::Sync,
            },
            Message::Read { tag, key: key.clone(), epoch: Epoch(3), ring_digest: RingDigest(8), want: Want::Digest },
            Message::Found { tag, outcome: ReadOutcome::Record(Record::of(version.clone())) },
            Message::Found { tag, outcome: ReadOutcome::Record(Record::of(version).with_superseded(&superseded)) },
            Message::Found { tag, outcome: ReadOutcome::Record(Record::default()) },
            Message::Found { tag, outcome: ReadOutcome::Digest(1) },
            Message::Found { tag, outcome: ReadOutcome::StaleEpoch { current: Epoch(9) } },
            Message::Forward { tag, request: Box::new(request), remaining_ms: 77 },
            Message::Forwarded { tag, reply: Err(mks_logic::protocol::error::OpError::NoOwner) },
        ]);
        samples.extend(outcomes().map(|outcome| Message::Written { tag, outcome }));
        samples.extend(list::samples(tag).into_iter().chain(paxos::samples(tag)));
        samples
    }

    fn outcomes() -> impl Iterator<Item = WriteOutcome> {
        let others = [
            WriteOutcome::Stored,
            WriteOutcome::StoredAfter(KnownDelete { erases: true, at: Hlc(7) }),
            WriteOutcome::StoredAfter(KnownDelete { erases: false, at: Hlc(7) }),
            WriteOutcome::Overruled,
            WriteOutcome::DedupUnknown { known_ms: 9, has_synced: false },
            WriteOutcome::DedupUnknown { known_ms: 9, has_synced: true },
            WriteOutcome::StaleTimestamp { latest: Hlc(9) },
            WriteOutcome::StaleEpoch { current: Epoch(9) },
        ];
        others.into_iter().chain(REFUSALS.map(|(refused, _)| WriteOutcome::Refused(refused)))
    }

    #[test]
    fn every_message_round_trips() {
        for message in samples() {
            assert_eq!(from_wire(to_wire(message.clone())), Ok(message));
        }
    }

    fn relay(next: std::ops::Range<u64>) -> Message {
        let write = samples().into_iter().find(|message| matches!(message, Message::Write { .. })).unwrap();
        Message::Relay { coordinator: NodeId(7), next: next.map(NodeId).collect(), write: Box::new(write) }
    }

    #[test]
    fn a_relayed_write_round_trips_with_up_to_15_further_owners() {
        for message in [relay(1..1), relay(1..16)] {
            assert_eq!(from_wire(to_wire(message.clone())), Ok(message));
        }
        assert_eq!(from_wire(to_wire(relay(1..17))), Err(Malformed("a write for too many owners")));
        let Some(Body::Write(write)) = to_wire(relay(1..3)).body else { panic!("a relay is a write on the wire") };
        let body = Some(Body::Write(wire::Write { coordinator: None, ..write }));
        assert!(from_wire(PeerMessage { tag: 1, body }).is_err());
    }

    #[test]
    fn a_malformed_message_is_rejected() {
        for body in [
            None,
            Some(Body::Written(wire::Written::default())),
            Some(Body::Read(wire::Read { key: None, epoch: 1, record: true, ..wire::Read::default() })),
            Some(Body::Written(wire::Written {
                outcome: Some(written::Outcome::Refused(99)),
                ..wire::Written::default()
            })),
            Some(Body::Found(wire::Found { outcome: Some(found::Outcome::Record("garbage".into())) })),
            Some(Body::Forward(wire::Forward { request: "\u{1}garbage".into(), remaining_ms: 1 })),
        ] {
            assert!(from_wire(PeerMessage { tag: 1, body: body.clone() }).is_err(), "{body:?}");
        }
    }
}
