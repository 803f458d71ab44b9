//! Diagnoses the cluster by merging the warnings of all nodes into one list.

use super::nodes::says_is_down;
use super::ready::{STARTING, has_code, not_ready};
use super::{for_site, regions, speed, warnings};
use crate::observe::metrics::resident_bytes;
use crate::service::handle::Handle;
use futures_util::future::{join, join_all};
use mks_format::warning::{Code, SHOW_LOG, Scope, Warning};
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use mks_proto::v1::{DiagnoseResponse, Finding, NodeReport, Severity};
use std::cmp::Reverse;
use std::mem::take;
use std::time::Duration;
use tokio::time::timeout;

/// How long a diagnosis waits for a member that does not answer gossip. Most of those answer nothing.
const SILENT_WAIT: Duration = Duration::from_millis(500);
/// Without gossip, a node has these warnings about members that are well.
const NEED_GOSSIP: [Code; 4] = [Code::NodeDown, Code::NodeNotConnected, Code::QuorumMissing, Code::RegionCut];

/// Builds this node's status report, which a cluster-wide diagnosis merges with the reports of the other nodes.
pub async fn report(handle: &Handle) -> NodeReport {
    handle.lifecycle.refresh_store_stats().await;
    let store = handle.store_stats();
    NodeReport {
        node: handle.node.0,
        version: env!("CARGO_PKG_VERSION").into(),
        ready: not_ready(handle).is_none(),
        uptime_ms: u64::try_from(handle.metrics.uptime().as_millis()).unwrap_or(u64::MAX),
        resident_bytes: resident_bytes(),
        operations: handle.view.load().operations,
        records_estimate: store.records_estimate,
        disk_bytes: store.disk_bytes,
        disk_free_bytes: store.disk.map(|disk| disk.free_bytes),
        disk_reserve_bytes: store.disk.map(|disk| disk.reserve_bytes),
        warnings: warnings(handle),
        hints_counted: handle.view.load().peers.iter().map(|peer| peer.pending.counted).sum(),
        delays: speed::delays(handle),
        epoch: Some(handle.state.load().epoch.0),
        region_hints: regions::hints_for_others(handle),
    }
}

/// Fetches the reports of all members that are up or starting, and merges their warnings with this node's.
pub async fn diagnose(handle: &Handle) -> DiagnoseResponse {
    let state = handle.state.load_full();
    let view = handle.view.load_full();
    let me = handle.node.0;
    let mut nodes = vec![report(handle).await];
    let mut findings = Vec::new();
    let members = |alive: bool| {
        let peers =
            view.peers.iter().filter(move |peer| peer.alive == alive).filter(|peer| state.has_living(peer.node));
        peers.map(|peer| (peer.node, state.members[&peer.node].addresses.peer.as_str()))
    };
    let answers = join_all(members(true).map(async |(node, address)| (node, handle.reports.report(address).await)));
    let silent = join_all(members(false).map(|(node, address)| report_of_silent(handle, node, address)));
    let (answers, silent) = join(answers, silent).await;
    let has_no_gossip = is_starting(&nodes[0]);
    let mut running =
        Vec::from_iter(silent.into_iter().flatten().filter(|report| has_no_gossip || is_starting(report)));
    for report in running.iter_mut().filter(|report| is_starting(report)) {
        report.warnings.retain(|warning| !has_code(warning, &NEED_GOSSIP));
    }
    let without_gossip =
        Vec::from_iter(running.iter().chain(has_no_gossip.then(|| &nodes[0])).map(|one| NodeId(one.node)));
    let is_false_alarm = |warning: &Warning| without_gossip.iter().any(|node| says_is_down(warning, *node));
    for (node, answer) in answers {
        match answer {
            Ok(report) if report.node == node.0 => nodes.push(report),
            Ok(other) => {
                let reason = format!("its address leads to {}", NodeId(other.node));
                add(&mut findings, me, for_site(handle, no_report(node, &reason)));
            }
            Err(reason) => add(&mut findings, me, for_site(handle, no_report(node, &reason))),
        }
    }
    nodes.extend(running);
    nodes.sort_by_key(|report| report.node);
    for report in &mut nodes {
        let counts = |warning: &Warning| report.node == me || Code::scope_of(warning) == Scope::Node;
        for warning in take(&mut report.warnings).into_iter().filter(counts).filter(|one| !is_false_alarm(one)) {
            add(&mut findings, report.node, warning);
        }
    }
    let urgency = |warning: &Warning| (warning.severity, is_outage(warning));
    findings.sort_by_key(|finding| Reverse(finding.warning.as_ref().map(urgency)));
    DiagnoseResponse { summary: summary(&state, &nodes, &findings), findings, nodes, node: me }
}

/// The report of a member that does not answer gossip, if it runs nevertheless.
async fn report_of_silent(handle: &Handle, node: NodeId, address: &str) -> Option<NodeReport> {
    timeout(SILENT_WAIT, handle.reports.report(address)).await.ok()?.ok().filter(|report| report.node == node.0)
}

fn is_starting(report: &NodeReport) -> bool {
    report.warnings.iter().any(|warning| has_code(warning, &STARTING))
}

fn is_outage(warning: &Warning) -> bool {
    warning.code == Code::QuorumMissing.word()
}

fn no_report(node: NodeId, reason: &str) -> Warning {
    Code::NoReport.warn_on(node, format!("the warnings of {node} are missing here: {reason}"), SHOW_LOG)
}

fn add(findings: &mut Vec<Finding>, reporter: u64, warning: Warning) {
    match findings.iter_mut().find(|finding| finding.warning.as_ref() == Some(&warning)) {
        Some(finding) => finding.reporters.push(reporter),
        None => findings.push(Finding { warning: Some(warning), reporters: vec![reporter] }),
    }
}

fn summary(state: &State, nodes: &[NodeReport], findings: &[Finding]) -> String {
    let all = state.members.keys().filter(|node| state.has_living(**node)).count().max(nodes.len());
    let serving = format!("{} of {all} nodes report that they serve", nodes.iter().filter(|node| node.ready).count());
    let warnings = || findings.iter().filter_map(|finding| finding.warning.as_ref());
    let problems = warnings().filter(|warning| warning.severity() > Severity::Note).count();
    let state = if warnings().any(|warning| warning.severity() == Severity::Critical) { "CRITICAL" } else { "WARNING" };
    let fails = warnings().any(is_outage) || !nodes.iter().any(|node| node.ready);
    let stalled = warnings().filter(|warning| warning.code == Code::DiskStalled.word()).count();
    let requests = match (fails, stalled) {
        (true, _) => "requests fail",
        (false, 0) => "all partitions have a quorum",
        (false, 1) => "a disk is stalled",
        (false, _) => "several disks are stalled",
    };
    match problems {
        0 => format!("OK: {serving}, no problems"),
        1 => format!("{state}: {requests}; {serving}, 1 problem"),
        _ => format!("{state}: {requests}; {serving}, {problems} problems"),
    }
}
