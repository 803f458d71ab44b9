//! Tests linearizable keyspaces and conditional writes over gRPC.

use super::access::{Guarded, reason, with_token};
use super::fake::{FakeNode, until};
use super::registers::{FIRST, LOCKS, NAMES, STOCK, add_keyspaces};
use super::session::Client;
use bytes::Bytes;
use mks_epoch_log::EpochLog as _;
use mks_logic::cluster::SERVING_LEVEL;
use mks_proto::detail_of;
use mks_proto::v1::change_access_request::Change;
use mks_proto::v1::condition::When::{self, Absent, Present, Revision};
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::{
    AlterKeyspaceRequest, ApplyRequest, BatchIfItem, BatchIfRequest, BatchItem, BatchResponse, Condition,
    CreateKeyspaceRequest, DeleteIfRequest, DeleteRangeRequest, DeleteRequest, Durability, ErrorDetail, GetRequest,
    Key, KeyspaceDefinition, ListKeyspacesRequest, PutIfRequest, PutRequest, PutStateRequest, RangeRequest,
    UserSettings, WriteOptions, batch_result, session_result,
};
use mks_runtime::net::BufferBudget;
use mks_runtime::observe::metrics::Surface;
use tonic::{Code, Status};

pub(crate) async fn start() -> FakeNode {
    let node = FakeNode::start().await;
    add_keyspaces(&node);
    node
}

fn key(keyspace: &str, name: &str) -> Key {
    Key { keyspace: keyspace.into(), partition_key: name.to_owned().into(), ..Key::default() }
}

fn put_if(key: Key, value: impl Into<Bytes>, when: When) -> PutIfRequest {
    let put = Some(PutRequest { key: Some(key), value: value.into(), options: None });
    PutIfRequest { put, condition: Some(Condition { when: Some(when) }) }
}

fn delete_if(key: Key, when: When) -> DeleteIfRequest {
    let delete = Some(DeleteRequest { key: Some(key), options: None });
    DeleteIfRequest { delete, condition: Some(Condition { when: Some(when) }) }
}

/// Builds a batch that puts an empty value to each key, under the key's condition.
fn batch_if(items: impl IntoIterator<Item = (Key, Option<When>)>) -> BatchIfRequest {
    let item = |(key, when): (Key, Option<When>)| BatchIfItem {
        item: Some(BatchItem { key: Some(key), value: Some(Bytes::new()), ..BatchItem::default() }),
        condition: when.map(|when| Condition { when: Some(when) }),
    };
    BatchIfRequest { items: items.into_iter().map(item).collect(), options: None }
}

/// Describes the state of the key in a failed condition: its size, and its revision counted from [`FIRST`].
fn current(detail: &ErrorDetail) -> String {
    assert_eq!((detail.code, &*detail.reason), (Code::FailedPrecondition as u32, "CONDITION_FAILED"), "{detail:?}");
    match &detail.current {
        None => "absent".into(),
        Some(current) if detail.value_omitted && current.value.is_empty() => {
            format!("omitted at {}", current.revision - FIRST)
        }
        Some(current) => format!("{} bytes at {}", current.value.len(), current.revision - FIRST),
    }
}

fn refused<T: std::fmt::Debug>(result: Result<T, Status>) -> String {
    current(&detail_of(&result.unwrap_err()).unwrap())
}

fn outcomes(batch: BatchResponse) -> Vec<String> {
    let describe = |result| match result {
        batch_result::Result::Written(written) => format!("written at {}", written.revision - FIRST),
        batch_result::Result::Error(detail) => current(&detail),
    };
    batch.results.into_iter().map(|result| describe(result.result.unwrap())).collect()
}

async fn run(session: &mut Client, operation: Operation) -> String {
    match session.result_of(operation).await.result.unwrap() {
        session_result::Result::Written(written) => format!("written at {}", written.revision - FIRST),
        session_result::Result::Batch(batch) => outcomes(batch).join(", "),
        session_result::Result::Error(detail) => current(&detail),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_condition_decides_a_write_and_a_failure_has_the_current_version() {
    let node = start().await;
    let (mut kv, lock) = (node.kv().await, || key(LOCKS, "k"));
    assert_eq!(refused(kv.put_if(put_if(lock(), "one", Present(true))).await), "absent");
    assert_eq!(kv.put_if(put_if(lock(), "one", Absent(true))).await.unwrap().into_inner().revision, FIRST);
    assert_eq!(refused(kv.put_if(put_if(lock(), "other", Absent(true))).await), "3 bytes at 0");
    assert_eq!(kv.put_if(put_if(lock(), "", Revision(FIRST))).await.unwrap().into_inner().revision, FIRST + 1);
    assert_eq!(refused(kv.delete_if(delete_if(lock(), Revision(FIRST))).await), "0 bytes at 1");
    assert_eq!(kv.delete_if(delete_if(lock(), Revision(FIRST + 1))).await.unwrap().into_inner().revision, FIRST + 2);
    let batch = batch_if([(lock(), Some(Present(true))), (lock(), None), (lock(), Some(Absent(true)))]);
    assert_eq!(outcomes(kv.batch_if(batch).await.unwrap().into_inner()), ["absent", "written at 3", "0 bytes at 3"]);
    let mut session = Client::with_token(&node, "").await;
    assert_eq!(run(&mut session, Operation::PutIf(put_if(lock(), "two", Present(true)))).await, "written at 4");
    assert_eq!(run(&mut session, Operation::DeleteIf(delete_if(lock(), Revision(FIRST)))).await, "3 bytes at 4");
    let batch = Operation::BatchIf(batch_if([(lock(), Some(Revision(FIRST + 4))), (lock(), Some(Revision(1)))]));
    assert_eq!(run(&mut session, batch).await, "written at 5, 0 bytes at 5");
    assert_eq!(node.handle.metrics.malformed_count(Surface::Grpc), 0, "a failed condition is a normal result");
}

#[tokio::test]
async fn reads_and_other_writes_have_revisions_and_session_tokens() {
    let node = start().await;
    let (mut kv, lock) = (node.kv().await, Some(key(LOCKS, "k")));
    let options = Some(WriteOptions { session: mks_proto::NEW_SESSION.into(), ..WriteOptions::default() });
    let written = kv.put(PutRequest { key: lock.clone(), value: "v".into(), options }).await.unwrap().into_inner();
    assert!(written.revision == FIRST && !written.session.is_empty() && written.context.is_empty(), "{written:?}");
    let found = kv.get(GetRequest { key: lock.clone(), options: None }).await.unwrap().into_inner();
    assert_eq!(found.version.as_ref().unwrap().revision, FIRST);
    let page = kv.range(RangeRequest { key: lock.clone(), ..RangeRequest::default() }).await.unwrap().into_inner();
    assert_eq!(page.items[0].record.as_ref(), Some(&found));
    let deleted = kv.delete_range(DeleteRangeRequest { key: lock, all: true, ..DeleteRangeRequest::default() }).await;
    assert_eq!(deleted.unwrap().into_inner().count, 1);
    let applied = kv.apply(ApplyRequest { key: Some(key(STOCK, "k")), ..ApplyRequest::default() }).await;
    assert_eq!(applied.unwrap().into_inner().revision, FIRST + 2);
    let plain = kv.put(PutRequest { key: Some(key("default", "k")), ..PutRequest::default() }).await;
    assert_eq!(plain.unwrap().into_inner().revision, 0);
}

#[tokio::test]
async fn a_wrong_condition_is_refused_with_its_cause_and_nothing_starts() {
    let node = start().await;
    let (mut kv, lock) = (node.kv().await, || key(LOCKS, "k"));
    let valid = || put_if(lock(), "v", Absent(true));
    for (request, cause) in [
        (put_if(key("default", "k"), "v", Absent(true)), "mks keyspace create NAME --linearizable"),
        (put_if(lock(), "v", Absent(false)), "set `present` to true"),
        (put_if(lock(), "v", Present(false)), "set `absent` to true"),
        (put_if(lock(), "v", Revision(0)), "use the condition `absent`"),
        (PutIfRequest { condition: None, ..valid() }, "the condition is missing"),
        (PutIfRequest { condition: Some(Condition::default()), ..valid() }, "the condition is missing"),
        (PutIfRequest { put: None, ..valid() }, "`put` is missing"),
    ] {
        let status = kv.put_if(request).await.unwrap_err();
        assert!(reason(&status) == "INVALID" && status.message().contains(cause), "{status}");
    }
    let bare = DeleteIfRequest { condition: None, ..delete_if(lock(), Present(true)) };
    assert_eq!(reason(&kv.delete_if(bare).await.unwrap_err()), "INVALID");
    let mixed = batch_if([(lock(), None), (key("carts", "k"), Some(Absent(true)))]);
    let status = kv.batch_if(mixed).await.unwrap_err();
    assert!(status.message().starts_with("item 1 of the batch: keyspace \"carts\" is not linearizable"), "{status}");
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn a_current_value_that_does_not_fit_is_marked_as_omitted() {
    let node = start().await;
    let (mut kv, mut session) = (node.kv().await, Client::with_token(&node, "").await);
    for (name, bytes) in [("small", 2_048), ("medium", 4_000), ("large", 400_000)] {
        kv.put_if(put_if(key(LOCKS, name), vec![7; bytes], Absent(true))).await.unwrap();
    }
    for (name, expected) in [("small", "2048 bytes at 0"), ("medium", "omitted at 1"), ("large", "omitted at 2")] {
        assert_eq!(refused(kv.put_if(put_if(key(LOCKS, name), "", Absent(true))).await), expected);
    }
    let single = Operation::PutIf(put_if(key(LOCKS, "large"), "", Absent(true)));
    assert_eq!(run(&mut session, single).await, "400000 bytes at 2");
    let names = std::iter::repeat_n("large", 999).chain(["small"]);
    let batch = batch_if(names.map(|name| (key(LOCKS, name), Some(Absent(true)))));
    let expected = [vec!["400000 bytes at 2"; 2], vec!["omitted at 2"; 997], vec!["2048 bytes at 0"]].concat();
    assert_eq!(outcomes(kv.batch_if(batch.clone()).await.unwrap().into_inner()), expected);
    assert_eq!(run(&mut session, Operation::BatchIf(batch)).await, expected.join(", "));
    kv.put_state(PutStateRequest { key: Some(key(STOCK, "k")), state: "raw".into(), options: None }).await.unwrap();
    assert_eq!(refused(kv.delete_if(delete_if(key(STOCK, "k"), Revision(1))).await), "omitted at 3");
}

#[tokio::test]
async fn a_node_that_is_short_of_memory_still_reports_the_outcome_of_each_write() {
    let node = FakeNode::start_with(|handle| handle.buffer_budget = BufferBudget::new(1 << 20)).await;
    add_keyspaces(&node);
    // The value bypasses the server, whose memory budget is too small to receive it.
    let key_of_value = mks_logic::model::id::Key {
        keyspace: node.handle.state.load().keyspace(LOCKS).unwrap().0,
        partition_key: "k".into(),
        sort_key: Bytes::new(),
    };
    let put = mks_logic::protocol::operation::Operation::Put { key: key_of_value, value: vec![7; 2 << 20].into() };
    node.handle.call(mks_logic::protocol::request::Request::new(put)).await.unwrap();
    let mut session = Client::with_token(&node, "").await;
    assert_eq!(run(&mut session, Operation::PutIf(put_if(key(LOCKS, "k"), "", Absent(true)))).await, "omitted at 0");
}

#[tokio::test]
async fn a_user_who_may_only_write_gets_the_revision_but_not_the_value() {
    let guarded = Guarded::start().await;
    add_keyspaces(&guarded.node);
    let token = guarded.user("ada", &format!("write:* read:{NAMES}")).await;
    let (mut kv, mut session) = (guarded.node.kv().await, Client::with_token(&guarded.node, &token).await);
    for (keyspace, expected) in [(LOCKS, "omitted at 0"), (NAMES, "6 bytes at 1")] {
        let create = || put_if(key(keyspace, "k"), "secret", Absent(true));
        kv.put_if(with_token(&token, create())).await.unwrap();
        assert_eq!(refused(kv.put_if(with_token(&token, create())).await), expected);
        assert_eq!(run(&mut session, Operation::PutIf(create())).await, expected);
        let delete = with_token(&token, delete_if(key(keyspace, "k"), Revision(1)));
        assert_eq!(refused(kv.delete_if(delete).await), expected);
    }
    let batch = batch_if([LOCKS, NAMES].map(|keyspace| (key(keyspace, "k"), Some(Absent(true)))));
    let unary = kv.batch_if(with_token(&token, batch.clone())).await.unwrap().into_inner();
    assert_eq!(outcomes(unary), ["omitted at 0", "6 bytes at 1"]);
    assert_eq!(run(&mut session, Operation::BatchIf(batch)).await, "omitted at 0, 6 bytes at 1");
    let events = |event: &str| guarded.audit_log().matches(&format!("\"event\":\"{event}\"")).count();
    until("each write to the audited keyspace is in the log", || events("data") == 6).await;
    assert_eq!(events("refused"), 0, "neither a failed condition nor an omitted value is a refusal");
}

#[tokio::test]
async fn a_returned_current_value_counts_towards_the_rate_limit() {
    let guarded = Guarded::start().await;
    add_keyspaces(&guarded.node);
    let write = |value: Vec<u8>| Operation::PutIf(put_if(key(NAMES, "k"), value, Absent(true)));
    let mut admin = Client::with_token(&guarded.node, &guarded.user("admin", "").await).await;
    assert_eq!(admin.ask(write(vec![7; 500_000])).await, "written");
    for (name, grants, second) in
        [("reads", "read:* write:*", "RATE_LIMITED"), ("blind", "write:*", "CONDITION_FAILED")]
    {
        let token = guarded.user(name, grants).await;
        let limited = UserSettings { name: name.into(), bytes_per_second: Some(100), ..UserSettings::default() };
        guarded.change(Change::AlterUser(limited)).await;
        let mut session = Client::with_token(&guarded.node, &token).await;
        assert_eq!(session.ask(write(Vec::new())).await, "CONDITION_FAILED");
        assert_eq!(session.ask(write(Vec::new())).await, second, "{name}");
    }
}

fn linearizable(name: &str) -> KeyspaceDefinition {
    KeyspaceDefinition { name: name.into(), linearizable: Some(true), ..KeyspaceDefinition::default() }
}

async fn create(node: &FakeNode, keyspace: KeyspaceDefinition) -> Result<KeyspaceDefinition, Status> {
    let request = CreateKeyspaceRequest { keyspace: Some(keyspace), if_not_exists: false };
    let created = node.admin().await.create_keyspace(request).await?;
    Ok(created.into_inner().keyspace.unwrap())
}

async fn alter(node: &FakeNode, keyspace: KeyspaceDefinition) -> Result<KeyspaceDefinition, Status> {
    let request = AlterKeyspaceRequest { keyspace: Some(keyspace), ..Default::default() };
    Ok(node.admin().await.alter_keyspace(request).await?.into_inner().keyspace.unwrap())
}

#[tokio::test]
async fn a_linearizable_keyspace_has_majorities_and_keeps_its_kind() {
    let node = start().await;
    let plain = create(&node, KeyspaceDefinition { ttl_ms: Some(9), ..linearizable("a") }).await.unwrap();
    assert_eq!((plain.n, plain.r, plain.w, plain.durability()), (Some(3), Some(2), Some(2), Durability::Sync));
    let typed = KeyspaceDefinition { data_type: Some("pn-counter".into()), ttl_ms: Some(9), ..linearizable("b") };
    create(&node, typed).await.unwrap();
    for name in ["a", "b"] {
        let change = KeyspaceDefinition { ttl_ms: Some(5), linearizable: None, ..linearizable(name) };
        let altered = alter(&node, change).await.unwrap();
        assert_eq!((altered.linearizable, altered.causal, altered.ttl_ms), (Some(true), Some(false), Some(5)));
        assert_eq!(alter(&node, altered.clone()).await.unwrap(), altered, "a definition can be sent back");
    }
    let listed = node.admin().await.list_keyspaces(ListKeyspacesRequest {}).await.unwrap().into_inner().keyspaces;
    let kinds: Vec<_> = listed.iter().map(|one| one.keyspace.as_ref().unwrap().linearizable.unwrap()).collect();
    assert_eq!((kinds.len(), kinds.iter().filter(|kind| **kind).count()), (8, 5));
    for (change, cause) in [
        (
            KeyspaceDefinition { linearizable: Some(false), ..linearizable("a") },
            "is linearizable, and that can't change",
        ),
        (linearizable("default"), "is plain, and that can't change"),
        (KeyspaceDefinition { w: Some(3), ..linearizable("a") }, "a majority"),
        (KeyspaceDefinition { causal: Some(true), ..linearizable("b") }, "can't be causal"),
    ] {
        let status = alter(&node, change).await.unwrap_err();
        assert!(reason(&status) == "INVALID" && status.message().contains(cause), "{status}");
    }
}

#[tokio::test]
async fn settings_that_contradict_a_linearizable_keyspace_are_refused() {
    let node = start().await;
    let resolved = |name: &str| KeyspaceDefinition { resolver: Some(name.into()), ..linearizable("x") };
    for (definition, cause) in [
        (KeyspaceDefinition { r: Some(1), ..linearizable("x") }, "leave r and w out"),
        (KeyspaceDefinition { durability: Durability::Os.into(), ..linearizable("x") }, "leave the durability out"),
        (KeyspaceDefinition { causal: Some(true), ..linearizable("x") }, "leave `causal` out"),
        (resolved("keep-siblings"), "leave the resolver out"),
        (resolved("cart-merge"), "leave the resolver out"),
        (KeyspaceDefinition { ttl_ms: Some(9), ..resolved("first-write-wins") }, "leave the resolver out"),
    ] {
        let status = create(&node, definition).await.unwrap_err();
        assert!(reason(&status) == "INVALID" && status.message().contains(cause), "{status}");
    }
}

#[tokio::test]
async fn no_keyspace_changes_while_the_cluster_waits_for_its_upgrade() {
    let node = FakeNode::start().await;
    node.log.edit(|state| state.level = SERVING_LEVEL - 1);
    // Without a leader, every proposal fails with NO_LEADER. So another error shows that nothing was proposed.
    *node.log.leader.lock().unwrap() = None;
    assert_eq!(reason(&create(&node, linearizable("x")).await.unwrap_err()), "NOT_UPGRADED");
    assert_eq!(reason(&alter(&node, linearizable("default")).await.unwrap_err()), "NOT_UPGRADED");
    assert!(node.log.watch().borrow().keyspace("x").is_none());
}
