//! Triggers each kind of warning, and checks that the admin API, the CLI, the dashboard and the metrics show its code.

use super::access::Guarded;
use super::fake::{FakeNode, SINGLE, open_plugins, open_store, security};
use super::http::{ask, ask_with};
use super::stubs::{RESERVE_BYTES, StubStore};
use mks_format::warning::Code;
use mks_logic::cluster::{
    Copies, Entry, KeyspaceMode, LEVEL, Loss, Member, MemberState, Plugin, Quarantine, Restore, RestoreMode, Schedule,
    Timing,
};
use mks_logic::index::digest::{Delta, DigestTable, Digests as _};
use mks_logic::model::id::{Epoch, Incarnation, Key, KeyspaceId, NodeId, PartitionId};
use mks_logic::port::{ResolverHash, Role};
use mks_logic::protocol::job::WideKey;
use mks_logic::replica::moves::{MoveDirection, MoveError, Moving, Phase};
use mks_os::lifecycle::Opened;
use mks_proto::v1::{DiagnoseRequest, StatusRequest};
use mks_runtime::driver::disk::SharedDigests;
use mks_runtime::observe::metrics::Surface;
use mks_runtime::security::settings::{Audit, Policy, Settings, Tls, TlsMode};
use mks_runtime::service::handle::Site;
use mks_runtime::service::view::{NodeView, SlowCause, Slowness};
use mks_tests_cluster::{Output, metric, mks_at};
use mks_tls::{Authority, Identity, Name, Port, Validity};
use rcgen::{CertificateParams, Issuer, KeyPair};
use serde_json::Value;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub(super) async fn mks(node: &FakeNode, arguments: &'static [&'static str]) -> Output {
    let address = node.grpc.to_string();
    tokio::task::spawn_blocking(move || mks_at(&address, arguments)).await.unwrap()
}

fn has(warnings: &Value, code: Code) -> bool {
    warnings.as_array().unwrap().iter().any(|warning| warning["code"] == code.word() && warning["command"] != "")
}

/// The warning codes that the test has checked so far. Each must appear in the admin API, the CLI, the dashboard and
/// the metrics.
#[derive(Default)]
struct Seen(Vec<Code>);

impl Seen {
    async fn everywhere(&mut self, node: &FakeNode, codes: &[Code]) {
        let admin = node.admin().await.status(StatusRequest {}).await.unwrap().into_inner().warning_details;
        let command: Value = serde_json::from_slice(&mks(node, &["--json", "status"]).await.stdout).unwrap();
        let dashboard = ask(node, "GET", "/v1/admin/diagnosis").await.json();
        let dashboard = dashboard["findings"].as_array().unwrap().iter().map(|one| one["warning"].clone()).collect();
        let metrics = ask(node, "GET", "/metrics").await;
        for &code in codes {
            assert!(admin.iter().any(|warning| warning.code == code.word()), "{code:?}: {admin:#?}");
            assert!(has(&command["warning_details"], code) && has(&dashboard, code), "{code:?}: {command} {dashboard}");
            assert!(metric(metrics.text(), "mks_warnings", &[&format!("code={:?}", code.word())]) >= 1.0, "{code:?}");
            self.0.push(code);
        }
    }
}

pub(super) fn edit_view(node: &FakeNode, edit: impl FnOnce(&mut NodeView)) {
    let mut view = NodeView::clone(&node.handle.view.load());
    edit(&mut view);
    node.handle.view.store(Arc::new(view));
}

async fn from_start_to_stop(seen: &mut Seen) {
    let node = FakeNode::start_closed().await;
    seen.everywhere(&node, &[Code::StoreOpening]).await;
    open_store(&node.handle, u64::MAX);
    seen.everywhere(&node, &[Code::DigestsLoading]).await;
    node.handle.lifecycle.has_digests.store(true, std::sync::atomic::Ordering::Relaxed);
    seen.everywhere(&node, &[Code::PluginsLoading]).await;
    node.handle.lifecycle.set_running();
    seen.everywhere(&node, &[Code::NotAdmitted]).await;
    edit_view(&node, |view| (view.incarnation, view.hears_clocks) = (Incarnation(1), false));
    seen.everywhere(&node, &[Code::ClockUnchecked]).await;
    edit_view(&node, |view| (view.hears_clocks, view.clock_off_ms) = (true, Some(900)));
    seen.everywhere(&node, &[Code::ClockWrong]).await;
    node.log.edit(|state| state.level = 7);
    seen.everywhere(&node, &[Code::AwaitsUpgrade]).await;
    node.log.edit(|state| state.ring = None);
    seen.everywhere(&node, &[Code::Forming]).await;
    node.log.edit(|state| state.cluster = 0);
    seen.everywhere(&node, &[Code::NoCluster]).await;
    node.handle.lifecycle.drain();
    seen.everywhere(&node, &[Code::Stopping]).await;
}

async fn of_the_cluster(seen: &mut Seen) {
    let node = FakeNode::start().await;
    *node.log.leader.lock().unwrap() = None;
    let (partition, error) = (PartitionId(1), Some(MoveError::Unreachable(NodeId(2))));
    let (way, phase) = (MoveDirection::In, Phase::Waiting);
    edit_view(&node, |view| {
        (view.peers[0].linked, view.ahead_ms) = (false, 120_000);
        view.moves = vec![Moving { partition, way, phase, compared: 0, needed: 2, records: 0, bytes: 0, error }];
    });
    node.log.edit(|state| {
        let member = state.members[&NodeId(3)].clone();
        state.members.insert(NodeId(4), Member { state: MemberState::Joining, ..member.clone() });
        state.members.insert(NodeId(5), Member { weight: 1, ..member });
    });
    let codes = [Code::NoLeader, Code::NodeDown, Code::NodeNotConnected, Code::ClockOffset, Code::TimestampsAhead];
    seen.everywhere(&node, &codes).await;
    seen.everywhere(&node, &[Code::QuorumMissing, Code::NodeNotAccepted, Code::WeightTooSmall, Code::MoveFails]).await;
    assert!(!mks(&node, &["status"]).await.text().contains("tombstone"), "a new cluster has had no time for GC");
    node.log.edit(|state| (state.requested_changes, state.epoch) = (1, Epoch(50)));
    assert!(!mks(&node, &["status"]).await.text().contains("tombstone"), "moves begin many epochs within seconds");
    node.log.edit(|state| (0..9).for_each(|_| _ = state.apply(&Entry::Advance).unwrap()));
    seen.everywhere(&node, &[Code::Moving, Code::TombstoneGcStuck]).await;
}

async fn of_regions(seen: &mut Seen) {
    let node = super::regions::two_regions().await;
    super::regions::cut_off(&node, 4..=6);
    node.log.edit(|state| super::regions::join(state, 7));
    seen.everywhere(&node, &[Code::RegionCut, Code::RegionMissing, Code::RegionHoldsMajority]).await;
}

async fn of_disks_and_plugins(seen: &mut Seen) {
    let node = FakeNode::start_with(|handle| open_store(handle, 2 * RESERVE_BYTES - 1)).await;
    edit_view(&node, |view| view.scrub.stats.damaged = 1);
    seen.everywhere(&node, &[Code::DiskLow, Code::DiskCorrupt, Code::ShadowEngine, Code::EngineMemoryLow]).await;
    assert!(mks(&node, &["status"]).await.text().contains("run on the machine of n1: df -h '/my disk'\n"));

    let (_home, plugins) = open_plugins(mks_builtin::BUILTINS);
    let node = FakeNode::start_with(|handle| {
        open_store(handle, RESERVE_BYTES - 1);
        handle.plugins = Arc::clone(&plugins);
    })
    .await;
    let old_javascript = b"/rquickjs-core-0.13.0";
    plugins.components().write(old_javascript).unwrap();
    let (name, version, holders) = ("rule".into(), "1.0.0".into(), [].into());
    let plugin = Plugin { name, version, bytes: 21, role: Role::Resolver, holders, armed: None, quarantine: None };
    let quarantine = Some(Quarantine { node: NodeId(2), reason: "it trapped".into(), since: Epoch(3) });
    node.log.edit(|state| {
        state.plugins.insert(ResolverHash(blake3::hash(old_javascript).into()), plugin.clone());
        state.plugins.insert(ResolverHash([9; 32]), Plugin { quarantine, ..plugin });
    });
    plugins.load(node.handle.state.load_full()).await.unwrap();
    let key = Key { keyspace: KeyspaceId(1), partition_key: "k".into(), sort_key: "".into() };
    edit_view(&node, |view| (view.sync.drifting, view.disputed, view.held) = (1, vec![key.clone()], vec![key]));
    let codes =
        [Code::PluginQuarantined, Code::PluginMissing, Code::PluginRounds, Code::PluginDrift, Code::KeyDisputed];
    seen.everywhere(&node, &codes).await;
    seen.everywhere(&node, &[Code::DiskFull, Code::EngineMemoryFull, Code::TransactionStuck]).await;
}

async fn of_rebuilds(seen: &mut Seen) {
    let node = FakeNode::start().await;
    node.handle
        .lifecycle
        .rebuild_held
        .store(Some(Arc::new("The rebuild waits until n2 has finished its own rebuild".into())));
    let loss = Loss { partitions: [PartitionId(1)].into(), nodes: [NodeId(2)].into(), epoch: Epoch(1) };
    node.log.edit(|state| {
        state.rebuilds.turns.insert(NodeId(2));
        state.losses.open.insert(KeyspaceId(1), loss);
        state.generation.copies.insert(KeyspaceId(1), Copies::majority(5));
    });
    seen.everywhere(&node, &[Code::Rebuilding, Code::RebuildWaits, Code::DataLost, Code::CopiesLowered]).await;
}

/// Keyspaces as an earlier release has left them. One of the fake node has a single copy.
async fn of_earlier_keyspaces(seen: &mut Seen) {
    let node = FakeNode::start().await;
    node.log.edit(|state| {
        state.level = LEVEL;
        let keyspace = state.keyspaces.get_mut(&KeyspaceId(1)).unwrap();
        (keyspace.resolver, keyspace.role, keyspace.mode) = ("stock".into(), Role::DataType, KeyspaceMode::Causal);
    });
    seen.everywhere(&node, &[Code::FewCopies, Code::NotLinearizable]).await;
}

async fn of_resources(seen: &mut Seen) {
    let site = Arc::new(Site { memory_bytes_max: Some(1 << 20), ..Site::default() });
    let node = FakeNode::start_with(|handle| handle.site = site).await;
    node.handle.metrics.connection_refused(Surface::Grpc);
    seen.everywhere(&node, &[Code::PortFull, Code::MemoryOverLimit]).await;
    edit_view(&node, |view| {
        view.speed.stalled = vec![NodeId(2)];
        view.speed.slowness = Some(Slowness { cause: SlowCause::Far, delay_us: 200_000, usual_us: 900 });
    });
    seen.everywhere(&node, &[Code::DiskStalled, Code::NodeSlow]).await;
}

async fn of_ceilings(seen: &mut Seen) {
    let node = FakeNode::start_with(|handle| {
        handle.site = Arc::new(Site { memory_bytes_max: Some(1), ..Site::default() });
        let store = Arc::new(StubStore { free_bytes: u64::MAX, is_large: true });
        handle.lifecycle.set_opened(Opened { store, adapter: "fjall".into() });
    })
    .await;
    let (keyspace, digests) = (KeyspaceId(1), SharedDigests::new(DigestTable::default()));
    digests.stage(vec![Delta { partition: PartitionId(0), keyspace, bucket: 0, epoch: Epoch(1), digest: 1 }]);
    digests.finish(true);
    node.handle.lifecycle.digests.get_or_init(|| Arc::new(digests));
    let key = Key { keyspace, partition_key: "log".into(), sort_key: "".into() };
    edit_view(&node, |view| view.scrub.wide_keys = vec![WideKey { key, bytes: 200 << 20 }]);
    seen.everywhere(&node, &[Code::StoreLarge, Code::KeyTooWide, Code::DigestsLarge]).await;
    assert!(
        mks(&node, &["status"]).await.text().contains("the partition key \"log\" of keyspace \"default\" has 200 MiB")
    );
}

async fn of_overload(seen: &mut Seen) {
    let node = FakeNode::start().await;
    let key = Key { keyspace: KeyspaceId(1), partition_key: "cart".into(), sort_key: "".into() };
    let overload = mks_logic::admission::Overload { keyspace: key.keyspace, busiest: Some(key) };
    // The warning ends some seconds after this time, and the test may take longer.
    let at = tokio::time::Instant::now() + std::time::Duration::from_secs(3_600);
    edit_view(&node, |view| view.overload = Some((overload.clone(), at)));
    seen.everywhere(&node, &[Code::Overloaded]).await;
    assert!(mks(&node, &["status"]).await.text().contains("keyspace \"default\", where the busiest key is \"cart\""));
}

async fn of_backups(seen: &mut Seen) {
    let node = FakeNode::start().await;
    let (timing, failure) = (Timing { every_ms: 1_000, offset_ms: 0, keep: 0 }, Some("the disk is full".to_owned()));
    let (backup, mode, epoch) = ("daily".to_owned(), RestoreMode::Over, Epoch(1));
    let restore = Restore { backup, id: 7, mode, is_new: false, epoch, since_ms: 0, done: 0, total: 1 };
    node.log.edit(|state| {
        state.backups.schedules.insert("offsite".into(), Schedule { timing, since_ms: 0, last: None, failure });
        state.backups.restores.insert(KeyspaceId(1), restore);
        state.backup_details.schedules.entry("offsite".into()).or_default().damage = Some("a file is lost".into());
        state.backup_makers.clones.insert("offsite".into(), "monday".into());
    });
    seen.everywhere(&node, &[Code::BackupOfClone]).await;
    seen.everywhere(&node, &[Code::BackupFailed, Code::BackupDamaged, Code::BackupOverdue, Code::Restoring]).await;
}

/// Writes TLS files that trigger warnings: a node certificate that is valid for only one day, and a CA file that
/// contains an intermediate certificate.
fn certificates(home: &Path) -> Tls {
    let file = |name: &str, text: &str| {
        let mut file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(home.join(name)).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        home.join(name)
    };
    let day = Validity::lasting(Duration::from_secs(86_400));
    let ca = Authority::create(day).unwrap();
    let by_ca = Issuer::from_ca_cert_pem(&ca.cert, KeyPair::from_pem(&ca.key).unwrap()).unwrap();
    let intermediate = CertificateParams::default().signed_by(&KeyPair::generate().unwrap(), &by_ca).unwrap();
    let ca = Identity { cert: file("ca.crt", &(ca.cert + &intermediate.pem())), key: file("ca.key", &ca.key) };
    let node = Authority::open(&ca).unwrap().issue(&Name::Node(1), &["127.0.0.1".into()], day).unwrap();
    let (cert, key) = (Some(file("tls.crt", &node.cert)), Some(file("tls.key", &node.key)));
    Tls { cert, key, ca: Some(ca.cert), clients: Some(TlsMode::Accept), peers: None }
}

async fn of_security(seen: &mut Seen) {
    let home = tempfile::tempdir().unwrap();
    let (tls, blocked) = (certificates(home.path()), home.path().join("blocked"));
    let key = mks_tls::read_certificates(tls.cert.as_ref().unwrap()).unwrap()[0].key;
    let audit = Audit { to: Some("/dev/full".into()), data: vec!["*".into()], ..Audit::default() };
    let policy = Policy { blocked_file: Some(blocked.clone()), ..Policy::default() };
    let settings = Settings { tls, policy, audit, exposed: vec![Port::Client], data_dir: home.path().into() };
    let node = FakeNode::start_with(|handle| handle.security = security(settings)).await;
    std::fs::write(blocked, [0]).unwrap();
    node.log.edit(|state| _ = state.access.revoked.insert(key.0));
    tokio::spawn(Arc::clone(&node.handle.security).watch_files());
    ask(&node, "GET", "/get?key=k").await;
    let is_there = |code: Code| {
        mks_runtime::service::status::warnings(&node.handle).iter().any(|warning| warning.code == code.word())
    };
    super::fake::until("both warnings appear", || is_there(Code::FileNotLoaded) && is_there(Code::AuditLinesLost))
        .await;
    seen.everywhere(&node, &[Code::Insecure, Code::CertificateExpires, Code::CertificateInvalid, Code::CaTooWide])
        .await;
    seen.everywhere(&node, &[Code::FileNotLoaded, Code::PlainConnections, Code::AuditLinesLost]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_warning_has_its_code_in_the_admin_api_the_command_line_the_metrics_and_the_dashboard() {
    // Skip the warning codes `NoReport` and `Hidden`, which other tests in this file cover. These two codes describe
    // gaps in a status response, not the node's health.
    let mut seen = Seen(vec![Code::NoReport, Code::Hidden]);
    from_start_to_stop(&mut seen).await;
    of_the_cluster(&mut seen).await;
    of_disks_and_plugins(&mut seen).await;
    of_regions(&mut seen).await;
    of_rebuilds(&mut seen).await;
    of_earlier_keyspaces(&mut seen).await;
    of_resources(&mut seen).await;
    of_ceilings(&mut seen).await;
    of_overload(&mut seen).await;
    of_backups(&mut seen).await;
    of_security(&mut seen).await;
    assert_eq!(Code::ALL.iter().find(|code| !seen.0.contains(code)), None);
}

#[tokio::test]
async fn a_diagnosis_has_the_warnings_of_other_nodes_and_names_those_that_did_not_answer() {
    let node = FakeNode::start().await;
    edit_view(&node, |view| view.peers[1].alive = true);
    let diagnosis = node.admin().await.diagnose(DiagnoseRequest {}).await.unwrap().into_inner();
    let found: Vec<_> =
        diagnosis.findings.iter().map(|one| (&*one.warning.as_ref().unwrap().code, &*one.reporters)).collect();
    let first = [("QUORUM_MISSING", &[1][..]), ("DISK_FULL", &[2]), ("NO_REPORT", &[1])];
    assert_eq!(found[..3], first, "the most severe one comes first");
    let outage = &diagnosis.findings[0].warning.as_ref().unwrap().text;
    assert!(outage.contains(&format!("keyspaces: {SINGLE}. ")), "only a keyspace with one copy fails: {outage}");
    assert!(found.iter().all(|(code, _)| *code != "MOVING"), "the epoch log is read on one node only: {found:?}");
    assert_eq!(diagnosis.summary, "CRITICAL: requests fail; 2 of 3 nodes report that they serve, 6 problems");
    assert_eq!(mks(&node, &["doctor"]).await.status, 9);
}

#[tokio::test]
async fn a_user_without_the_right_to_observe_learns_that_warnings_are_hidden() {
    let guarded = Guarded::start().await;
    let header = format!("authorization: Bearer {}\r\n", guarded.user("reader", "read:default").await);
    let status = ask_with(&guarded.node, "GET", "/v1/admin/status", &header, b"").await.json();
    assert!(has(&status["warning_details"], Code::Hidden) && !has(&status["warning_details"], Code::NodeDown));
}

#[tokio::test]
async fn in_a_pod_warnings_suggest_kubectl_instead_of_a_machine() {
    let site = Arc::new(Site { inspect_command: "kubectl describe pod store-{node}-0".into(), ..Site::default() });
    let text = mks(&FakeNode::start_with(|handle| handle.site = site).await, &["status"]).await.text();
    assert!(text.contains("  run: kubectl describe pod store-3-0\n") && !text.contains("on the machine"), "{text}");
}

#[tokio::test]
async fn a_node_with_a_stalled_disk_leaves_the_load_balancer_only_if_enough_others_stay() {
    let node = FakeNode::start().await;
    let is_ready = async || ask(&node, "GET", "/ready").await.text() == "ready\n";
    edit_view(&node, |view| view.speed.stalled = vec![NodeId(1)]);
    assert!(is_ready().await, "node 3 is down");
    edit_view(&node, |view| (view.peers[1].alive, view.peers[1].linked) = (true, true));
    assert!(ask(&node, "GET", "/ready").await.text().contains("the disk of n1 is stalled"));
    assert_eq!(ask(&node, "GET", "/health").await.text(), "ok\n");
    edit_view(&node, |view| view.peers[0].delay.report.disk.write_us = 2_000_000);
    assert!(is_ready().await, "the disk of node 2 begins to stall too");
    edit_view(&node, |view| view.peers.clear());
    assert!(is_ready().await, "it is the only node");
}
