//! Converts the Paxos messages of linearizable keyspaces to protobuf and back.

use super::{Malformed, key_from_wire, key_to_wire, refused_from_wire, refused_to_wire, single_version};
use mks_logic::cluster::RingDigest;
use mks_logic::model::id::{Epoch, Key};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::protocol::message::{Message, OfferBase, PaxosAsk, Purged, Report, Tag, Vote, Want};
use mks_proto::v1::paxos::Ask as WireAsk;
use mks_proto::v1::peer_message::Body;
use mks_proto::v1::vote::Vote as WireVote;
use mks_proto::v1::{self as wire, PaxosOffer, VoteReport};

pub(super) fn ask_to_wire(key: Key, epoch: Epoch, ring_digest: RingDigest, ask: PaxosAsk) -> Body {
    let (ask, next) = match ask {
        PaxosAsk::Peek(want) => (WireAsk::Peek(want == Want::Record), 0),
        PaxosAsk::Prepare { ballot } => (WireAsk::Prepare(ballot.0), 0),
        PaxosAsk::Accept { version, next, offer: Some(OfferBase { ballot, purged }) } => {
            let record = Record::of(version).encode();
            let offer =
                PaxosOffer { record, base: ballot.0, purged: purged.written.0, purged_expiry_ms: purged.expired_ms };
            (WireAsk::Offer(offer), next.0)
        }
        PaxosAsk::Accept { version, next, offer: None } => (WireAsk::Accept(Record::of(version).encode()), next.0),
    };
    Body::Paxos(wire::Paxos {
        key: Some(key_to_wire(key)),
        epoch: epoch.0,
        ring_digest: ring_digest.0,
        ask: Some(ask),
        next,
    })
}

pub(super) fn ask_from_wire(tag: Tag, wire: wire::Paxos) -> Result<Message, Malformed> {
    let next = Hlc(wire.next);
    let ask = match wire.ask.ok_or(Malformed("a Paxos request of an unknown kind"))? {
        WireAsk::Peek(record) => PaxosAsk::Peek(if record { Want::Record } else { Want::Digest }),
        WireAsk::Prepare(ballot) => PaxosAsk::Prepare { ballot: Hlc(ballot) },
        WireAsk::Accept(record) => PaxosAsk::Accept { version: single_version(&record)?.0, next, offer: None },
        WireAsk::Offer(PaxosOffer { record, base, purged, purged_expiry_ms }) => {
            let purged = Purged { written: Hlc(purged), expired_ms: purged_expiry_ms };
            let offer = Some(OfferBase { ballot: Hlc(base), purged });
            PaxosAsk::Accept { version: single_version(&record)?.0, next, offer }
        }
    };
    let epoch = Epoch(wire.epoch);
    let ring_digest = RingDigest(wire.ring_digest);
    Ok(Message::Paxos { tag, key: key_from_wire(wire.key)?, epoch, ring_digest, ask })
}

pub(super) fn vote_to_wire(vote: Vote) -> Body {
    let vote = match vote {
        Vote::Report(report) => WireVote::Report(VoteReport {
            record: report.version.map(|version| Record::of(version).encode()).unwrap_or_default(),
            digest: report.digest,
            unvoted: report.unvoted.0,
            purged: report.purged.written.0,
            purged_expiry_ms: report.purged.expired_ms,
        }),
        Vote::Accepted { promised_next } => WireVote::Accepted(promised_next),
        Vote::Outbid { ballot } => WireVote::Outbid(ballot.0),
        Vote::StaleEpoch { current } => WireVote::StaleEpoch(current.0),
        Vote::Refused(refused) => WireVote::Refused(refused_to_wire(refused)),
    };
    Body::Vote(wire::Vote { vote: Some(vote) })
}

pub(super) fn vote_from_wire(wire: wire::Vote) -> Result<Vote, Malformed> {
    Ok(match wire.vote.ok_or(Malformed("an answer without an outcome"))? {
        WireVote::Report(VoteReport { record, digest, unvoted, purged, purged_expiry_ms }) => {
            Vote::Report(Box::new(Report {
                version: if record.is_empty() { None } else { Some(single_version(&record)?.0) },
                digest,
                unvoted: Hlc(unvoted),
                purged: Purged { written: Hlc(purged), expired_ms: purged_expiry_ms },
            }))
        }
        WireVote::Accepted(promised_next) => Vote::Accepted { promised_next },
        WireVote::Outbid(ballot) => Vote::Outbid { ballot: Hlc(ballot) },
        WireVote::StaleEpoch(current) => Vote::StaleEpoch { current: Epoch(current) },
        WireVote::Refused(refused) => Vote::Refused(refused_from_wire(refused)?),
    })
}

/// One message of each kind, for the round-trip test.
#[cfg(test)]
pub(super) fn samples(tag: Tag) -> Vec<Message> {
    use mks_logic::model::id::KeyspaceId;
    use mks_logic::model::trail::Trail;
    use mks_logic::model::version::{Lineage, Version};
    use mks_logic::protocol::message::Refused;

    let key = Key { keyspace: KeyspaceId(9), partition_key: "p".into(), sort_key: "s".into() };
    let dot = Version::REGISTER_DOT;
    let trail = Some(Trail::of_revision(Hlc(1)).into());
    let version = Version {
        dot,
        written: Hlc(64),
        epoch: Epoch(5),
        expires_ms: 0,
        digest: 0,
        value: None,
        lineage: Lineage::NONE,
        trail,
    };
    let purged = Purged { written: Hlc(3), expired_ms: 4 };
    let asks = [
        PaxosAsk::Peek(Want::Record),
        PaxosAsk::Peek(Want::Digest),
        PaxosAsk::Prepare { ballot: Hlc(64) },
        PaxosAsk::Accept { version: version.clone(), next: Hlc(128), offer: None },
        PaxosAsk::Accept {
            version: version.clone(),
            next: Hlc(128),
            offer: Some(OfferBase { ballot: Hlc(2), purged }),
        },
    ];
    let votes = [
        Vote::Report(Box::default()),
        Vote::Report(Box::new(Report { version: Some(version), digest: 1, unvoted: Hlc(2), purged })),
        Vote::Accepted { promised_next: false },
        Vote::Accepted { promised_next: true },
        Vote::Outbid { ballot: Hlc(7) },
        Vote::StaleEpoch { current: Epoch(8) },
        Vote::Refused(Refused::Busy),
    ];
    let ask = |ask| Message::Paxos { tag, key: key.clone(), epoch: Epoch(5), ring_digest: RingDigest(6), ask };
    asks.map(ask).into_iter().chain(votes.map(|vote| Message::Voted { tag, vote })).collect()
}
