//! Tests of validators and filters, on three nodes. The inspector is [`crate::testing::Prefixes`].

use super::list::{all, note, write};
use crate::cluster::{LEVEL, Plugin, Quarantine};
use crate::model::id::{Epoch, KeyspaceId, NodeId};
use crate::model::limits::Limits;
use crate::node::test_cluster::TestCluster;
use crate::port::{InspectError, Role};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::operation::{Item, Operation};
use crate::protocol::page::{Filter, Listed, Listing, Show};
use crate::protocol::request::{Origin, Request};
use crate::protocol::watch::{Cursor, Poll};
use crate::testing::{CARTS, FIRST, FakeResolver, LWW, PREFIXES_PLUGIN, TALLIES};
use std::sync::Arc;

pub(super) fn cluster_with(limits: &Limits) -> TestCluster {
    let mut cluster = TestCluster::new(limits);
    let plugin = Plugin {
        name: "prefixes".into(),
        version: "1".into(),
        bytes: 1,
        role: Role::Inspector,
        holders: [1, 2, 3].map(NodeId).into(),
        armed: Some(Epoch(1)),
        quarantine: None,
    };
    cluster.state.plugins.insert(PREFIXES_PLUGIN, plugin);
    cluster.state.level = LEVEL;
    cluster.publish_state();
    cluster
}

pub(super) fn validate(cluster: &mut TestCluster, keyspace: KeyspaceId) {
    cluster.state.validators.insert(keyspace, PREFIXES_PLUGIN);
    cluster.publish_state();
}

fn put(keyspace: KeyspaceId, sort_key: &str, value: &'static str) -> Request {
    Request::new(Operation::Put { key: note(keyspace, sort_key), value: value.into() })
}

fn refused(retried: bool) -> Reply {
    Err(OpError::ValueRefused { reason: "wrong prefix".into(), retried })
}

fn filtered(operation: Operation, argument: &'static str) -> Request {
    let filter = Some(Arc::new(Filter { plugin: PREFIXES_PLUGIN, argument: argument.into(), shows_refused: false }));
    Request { filter, ..Request::new(operation) }
}

/// Each key as `SORT=VALUES`, or as `SORT out` if the filter has excluded it.
fn texts(found: &[Listed]) -> Vec<String> {
    let text = |listed: &Listed| {
        let values = listed.versions.iter().flat_map(|version| &version.value);
        let values: Vec<_> = values.map(|value| value.escape_ascii().to_string()).collect();
        let rest = if listed.is_excluded { " out".to_owned() } else { format!("={}", values.join("|")) };
        format!("{}{rest}", listed.key.sort_key.escape_ascii())
    };
    found.iter().map(text).collect()
}

fn found(cluster: &mut TestCluster, node: u64, request: Request) -> Vec<Listed> {
    match cluster.run(node, request) {
        Ok(Answer::Listed { found, rest: None, .. }) => found,
        other => panic!("{other:?}"),
    }
}

fn stored(cluster: &mut TestCluster, keyspace: KeyspaceId) -> Vec<String> {
    texts(&found(cluster, 1, Request::new(Operation::List(all(keyspace)))))
}

#[test]
fn only_a_value_that_the_validator_keeps_is_written() {
    for keyspace in [LWW, CARTS] {
        let mut cluster = cluster_with(&Limits::default());
        validate(&mut cluster, keyspace);
        assert_eq!(cluster.run(1, put(keyspace, "a", "bad")), refused(false));
        assert_eq!(cluster.run(2, Request { sloppy: true, ..put(keyspace, "a", "bad") }), refused(false));
        assert_eq!(cluster.run(3, Request { keeps_ttl: true, ..put(keyspace, "a", "bad") }), refused(false));
        for value in ["trap", "ok,replaced"] {
            let failed = cluster.run(1, put(keyspace, "a", value));
            assert!(matches!(failed, Err(OpError::Inspector { error: InspectError::Failed(_) })), "{failed:?}");
        }
        cluster.run(1, put(keyspace, "b", "ok")).unwrap();
        cluster.run(1, put(FIRST, "a", "bad")).expect("another keyspace has no validator");
        assert_eq!(stored(&mut cluster, keyspace), ["b=ok"]);
    }
}

#[test]
fn a_batch_keeps_its_order_and_loses_only_its_bad_items() {
    let mut cluster = cluster_with(&Limits::default());
    validate(&mut cluster, LWW);
    validate(&mut cluster, CARTS);
    let item = |(keyspace, sort_key, value): (_, _, Option<&'static str>)| Item {
        key: note(keyspace, sort_key),
        value: value.map(Into::into),
        context: None,
        expires_ms: None,
        condition: None,
    };
    let items = [
        (LWW, "a", Some("ok")),
        (LWW, "a", None),
        (CARTS, "b", Some("bad")),
        (LWW, "c", Some("trap")),
        (FIRST, "d", Some("bad")),
        (LWW, "e", Some("ok")),
    ];
    let reply = cluster.run(1, Request::new(Operation::Batch { items: items.map(item).into() }));
    let Ok(Answer::Batch { replies }) = reply else { panic!("{reply:?}") };
    assert_eq!(replies.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, true, false, false, true, true]);
    assert_eq!(replies[2], refused(false));
    assert_eq!((stored(&mut cluster, LWW), stored(&mut cluster, CARTS)), (vec!["e=ok".to_owned()], vec![]));
}

#[test]
fn a_retry_from_before_the_validator_is_not_denied() {
    let mut cluster = cluster_with(&Limits::default());
    let request = Request { request_id: Some(7), ..put(LWW, "a", "bad") };
    let first = cluster.run(1, request.clone());
    assert!(first.is_ok(), "{first:?}");
    validate(&mut cluster, LWW);
    assert_eq!(cluster.run(1, request.clone()), first);
    assert_eq!(cluster.run(2, Request { retried: true, ..request }), refused(true));
    let other_value = Request { request_id: Some(7), ..put(LWW, "a", "worse") };
    assert!(cluster.run(1, other_value).is_err());
}

#[test]
fn a_restore_is_not_validated() {
    let mut cluster = cluster_with(&Limits::default());
    validate(&mut cluster, LWW);
    cluster.run(1, Request { origin: Origin::Undo, ..put(LWW, "a", "bad") }).unwrap();
    assert_eq!(stored(&mut cluster, LWW), ["a=bad"]);
}

#[test]
fn an_inspector_that_is_not_ready_is_named() {
    let mut cluster = cluster_with(&Limits::default());
    cluster.run(1, put(LWW, "a", "early")).unwrap();
    validate(&mut cluster, LWW);
    let read = filtered(Operation::List(all(LWW)), "ok");
    for (request, name) in [(put(LWW, "b", "early"), "validator prefixes@1"), (read, "filter prefixes@1")] {
        let reply = cluster.run(1, request);
        let Err(OpError::Inspector { error: InspectError::NoSpace(text) }) = &reply else { panic!("{reply:?}") };
        assert!(text.contains(name), "{text}");
    }
}

#[test]
fn a_validator_that_outlasts_the_deadline_is_named() {
    let mut cluster = cluster_with(&Limits::default());
    validate(&mut cluster, LWW);
    let input = Input::Client { ticket: Ticket(1), request: put(LWW, "a", "ok") };
    let (node, _) = cluster.nodes.get_mut(&NodeId(1)).unwrap();
    // The validator's job is among the effects, and never runs.
    node.step(cluster.now, input, &FakeResolver::Work, &mut Vec::new());
    cluster.advance(Limits::default().deadline_default_ms + 100);
    let reply = cluster.replies.pop().unwrap().1;
    let Err(OpError::Inspector { error: InspectError::NoSpace(text) }) = &reply else { panic!("{reply:?}") };
    assert!(text.starts_with("the validator prefixes@1 was still busy"), "{text}");
}

#[test]
fn an_inspector_in_quarantine_fails_its_requests() {
    let mut cluster = cluster_with(&Limits::default());
    let quarantine = Quarantine { node: NodeId(1), reason: "it is wrong".into(), since: Epoch(1) };
    cluster.state.plugins.get_mut(&PREFIXES_PLUGIN).unwrap().quarantine = Some(quarantine);
    validate(&mut cluster, LWW);
    let stopped = Err(OpError::Inspector { error: InspectError::Quarantined("prefixes@1".into()) });
    assert_eq!(cluster.run(1, put(LWW, "a", "ok")), stopped);
    assert_eq!(cluster.run(1, filtered(Operation::List(all(LWW)), "ok")), stopped);
}

#[test]
fn a_filter_sees_the_latest_value_whichever_owner_is_stale() {
    for node in 1..=3 {
        let mut cluster = cluster_with(&Limits::default());
        for (sort_key, old, new) in [("left", "open", "closed"), ("joined", "closed", "open,cut")] {
            write(&cluster, &[1, 2, 3], &note(LWW, sort_key), (1, Some(old)));
            write(&cluster, &[2, 3], &note(LWW, sort_key), (2, Some(new)));
        }
        let request = filtered(Operation::List(all(LWW)), "open");
        assert_eq!(texts(&found(&mut cluster, node, request)), ["joined=open"]);
        let counted = cluster.run(node, filtered(Operation::List(Listing { show: Show::Count, ..all(LWW) }), "open"));
        assert!(matches!(counted, Ok(Answer::Listed { count: 1, .. })), "{counted:?}");
    }
}

#[test]
fn a_filter_sees_no_replaced_value_while_the_resolver_gives_no_verdict() {
    let mut cluster = cluster_with(&Limits::default());
    write(&cluster, &[1], &note(LWW, "order"), (1, Some("state open")));
    write(&cluster, &[2, 3], &note(LWW, "order"), (2, Some("state paid")));
    cluster.state.keyspaces.get_mut(&LWW).unwrap().quarantined = true;
    cluster.publish_state();
    let list = |argument| filtered(Operation::List(all(LWW)), argument);
    for argument in ["state open", "state", "other"] {
        assert!(matches!(cluster.run(1, list(argument)), Err(OpError::NoVerdict { is_quarantined: true, .. })));
    }
}

#[test]
fn a_key_that_the_filter_has_changed_has_no_context() {
    let mut cluster = cluster_with(&Limits::default());
    for (sort_key, values) in [("a", ["ok1", "ok2"]), ("b", ["ok1", "bad"]), ("c", ["ok,1", "ok2"]), ("d", ["x", "y"])]
    {
        for (node, value) in (1..).zip(values) {
            cluster.run(node, put(CARTS, sort_key, value)).unwrap();
        }
    }
    let found = found(&mut cluster, 1, filtered(Operation::List(all(CARTS)), "ok"));
    assert_eq!(texts(&found), ["a=ok1|ok2", "b=ok1", "c=ok|ok2"]);
    assert_eq!(found.iter().map(|listed| listed.context.is_some()).collect::<Vec<_>>(), [true, false, false]);
}

#[test]
fn a_filter_gets_the_value_of_a_data_type_whatever_the_client_shows() {
    let mut cluster = cluster_with(&Limits::default());
    // A tally begins with the node of its first operation.
    for (node, sort_key, operation) in [(1, "a", "x"), (2, "b", "x"), (3, "c", "x,y")] {
        let apply = Operation::Apply { key: note(TALLIES, sort_key), operation: operation.into() };
        cluster.run(node, Request::new(apply)).unwrap();
    }
    let list = |show, argument| filtered(Operation::List(Listing { show, ..all(TALLIES) }), argument);
    for show in [Show::Values, Show::Keys, Show::States] {
        let keys: Vec<_> = found(&mut cluster, 1, list(show, "2/")).into_iter().map(|one| one.key.sort_key).collect();
        assert_eq!(keys, ["b"], "{show:?}");
    }
    let replaced = cluster.run(1, list(Show::States, "3/"));
    assert!(matches!(replaced, Err(OpError::Inspector { error: InspectError::Refused(_) })), "{replaced:?}");
}

#[test]
fn a_wrong_argument_fails_even_without_keys() {
    let mut cluster = cluster_with(&Limits::default());
    let error = InspectError::Refused("the argument is no prefix".into());
    assert_eq!(cluster.run(1, filtered(Operation::List(all(LWW)), "?")), Err(OpError::Inspector { error }));
}

#[test]
fn a_page_ends_when_it_has_read_its_bytes_although_nothing_matched() {
    let mut cluster = cluster_with(&Limits { page_bytes_max: 400, ..Limits::default() });
    (1..=40).for_each(|at| write(&cluster, &[1, 2, 3], &note(LWW, &format!("{at:02}")), (at, Some("bad"))));
    let reply = cluster.run(1, filtered(Operation::List(all(LWW)), "ok"));
    assert!(matches!(reply, Ok(Answer::Listed { count: 0, rest: Some(_), read_bytes: ..1_000, .. })), "{reply:?}");
}

#[test]
fn a_watch_tells_when_a_key_leaves_its_filter() {
    let mut cluster = cluster_with(&Limits::default());
    let mut cursor = Cursor::new(true);
    let mut changes = |cluster: &mut TestCluster| {
        let poll = Poll { span: all(LWW).span, show: Show::Values, cursor: cursor.clone(), waits: false };
        let reply = cluster.run(1, filtered(Operation::Watch(Box::new(poll)), "open"));
        let Ok(Answer::Polled(polled)) = reply else { panic!("{reply:?}") };
        cursor = polled.cursor;
        texts(&polled.changes)
    };
    for (sort_key, value) in [("a", "open"), ("b", "closed"), ("c", "open")] {
        cluster.run(2, put(LWW, sort_key, value)).unwrap();
    }
    assert_eq!(changes(&mut cluster), ["a=open", "c=open"]);
    cluster.run(2, put(LWW, "a", "closed")).unwrap();
    cluster.run(2, put(LWW, "b", "open")).unwrap();
    cluster.run(2, Request::new(Operation::Delete { key: note(LWW, "c") })).unwrap();
    assert_eq!(changes(&mut cluster), ["a out", "b=open", "c="]);
}
