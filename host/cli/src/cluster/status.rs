//! `mks status`: shows the state of one node, and its view of the cluster.

mod shadow_engine;

use super::node::{member_state, member_table, role, with_region};
use super::scrub;
use crate::backup;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use crate::ui::{units, warning};
use mks_client::Client;
use mks_format::warning::Code;
use mks_proto::v1::{MemberStatus, NodeDelay, SealStatus, Severity, Standing, StatusResponse};
use serde_json::{Value, json};
use std::fmt::Write as _;

/// Less reclaimable space than this is not worth a line.
const GARBAGE_SHOWN_MIN: u64 = 16 << 20;

pub(crate) async fn status(client: &Client, output: &Output) -> Result<(), Failure> {
    let status = client.status().await?;
    let members = client.members().await?;
    output.result(&status_json(&status, &members), |_| status_text(&status, &members))
}

fn status_json(status: &StatusResponse, members: &[MemberStatus]) -> Value {
    let StatusResponse { store, log, .. } = status;
    json!({
        "node": status.node, "incarnation": status.incarnation, "cluster": status.cluster, "epoch": status.epoch,
        "version": status.version, "ready": status.ready, "not_ready": status.not_ready,
        "uptime_ms": status.uptime_ms, "operations": status.operations, "resident_bytes": status.resident_bytes,
        "warnings": status.warnings,
        "warning_details": status.warning_details.iter().map(warning::json).collect::<Vec<_>>(),
        "store": store.as_ref().map(|store| json!({
            "engine": store.engine, "adapter": store.adapter, "records_estimate": store.records_estimate,
            "disk_bytes": store.disk_bytes, "batches": store.batches, "fsyncs": store.fsyncs,
            "garbage_bytes": store.garbage_bytes, "stall_us": store.stall_us,
            "shadow": store.shadow.as_ref().map(shadow_engine::shadow_json),
        })),
        "log": log.as_ref().map(|log| json!({
            "leader": if log.leader == 0 { None } else { Some(log.leader) }, "term": log.term,
            "applied": log.applied, "voters": log.voters, "learners": log.learners,
        })),
        "scrub": status.scrub.as_ref().map(scrub::status_json),
        "backups": status.backups.as_ref().map(backup::status_json),
        "seals": status.seals.as_ref().map(|SealStatus { closed, sealed, waits, purging, purged }| json!({
            "closed": closed, "sealed": sealed, "waits": waits, "purging": purging, "purged": purged,
        })),
        "members": members.iter().map(|member| with_region(member, json!({
            "node": member.node, "incarnation": member.incarnation, "client_address": member.client_address,
            "peer_address": member.peer_address, "http_address": member.http_address, "zone": member.zone,
            "weight": member.weight, "alive": member.alive, "linked": member.linked,
            "clock_offset_ms": member.clock_offset_ms, "leader": member.leader, "voter": member.voter,
            "partitions": member.partitions, "hints": member.hints, "hint_bytes": member.hint_bytes,
            "hints_since_ms": member.hints_since_ms, "hints_counted": member.hints_counted,
            "needs_sync": member.needs_sync, "standing": member_state(member),
            "partitions_next": member.partitions_next, "delay": member.delay.as_ref().map(delay_json),
        }))).collect::<Vec<_>>(),
    })
}

pub(super) fn delay_json(delay: &NodeDelay) -> Value {
    json!({
        "node": delay.node, "round_trip_us": delay.round_trip_us, "peak_us": delay.peak_us,
        "disk_read_us": delay.disk_read_us, "disk_write_us": delay.disk_write_us,
    })
}

fn status_text(status: &StatusResponse, members: &[MemberStatus]) -> String {
    let StatusResponse { node, cluster, epoch, version, .. } = status;
    let mut text = health_text(status, members);
    // Writing to a String can't fail.
    let _ = writeln!(text, "node {node} of cluster {cluster}, epoch {epoch}, mks {version}");
    let ready = if status.ready { "serving" } else { "not serving" };
    let up = units::span(status.uptime_ms);
    let memory = units::bytes(status.resident_bytes);
    let stats = format!("; up {up}, {memory} resident, {} operations in progress", status.operations);
    // A user without the right `observe` receives no statistics.
    let _ = writeln!(text, "{ready}{}", if status.uptime_ms == 0 { "" } else { &stats });
    if let Some(store) = &status.store {
        let disk = units::bytes(store.disk_bytes);
        let _ = writeln!(
            text,
            "store: {} (adapter {}), about {} records, {disk} on disk, {} batches, {} fsyncs, writes stalled for {}",
            store.engine,
            store.adapter,
            store.records_estimate,
            store.batches,
            store.fsyncs,
            units::span(store.stall_us / 1_000),
        );
        if store.garbage_bytes >= GARBAGE_SHOWN_MIN {
            let garbage = units::bytes(store.garbage_bytes);
            let _ = writeln!(text, "about {garbage} of the store is deleted data; `mks storage compact` frees it now");
        }
        if let Some(shadow) = &store.shadow {
            let _ = writeln!(text, "{}", shadow_engine::shadow_text(shadow));
        }
    }
    if let Some(log) = &status.log {
        let leader = if log.leader == 0 { "no leader".to_owned() } else { format!("leader node {}", log.leader) };
        let _ = writeln!(text, "epoch log: {leader}, term {}, entry {}", log.term, log.applied);
    }
    if let Some(scrub) = &status.scrub {
        let _ = writeln!(text, "{}", scrub::status_text(scrub));
    }
    text.extend(status.backups.as_ref().map(backup::status_text));
    text + &members_text(members)
}

/// The first lines of `mks status`: either one OK line, or all problems that need an operator.
fn health_text(status: &StatusResponse, members: &[MemberStatus]) -> String {
    let mut text = String::new();
    // Writing to a String can't fail.
    if !status.ready {
        let _ = writeln!(text, "NOT serving: {}", status.not_ready);
    }
    // The reason why a node is not ready is also among its warnings, so skip the duplicate.
    let details = || status.warning_details.iter().filter(|warning| warning.text != status.not_ready);
    let listed: String = details().map(|warning| warning::text(warning, "")).collect();
    if !text.is_empty() || details().any(|warning| warning.severity() > Severity::Note) {
        return text + &listed;
    }
    let expected = || members.iter().filter(|member| member.standing() != Standing::Dead);
    let all = expected().count();
    let up = expected().filter(|member| member.alive && member.linked).count();
    if up == all {
        let is_hidden = details().any(|warning| warning.code == Code::Hidden.word());
        let seen = if is_hidden { String::new() } else { format!(", node {} has no warnings", status.node) };
        format!("OK: {up} of {all} nodes are up{seen}\n{listed}")
    } else {
        format!("WARNING: node {} is connected to {up} of {all} nodes only\n{listed}", status.node)
    }
}

fn members_text(members: &[MemberStatus]) -> String {
    let header = [
        "node",
        "state",
        "zone",
        "weight",
        "partitions",
        "epoch log",
        "clients",
        "peers",
        "http",
        "clock",
        "round trip",
        "disk",
        "pending for it",
    ];
    member_table(members, header, |member| {
        let state = match (member.alive, member.linked) {
            (true, true) => "alive",
            (true, false) => "alive, not connected",
            (false, _) => "DOWN",
        };
        [
            member.node.to_string(),
            state.to_owned(),
            member.zone.clone(),
            member.weight.to_string(),
            member.partitions.to_string(),
            role(member).to_owned(),
            member.client_address.clone(),
            member.peer_address.clone(),
            member.http_address.clone(),
            format!("{:+} ms", member.clock_offset_ms),
            delay_text(member.delay.map(|delay| delay.peak_us)),
            delay_text(member.delay.map(|delay| delay.disk_read_us.max(delay.disk_write_us))),
            pending_text(member),
        ]
    })
}

fn delay_text(us: Option<u64>) -> String {
    match us {
        None | Some(0) => "-".to_owned(),
        Some(us @ ..1_000_000) => format!("{:.1} ms", us as f64 / 1e3),
        Some(us) => units::span(us / 1_000),
    }
}

/// Describes the hints and anti-entropy work that the queried node has pending for a member.
fn pending_text(member: &MemberStatus) -> String {
    let mut parts = Vec::new();
    if member.hints > 0 {
        parts.push(format!("{} hints ({})", member.hints, units::bytes(member.hint_bytes)));
    }
    if member.hints_counted > 0 {
        parts.push(format!("{} of them counted towards a quorum", member.hints_counted));
    }
    if member.needs_sync > 0 {
        parts.push(format!("{} partitions to compare", member.needs_sync));
    }
    if parts.is_empty() { "-".to_owned() } else { parts.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_is_down_stands_out() {
        let pending = MemberStatus { hints: 71, hints_counted: 4, needs_sync: 9, ..MemberStatus::default() };
        let member = MemberStatus { node: 2, voter: true, clock_offset_ms: -3, ..pending };
        let text = members_text(&[member]);
        let parts = ["DOWN", "voter", "-3 ms", "71 hints (", "4 of them counted", "9 partitions to compare"];
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    }

    #[test]
    fn status_starts_with_the_not_ready_reason_and_all_warnings() {
        let status = StatusResponse {
            not_ready: "forming: 1 of 3".into(),
            warning_details: vec![
                Code::Moving.warn("forming: 1 of 3", "mks node list"),
                Code::NoLeader.warn("no leader", "mks node list"),
            ],
            ..StatusResponse::default()
        };
        let text = status_text(&status, &[]);
        let start = "NOT serving: forming: 1 of 3\nCRITICAL: no leader [NO_LEADER]\n  run: mks node list\nnode 0 of ";
        assert!(text.starts_with(start), "{text}");
        assert_eq!(status_json(&status, &[])["store"], Value::Null);
    }

    #[test]
    fn the_first_line_reports_a_new_cluster_as_healthy() {
        let member = MemberStatus { alive: true, linked: true, ..MemberStatus::default() };
        let mut members = vec![member; 3];
        let seals = SealStatus { sealed: vec![0; 4], waits: vec!["for n2, n3".into()], ..SealStatus::default() };
        let mut status = StatusResponse { ready: true, epoch: 5, seals: Some(seals), ..StatusResponse::default() };
        let text = status_text(&status, &members);
        assert!(text.starts_with("OK: 3 of 3 nodes are up, node 0 has no warnings\nnode 0 of "), "{text}");
        assert!(!text.contains("tombstone") && !text.contains("for n2, n3"), "{text}");
        assert_eq!(status_json(&status, &members)["seals"]["waits"][0], "for n2, n3", "scripts still see it");

        members[2].linked = false;
        assert!(status_text(&status, &members).starts_with("WARNING: node 0 is connected to 2 of 3 nodes only\n"));
        members[2].set_standing(Standing::Dead);
        assert!(status_text(&status, &members).starts_with("OK: 2 of 2 nodes are up"), "a dead one is not expected");
        status.warning_details = vec![Code::Hidden.warn("warnings are hidden", "mks whoami")];
        assert!(!status_text(&status, &members).contains("no warnings"));
        status.warning_details = vec![Code::Moving.warn("12 partitions still move", "mks moves")];
        assert!(status_text(&status, &members).contains("no warnings\nNOTE: 12 partitions still move [MOVING]\n"));
        status.warning_details.insert(0, Code::NoLeader.warn("no leader", "mks node list"));
        assert!(status_text(&status, &members).starts_with("CRITICAL: no leader [NO_LEADER]\n  run: mks node list\n"));
    }
}
