//! Feeds the history with the load of this node and of the other members, and answers from it.

use super::quorums;
use crate::observe::metrics::resident_bytes;
use crate::service::handle::Handle;
use crate::service::history::{Fetch, Member, Reading};
use futures_util::future::join_all;
use mks_logic::model::id::NodeId;
use mks_logic::port::StoreStats;
use mks_os::clock::cpu_time;
use mks_proto::v1::{AbsentPeer, HistoryResponse, KeyspaceTraffic, NodeLoad, TrafficResponse};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// How often a node copies the seconds of each other member while no client asks. At most these are lost with a member.
const COPY_PERIOD: Duration = Duration::from_secs(10);
/// A client's call fetches only reports older than this. So a member gets few requests, however many clients ask.
const REPORT_AGE_MAX: Duration = Duration::from_millis(500);
/// How long a client's call waits for reports. A report that arrives later serves the next call.
const WAIT_MAX: Duration = Duration::from_millis(250);

/// Records this node's load each second, and copies that of the other members. Runs until it is dropped.
pub async fn keep_history(handle: Handle) {
    let cores = std::thread::available_parallelism().map_or(0, |cores| cores.get() as u32);
    handle.history.begin_recording();
    loop {
        // The recording must not wait for the disk. So each reading uses the statistics of the second before.
        let lifecycle = Arc::clone(&handle.lifecycle);
        tokio::spawn(async move { lifecycle.refresh_store_stats().await });
        handle.history.next_second().await;
        handle.history.record(handle.node, reading(&handle, &handle.store_stats(), cores), &members(&handle));
        fetch_reports(&handle, COPY_PERIOD);
    }
}

/// The cluster's points of `step_seconds` that are new or have changed since `since_ms`, and its current load.
pub async fn history(handle: &Handle, since_ms: u64, step_seconds: u32) -> HistoryResponse {
    refresh(handle).await;
    let history = handle.history.points(&members(handle), since_ms, step_seconds);
    HistoryResponse { node: handle.node.0, partitions: quorums::partition_counts(handle), ..history }
}

/// Fills in the whole cluster's traffic for the keyspaces that `select` returns. `select` runs after all waiting.
pub async fn traffic(handle: &Handle, select: impl FnOnce() -> Vec<KeyspaceTraffic>) -> TrafficResponse {
    handle.history.want_keyspaces(handle.node);
    refresh(handle).await;
    handle.history.traffic(&members(handle), select())
}

fn reading(handle: &Handle, store: &StoreStats, cores: u32) -> Reading {
    let view = handle.view.load();
    let now_ms = handle.history.now_ms();
    let absent = view.peers.iter().filter(|peer| !peer.alive || peer.pending.count > 0).map(|peer| AbsentPeer {
        node: peer.node.0,
        hints: peer.pending.count,
        down_since_ms: (!peer.alive).then_some(now_ms),
    });
    Reading {
        operations: handle.metrics.tally(),
        cpu: cpu_time(),
        traffic: handle.metrics.traffic.take(),
        keyspaces: handle.state.load().keyspaces.keys().copied().collect(),
        load: NodeLoad {
            cores,
            resident_bytes: resident_bytes(),
            memory_limit_bytes: handle.site.memory_bytes_max,
            disk_bytes: store.disk_bytes,
            disk_free_bytes: store.disk.map(|disk| disk.free_bytes),
            hints_held: view.peers.iter().map(|peer| peer.pending.count).sum(),
            ..NodeLoad::default()
        },
        absent: absent.collect(),
    }
}

fn members(handle: &Handle) -> Vec<Member> {
    let view = handle.view.load();
    let member = |&node: &NodeId| {
        let peer = view.peers.iter().find(|peer| peer.node == node);
        Member { node, is_down: peer.is_some_and(|peer| !peer.alive) }
    };
    handle.state.load().members.keys().map(member).collect()
}

async fn refresh(handle: &Handle) {
    drop(tokio::time::timeout(WAIT_MAX, join_all(fetch_reports(handle, REPORT_AGE_MAX))).await);
}

/// Asks the connected members whose reports are older than `age`. Returns the requests that are worth waiting for.
///
/// Each request is a task, so that it ends properly even if the client that caused it disconnects.
fn fetch_reports(handle: &Handle, age: Duration) -> Vec<JoinHandle<()>> {
    let state = handle.state.load();
    let view = handle.view.load();
    let mut awaited = Vec::new();
    for peer in view.peers.iter().filter(|peer| peer.is_reachable() && state.has_living(peer.node)) {
        let Some(member) = state.members.get(&peer.node) else { continue };
        let Some(Fetch { request, has_failed }) = handle.history.begin_fetch(peer.node, age) else { continue };
        let history = Arc::clone(&handle.history);
        let reports = Arc::clone(&handle.reports);
        let node = peer.node;
        let address = member.addresses.peer.clone();
        let task = tokio::spawn(async move { history.end_fetch(node, reports.load(&address, request).await) });
        awaited.extend((!has_failed).then_some(task));
    }
    awaited
}
