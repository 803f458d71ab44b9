//! Tests that forwarded requests and their replies round-trip.

use super::errors::LIMITED_PARTS;
use super::*;
use mks_logic::port::{InspectError, TypeError};
use mks_logic::protocol::error::MissedQuorum;

fn some_key() -> Key {
    Key { keyspace: KeyspaceId(7), partition_key: "partition".into(), sort_key: "sort".into() }
}

fn some_context() -> Context {
    (1..4).map(|counter| Dot { node: NodeId(1), incarnation: Incarnation(2), counter: 2 * counter }).collect()
}

fn requests() -> Vec<Request> {
    let operations = [
        Operation::Put { key: some_key(), value: "value".into() },
        Operation::Put { key: some_key(), value: Bytes::new() },
        Operation::Get { key: Key { sort_key: Bytes::new(), ..some_key() } },
        Operation::Apply { key: some_key(), operation: "add 3".into() },
        Operation::View { key: some_key(), query: Bytes::new() },
        Operation::Delete { key: some_key() },
        Operation::Touch { key: some_key() },
        Operation::List(Listing {
            span: Span { reverse: true, ..Span::of_sort_keys(&some_key(), 8, b"a", None) },
            show: Show::PartitionKeys,
            limit: 7,
            scans: true,
        }),
        Operation::Watch(Box::new(Poll {
            span: Span::of_sort_keys(&some_key(), 8, b"a", None),
            show: Show::Keys,
            cursor: Cursor::new(true),
            waits: true,
        })),
    ];
    let chosen = |durability, number: u8| Request {
        quorum: Some(number),
        durability: Some(durability),
        deadline_ms: Some(number.into()),
        ttl_ms: Some(number.into()),
        request_id: Some(number.into()),
        context: Some(if number == 0 { Context::default() } else { some_context() }),
        sloppy: number > 0,
        reach: if number == 0 { Reach::All } else { Reach::Named(RegionId(number.into())) },
        node_confirms: Some(number),
        retried: number > 0,
        keeps_ttl: number > 0,
        question: Some(vec![b'?'; number.into()].into()),
        first_arrived_ms: Some(number.into()),
        may_be_first: number.is_multiple_of(2),
        last_seen: Some(Hlc(number.into())),
        is_write_only: number > 0,
        part: CallPart::Whole,
        turn: mks_logic::protocol::request::Turn::Free,
        session: Some(Box::default()),
        expires_ms: Some(number.into()),
        validated_by: Some(Box::new(ResolverHash([number; 32]))),
        filter: Some(Arc::new(Filter {
            plugin: ResolverHash([number; 32]),
            argument: vec![1; number.into()].into(),
            shows_refused: number % 2 == 1,
        })),
        ..Request::new(Operation::Delete { key: some_key() })
    };
    let mut requests: Vec<_> = operations.map(Request::new).into();
    // Encoding and decoding must not turn a request option that is zero into an unset option.
    requests.extend([chosen(Durability::Os, 0), chosen(Durability::Sync, u8::MAX)]);
    requests
}

fn answers() -> Vec<Answer> {
    let version = |value: Option<&'static str>| Version {
        dot: Dot { node: NodeId(1), incarnation: Incarnation(2), counter: 3 },
        written: Hlc(u64::MAX),
        epoch: Epoch(4),
        expires_ms: 5,
        digest: 6,
        value: value.map(Bytes::from),
        lineage: Lineage::NONE,
        trail: None,
    };
    vec![
        Answer::Written { written: Hlc(9), revision: None, acks: 2, hints: 1, context: None, is_overruled: false },
        Answer::Applied {
            written: Hlc(9),
            revision: None,
            acks: 2,
            hints: 1,
            reply: None,
            answer: None,
            expires_ms: 0,
        },
        Answer::Applied {
            written: Hlc(9),
            revision: None,
            acks: 2,
            hints: 0,
            reply: Some("true".into()),
            answer: Some("".into()),
            expires_ms: 8,
        },
        Answer::Viewed { answer: None, revision: None, expires_ms: 0 },
        Answer::Listed { found: Vec::new(), count: 7, rest: None, read_bytes: 0 },
        Answer::Listed {
            found: vec![Listed {
                key: some_key(),
                versions: vec![version(Some("v"))],
                context: Some(some_context()),
                value_bytes: 1,
                is_excluded: true,
            }],
            count: 1,
            rest: Some("".into()),
            read_bytes: 9,
        },
        Answer::Viewed { answer: Some("3".into()), revision: Some(Hlc(7)), expires_ms: 8 },
        Answer::Written {
            written: Hlc(9),
            revision: None,
            acks: 2,
            hints: 0,
            context: Some(some_context()),
            is_overruled: false,
        },
        Answer::Found { latest: Hlc(8), versions: Vec::new(), context: None },
        Answer::Found { latest: Hlc(8), versions: Vec::new(), context: Some(Context::default()) },
        Answer::Found {
            latest: Hlc(8),
            versions: vec![version(Some("v")), version(Some("")), version(None)],
            context: Some(some_context()),
        },
        Polled { reset: true, replayed_bytes: 9, ..Polled::empty(Cursor::new(false), true) }.into(),
    ]
}

fn errors() -> Vec<OpError> {
    let mut errors = vec![
        OpError::NotUpgraded { nodes: vec![NodeId(2)] },
        OpError::Type { error: TypeError::Unknown(ResolverHash([7; 32])) },
        OpError::Type { error: TypeError::Refused("no".into()) },
        OpError::Type { error: TypeError::Failed("it trapped".into()) },
        OpError::Type { error: TypeError::Quarantined("words@0.1.0".into()) },
        OpError::Forming { joined: 1, expected: 3 },
        OpError::NotAdmitted,
        OpError::UnknownKeyspace(KeyspaceId(8)),
        OpError::Invalid("no".into()),
        OpError::Busy { operations: 16_384 },
        OpError::Timeout { write: true, acks: 1, needed: 2, owners: 3, hints: 1, missed: MissedQuorum::OldOwners },
        OpError::Timeout { write: true, acks: 3, needed: 2, owners: 6, hints: 0, missed: MissedQuorum::NewOwners },
        OpError::Timeout { write: false, acks: 0, needed: 2, owners: 3, hints: 0, missed: MissedQuorum::Owners },
        OpError::QuorumLost {
            write: true,
            acks: 1,
            needed: 2,
            owners: 3,
            hints: 0,
            missed: MissedQuorum::Zones,
            refused: "full".into(),
        },
        OpError::Timeout { write: true, acks: 0, needed: 2, owners: 3, hints: 0, missed: MissedQuorum::Unknown },
        OpError::BehindSession,
        OpError::NoOwner,
        OpError::InProgress,
        OpError::ContextNeeded,
        OpError::ValueRefused { reason: "/total: is missing".into(), retried: true },
        OpError::TooManySiblings { max: 64, acks: 0, needed: 2, owners: 3, causal: true },
        OpError::NoDot { refused: "its disk is full".into() },
    ];
    let inspect_errors = [InspectError::Refused, InspectError::Failed, InspectError::Quarantined];
    errors.extend(inspect_errors.map(|error| OpError::Inspector { error: error("a text".into()) }));
    errors.extend(LIMITED_PARTS.map(|what| OpError::TooLarge { what, bytes: 2, max: 1 }));
    errors
}

fn replies() -> Vec<Reply> {
    answers().into_iter().map(Ok).chain(errors().into_iter().map(Err)).collect()
}

#[test]
fn every_request_round_trips() {
    for request in requests() {
        assert_eq!(decode_request(encode_request(&request)), Ok(request));
    }
}

#[test]
fn every_reply_round_trips() {
    for reply in replies() {
        assert_eq!(decode_reply(encode_reply(&reply)), Ok(reply));
    }
}

#[test]
fn a_value_is_shared_and_not_copied() {
    let bytes = encode_request(&requests().remove(0));
    let Ok(Request { operation: Operation::Put { value, .. }, .. }) = decode_request(bytes.clone()) else {
        panic!("the first sample request is a put");
    };
    assert!(bytes.as_ptr_range().contains(&value.as_ptr()));
}

#[test]
fn decoding_truncated_or_corrupt_bytes_never_panics() {
    let requests = requests().iter().map(encode_request).collect::<Vec<_>>();
    let replies = replies().iter().map(encode_reply).collect::<Vec<_>>();
    for bytes in requests.iter().chain(&replies) {
        for cut in 0..bytes.len() {
            let _ = (decode_request(bytes.slice(..cut)), decode_reply(bytes.slice(..cut)));
            let mut changed = bytes.to_vec();
            changed[cut] ^= 0x55;
            let _ = (decode_request(changed.clone().into()), decode_reply(changed.into()));
        }
    }
}

#[test]
fn a_malformed_request_or_reply_is_rejected() {
    let request = |wire: ForwardedRequest| decode_request(wire.encode_to_vec().into());
    let delete = || ForwardedRequest {
        operation: Some(WireOperation::Delete(PeerKey::default())),
        ..ForwardedRequest::default()
    };
    assert!(request(delete()).is_ok());
    assert!(request(ForwardedRequest::default()).is_err());
    assert!(request(ForwardedRequest { quorum: Some(256), ..delete() }).is_err());
    assert!(request(ForwardedRequest { durability: Some(0), ..delete() }).is_err());
    assert!(request(ForwardedRequest { durability: Some(3), ..delete() }).is_err());
    assert!(request(ForwardedRequest { request_id: "short".into(), ..delete() }).is_err());
    let put = WireOperation::Put(ForwardedPut { key: None, value: Bytes::new() });
    assert!(request(ForwardedRequest { operation: Some(put), ..delete() }).is_err());
    assert!(decode_reply(Bytes::new()).is_err());
}

#[test]
fn the_default_home_region_costs_no_bytes() {
    let get = Request::new(Operation::Get { key: some_key() });
    let forwarded = Request { reach: Reach::RegionOf(NodeId(3)), ..get.clone() };
    assert_eq!(encode_request(&forwarded), encode_request(&get));
    assert_eq!(ForwardedRequest::decode(encode_request(&get)).unwrap().reach, None);
}
