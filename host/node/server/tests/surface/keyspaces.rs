//! Tests the creation and the drop of keyspaces over HTTP.

use super::access::Guarded;
use super::fake::{FakeNode, until};
use super::http::{Page, ask, ask_with};
use super::stubs::OtherNodes;
use futures_util::future::{BoxFuture, FutureExt as _, ready};
use mks_logic::cluster::LEVEL;
use mks_logic::port::ResolverHash;
use mks_proto::v1::{LoadReport, LoadReportRequest, NodeReport, PluginLogReport};
use mks_runtime::service::handle::{RepairStream, Reports};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const SHOP: &str = "/v1/admin/keyspaces/shop";

async fn ensure(node: &FakeNode, settings: &str) -> Page {
    ask_with(node, "PUT", &format!("{SHOP}?if_not_exists=true"), "", settings.as_bytes()).await
}

#[tokio::test]
async fn an_existing_keyspace_must_have_the_settings_that_were_asked_for() {
    let node = FakeNode::start().await;
    let made = ensure(&node, r#"{"n": 1, "durability": "os", "ttl_ms": 5000}"#).await.json();
    assert_eq!(made["existed"], false, "{made}");
    for same in [r#"{"ttl_ms": 5e3}"#, "\u{feff}{\"ttl_ms\": 5000, \"r\": null}\r\n", &made["keyspace"].to_string()] {
        let found = ensure(&node, same).await.json();
        assert!(found["existed"] == true && found["keyspace"] == made["keyspace"], "{same}: {found}");
    }
    for (other, differences) in [
        ("", ": ttl = 5000 ms instead of no ttl."),
        (r#"{"n": 3, "durability": "sync"}"#, "n = 1 instead of n = 3, durability = os instead of durability = sync"),
        (r#"{"resolver": "keep-siblings"}"#, "the resolver lww instead of the resolver keep-siblings"),
    ] {
        let page = ensure(&node, other).await;
        assert!(page.status == 409 && page.text().contains(differences), "{other}: {}", page.text());
    }
    assert_eq!(ask_with(&node, "PUT", SHOP, "", br#"{"ttl_ms": 5000}"#).await.error(), (409, "EXISTS".into()));
}

/// A member that serves an old epoch in its first report. It counts its reports.
#[derive(Default)]
struct LaggingMember(AtomicUsize);

impl Reports for LaggingMember {
    fn report<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<NodeReport, String>> {
        let epoch = if self.0.fetch_add(1, Ordering::Relaxed) == 0 { 0 } else { u64::MAX };
        ready(Ok(NodeReport { epoch: Some(epoch), ..NodeReport::default() })).boxed()
    }

    fn repair<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<RepairStream, String>> {
        OtherNodes.repair(address)
    }

    fn load<'a>(&'a self, address: &'a str, request: LoadReportRequest) -> BoxFuture<'a, Result<LoadReport, String>> {
        OtherNodes.load(address, request)
    }

    fn plugin_log<'a>(
        &'a self,
        address: &'a str,
        hash: ResolverHash,
    ) -> BoxFuture<'a, Result<PluginLogReport, String>> {
        OtherNodes.plugin_log(address, hash)
    }
}

#[tokio::test]
async fn a_creation_waits_until_the_reachable_members_serve_the_keyspace() {
    let member = Arc::new(LaggingMember::default());
    let node = FakeNode::start_with(|handle| handle.reports = Arc::<LaggingMember>::clone(&member)).await;
    assert_eq!(ensure(&node, "").await.status, 200);
    assert_eq!(member.0.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn settings_that_can_be_misread_create_nothing() {
    let node = FakeNode::start().await;
    for (settings, cause) in [
        (r#"{"datatype": "or-set"}"#, "`data_type`"),
        (r#"{"n": 1, "n": 2}"#, "duplicate"),
        (r#"{"name": "other"}"#, "the path has"),
        (r#"{"ttl_ms": "1h"}"#, "milliseconds"),
        (r#"{"ttl_ms": -1}"#, "milliseconds"),
        (r#"{"durability": ""}"#, "os or sync"),
        ("linearizable=true", "send JSON"),
    ] {
        let page = ensure(&node, settings).await;
        assert!(page.status == 400 && page.text().contains(cause), "{settings}: {}", page.text());
    }
    assert_eq!(ask(&node, "DELETE", SHOP).await.error(), (404, "UNKNOWN_KEYSPACE".into()));
}

#[tokio::test]
async fn a_change_of_keyspaces_needs_the_right_and_the_own_site_and_is_audited() {
    let guarded = Guarded::start().await;
    guarded.node.log.edit(|state| state.level = LEVEL);
    let own = format!("authorization: Bearer {}\r\n", guarded.user("ada", "admin:shop").await);
    let foreign = format!("{own}sec-fetch-site: cross-site\r\n");
    let send = async |method, path, headers: &str| ask_with(&guarded.node, method, path, headers, b"").await;
    for (method, event) in [("PUT", "created"), ("DELETE", "dropped")] {
        assert_eq!(send(method, "/v1/admin/keyspaces/carts", &own).await.error(), (403, "FORBIDDEN".into()));
        assert_eq!(send(method, SHOP, &foreign).await.error(), (403, "CROSS_SITE".into()));
        assert_eq!(send(method, SHOP, &own).await.status, 200);
        let is_it = |line: &str| ["ada", "/v1/admin/keyspaces/", event, "OK"].iter().all(|part| line.contains(part));
        until("the audit line", || guarded.audit_log().lines().any(is_it)).await;
    }
    let touch = send("POST", "/v1/keyspaces/default/touch/k?ttl_ms=1", &foreign).await;
    assert_eq!(touch.error(), (403, "CROSS_SITE".into()));
}
