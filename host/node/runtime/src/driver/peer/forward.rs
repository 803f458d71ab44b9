//! Encodes a client request that is forwarded to an owner of its key, and the owner's reply. The encoding is lossless,
//! so a client gets the same reply through any node.

mod errors;
mod steps;

use super::span::{span_from_wire, span_to_wire};
use bytes::Bytes;
use errors::{error, wire_error};
use mks_format::pack;
use mks_logic::model::context::Context;
use mks_logic::model::id::{Dot, Epoch, Incarnation, Key, KeyspaceId, NodeId, RegionId};
use mks_logic::model::time::Hlc;
use mks_logic::model::trail::Trail;
use mks_logic::model::version::{Lineage, Version};
use mks_logic::port::{Durability, ResolverHash};
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::{Condition, Operation};
use mks_logic::protocol::page::{Filter, Listed, Listing, Show, Span};
use mks_logic::protocol::reach::Reach;
use mks_logic::protocol::request::{CallPart, Origin, Request, Turn};
use mks_logic::protocol::session::Session;
use mks_logic::protocol::watch::{Cursor, Poll, Polled};
use mks_proto::v1::forwarded_error::Error as WireError;
use mks_proto::v1::forwarded_reply::Reply as WireReply;
use mks_proto::v1::forwarded_request::{Condition as WireCondition, Operation as WireOperation, Reach as WireReach};
use mks_proto::v1::{
    ForwardedApplied, ForwardedError, ForwardedFilter, ForwardedFound, ForwardedList, ForwardedListed, ForwardedPoll,
    ForwardedPolled, ForwardedPut, ForwardedReply, ForwardedRequest, ForwardedShown, ForwardedTyped, ForwardedVersion,
    ForwardedViewed, ForwardedWritten, PeerDurability, PeerKey, Span as WireSpan,
};
use prost::Message;
use std::sync::Arc;

/// A peer sent bytes that are not a valid request or reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a forwarded message is malformed: {0}")]
pub struct Malformed(String);

/// Encodes a request for [`decode_request`].
#[must_use]
pub fn encode_request(request: &Request) -> Bytes {
    let operation = match &request.operation {
        Operation::Put { key, value } => WireOperation::Put(ForwardedPut { key: wire_key(key), value: value.clone() }),
        Operation::Get { key } => WireOperation::Get(wire_key_of(key)),
        Operation::Delete { key } => WireOperation::Delete(wire_key_of(key)),
        Operation::Touch { key } => WireOperation::Touch(wire_key_of(key)),
        // These should never be forwarded whole, because their items are forwarded one by one. If it happens, encode
        // an empty request, which the receiving node rejects.
        Operation::Batch { .. } | Operation::Transaction { .. } => return Bytes::new(),
        Operation::Step(step) => WireOperation::Step(steps::wire_step(step)),
        Operation::Apply { key, operation } => WireOperation::Apply(typed(key, operation)),
        Operation::View { key, query } => WireOperation::View(typed(key, query)),
        Operation::PutState { key, state } => WireOperation::PutState(typed(key, state)),
        Operation::Pack(asked) => WireOperation::Pack(pack::request_message(asked.as_ref().clone())),
        Operation::List(listing) => WireOperation::List(ForwardedList {
            span: Some(span_to_wire(listing.span.clone())),
            show: wire_show(listing.show),
            limit: listing.limit,
            scans: listing.scans,
        }),
        Operation::Watch(poll) => WireOperation::Watch(ForwardedPoll {
            span: Some(span_to_wire(poll.span.clone())),
            show: wire_show(poll.show),
            cursor: wire_cursor(&poll.cursor),
            waits: poll.waits,
        }),
    };
    let durability = request.durability.map(|durability| match durability {
        Durability::Os => PeerDurability::Os as i32,
        Durability::Sync => PeerDurability::Sync as i32,
    });
    let wire = ForwardedRequest {
        operation: Some(operation),
        quorum: request.quorum.map(u32::from),
        durability,
        deadline_ms: request.deadline_ms,
        ttl_ms: request.ttl_ms,
        request_id: request.request_id.map(|id| Bytes::copy_from_slice(&id.to_be_bytes())).unwrap_or_default(),
        context: request.context.as_ref().map(Context::to_bytes),
        sloppy: request.sloppy,
        node_confirms: request.node_confirms.map(u32::from),
        retried: request.retried,
        may_be_first: request.may_be_first,
        last_seen: request.last_seen.map(|seen| seen.0),
        is_write_only: request.is_write_only,
        first_arrived_ms: request.first_arrived_ms,
        restores: request.origin == Origin::Restore,
        undoes: request.origin == Origin::Undo,
        backdated_after: request.backdated_after.map(|after| after.0),
        connection: request.connection,
        expires_ms: request.expires_ms,
        keeps_ttl: request.keeps_ttl,
        question: request.question.clone(),
        validated_by: request.validated_by.as_deref().map(wire_hash).unwrap_or_default(),
        filter: request.filter.as_deref().map(wire_filter),
        session: request.session.as_ref().map(|session| session.to_bytes().into()),
        condition: request.condition.map(|condition| match condition {
            Condition::Absent => WireCondition::IfAbsent(true),
            Condition::Present => WireCondition::IfPresent(true),
            Condition::Revision(revision) => WireCondition::IfRevision(revision.0),
        }),
        reach: wire_reach(request.reach),
    };
    wire.encode_to_vec().into()
}

/// Decodes a request without copying its keys and values.
///
/// # Errors
/// If the bytes are not a valid request.
pub fn decode_request(bytes: Bytes) -> Result<Request, Malformed> {
    let wire = ForwardedRequest::decode(bytes).map_err(undecodable)?;
    let operation =
        match wire.operation.ok_or_else(|| malformed("no operation, or one that is newer than this node"))? {
            WireOperation::Put(put) => Operation::Put { key: key(put.key)?, value: put.value },
            WireOperation::Get(wire) => Operation::Get { key: key(Some(wire))? },
            WireOperation::Delete(wire) => Operation::Delete { key: key(Some(wire))? },
            WireOperation::Touch(wire) => Operation::Touch { key: key(Some(wire))? },
            WireOperation::Apply(wire) => Operation::Apply { key: key(wire.key)?, operation: wire.text },
            WireOperation::View(wire) => Operation::View { key: key(wire.key)?, query: wire.text },
            WireOperation::PutState(wire) => Operation::PutState { key: key(wire.key)?, state: wire.text },
            WireOperation::Step(wire) => Operation::Step(Box::new(steps::step(wire)?)),
            WireOperation::Pack(wire) => {
                Operation::Pack(Box::new(pack::request(wire).ok_or_else(|| malformed("no such partition"))?))
            }
            WireOperation::List(wire) => Operation::List(Listing {
                span: span(wire.span)?,
                show: show(wire.show)?,
                limit: wire.limit,
                scans: wire.scans,
            }),
            WireOperation::Watch(wire) => Operation::Watch(Box::new(Poll {
                span: span(wire.span)?,
                show: show(wire.show)?,
                cursor: cursor(&wire.cursor)?,
                waits: wire.waits,
            })),
        };
    let durability = match wire.durability.map(PeerDurability::try_from) {
        None => None,
        Some(Ok(PeerDurability::Os)) => Some(Durability::Os),
        Some(Ok(PeerDurability::Sync)) => Some(Durability::Sync),
        Some(Ok(PeerDurability::Unspecified) | Err(_)) => return Err(malformed("unknown durability")),
    };
    let request_id = match &wire.request_id[..] {
        [] => None,
        id => Some(u128::from_be_bytes(id.try_into().map_err(|_| malformed("a request id is not 16 bytes"))?)),
    };
    Ok(Request {
        operation,
        quorum: wire.quorum.map(owner_count).transpose()?,
        durability,
        deadline_ms: wire.deadline_ms,
        ttl_ms: wire.ttl_ms,
        request_id,
        context: context(wire.context)?,
        sloppy: wire.sloppy,
        node_confirms: wire.node_confirms.map(owner_count).transpose()?,
        retried: wire.retried,
        may_be_first: wire.may_be_first,
        last_seen: wire.last_seen.map(Hlc),
        is_write_only: wire.is_write_only,
        part: CallPart::Whole,
        turn: Turn::Free,
        first_arrived_ms: wire.first_arrived_ms,
        origin: match (wire.restores, wire.undoes) {
            (true, _) => Origin::Restore,
            (false, true) => Origin::Undo,
            (false, false) => Origin::Client,
        },
        backdated_after: wire.backdated_after.map(Hlc),
        connection: wire.connection,
        keeps_ttl: wire.keeps_ttl,
        question: wire.question,
        validated_by: (!wire.validated_by.is_empty()).then(|| hash(&wire.validated_by).map(Box::new)).transpose()?,
        filter: wire.filter.map(filter).transpose()?,
        reach: reach(wire.reach)?,
        expires_ms: wire.expires_ms,
        session: wire.session.as_deref().map(session).transpose()?,
        condition: wire.condition.map(condition),
    })
}

const fn condition(wire: WireCondition) -> Condition {
    match wire {
        WireCondition::IfAbsent(_) => Condition::Absent,
        WireCondition::IfPresent(_) => Condition::Present,
        WireCondition::IfRevision(revision) => Condition::Revision(Hlc(revision)),
    }
}

/// The receiver knows which node has forwarded a request, so the default home needs no field.
fn wire_reach(reach: Reach) -> Option<WireReach> {
    match reach {
        Reach::Own | Reach::RegionOf(_) => None,
        Reach::Named(region) => Some(WireReach::NamedRegion(region.0.into())),
        Reach::All => Some(WireReach::AllRegions(true)),
    }
}

fn reach(wire: Option<WireReach>) -> Result<Reach, Malformed> {
    Ok(match wire {
        None => Reach::Own,
        Some(WireReach::NamedRegion(id)) => {
            Reach::Named(RegionId(id.try_into().map_err(|_| malformed("no such region"))?))
        }
        Some(WireReach::AllRegions(_)) => Reach::All,
    })
}

/// Encodes a reply for [`decode_reply`].
#[must_use]
pub fn encode_reply(reply: &Reply) -> Bytes {
    wire_reply(reply).encode_to_vec().into()
}

/// Decodes a reply without copying its values.
///
/// # Errors
/// If the bytes are not a valid reply.
pub fn decode_reply(bytes: Bytes) -> Result<Reply, Malformed> {
    reply(ForwardedReply::decode(bytes).map_err(undecodable)?)
}

fn wire_reply(reply: &Reply) -> ForwardedReply {
    let reply = match reply {
        Ok(Answer::Written { written, revision, acks, hints, context, is_overruled: overruled }) => {
            let overruled = *overruled;
            let context = context.as_ref().map(Context::to_bytes);
            let acks = (*acks).into();
            let hints = (*hints).into();
            let revision = revision.map(|revision| revision.0);
            WireReply::Written(ForwardedWritten { written: written.0, revision, acks, hints, context, overruled })
        }
        Ok(Answer::Found { versions, context, latest }) => {
            let context = context.as_ref().map(Context::to_bytes);
            let versions = versions.iter().map(wire_version).collect();
            WireReply::Found(ForwardedFound { versions, context, latest: latest.0 })
        }
        Ok(Answer::Applied { written, revision, acks, hints, reply, answer, expires_ms }) => {
            let acks = (*acks).into();
            let hints = (*hints).into();
            let revision = revision.map(|revision| revision.0);
            let (reply, answer) = (reply.clone(), answer.clone());
            let (written, expires_ms) = (written.0, *expires_ms);
            WireReply::Applied(ForwardedApplied { written, revision, acks, hints, reply, answer, expires_ms })
        }
        Ok(Answer::Viewed { answer, revision, expires_ms }) => WireReply::Viewed(ForwardedViewed {
            answer: answer.clone(),
            revision: revision.map(|revision| revision.0),
            expires_ms: *expires_ms,
        }),
        Ok(Answer::Listed { found, count, rest, read_bytes }) => WireReply::Listed(ForwardedListed {
            found: found.iter().map(wire_shown).collect(),
            count: *count,
            rest: rest.clone(),
            read_bytes: *read_bytes,
        }),
        Ok(Answer::Polled(polled)) => WireReply::Polled(ForwardedPolled {
            changes: polled.changes.iter().map(wire_shown).collect(),
            cursor: wire_cursor(&polled.cursor),
            reset: polled.reset,
            more: polled.more,
            replayed_bytes: polled.replayed_bytes,
        }),
        Ok(Answer::Packed(packed)) => WireReply::Packed(pack::answer_message(packed.as_ref().clone())),
        Ok(Answer::Stepped(stepped)) => WireReply::Stepped(steps::wire_stepped(stepped)),
        Ok(Answer::Waiting) => WireReply::Waiting(true),
        // This case should not occur: batches and transactions are split before forwarding.
        Ok(Answer::Batch { .. } | Answer::Transacted(_)) => return ForwardedReply::default(),
        Err(error) => {
            let of_resolver = matches!(error, OpError::NoVerdict { .. });
            WireReply::Error(ForwardedError { error: Some(wire_error(error)), of_resolver })
        }
    };
    ForwardedReply { reply: Some(reply) }
}

fn reply(wire: ForwardedReply) -> Result<Reply, Malformed> {
    match wire.reply.ok_or_else(|| malformed("no reply, or one that is newer than this node"))? {
        WireReply::Written(wire) => {
            let written = Hlc(wire.written);
            let acks = owner_count(wire.acks)?;
            let hints = owner_count(wire.hints)?;
            Ok(Ok(Answer::Written {
                written,
                revision: wire.revision.map(Hlc),
                acks,
                hints,
                context: context(wire.context)?,
                is_overruled: wire.overruled,
            }))
        }
        WireReply::Found(wire) => {
            let versions = wire.versions.into_iter().map(version).collect();
            Ok(Ok(Answer::Found { versions, context: context(wire.context)?, latest: Hlc(wire.latest) }))
        }
        WireReply::Applied(wire) => {
            let (acks, hints) = (owner_count(wire.acks)?, owner_count(wire.hints)?);
            Ok(Ok(Answer::Applied {
                written: Hlc(wire.written),
                revision: wire.revision.map(Hlc),
                acks,
                hints,
                reply: wire.reply,
                answer: wire.answer,
                expires_ms: wire.expires_ms,
            }))
        }
        WireReply::Viewed(ForwardedViewed { answer, revision, expires_ms }) => {
            Ok(Ok(Answer::Viewed { answer, revision: revision.map(Hlc), expires_ms }))
        }
        WireReply::Listed(ForwardedListed { found, count, rest, read_bytes }) => {
            let found = found.into_iter().map(shown).collect::<Result<_, _>>()?;
            Ok(Ok(Answer::Listed { found, count, rest, read_bytes }))
        }
        WireReply::Polled(ForwardedPolled { changes, cursor: next, reset, more, replayed_bytes }) => {
            let changes = changes.into_iter().map(shown).collect::<Result<_, _>>()?;
            Ok(Ok(Polled { changes, cursor: cursor(&next)?, reset, more, replayed_bytes }.into()))
        }
        WireReply::Packed(wire) => {
            Ok(Ok(Answer::Packed(Box::new(pack::answer(wire).ok_or_else(|| malformed("no such bucket"))?))))
        }
        WireReply::Stepped(wire) => Ok(Ok(Answer::Stepped(Box::new(steps::stepped(wire)?)))),
        WireReply::Waiting(_) => Ok(Ok(Answer::Waiting)),
        WireReply::Error(wire) => {
            Ok(Err(match wire.error.ok_or_else(|| malformed("no error, or one that is newer than this node"))? {
                WireError::TypeFailed(key) if wire.of_resolver => OpError::NoVerdict { key, is_quarantined: false },
                WireError::TypeQuarantined(key) if wire.of_resolver => OpError::NoVerdict { key, is_quarantined: true },
                other => error(other)?,
            }))
        }
    }
}

fn context(bytes: Option<Bytes>) -> Result<Option<Context>, Malformed> {
    bytes.map(Context::from_bytes).transpose().map_err(|error| Malformed(error.to_string()))
}

/// The result formats of a range read or scan. Peer messages encode a format as its index in this array.
const SHOWS: [Show; 6] = [Show::Values, Show::Keys, Show::PartitionKeys, Show::Count, Show::States, Show::Deletable];

fn wire_show(show: Show) -> u32 {
    SHOWS.iter().position(|known| *known == show).unwrap_or_default() as u32
}

fn show(number: u32) -> Result<Show, Malformed> {
    SHOWS.get(number as usize).copied().ok_or_else(|| malformed("an unknown kind of list"))
}

fn span(wire: Option<WireSpan>) -> Result<Span, Malformed> {
    span_from_wire(wire).map_err(malformed)
}

fn wire_cursor(cursor: &Cursor) -> Bytes {
    postcard::to_vec(cursor).expect("a cursor has only numbers and bytes").into()
}

fn cursor(bytes: &[u8]) -> Result<Cursor, Malformed> {
    postcard::from_bytes(bytes).map_err(|_| malformed("the cursor of a watcher is damaged"))
}

fn session(bytes: &[u8]) -> Result<Box<Session>, Malformed> {
    Session::from_bytes(bytes).map(Box::new).ok_or_else(|| malformed("the session token is damaged"))
}

fn wire_hash(hash: &ResolverHash) -> Bytes {
    Bytes::copy_from_slice(&hash.0)
}

fn hash(wire: &[u8]) -> Result<ResolverHash, Malformed> {
    wire.try_into().map(ResolverHash).map_err(|_| malformed("the hash of a plugin is not 32 bytes"))
}

fn wire_filter(filter: &Filter) -> ForwardedFilter {
    ForwardedFilter {
        plugin: wire_hash(&filter.plugin),
        argument: filter.argument.clone(),
        shows_refused: filter.shows_refused,
    }
}

fn filter(ForwardedFilter { plugin, argument, shows_refused }: ForwardedFilter) -> Result<Arc<Filter>, Malformed> {
    Ok(Arc::new(Filter { plugin: hash(&plugin)?, argument, shows_refused }))
}

fn wire_shown(shown: &Listed) -> ForwardedShown {
    let Listed { key, versions, context, value_bytes, is_excluded } = shown;
    ForwardedShown {
        key: wire_key(key),
        versions: versions.iter().map(wire_version).collect(),
        context: context.as_ref().map(Context::to_bytes),
        value_bytes: *value_bytes,
        excluded: *is_excluded,
    }
}

fn shown(wire: ForwardedShown) -> Result<Listed, Malformed> {
    let ForwardedShown { key: wire_key, versions, context: seen, value_bytes, excluded } = wire;
    let versions = versions.into_iter().map(version).collect();
    Ok(Listed { key: key(wire_key)?, versions, context: context(seen)?, value_bytes, is_excluded: excluded })
}

fn typed(key: &Key, text: &Bytes) -> ForwardedTyped {
    ForwardedTyped { key: wire_key(key), text: text.clone() }
}

fn wire_key(key: &Key) -> Option<PeerKey> {
    Some(wire_key_of(key))
}

fn wire_key_of(key: &Key) -> PeerKey {
    PeerKey { keyspace: key.keyspace.0, partition_key: key.partition_key.clone(), sort_key: key.sort_key.clone() }
}

fn key(wire: Option<PeerKey>) -> Result<Key, Malformed> {
    let wire = wire.ok_or_else(|| malformed("no key"))?;
    Ok(Key { keyspace: KeyspaceId(wire.keyspace), partition_key: wire.partition_key, sort_key: wire.sort_key })
}

fn wire_version(version: &Version) -> ForwardedVersion {
    ForwardedVersion {
        node: version.dot.node.0,
        incarnation: version.dot.incarnation.0,
        counter: version.dot.counter,
        written: version.written.0,
        epoch: version.epoch.0,
        expires_ms: version.expires_ms,
        digest: version.digest,
        value: version.value.clone(),
        revision: version.revision().map(|revision| revision.0),
    }
}

fn version(wire: ForwardedVersion) -> Version {
    let dot = Dot { node: NodeId(wire.node), incarnation: Incarnation(wire.incarnation), counter: wire.counter };
    Version {
        dot,
        written: Hlc(wire.written),
        epoch: Epoch(wire.epoch),
        expires_ms: wire.expires_ms,
        digest: wire.digest,
        value: wire.value,
        lineage: Lineage::NONE,
        trail: wire.revision.map(|revision| Trail::of_revision(Hlc(revision)).into()),
    }
}

fn owner_count(number: u32) -> Result<u8, Malformed> {
    u8::try_from(number).map_err(|_| Malformed(format!("a count of owners is {number}")))
}

fn malformed(why: &str) -> Malformed {
    Malformed(why.into())
}

fn undecodable(error: prost::DecodeError) -> Malformed {
    Malformed(error.to_string())
}

#[cfg(test)]
mod tests;
