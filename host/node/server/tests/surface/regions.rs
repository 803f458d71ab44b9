//! Regions in the APIs and on the command line. The fake node is n1, in the region `eu`.

use super::fake::{FakeNode, SINGLE, key};
use super::http::ask;
use super::warnings::{edit_view, mks};
use mks_logic::cluster::{ChangeRequest, Entry, LEVEL, Member, MemberState, RegionChange, State};
use mks_logic::model::id::{Incarnation, KeyspaceId, NodeId, RegionId};
use mks_logic::model::time::Hlc;
use mks_logic::protocol::reach::Reach;
use mks_proto::v1::change_region_request::Change;
use mks_proto::v1::{
    AlterKeyspaceRequest, ChangeRegionRequest, CreateKeyspaceRequest, GetManyRequest, GetRequest, KeyspaceDefinition,
    ListRegionsRequest, MovesRequest, PutRequest, ReadOptions, RemoveRegion, RingRequest, WriteOptions,
};
use mks_runtime::service::status::{gc_waits, warnings};
use mks_runtime::service::view::PeerView;
use mks_tests_cluster::metric;
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use tonic::Code;

const DEFAULT: KeyspaceId = KeyspaceId(1);
const US: RegionId = RegionId(2);

pub(super) fn join(state: &mut State, node: u64) {
    let member = Member { state: MemberState::Joining, ..state.members[&NodeId(3)].clone() };
    state.members.insert(NodeId(node), member);
}

/// Gives the cluster the ring that is due, as if all partitions had moved.
fn finish_moves(state: &mut State) {
    if let Some(entry) = state.due() {
        state.apply(&entry).unwrap();
    }
    if let Some(change) = state.change.take() {
        state.ring = Some(change.next);
    }
}

/// The regions `eu` (n1 to n3) and `us` (n4 to n6). Only the keyspace `default` is in both.
pub(super) async fn two_regions() -> FakeNode {
    let node = FakeNode::start().await;
    node.log.edit(|state| {
        state.level = LEVEL;
        (4..=6).for_each(|node| join(state, node));
        for (name, nodes) in [("eu", 1..=3), ("us", 4..=6)] {
            let nodes = nodes.map(NodeId).collect();
            let change = RegionChange::Add { name: name.into(), nodes, is_witness: false, copies: None };
            state.apply(&Entry::Region { change, seen: None }).unwrap();
            finish_moves(state);
        }
        state.keyspaces.get_mut(&DEFAULT).unwrap().n = 6;
    });
    let peer = |node| PeerView { node: NodeId(node), alive: true, linked: true, ..PeerView::default() };
    edit_view(&node, |view| view.peers = (2..=6).map(peer).collect());
    node
}

pub(super) fn cut_off(node: &FakeNode, nodes: RangeInclusive<u64>) {
    edit_view(node, |view| {
        for peer in view.peers.iter_mut().filter(|peer| nodes.contains(&peer.node.0)) {
            (peer.alive, peer.linked) = (false, false);
        }
    });
}

fn warning(node: &FakeNode, code: &str) -> Option<String> {
    warnings(&node.handle).into_iter().find(|warning| warning.code == code).map(|warning| warning.text)
}

fn get(region: &str, r: Option<u32>) -> GetRequest {
    GetRequest { key: key("k"), options: Some(ReadOptions { region: region.into(), r, ..ReadOptions::default() }) }
}

fn last_reach(node: &FakeNode) -> Reach {
    node.seen().last().unwrap().reach
}

async fn json_of(node: &FakeNode, arguments: &'static [&'static str]) -> Value {
    let output = mks(node, arguments).await;
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{arguments:?} ended with {}", output.status))
}

#[tokio::test]
async fn a_request_names_a_region_or_all_of_them() {
    let node = two_regions().await;
    let mut kv = node.kv().await;
    for (name, reach) in [("", Reach::Own), ("us", Reach::Named(US)), ("all", Reach::All)] {
        assert_eq!(kv.get(get(name, None)).await.unwrap_err().code(), Code::NotFound);
        assert_eq!(last_reach(&node), reach);
    }
    let unknown = kv.get(get("ap", None)).await.unwrap_err();
    assert!(unknown.code() == Code::InvalidArgument && unknown.message().contains("use eu, us or all"), "{unknown}");
    let too_many = kv.get(get("", Some(4))).await.unwrap_err();
    assert!(too_many.message().contains("3 owners for each key in a region"), "{too_many}");
    for (method, path) in [("PUT", "keys/k?"), ("GET", "keys/k?"), ("GET", "range/k?"), ("DELETE", "range/k?all=true&")]
    {
        let (before, path) = (node.seen().len(), format!("/v1/keyspaces/default/{path}region=us"));
        ask(&node, method, &path).await;
        let seen = node.seen().split_off(before);
        assert!(!seen.is_empty() && seen.iter().all(|request| request.reach == Reach::Named(US)), "{method} {path}");
    }
    assert_eq!(ask(&node, "GET", "/v1/keyspaces/default/keys/k?region=").await.status, 400);
    assert_eq!(mks(&node, &["put", "k", "v", "--region", "all"]).await.status, 0);
    assert_eq!(last_reach(&node), Reach::All);
}

#[tokio::test]
async fn a_cluster_without_regions_accepts_all_and_shows_no_regions() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    assert_eq!(kv.get(get("all", None)).await.unwrap_err().code(), Code::NotFound);
    assert_eq!(last_reach(&node), Reach::Own);
    assert!(kv.get(get("eu", None)).await.unwrap_err().message().contains("this cluster has no regions"));
    for command in [&["node", "list"][..], &["--json", "status"], &["--json", "keyspace", "list"], &["--json", "ring"]]
    {
        assert!(!mks(&node, command).await.text().contains("region"), "{command:?}");
    }
    assert!(!ask(&node, "GET", "/metrics").await.text().contains("mks_region"));
    assert_eq!(json_of(&node, &["--json", "region", "list"]).await["regions"], json!([]));
}

#[tokio::test]
async fn a_session_token_remembers_its_home_region() {
    let node = two_regions().await;
    let (mut kv, state) = (node.kv().await, node.handle.state.load_full());
    let asks_all_regions_from_us = |token: &[u8]| {
        let session = node.handle.tokens.verify_session(state.cluster, token).unwrap();
        session.read_quorum(&state, (DEFAULT, state.partitions().next().unwrap()), None, None, US).needs_all_regions
    };
    for (region, expected) in [("", true), ("us", false)] {
        let (region, session) = (region.to_owned(), bytes::Bytes::from_static(mks_proto::NEW_SESSION));
        let options = WriteOptions { region: region.clone(), session: session.clone(), ..WriteOptions::default() };
        let written = kv.put(PutRequest { key: key("k"), value: "v".into(), options: Some(options) }).await.unwrap();
        assert_eq!(asks_all_regions_from_us(&written.get_ref().session), expected);
        let options = Some(ReadOptions { region, session, ..ReadOptions::default() });
        let found = kv.get_many(GetManyRequest { keys: Vec::from_iter(key("k")), options }).await.unwrap();
        assert_eq!(asks_all_regions_from_us(&found.get_ref().session), expected);
    }
}

#[tokio::test]
async fn the_quorums_of_a_regional_keyspace_count_one_region() {
    let node = two_regions().await;
    let mut admin = node.admin().await;
    let named = |name: &str| KeyspaceDefinition { name: name.into(), ..KeyspaceDefinition::default() };
    let in_two = |name: &str| KeyspaceDefinition { regions: Some(2), ..named(name) };
    let create = |keyspace| CreateKeyspaceRequest { keyspace: Some(keyspace), if_not_exists: false };
    for (definition, expected) in [
        (KeyspaceDefinition { r: Some(1), w: Some(3), ..named("near") }, [1, 3, 1, 3]),
        (in_two("both"), [2, 6, 2, 2]),
        (KeyspaceDefinition { linearizable: Some(true), ..in_two("strict") }, [2, 6, 4, 4]),
    ] {
        let made = admin.create_keyspace(create(definition)).await.unwrap().into_inner().keyspace.unwrap();
        assert_eq!([made.regions(), made.n(), made.r(), made.w()], expected, "{}", made.name);
    }
    for (name, expected) in [("near", [6, 1, 3]), (SINGLE, [6, 2, 2])] {
        let request = AlterKeyspaceRequest { keyspace: Some(in_two(name)), ..Default::default() };
        let next = admin.alter_keyspace(request).await.unwrap().into_inner().next.unwrap();
        assert_eq!([next.n, next.r, next.w], expected, "{name}");
    }
    for (wrong, part) in [
        (KeyspaceDefinition { regions: Some(3), ..named("x") }, "ask for 1 to 2"),
        (KeyspaceDefinition { n: Some(3), ..in_two("x") }, "contradicts"),
        (KeyspaceDefinition { w: Some(4), ..in_two("x") }, "count the owners of one region"),
    ] {
        let status = admin.create_keyspace(create(wrong)).await.unwrap_err();
        assert!(status.message().contains(part), "{status}");
    }
    let made = json_of(&node, &["--json", "keyspace", "create", "typed", "--regions", "2"]).await;
    assert_eq!((&made["n"], &made["regions"]), (&json!(6), &json!(2)));
}

#[tokio::test]
async fn a_cut_region_is_no_missing_quorum_and_shows_its_lag() {
    let node = two_regions().await;
    cut_off(&node, 4..=6);
    edit_view(&node, |view| (view.peers[2].pending.count, view.peers[2].pending.oldest) = (5, Hlc::from_ms(1)));
    assert!(warning(&node, "REGION_CUT").unwrap().contains("\"us\""));
    assert_eq!(warning(&node, "QUORUM_MISSING"), None);
    let mut admin = node.admin().await;
    let list = admin.list_regions(ListRegionsRequest {}).await.unwrap().into_inner();
    let [eu, us] = &list.regions[..] else { panic!("{list:?}") };
    assert_eq!((eu.reachable, &eu.voters[..], eu.keyspaces.len(), eu.hints), (3, &[1, 2, 3][..], 3, 0));
    assert_eq!((us.reachable, &us.members[..], us.hints), (0, &[4, 5, 6][..], 5));
    assert!(us.keyspaces == ["default"] && us.oldest_hint_ms > 0 && list.missing == [3, 4, 5, 6], "{list:?}");
    let ring = admin.ring(RingRequest::default()).await.unwrap().into_inner();
    assert_eq!((&ring.region[..], ring.region_copies), ("eu", 3));
    assert!(metric(ask(&node, "GET", "/metrics").await.text(), "mks_region_hints", &["region=\"us\""]) >= 5.0);
    assert_eq!(ask(&node, "GET", "/v1/regions").await.json()["regions"][1]["name"], "us");
    for command in [&["region", "list"][..], &["node", "list"], &["ring"]] {
        assert!(mks(&node, command).await.text().contains(" us"), "{command:?}");
    }
}

#[tokio::test]
async fn a_missing_quorum_counts_only_the_owners_at_home() {
    let node = two_regions().await;
    // Keyspaces that are only in `eu` would cause the warning however it counts.
    node.log.edit(|state| state.keyspaces.retain(|id, _| *id == DEFAULT));
    cut_off(&node, 2..=3);
    let missing = warning(&node, "QUORUM_MISSING").unwrap();
    assert!(missing.contains("in region \"eu\"") && missing.contains("default"), "four of six are up: {missing}");
}

#[tokio::test]
async fn a_node_that_no_leader_can_admit_is_ready_if_it_has_a_neighbor() {
    let node = two_regions().await;
    let is_ready = async || ask(&node, "GET", "/ready").await.text() == "ready\n";
    edit_view(&node, |view| view.incarnation = Incarnation(0));
    assert!(!is_ready().await, "the leader is about to admit it");
    node.log.edit(|state| state.regions.members.extend([1, 4].map(|node| (NodeId(node), US))));
    cut_off(&node, 2..=3);
    assert!(is_ready().await && warning(&node, "NOT_ADMITTED").is_some());
    cut_off(&node, 4..=6);
    assert!(!is_ready().await, "no owner can take its writes");
}

#[tokio::test]
async fn a_node_that_restarts_alone_in_a_cut_names_the_cut() {
    let node = two_regions().await;
    cut_off(&node, 2..=6);
    edit_view(&node, |view| view.incarnation = Incarnation(0));
    let answer = ask(&node, "PUT", "/v1/keyspaces/default/keys/restarted").await;
    for part in ["NO_OWNER", "have restarted", "is not reachable"] {
        assert!(answer.text().contains(part), "{}", answer.text());
    }
    assert!(warning(&node, "REGION_CUT").unwrap().contains("\"us\""));
}

#[tokio::test]
async fn a_joining_node_waits_for_its_region_and_a_witness_owns_nothing() {
    let node = two_regions().await;
    node.log.edit(|state| join(state, 7));
    assert!(warning(&node, "REGION_MISSING").unwrap().contains("mks region add NAME --nodes 7"));
    assert_eq!(warning(&node, "NODE_NOT_ACCEPTED"), None);
    let plan = json_of(&node, &["--json", "region", "add", "us", "--nodes", "7", "--plan"]).await;
    assert_eq!(plan["warnings"][0]["code"], "REGION_HOLDS_MAJORITY");
    let added = json_of(&node, &["--json", "region", "add", "third", "--witness", "--nodes", "7"]).await;
    assert_eq!(added["warnings"], json!([]));
    node.log.edit(finish_moves);
    assert_eq!((warning(&node, "REGION_MISSING"), warning(&node, "WEIGHT_TOO_SMALL")), (None, None));
    let plan = json_of(&node, &["--json", "region", "remove", "us", "--plan"]).await;
    assert_eq!(plan["warnings"], json!([]), "the last region with data may have the majority");
}

#[tokio::test]
async fn a_forced_removal_needs_a_silent_region_and_names_the_lost_keyspaces() {
    let node = two_regions().await;
    let mut admin = node.admin().await;
    let remove = |name: &str| {
        let change = Some(Change::Remove(RemoveRegion { name: name.into(), force: true }));
        ChangeRegionRequest { change, planned_in: None }
    };
    assert!(admin.change_region(remove("us")).await.unwrap_err().message().contains("n4 answers gossip"));
    cut_off(&node, 4..=6);
    let plan = admin.plan_region(remove("us")).await.unwrap().into_inner();
    assert!(plan.plan.as_ref().unwrap().lost.is_empty() && plan.warnings.is_empty(), "{plan:?}");
    assert!(matches!(&plan.lowered[..], [only] if (only.n_before, only.n_after) == (6, 3)), "{plan:?}");

    node.log.edit(|state| {
        state.regions.list.reverse();
        state.requested_changes += 1;
        finish_moves(state);
    });
    let lost = admin.plan_region(remove("us")).await.unwrap().into_inner().plan.unwrap().lost;
    assert_eq!(
        lost.into_iter().map(|lost| lost.keyspace).collect::<Vec<_>>(),
        [SINGLE, "carts"],
        "it is the first one"
    );
    assert_eq!(mks(&node, &["region", "remove", "us", "--force"]).await.status, 2, "a script must add --yes");
    let removed = mks(&node, &["region", "remove", "us", "--force", "--yes"]).await.text();
    assert!(removed.contains("LOST: the data of keyspace single"), "{removed}");
    assert!(!node.handle.state.load().has_living(NodeId(4)));
}

#[tokio::test]
async fn moves_name_a_leaving_node_that_is_still_a_voter() {
    let node = two_regions().await;
    node.log.edit(|state| {
        for (name, new, old) in [("eu", 7, 3), ("us", 8, 6)] {
            join(state, new);
            let change =
                RegionChange::Add { name: name.into(), nodes: [NodeId(new)].into(), is_witness: false, copies: None };
            state.apply(&Entry::Region { change, seen: None }).unwrap();
            let request = ChangeRequest::Leave { node: NodeId(old), dead: false };
            state.apply(&Entry::Change { request, seen: None }).unwrap();
        }
        finish_moves(state);
    });
    let waits = node.admin().await.moves(MovesRequest {}).await.unwrap().into_inner().waits.concat();
    assert!(waits.contains("n3 can't leave while it is a voter") && !waits.contains("n6 can't leave"), "{waits}");
}

#[tokio::test]
async fn the_advice_for_a_lost_node_is_a_command_that_the_cluster_accepts() {
    let node = two_regions().await;
    let check = |state: &State, command: &str, entry: Entry| {
        let waits = gc_waits(&node.handle, state).concat();
        assert!(waits.contains(command), "{command}: {waits}");
        state.clone().apply(&entry).unwrap();
    };
    let of_member = |request| Entry::Change { request, seen: None };
    let of_region = |change| Entry::Region { change, seen: None };
    let mut state = State::clone(&node.handle.state.load());
    join(&mut state, 7);
    cut_off(&node, 4..=4);
    let replace = ChangeRequest::Replace { gone: NodeId(4), by: NodeId(7), dead: true };
    check(&state, "mks node replace 4 --by", of_member(replace));

    let mut larger = state.clone();
    let add = RegionChange::Add { name: "us".into(), nodes: [NodeId(7)].into(), is_witness: false, copies: None };
    larger.apply(&of_region(add)).unwrap();
    check(&larger, "mks node leave 4 --dead", of_member(ChangeRequest::Leave { node: NodeId(4), dead: true }));

    cut_off(&node, 4..=6);
    check(&state, "mks region remove us --force", of_region(RegionChange::Remove { name: "us".into(), dead: true }));
}

#[tokio::test]
async fn a_request_that_lacks_owners_names_the_region_that_is_cut_off() {
    let node = two_regions().await;
    let mut kv = node.kv().await;
    let names_region = |text: &str| text.contains("is not reachable, so requests that need it fail");
    let failing = |name: &'static str| GetRequest { key: key(name), ..get("all", None) };
    assert!(!names_region(kv.get(failing("no-owner")).await.unwrap_err().message()));
    cut_off(&node, 5..=6);
    let status = kv.get(failing("timeout")).await.unwrap_err();
    assert!(status.message().contains("only 1 of the 3 members of region \"us\""), "{status}");
    cut_off(&node, 4..=6);
    assert!(!names_region(kv.get(failing("busy")).await.unwrap_err().message()));
    for name in ["no-owner", "timeout"] {
        let status = kv.get(failing(name)).await.unwrap_err();
        assert!(status.message().contains("Region \"us\" is not reachable"), "{status}");
    }
    let many = kv.get_many(GetManyRequest { keys: Vec::from_iter(key("timeout")), options: None }).await.unwrap();
    assert!(names_region(&format!("{many:?}")), "{many:?}");
    assert!(names_region(ask(&node, "PUT", "/v1/keyspaces/default/keys/timeout?region=all").await.text()));
}

#[tokio::test]
async fn the_plan_of_a_removal_counts_only_new_copies_and_names_their_region() {
    let node = two_regions().await;
    let mut admin = node.admin().await;
    let remove = |name: &str| {
        let change = Some(Change::Remove(RemoveRegion { name: name.into(), force: false }));
        ChangeRegionRequest { change, planned_in: None }
    };
    let plan = admin.plan_region(remove("us")).await.unwrap().into_inner().plan.unwrap();
    assert!(plan.moved == 0 && plan.notes.is_empty(), "eu has all keyspaces: {plan:?}");

    node.log.edit(|state| {
        (7..=9).for_each(|node| join(state, node));
        let nodes = (7..=9).map(NodeId).collect();
        let change = RegionChange::Add { name: "ap".into(), nodes, is_witness: false, copies: None };
        state.apply(&Entry::Region { change, seen: None }).unwrap();
        finish_moves(state);
    });
    for (name, gainers, keyspaces) in [("us", 3, 1), ("eu", 6, 3)] {
        let plan = admin.plan_region(remove(name)).await.unwrap().into_inner().plan.unwrap();
        assert_eq!((plan.moved, plan.notes.len(), plan.bytes), (gainers * 16, keyspaces, None), "{plan:?}");
        assert!(plan.notes[0].contains("keyspace \"default\" moves into region \"ap\""), "{plan:?}");
    }
}

#[tokio::test]
async fn the_members_of_a_region_count_as_leaving_from_the_start_of_its_removal() {
    let node = two_regions().await;
    node.log.edit(|state| {
        let change = RegionChange::Remove { name: "us".into(), dead: false };
        state.apply(&Entry::Region { change, seen: None }).unwrap();
    });
    let moves = node.admin().await.moves(MovesRequest {}).await.unwrap().into_inner();
    assert_eq!(moves.leaving, [4, 5, 6]);
}

#[tokio::test]
async fn without_regions_a_lost_joining_node_leaves_and_takes_no_replacement() {
    let node = FakeNode::start().await;
    node.log.edit(|state| join(state, 4));
    let down = |node| PeerView { node: NodeId(node), alive: false, ..PeerView::default() };
    edit_view(&node, |view| view.peers = [4, 3].into_iter().map(down).collect());
    let steps: String = warnings(&node.handle).into_iter().flat_map(|warning| warning.steps).collect();
    assert!(steps.contains("mks node leave 4 --dead") && steps.contains("mks node replace 3 --by 5"), "{steps}");
}
