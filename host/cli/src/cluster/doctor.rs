//! `mks doctor`: prints the problems of the whole cluster, and how to fix them.

use super::status::delay_json;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, table};
use crate::ui::{units, warning};
use futures_util::future::join_all;
use mks_client::{Channel, Client, Error, Retry};
use mks_format::warning::{Code, severity_word};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{DiagnoseRequest, DiagnoseResponse, Finding, MemberStatus, NodeReport, Severity};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

/// How long a member may take to answer that does not answer gossip.
const SILENT_WAIT: Duration = Duration::from_secs(1);

pub(crate) async fn doctor(client: &Client, output: &Output) -> Result<(), Failure> {
    let mut diagnosis = diagnose(client).await?;
    add_starting_nodes(client, &mut diagnosis).await;
    let warnings = diagnosis.findings.iter().filter_map(|finding| finding.warning.as_ref());
    let worst = warnings.map(|warning| warning.severity()).max().filter(|worst| *worst > Severity::Note);
    output.result(&diagnosis_json(&diagnosis, worst), |_| diagnosis_text(&diagnosis))?;
    worst.map_or(Ok(()), |worst| Err(Failure::Unhealthy(worst)))
}

async fn diagnose(client: &Client) -> Result<DiagnoseResponse, Error> {
    let ask = |mut admin: AdminClient<Channel>| async move { admin.diagnose(DiagnoseRequest {}).await };
    client.admin(Retry::Read, ask).await
}

/// Replaces `NODE_DOWN` by a node's own reason if it is still starting. Until its epoch log runs, only its client port
/// answers, so the other nodes can't ask it.
async fn add_starting_nodes(client: &Client, diagnosis: &mut DiagnoseResponse) {
    let is_down = |finding: &Finding, node: u64| {
        finding.warning.as_ref().is_some_and(|warning| warning.code == Code::NodeDown.word() && warning.machine == node)
    };
    let mut down = if has_down_node(diagnosis) { client.members().await.unwrap_or_default() } else { Vec::new() };
    down.retain(|member| diagnosis.findings.iter().any(|finding| is_down(finding, member.node)));
    for (report, reason) in join_all(down.iter().map(|member| start_of(client, member))).await.into_iter().flatten() {
        let place = diagnosis.findings.iter().position(|finding| is_down(finding, report.node)).unwrap_or_default();
        diagnosis.findings.retain(|finding| !is_down(finding, report.node));
        diagnosis.findings.insert(place, reason);
        diagnosis.nodes.push(report);
    }
    diagnosis.nodes.sort_by_key(|report| report.node);
}

fn has_down_node(diagnosis: &DiagnoseResponse) -> bool {
    diagnosis.findings.iter().flat_map(|finding| &finding.warning).any(|warning| warning.code == Code::NodeDown.word())
}

/// The report of a member that is starting, and what it waits for.
async fn start_of(client: &Client, member: &MemberStatus) -> Option<(NodeReport, Finding)> {
    let own = timeout(SILENT_WAIT, diagnose(&client.at([&member.client_address]).ok()?)).await.ok()?.ok()?;
    let is_reason =
        |finding: &Finding| finding.reporters == [member.node] && finding.warning.iter().any(warning::shows_start);
    own.nodes.into_iter().find(|report| report.node == member.node).zip(own.findings.into_iter().find(is_reason))
}

fn diagnosis_json(diagnosis: &DiagnoseResponse, worst: Option<Severity>) -> Value {
    let finding = |Finding { warning, reporters }: &Finding| {
        let mut json = warning::json(warning.as_ref()?);
        json["reporters"] = json!(reporters);
        Some(json)
    };
    let node = |report: &NodeReport| {
        json!({
            "node": report.node, "version": report.version, "ready": report.ready, "uptime_ms": report.uptime_ms,
            "resident_bytes": report.resident_bytes, "operations": report.operations,
            "records_estimate": report.records_estimate, "disk_bytes": report.disk_bytes,
            "disk_free_bytes": report.disk_free_bytes,
            "delays": report.delays.iter().map(delay_json).collect::<Vec<_>>(),
        })
    };
    json!({
        "state": worst.map_or("ok", severity_word),
        "summary": diagnosis.summary,
        "warnings": diagnosis.findings.iter().filter_map(finding).collect::<Vec<_>>(),
        "nodes": diagnosis.nodes.iter().map(node).collect::<Vec<_>>(),
    })
}

fn diagnosis_text(diagnosis: &DiagnoseResponse) -> String {
    let mut text = format!("{}\n", diagnosis.summary);
    for Finding { warning, reporters } in &diagnosis.findings {
        let names: Vec<_> = reporters.iter().map(|node| format!("n{node}")).collect();
        let source = format!("{} {}: ", names.join(", "), if names.len() == 1 { "reports" } else { "report" });
        text.extend(warning.as_ref().map(|warning| warning::text(warning, &source)));
    }
    let mut rows = table(&["node", "serves", "version", "up", "memory", "records", "on disk", "disk free"]);
    for report in &diagnosis.nodes {
        rows.add_row([
            report.node.to_string(),
            if report.ready { "yes" } else { "NO" }.to_owned(),
            report.version.clone(),
            units::span(report.uptime_ms),
            units::bytes(report.resident_bytes),
            report.records_estimate.to_string(),
            units::bytes(report.disk_bytes),
            report.disk_free_bytes.map_or_else(|| "-".to_owned(), units::bytes),
        ]);
    }
    text + &rows.to_string()
}
