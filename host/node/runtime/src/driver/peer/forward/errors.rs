//! Encodes the error with which an owner answers a forwarded request.

use super::{Malformed, hash, owner_count, version, wire_hash, wire_version};
use mks_logic::model::id::{KeyspaceId, NodeId};
use mks_logic::port::{InspectError, TypeError};
use mks_logic::protocol::error::{MissedQuorum, OpError};
use mks_proto::v1::forwarded_error::Error as WireError;
use mks_proto::v1::forwarded_tally::MissedQuorum as WireMissed;
use mks_proto::v1::{
    ForwardedForming, ForwardedFound, ForwardedNodes, ForwardedRestoring, ForwardedTally, ForwardedTooLarge,
    ForwardedValueRefused,
};

pub(super) fn wire_error(error: &OpError) -> WireError {
    match error {
        OpError::Forming { joined, expected } => {
            WireError::Forming(ForwardedForming { joined: *joined, expected: *expected })
        }
        OpError::NotAdmitted => WireError::NotAdmitted(true),
        OpError::UnknownKeyspace(keyspace) => WireError::UnknownKeyspace(keyspace.0),
        OpError::Invalid(message) => WireError::Invalid(message.clone()),
        OpError::TooLarge { what, bytes, max } => {
            WireError::TooLarge(ForwardedTooLarge { what: (*what).into(), bytes: *bytes, max: *max })
        }
        OpError::Busy { operations } => WireError::Busy(*operations),
        OpError::Timeout { write, acks, needed, owners, hints, missed } => {
            WireError::Timeout(tally(*write, [*acks, *needed, *owners, *hints], *missed))
        }
        OpError::QuorumLost { write, acks, needed, owners, hints, missed, refused } => {
            let tally = tally(*write, [*acks, *needed, *owners, *hints], *missed);
            WireError::QuorumLost(ForwardedTally { refused: refused.clone(), ..tally })
        }
        // On the wire, `EarlierAttempt` is a timeout with the flag `earlier` set.
        OpError::EarlierAttempt { silent } => {
            let silent = silent.iter().map(|node| node.0).collect();
            WireError::Timeout(ForwardedTally { earlier: true, silent, write: true, ..ForwardedTally::default() })
        }
        OpError::NotUpgraded { nodes } => {
            WireError::NotUpgraded(ForwardedNodes { nodes: nodes.iter().map(|node| node.0).collect() })
        }
        OpError::BehindSession => WireError::BehindSession(true),
        OpError::ConditionFailed { current } => {
            let versions = current.as_deref().map(wire_version).into_iter().collect();
            WireError::ConditionFailed(ForwardedFound { versions, ..ForwardedFound::default() })
        }
        OpError::Locked => WireError::Locked(true),
        // Only the coordinator of a transaction makes these, and it is the first node.
        OpError::Item { error, .. } => wire_error(error),
        OpError::ConditionFailedBefore => WireError::Invalid(error.to_string()),
        OpError::Forgotten => WireError::Forgotten(true),
        OpError::Overtaken => WireError::Forgotten(false),
        OpError::ClientClock { now_ms } => WireError::ClientClock(*now_ms),
        OpError::Restoring { keyspace, backup } => {
            WireError::Restoring(ForwardedRestoring { keyspace: keyspace.clone(), backup: backup.clone() })
        }
        OpError::DataLost { keyspace } => WireError::DataLost(keyspace.clone()),
        OpError::NotPacked(reason) => WireError::NotPacked(reason.clone()),
        OpError::NoOwner | OpError::NoAdmittedOwner => WireError::NoOwner(true),
        OpError::InProgress => WireError::UnderWay(true),
        OpError::ClockOff { offset_ms } => WireError::ClockOff(*offset_ms),
        OpError::ContextNeeded => WireError::ContextNeeded(true),
        OpError::TooManySiblings { max, acks, needed, owners, causal } => {
            let tally = tally(true, [*acks, *needed, *owners, 0], MissedQuorum::Owners);
            WireError::TooManySiblings(ForwardedTally { max: *max, causal: *causal, ..tally })
        }
        OpError::NoDot { refused } => WireError::NoDot(refused.clone()),
        OpError::Type { error: TypeError::Unknown(hash) } => WireError::TypeUnknown(wire_hash(hash)),
        OpError::Type { error: TypeError::Refused(text) } => WireError::TypeRefused(text.clone()),
        OpError::Type { error: error @ TypeError::NoSpace(_) } => WireError::NoDot(error.to_string()),
        OpError::Type { error: TypeError::Failed(text) } => WireError::TypeFailed(text.clone()),
        OpError::Type { error: error @ (TypeError::Invalid(_) | TypeError::Validator(_)) } => {
            wire_error(&error.clone().into())
        }
        OpError::Type { error: TypeError::Quarantined(name) } => WireError::TypeQuarantined(name.clone()),
        // The wire has no errors of resolvers. That of a data type has the same remedy.
        OpError::NoVerdict { key, is_quarantined: false } => WireError::TypeFailed(key.clone()),
        OpError::NoVerdict { key, is_quarantined: true } => WireError::TypeQuarantined(key.clone()),
        OpError::ValueRefused { reason, retried } => {
            WireError::ValueRefused(ForwardedValueRefused { reason: reason.clone(), retried: *retried })
        }
        OpError::Inspector { error } => match error.clone() {
            InspectError::Refused(text) => WireError::InspectorRefused(text),
            InspectError::Failed(text) => WireError::InspectorFailed(text),
            InspectError::NoSpace(_) => WireError::Busy(0),
            InspectError::Quarantined(name) => WireError::InspectorQuarantined(name),
        },
    }
}

pub(super) fn error(wire: WireError) -> Result<OpError, Malformed> {
    Ok(match wire {
        WireError::Forming(wire) => OpError::Forming { joined: wire.joined, expected: wire.expected },
        WireError::NotAdmitted(_) => OpError::NotAdmitted,
        WireError::UnknownKeyspace(id) => OpError::UnknownKeyspace(KeyspaceId(id)),
        WireError::Invalid(message) => OpError::Invalid(message),
        WireError::TooLarge(wire) => {
            OpError::TooLarge { what: limited_part(&wire.what), bytes: wire.bytes, max: wire.max }
        }
        WireError::Busy(operations) => OpError::Busy { operations },
        WireError::Timeout(wire) if wire.earlier => {
            OpError::EarlierAttempt { silent: wire.silent.into_iter().map(NodeId).collect() }
        }
        WireError::Timeout(wire) => OpError::Timeout {
            write: wire.write,
            acks: owner_count(wire.acks)?,
            needed: owner_count(wire.needed)?,
            owners: owner_count(wire.owners)?,
            hints: owner_count(wire.hints)?,
            missed: missed_quorum(wire.missed()),
        },
        WireError::QuorumLost(wire) => OpError::QuorumLost {
            write: wire.write,
            acks: owner_count(wire.acks)?,
            needed: owner_count(wire.needed)?,
            owners: owner_count(wire.owners)?,
            hints: owner_count(wire.hints)?,
            missed: missed_quorum(wire.missed()),
            refused: wire.refused,
        },
        WireError::NotUpgraded(wire) => OpError::NotUpgraded { nodes: wire.nodes.into_iter().map(NodeId).collect() },
        WireError::BehindSession(_) => OpError::BehindSession,
        WireError::ConditionFailed(mut found) => {
            OpError::ConditionFailed { current: found.versions.pop().map(version).map(Box::new) }
        }
        WireError::Locked(_) => OpError::Locked,
        WireError::Forgotten(true) => OpError::Forgotten,
        WireError::Forgotten(false) => OpError::Overtaken,
        WireError::ClientClock(now_ms) => OpError::ClientClock { now_ms },
        WireError::Restoring(ForwardedRestoring { keyspace, backup }) => OpError::Restoring { keyspace, backup },
        WireError::DataLost(keyspace) => OpError::DataLost { keyspace },
        WireError::NotPacked(reason) => OpError::NotPacked(reason),
        WireError::NoOwner(_) => OpError::NoOwner,
        WireError::UnderWay(_) => OpError::InProgress,
        WireError::ClockOff(offset_ms) => OpError::ClockOff { offset_ms },
        WireError::ContextNeeded(_) => OpError::ContextNeeded,
        WireError::TooManySiblings(wire) => OpError::TooManySiblings {
            max: wire.max,
            acks: owner_count(wire.acks)?,
            needed: owner_count(wire.needed)?,
            owners: owner_count(wire.owners)?,
            causal: wire.causal,
        },
        WireError::NoDot(refused) => OpError::NoDot { refused },
        WireError::TypeUnknown(wire) => OpError::Type { error: TypeError::Unknown(hash(&wire)?) },
        WireError::TypeRefused(text) => OpError::Type { error: TypeError::Refused(text) },
        WireError::TypeFailed(text) => OpError::Type { error: TypeError::Failed(text) },
        WireError::TypeQuarantined(name) => OpError::Type { error: TypeError::Quarantined(name) },
        WireError::ValueRefused(ForwardedValueRefused { reason, retried }) => OpError::ValueRefused { reason, retried },
        WireError::InspectorRefused(text) => OpError::Inspector { error: InspectError::Refused(text) },
        WireError::InspectorFailed(text) => OpError::Inspector { error: InspectError::Failed(text) },
        WireError::InspectorQuarantined(name) => OpError::Inspector { error: InspectError::Quarantined(name) },
    })
}

fn tally(write: bool, counts: [u8; 4], missed: MissedQuorum) -> ForwardedTally {
    let [acks, needed, owners, hints] = counts.map(u32::from);
    let missed = match missed {
        MissedQuorum::Owners => WireMissed::Unspecified,
        MissedQuorum::OldOwners => WireMissed::OldOwners,
        MissedQuorum::NewOwners => WireMissed::NewOwners,
        MissedQuorum::Zones => WireMissed::Zones,
        MissedQuorum::Unknown => WireMissed::Unknown,
    };
    ForwardedTally { write, acks, needed, owners, hints, missed: missed.into(), ..ForwardedTally::default() }
}

const fn missed_quorum(wire: WireMissed) -> MissedQuorum {
    match wire {
        WireMissed::Unspecified => MissedQuorum::Owners,
        WireMissed::OldOwners => MissedQuorum::OldOwners,
        WireMissed::NewOwners => MissedQuorum::NewOwners,
        WireMissed::Zones => MissedQuorum::Zones,
        WireMissed::Unknown => MissedQuorum::Unknown,
    }
}

/// The names of the request parts that a "too large" error ([`OpError::TooLarge`]) can report.
pub(super) const LIMITED_PARTS: [&str; 9] = [
    "the partition key",
    "the sort key",
    "the value",
    "the batch",
    "a batch",
    "the number of items of a batch",
    "the operation",
    "the question",
    "the argument of the filter",
];

/// Converts a name from a peer's "too large" error, such as "the value", to a `&'static str`. It looks the name up,
/// because `String::leak` would waste memory.
fn limited_part(what: &str) -> &'static str {
    LIMITED_PARTS.into_iter().find(|known| *known == what).unwrap_or("a part of the request")
}
