//! Diagnoses the cluster by merging the warnings of all nodes into one list.

use super::ready::not_ready;
use super::{for_site, regions, speed, warnings};
use crate::observe::metrics::resident_bytes;
use crate::service::handle::Handle;
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use mks_format::warning::{Code, SHOW_LOG, Scope, Warning};
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use mks_proto::v1::{DiagnoseResponse, Finding, NodeReport, Severity};
use std::cmp::Reverse;
use std::mem::take;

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

/// Fetches the reports of all members that are up, and merges their warnings with this node's.
pub async fn diagnose(handle: &Handle) -> DiagnoseResponse {
    let state = handle.state.load_full();
    let view = handle.view.load_full();
    let me = handle.node.0;
    let mut nodes = vec![report(handle).await];
    let mut findings = Vec::new();
    let mut answers = FuturesOrdered::new();
    for peer in view.peers.iter().filter(|peer| peer.alive && state.has_living(peer.node)) {
        let Some(member) = state.members.get(&peer.node) else { continue };
        answers.push_back(async move { (peer.node, handle.reports.report(&member.addresses.peer).await) });
    }
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Ok(report) if report.node == node.0 => nodes.push(report),
            Ok(other) => {
                let reason = format!("its address leads to {}", NodeId(other.node));
                add(&mut findings, me, for_site(handle, no_report(node, &reason)));
            }
            Err(reason) => add(&mut findings, me, for_site(handle, no_report(node, &reason))),
        }
    }
    nodes.sort_by_key(|report| report.node);
    for report in &mut nodes {
        let counts = |warning: &Warning| report.node == me || Code::scope_of(warning) == Scope::Node;
        for warning in take(&mut report.warnings).into_iter().filter(counts) {
            add(&mut findings, report.node, warning);
        }
    }
    let urgency = |warning: &Warning| (warning.severity, is_outage(warning));
    findings.sort_by_key(|finding| Reverse(finding.warning.as_ref().map(urgency)));
    DiagnoseResponse { summary: summary(&state, &nodes, &findings), findings, nodes, node: me }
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
