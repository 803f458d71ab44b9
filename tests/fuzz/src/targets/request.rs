//! Fuzzes client requests. A request that passes validation is within the limits, and forwarded requests and replies
//! round-trip.

use super::{cluster, register, request_of, sample_context, version};
use bytes::Bytes;
use mks_format::token::Tokens;
use mks_logic::cluster::State;
use mks_logic::model::id::Key;
use mks_logic::model::limits::Limits;
use mks_logic::model::time::Hlc;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::error::{MissedQuorum, OpError};
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::request::Request;
use mks_proto::v1;
use mks_runtime::driver::peer::forward::{decode_reply, decode_request, encode_reply, encode_request};
use mks_runtime::service::convert::Checker;
use prost::Message;
use std::sync::LazyLock;
use std::time::Duration;

static TOKENS: LazyLock<Tokens> = LazyLock::new(|| Tokens::new(&[7; 32].into()));
static FORMED: LazyLock<State> = LazyLock::new(cluster);
/// Small limits, so that fuzzed inputs reach them.
static LIMITS: LazyLock<Limits> = LazyLock::new(|| Limits {
    key_bytes_max: 64,
    value_bytes_max: 128,
    batch_items_max: 4,
    batch_bytes_max: 256,
    ..Limits::default()
});

pub fn run(input: &[u8]) {
    let Some((&kind, body)) = input.split_first() else { return };
    let checker =
        Checker::new(&LIMITS, &FORMED, &TOKENS, None).within((kind & 0x80 != 0).then_some(Duration::from_millis(3)));
    let checked = match kind % 9 {
        0 => v1::PutRequest::decode(body).ok().map(|request| checker.put(request)),
        1 => v1::GetRequest::decode(body).ok().map(|request| checker.get(request)),
        2 => v1::DeleteRequest::decode(body).ok().map(|request| checker.delete(request)),
        3 => v1::BatchRequest::decode(body).ok().map(|request| checker.batch(request)),
        4 => v1::SessionOperation::decode(body).ok().map(|request| checker.session(request.operation)),
        7 => v1::RangeRequest::decode(body).ok().map(|request| checker.range(request)),
        8 => v1::ScanRequest::decode(body).ok().map(|request| checker.scan(request).map(|walk| walk.request)),
        5 => decode_request(Bytes::copy_from_slice(body)).ok().map(Ok),
        _ => return reply(body),
    };
    match checked {
        None => {}
        Some(Err(fault)) => assert!(!fault.message.is_empty(), "a refusal says why"),
        Some(Ok(request)) => {
            if kind % 9 != 5 {
                assert_within_limits(&request);
            }
            // These are never forwarded as a whole.
            if !matches!(request.operation, Operation::Batch { .. } | Operation::Transaction { .. }) {
                assert_eq!(decode_request(encode_request(&request)), Ok(request));
            }
        }
    }
}

fn reply(body: &[u8]) {
    if let Ok(reply) = decode_reply(Bytes::copy_from_slice(body)) {
        assert_eq!(decode_reply(encode_reply(&reply)), Ok(reply));
    }
}

fn assert_within_limits(request: &Request) {
    let fits = |key: &Key, value: Option<&Bytes>| {
        assert!((1..=LIMITS.key_bytes_max).contains(&key.partition_key.len()), "{key:?}");
        assert!(key.sort_key.len() <= LIMITS.key_bytes_max, "{key:?}");
        assert!(value.is_none_or(|value| value.len() <= LIMITS.value_bytes_max), "{value:?}");
    };
    match &request.operation {
        Operation::Put { key, value } => fits(key, Some(value)),
        Operation::Batch { items } => {
            assert!((1..=LIMITS.batch_items_max).contains(&items.len()), "{} items", items.len());
            items.iter().for_each(|item| fits(&item.key, item.value.as_ref()));
        }
        Operation::Get { key } | Operation::Delete { key } | Operation::Touch { key } => fits(key, None),
        Operation::PutState { key, state } => fits(key, Some(state)),
        Operation::Apply { key, operation: text } | Operation::View { key, query: text } => fits(key, Some(text)),
        // The event loop checks the sizes of a transaction.
        Operation::Transaction { items } => items.iter().for_each(|item| fits(&item.key, None)),
        Operation::Step(step) => panic!("a client sends no steps: {step:?}"),
        Operation::Watch(poll) => panic!("a session has no watches: {poll:?}"),
        Operation::Pack(pack) => panic!("a session reads nothing for a backup: {pack:?}"),
        Operation::List(listing) => assert!(listing.limit > 0, "{listing:?}"),
    }
    let may_have_condition = |key: &Key| FORMED.keyspaces[&key.keyspace].is_linearizable();
    assert!(request.condition.is_none() || request.operation.key().is_some_and(may_have_condition), "{request:?}");
    assert!(request.quorum.is_none_or(|quorum| (1..=3).contains(&quorum)), "{request:?}");
    assert!(request.deadline_ms.is_none_or(|ms| (1..=LIMITS.deadline_max_ms).contains(&ms)), "{request:?}");
}

#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let key = || Some(v1::Key { partition_key: "key".into(), sort_key: "sort".into(), ..v1::Key::default() });
    let options = v1::WriteOptions {
        w: Some(2),
        durability: 2,
        deadline_ms: Some(500),
        ttl_ms: Some(60_000),
        request_id: vec![7; 16].into(),
        ..v1::WriteOptions::default()
    };
    let put = v1::PutRequest { key: key(), value: "value".into(), options: Some(options.clone()) };
    let get = v1::GetRequest {
        key: key(),
        options: Some(v1::ReadOptions { r: Some(1), deadline_ms: Some(9), ..v1::ReadOptions::default() }),
    };
    let delete = v1::DeleteRequest { key: key(), options: Some(v1::WriteOptions { ttl_ms: None, ..options.clone() }) };
    let item =
        |value: Option<&'static str>| v1::BatchItem { key: key(), value: value.map(Bytes::from), ..Default::default() };
    let batch = v1::BatchRequest { items: vec![item(Some("a")), item(None)], options: None };
    let session = v1::SessionOperation { id: 9, operation: Some(v1::session_operation::Operation::Put(put.clone())) };
    let forwarded = request_of(Operation::Put { key: super::frame::key("b"), value: "forwarded".into() });
    let replies = [
        Ok(Answer::Written { written: Hlc(7), revision: None, acks: 2, context: None, hints: 0, is_overruled: false }),
        Ok(Answer::Found {
            versions: vec![version(1, 2, Some(b"value"))],
            context: Some(sample_context()),
            latest: Hlc(4),
        }),
        Err(OpError::NoOwner),
        Err(OpError::ConditionFailed { current: Some(register(Some(b"value")).into()) }),
        Err(OpError::Timeout { write: true, acks: 1, needed: 2, owners: 3, hints: 0, missed: MissedQuorum::Owners }),
        Err(OpError::TooLarge { what: "the value", bytes: 9, max: 8 }),
    ];
    let range = v1::RangeRequest {
        key: key().map(|key| v1::Key { sort_key: Bytes::new(), ..key }),
        prefix: "a".into(),
        end: Some("ab".into()),
        limit: Some(3),
        ..v1::RangeRequest::default()
    };
    let scan = v1::ScanRequest { segment: 1, segments: 2, limit: Some(9), ..v1::ScanRequest::default() };
    let bytes = |kind: u8, body: &[u8]| [&[kind], body].concat();
    let mut seeds = vec![
        bytes(0, &put.encode_to_vec()),
        bytes(0x80 + 10 - 0x80 % 9, &get.encode_to_vec()),
        bytes(2, &delete.encode_to_vec()),
        bytes(3, &batch.encode_to_vec()),
        bytes(4, &session.encode_to_vec()),
        bytes(5, &encode_request(&forwarded)),
        bytes(7, &range.encode_to_vec()),
        bytes(8, &scan.encode_to_vec()),
    ];
    seeds.extend(conditional().iter().map(|operation| bytes(4, &operation.encode_to_vec())));
    seeds.extend(replies.iter().map(|reply| bytes(6, &encode_reply(reply))));
    seeds
}

/// One session operation for each kind of conditional write.
fn conditional() -> [v1::SessionOperation; 4] {
    use v1::condition::When;
    use v1::session_operation::Operation::{BatchIf, DeleteIf, PutIf, Transact};
    let key = || Some(v1::Key { keyspace: "locks".into(), partition_key: "key".into(), ..v1::Key::default() });
    let only = |when| Some(v1::Condition { when: Some(when) });
    let put = Some(v1::PutRequest { key: key(), value: "value".into(), options: None });
    let delete = Some(v1::DeleteRequest { key: key(), options: None });
    let item =
        |condition| v1::BatchIfItem { item: Some(v1::BatchItem { key: key(), ..Default::default() }), condition };
    let action = Some(v1::transact_item::Action::Put("value".into()));
    let checked_put =
        v1::TransactItem { key: key(), condition: only(When::Absent(true)), action, ..Default::default() };
    [
        PutIf(v1::PutIfRequest { put, condition: only(When::Absent(true)) }),
        DeleteIf(v1::DeleteIfRequest { delete, condition: only(When::Revision(1 << 60)) }),
        BatchIf(v1::BatchIfRequest { items: vec![item(only(When::Present(true))), item(None)], options: None }),
        Transact(v1::TransactRequest { items: vec![checked_put], options: None }),
    ]
    .map(|operation| v1::SessionOperation { id: 9, operation: Some(operation) })
}
