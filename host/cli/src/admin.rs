//! `status` and `keyspace`: the cluster for people and scripts.

use crate::failure::Failure;
use crate::keyspace_drop::{DropArgs, drop_keyspace};
use crate::moves::{self, Until};
use crate::node::{PlanArgs, plan_json, plan_text, role, standing};
use crate::output::{Output, table};
use crate::scrub;
use crate::seals;
use crate::signature::signed;
use crate::storage;
use crate::units;
use clap::{Args, Subcommand};
use mks_client::{Channel, Client, Durability, Retry, durability};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{
    self, AlterKeyspaceRequest, CreateKeyspaceRequest, KeyspaceDefinition, KeyspaceResponse, ListKeyspacesRequest,
    MemberStatus, Standing, StatusResponse,
};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::time::Duration;

type Admin = AdminClient<Channel>;

pub(super) async fn status(client: &Client, output: &Output) -> Result<(), Failure> {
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
        "store": store.as_ref().map(|store| json!({
            "engine": store.engine, "adapter": store.adapter, "records_estimate": store.records_estimate,
            "disk_bytes": store.disk_bytes, "batches": store.batches, "fsyncs": store.fsyncs,
            "stall_us": store.stall_us, "shadow": store.shadow.as_ref().map(storage::shadow_json),
        })),
        "log": log.as_ref().map(|log| json!({
            "leader": if log.leader == 0 { None } else { Some(log.leader) }, "term": log.term,
            "applied": log.applied, "voters": log.voters, "learners": log.learners,
        })),
        "scrub": status.scrub.as_ref().map(scrub::status_json),
        "seals": status.seals.as_ref().map(seals::status_json),
        "members": members.iter().map(|member| json!({
            "node": member.node, "incarnation": member.incarnation, "client_address": member.client_address,
            "peer_address": member.peer_address, "http_address": member.http_address, "zone": member.zone,
            "weight": member.weight, "alive": member.alive, "linked": member.linked,
            "clock_offset_ms": member.clock_offset_ms, "leader": member.leader, "voter": member.voter,
            "partitions": member.partitions, "hints": member.hints, "hint_bytes": member.hint_bytes,
            "hints_since_ms": member.hints_since_ms, "hints_counted": member.hints_counted,
            "needs_sync": member.needs_sync, "standing": standing(member),
            "partitions_next": member.partitions_next,
        })).collect::<Vec<_>>(),
    })
}

fn status_text(status: &StatusResponse, members: &[MemberStatus]) -> String {
    let StatusResponse { node, cluster, epoch, version, .. } = status;
    let mut text = health_text(status, members);
    // Writing to a String can't fail.
    let _ = writeln!(text, "node {node} of cluster {cluster}, epoch {epoch}, mks {version}");
    let ready = if status.ready { "serving" } else { "not serving" };
    let (up, memory) = (units::span(status.uptime_ms), units::bytes(status.resident_bytes));
    let figures = format!("; up {up}, {memory} resident, {} operations in progress", status.operations);
    // A user without the right `observe` gets no figures.
    let _ = writeln!(text, "{ready}{}", if status.uptime_ms == 0 { "" } else { &figures });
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
        if let Some(shadow) = &store.shadow {
            let _ = writeln!(text, "{}", storage::shadow_text(shadow));
        }
    }
    if let Some(log) = &status.log {
        let leader = if log.leader == 0 { "no leader".to_owned() } else { format!("leader node {}", log.leader) };
        let _ = writeln!(text, "epoch log: {leader}, term {}, entry {}", log.term, log.applied);
    }
    if let Some(scrub) = &status.scrub {
        let _ = writeln!(text, "{}", scrub::status_text(scrub));
    }
    text + &members_text(members)
}

/// The first lines of `mks status`: one that says that all is well, or everything that needs an operator.
fn health_text(status: &StatusResponse, members: &[MemberStatus]) -> String {
    let mut text = String::new();
    // Writing to a String can't fail.
    if !status.ready {
        let _ = writeln!(text, "NOT serving: {}", status.not_ready);
    }
    let gc = status.seals.as_ref().and_then(|seals| seals::stuck_text(seals, status.epoch, members.len()));
    // A node that does not serve has its reason among the warnings as well.
    for warning in status.warnings.iter().chain(&gc).filter(|warning| **warning != status.not_ready) {
        let _ = writeln!(text, "WARNING: {warning}");
    }
    if !text.is_empty() {
        return text;
    }
    let expected = || members.iter().filter(|member| member.standing() != Standing::Dead);
    let (all, up) = (expected().count(), expected().filter(|member| member.alive && member.linked).count());
    if up == all {
        format!("OK: {up} of {all} nodes are up, no warnings\n")
    } else {
        format!("WARNING: node {} is connected to {up} of {all} nodes only\n", status.node)
    }
}

fn members_text(members: &[MemberStatus]) -> String {
    let mut rows = table(&[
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
        "pending for it",
    ]);
    for member in members {
        let state = match (member.alive, member.linked) {
            (true, true) => "alive",
            (true, false) => "alive, not connected",
            (false, _) => "DOWN",
        };
        rows.add_row([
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
            owed_text(member),
        ]);
    }
    rows.to_string()
}

/// Writes and comparisons that the answering node has to make up for with a member.
fn owed_text(member: &MemberStatus) -> String {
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

/// `mks keyspace`
#[derive(Clone, Debug, Subcommand)]
pub(super) enum KeyspaceCommand {
    /// Create a keyspace
    Create {
        /// Name of the keyspace
        name: String,
        /// Number of owners of each key (N) [default: 3, or less if the cluster's ring has fewer owners]
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
        n: Option<u32>,
        #[command(flatten)]
        definition: DefinitionArgs,
    },
    /// Show all keyspaces
    List,
    /// Change a keyspace; options that you leave out keep their value
    Alter {
        /// Name of the keyspace
        name: String,
        /// New number of owners of each key (N). Data moves while the cluster serves; `mks moves` shows how far it is.
        /// R and W become majorities of N, unless you set them too
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
        n: Option<u32>,
        #[command(flatten)]
        definition: DefinitionArgs,
        #[command(flatten)]
        how: PlanArgs,
    },
    /// Delete a keyspace with all its data
    Drop(DropArgs),
}

/// What can be chosen at creation and changed later.
#[derive(Clone, Debug, Args)]
pub(super) struct DefinitionArgs {
    /// Owners that must answer a read (R) [default of a new keyspace: a majority]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
    r: Option<u32>,
    /// Owners that must store a write (W) [default of a new keyspace: a majority]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
    w: Option<u32>,
    /// What an acknowledged write survives [default of a new keyspace: sync]
    #[arg(long, value_enum)]
    durability: Option<Durability>,
    /// Lifetime of values whose write sets none: 30s, 7d, or `never`
    #[arg(long, value_parser = units::time_to_live, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Resolver of conflicts [default of a new keyspace: lww, last write wins]
    #[arg(long, value_name = "NAME")]
    resolver: Option<String>,
    /// Data type, instead of a resolver: clients change values by operations that merge without conflicts. One of
    /// g-counter, pn-counter, or-set, lww-map, max, hyperloglog, or NAME@VERSION of a plugin. Later, only its version
    /// can change
    #[arg(long, value_name = "NAME", conflicts_with_all = ["resolver", "ttl"])]
    datatype: Option<String>,
}

impl DefinitionArgs {
    fn definition(&self, name: &str, n: Option<u32>) -> KeyspaceDefinition {
        KeyspaceDefinition {
            name: name.to_owned(),
            n,
            causal: None,
            r: self.r,
            w: self.w,
            durability: durability(self.durability).into(),
            ttl_ms: self.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
            resolver: self.resolver.clone(),
            data_type: self.datatype.clone(),
        }
    }
}

pub(super) async fn keyspace(client: &Client, command: &KeyspaceCommand, output: &Output) -> Result<(), Failure> {
    match command {
        KeyspaceCommand::Create { name, n, definition } => {
            let ask = |mut admin: Admin| {
                let request = signed(CreateKeyspaceRequest { keyspace: Some(definition.definition(name, *n)) });
                async move { admin.create_keyspace(request).await }
            };
            let made = client.admin(Retry::Write, ask).await?;
            output.result(&keyspace_json(&made), |_| keyspaces_text(std::slice::from_ref(&made)))
        }
        KeyspaceCommand::Alter { name, n, definition, how } => {
            alter(client, definition.definition(name, *n), *how, output).await
        }
        KeyspaceCommand::Drop(args) => drop_keyspace(client, args, output).await,
        KeyspaceCommand::List => {
            let ask = |mut admin: Admin| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await };
            let all = client.admin(Retry::Read, ask).await?.keyspaces;
            let json: Vec<_> = all.iter().map(keyspace_json).collect();
            output.result(&json, |_| keyspaces_text(&all))
        }
    }
}

async fn alter(client: &Client, definition: KeyspaceDefinition, how: PlanArgs, output: &Output) -> Result<(), Failure> {
    let name = definition.name.clone();
    let request = AlterKeyspaceRequest { keyspace: Some(definition), planned_in: how.planned_in };
    if how.plan {
        let ask = |mut admin: Admin| {
            let request = request.clone();
            async move { admin.plan_keyspace(request).await }
        };
        let response = client.admin(Retry::Read, ask).await?;
        let plan = response.plan.clone().unwrap_or_default();
        let text = |_: &Value| {
            let keyspace = keyspaces_text(std::slice::from_ref(&response));
            format!("{keyspace}\n{}", plan_text(&plan, &how.end(plan.epoch)))
        };
        return output.result(&keyspace_json(&response), text);
    }
    let ask = |mut admin: Admin| {
        let request = signed(request.clone());
        async move { admin.alter_keyspace(request).await }
    };
    let mut altered = client.admin(Retry::Write, ask).await?;
    if how.wait {
        let until = Until { epoch: altered.epoch, keyspaces: vec![name.clone()], ..Until::default() };
        moves::wait(client, &until, output).await?;
        let ask = |mut admin: Admin| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await };
        let all = client.admin(Retry::Read, ask).await?.keyspaces;
        let is_it = |one: &KeyspaceResponse| one.keyspace.as_ref().is_some_and(|keyspace| keyspace.name == name);
        altered = all.into_iter().find(is_it).unwrap_or(altered);
    }
    output.result(&keyspace_json(&altered), |_| keyspaces_text(std::slice::from_ref(&altered)))
}

fn durability_name(definition: &KeyspaceDefinition) -> &'static str {
    match definition.durability() {
        v1::Durability::Unspecified => "",
        v1::Durability::Os => "os",
        v1::Durability::Sync => "sync",
    }
}

fn keyspace_json(response: &KeyspaceResponse) -> Value {
    let KeyspaceResponse { id, keyspace, resolver_hash, epoch, next, plan } = response;
    let definition = keyspace.clone().unwrap_or_default();
    json!({
        "id": id, "name": definition.name, "n": definition.n, "r": definition.r, "w": definition.w,
        "durability": durability_name(&definition), "ttl_ms": definition.ttl_ms.filter(|ttl| *ttl != 0),
        "resolver": definition.resolver, "data_type": definition.data_type, "causal": definition.causal, "resolver_hash": resolver_hash, "epoch": epoch,
        "next": next.as_ref().map(|next| json!({ "n": next.n, "r": next.r, "w": next.w })),
        "plan": plan.as_ref().map(plan_json),
    })
}

fn keyspaces_text(keyspaces: &[KeyspaceResponse]) -> String {
    let mut rows =
        table(&["keyspace", "id", "n", "r", "w", "durability", "ttl", "resolver or type", "causal", "resolver hash"]);
    for KeyspaceResponse { id, keyspace, resolver_hash, next, .. } in keyspaces {
        let definition = keyspace.clone().unwrap_or_default();
        let number = |now: Option<u32>, next: Option<u32>| match (now, next.filter(|next| now != Some(*next))) {
            (Some(now), Some(next)) => format!("{now}, will be {next}"),
            (now, _) => now.map_or_else(String::new, |now| now.to_string()),
        };
        rows.add_row([
            definition.name.clone(),
            id.to_string(),
            number(definition.n, next.map(|next| next.n)),
            number(definition.r, next.map(|next| next.r)),
            number(definition.w, next.map(|next| next.w)),
            durability_name(&definition).to_owned(),
            definition.ttl_ms.filter(|ttl| *ttl != 0).map_or_else(|| "never".to_owned(), units::span),
            definition.data_type.clone().or(definition.resolver.clone()).unwrap_or_default(),
            if definition.causal() { "yes" } else { "no" }.to_owned(),
            resolver_hash.chars().take(12).collect(),
        ]);
    }
    rows.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::SealStatus;

    #[test]
    fn a_member_that_is_down_stands_out() {
        let owed = MemberStatus { hints: 71, hints_counted: 4, needs_sync: 9, ..MemberStatus::default() };
        let member = MemberStatus { node: 2, voter: true, clock_offset_ms: -3, ..owed };
        let text = members_text(&[member]);
        let parts = ["DOWN", "voter", "-3 ms", "71 hints (", "4 of them counted", "9 partitions to compare"];
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    }

    #[test]
    fn status_begins_with_why_a_node_does_not_serve_and_every_warning() {
        let status = StatusResponse {
            not_ready: "forming: 1 of 3".into(),
            warnings: vec!["forming: 1 of 3".into(), "node 4 owns nothing".into()],
            ..StatusResponse::default()
        };
        let text = status_text(&status, &[]);
        assert!(text.starts_with("NOT serving: forming: 1 of 3\nWARNING: node 4 owns nothing\nnode 0 of "), "{text}");
        assert_eq!(status_json(&status, &[])["store"], Value::Null);
    }

    #[test]
    fn the_first_line_says_that_a_new_cluster_is_healthy() {
        let member = MemberStatus { alive: true, linked: true, ..MemberStatus::default() };
        let mut members = vec![member; 3];
        let seals = SealStatus { sealed: vec![0; 4], waits: vec!["for n2, n3".into()], ..SealStatus::default() };
        let mut status = StatusResponse { ready: true, epoch: 5, seals: Some(seals), ..StatusResponse::default() };
        let text = status_text(&status, &members);
        assert!(text.starts_with("OK: 3 of 3 nodes are up, no warnings\nnode 0 of "), "{text}");
        assert!(!text.contains("tombstone") && !text.contains("for n2, n3"), "{text}");
        assert_eq!(status_json(&status, &members)["seals"]["waits"][0], "for n2, n3", "scripts still see it");

        members[2].linked = false;
        assert!(status_text(&status, &members).starts_with("WARNING: node 0 is connected to 2 of 3 nodes only\n"));
        members[2].set_standing(Standing::Dead);
        assert!(status_text(&status, &members).starts_with("OK: 2 of 2 nodes are up"), "a dead one is not expected");
        status.epoch = 50;
        assert!(status_text(&status, &members).starts_with("WARNING: tombstone GC is stuck"));
    }

    #[test]
    fn a_definition_leaves_out_what_was_not_said() {
        let args = DefinitionArgs { r: None, w: Some(3), durability: None, ttl: None, resolver: None, datatype: None };
        let expected = KeyspaceDefinition { name: "a".into(), w: Some(3), ..KeyspaceDefinition::default() };
        assert_eq!(args.definition("a", None), expected);
    }
}
