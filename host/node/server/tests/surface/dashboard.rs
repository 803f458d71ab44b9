//! Tests the HTTP routes that the dashboard uses. `tests/cluster` tests the dashboard in a browser.

use super::access::Guarded;
use super::fake::FakeNode;
use super::http::{ask, ask_with};
use mks_logic::model::id::{Dot, Incarnation, Key, KeyspaceId, NodeId};
use mks_logic::port::Columns;
use mks_logic::protocol::operation::Operation;
use mks_logic::replica::shadow::{Sample, SampleVersion};
use mks_runtime::observe::traffic::Conflicts;
use mks_runtime::service::history::Reading;
use mks_runtime::service::view::NodeView;
use serde_json::{Value, json};

#[tokio::test]
async fn every_file_of_the_dashboard_is_served_under_a_strict_policy() {
    let node = FakeNode::start().await;
    assert_eq!(ask(&node, "GET", "/ui").await.headers["location"], "ui/");
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../http/ui")).unwrap().flatten() {
        let name = file.file_name().into_string().unwrap();
        let page = ask(&node, "GET", &format!("/ui/{name}")).await;
        if ["types.d.ts", "tsconfig.json"].contains(&&*name) {
            assert_eq!(page.status, 404);
            continue;
        }
        assert_eq!(page.body, std::fs::read(file.path()).unwrap(), "{name}");
        assert!(page.headers["content-security-policy"].starts_with("default-src 'none'; script-src 'self';"));
    }
}

#[tokio::test]
async fn the_owners_of_a_binary_key_can_be_found() {
    let node = FakeNode::start().await;
    let place = ask(&node, "GET", "/v1/admin/ring?keyspace=single&key=%ff%00").await.json();
    assert_eq!(place["ranges"][0]["owners"].as_array().unwrap().len(), 1, "{place}");
    let unknown = ask(&node, "GET", "/v1/admin/ring?keyspace=none&key=k").await;
    assert_eq!(unknown.error(), (404, "UNKNOWN_KEYSPACE".into()));
}

#[tokio::test]
async fn a_cross_site_login_is_refused_and_errors_never_quote_the_password() {
    let node = Guarded::start().await.node;
    let foreign = ask_with(&node, "POST", "/v1/login", "origin: http://other\r\n", b"{}").await;
    assert_eq!(foreign.error(), (403, "CROSS_SITE".into()));
    let malformed = ask_with(&node, "POST", "/v1/login", "", br#"{"user": "ann", "password": 271828}"#).await;
    assert!(malformed.status == 400 && !malformed.text().contains("271828"), "{}", malformed.text());
    let script = ask_with(&node, "GET", "/v1/admin/status", "x-requested-with: dashboard\r\n", b"").await;
    assert_eq!((script.status, &*script.headers["www-authenticate"]), (401, "Bearer"));
}

/// Records a conflict of the key "k", whose two siblings a read then merges into "ab".
fn record_merged(conflicts: &Conflicts) {
    let key = Key { keyspace: KeyspaceId(2), partition_key: "k".into(), sort_key: "".into() };
    let (mut columns, mut versions) = (Columns::default(), Vec::new());
    for n in 1..=2 {
        let dot = Dot { node: NodeId(n), incarnation: Incarnation(1), counter: 1 };
        columns.row(dot, n, 1, false, n);
        versions.push(SampleVersion {
            dot,
            written: n,
            size: 1,
            tombstone: false,
            digest: n,
            active: true,
            shadow: false,
        });
    }
    columns.close();
    conflicts.record(Sample { key: key.clone(), versions, versions_all: 2, active: None, shadow: None, at_ms: 0 });
    conflicts.note_merge(&key, &columns, &"ab".into());
}

#[tokio::test]
async fn a_conflict_is_shown_only_to_users_who_may_read_its_keyspace() {
    let guarded = Guarded::start().await;
    record_merged(&guarded.node.handle.metrics.traffic.conflicts);
    let seen_by = async |user, grants| {
        let header = format!("authorization: Bearer {}\r\n", guarded.user(user, grants).await);
        ask_with(&guarded.node, "GET", "/v1/admin/conflicts", &header, b"").await.json()["conflicts"].clone()
    };
    assert_eq!(seen_by("observer", "observe read:default").await, json!([]));
    let conflict = &seen_by("reader", "observe read:single").await[0];
    assert_eq!((&conflict["partition_key"], &conflict["value"]["head"]), (&json!("aw=="), &json!("YWI=")));
}

#[tokio::test]
async fn a_busy_key_is_shown_only_to_users_who_may_read_its_keyspace() {
    let guarded = Guarded::start().await;
    let (handle, keyspace) = (&guarded.node.handle, KeyspaceId(2));
    let key = Key { keyspace, partition_key: "k".into(), sort_key: "".into() };
    let seen_by = async |user, grants| {
        let header = format!("authorization: Bearer {}\r\n", guarded.user(user, grants).await);
        // A busy machine may take so long that the node's own reading counts as missing.
        for _ in 0..20 {
            handle.metrics.traffic.request(&Operation::Get { key: key.clone() });
            let (traffic, keyspaces) = (handle.metrics.traffic.take(), [keyspace].into());
            handle.history.record(handle.node, Reading { traffic, keyspaces, ..Reading::default() }, &[]);
            let answer = ask_with(&guarded.node, "GET", "/v1/admin/traffic", &header, b"").await.json();
            if answer["missing"] == json!(["2", "3"]) {
                return answer["keyspaces"].as_array().unwrap().iter().find(|one| one["name"] == "single").cloned();
            }
        }
        panic!("the node never includes its own traffic");
    };
    assert_eq!(seen_by("stranger", "read:default write:single").await, None);
    let observed = seen_by("observer", "observe").await.unwrap();
    assert_eq!((&observed["keys_hidden"], &observed["busiest"]), (&json!(true), &json!([])));
    assert!(observed["reads_per_second"].as_f64().unwrap() > 0.0);
    assert_eq!(seen_by("reader", "read:single").await.unwrap()["busiest"][0]["partition_key"], "aw==");
}

#[tokio::test]
async fn the_identity_says_what_a_user_may_see() {
    let guarded = Guarded::start().await;
    let header = format!("authorization: Bearer {}\r\n", guarded.user("bob", "read:single write:default").await);
    let identity = ask_with(&guarded.node, "GET", "/v1/admin/identity", &header, b"").await.json();
    let fields: Value = ["user", "observes", "readable"].map(|name| identity[name].clone()).into_iter().collect();
    assert_eq!(fields, json!(["bob", false, ["single"]]));
}

#[tokio::test]
async fn the_history_says_why_a_member_is_missing_and_refuses_a_wrong_step() {
    let node = FakeNode::start().await;
    let history = ask(&node, "GET", "/v1/admin/history").await.json();
    assert_eq!(history["nodes"][2]["missing"], "it is down");
    assert_eq!(history["step_ms"], 10_000);
    for query in ["step_ms=1500", "step_ms=601000", "since_ms=-1", "step=1000"] {
        assert_eq!(ask(&node, "GET", &format!("/v1/admin/history?{query}")).await.status, 400, "{query}");
    }
}

#[tokio::test]
async fn two_dead_nodes_get_different_ids_for_their_replacements() {
    let node = FakeNode::start().await;
    let mut view = NodeView::clone(&node.handle.view.load());
    view.peers.iter_mut().for_each(|peer| peer.alive = false);
    node.handle.view.store(view.into());
    let page = ask(&node, "GET", "/v1/admin/diagnosis").await;
    for command in ["mks node replace 2 --by 4", "mks node replace 3 --by 5"] {
        assert!(page.text().contains(command), "{}", page.text());
    }
}

#[tokio::test]
async fn a_waiting_node_is_advised_as_the_replacement() {
    let node = FakeNode::start().await;
    node.log.edit(|state| state.members.values_mut().last().unwrap().state = mks_logic::cluster::MemberState::Joining);
    let mut view = NodeView::clone(&node.handle.view.load());
    view.peers.iter_mut().for_each(|peer| peer.alive = peer.node.0 == 3);
    node.handle.view.store(view.into());
    let page = ask(&node, "GET", "/v1/admin/diagnosis").await;
    assert!(page.text().contains("mks node replace 2 --by 3"), "{}", page.text());
}
