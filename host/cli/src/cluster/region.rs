//! `mks region`: lists the regions, and adds and removes them.

use super::moves::{self, AwaitedChanges, list_regions};
use super::node::{PlanArgs, notes_text, plan_json, plan_text, wait_for_plan};
use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, table};
use crate::ui::{units, warning};
use clap::Subcommand;
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::change_region_request::Change;
use mks_proto::v1::wish::Wish;
use mks_proto::v1::{
    AcceptNode, AddRegion, ChangeRegionRequest, ListRegionsResponse, LoweredKeyspace, RegionPlan, RegionStatus,
    RemoveRegion,
};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::io::{IsTerminal as _, stdin};

type Admin = AdminClient<Channel>;

/// The most keyspaces that a row of the table names.
const KEYSPACES_SHOWN_MAX: usize = 5;

/// `mks region`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RegionCommand {
    /// Show all regions, with their members, keyspaces and lag
    List,
    /// Create a region, or add nodes to one; nodes that have joined are accepted
    Add {
        /// Name of the region
        name: String,
        /// Numbers of its nodes [default for the first region: all members]
        #[arg(long, value_delimiter = ',', value_name = "NODE[,NODE]")]
        nodes: Vec<u64>,
        /// The region holds no data, and only votes. With it, either of two other regions may be lost
        #[arg(long)]
        witness: bool,
        /// Copies of a key in each region; only the first region can choose it [default: the largest N of all
        /// keyspaces, and at least 3]
        #[arg(long, value_name = "K", value_parser = clap::value_parser!(u32).range(1..=255))]
        copies: Option<u32>,
        #[command(flatten)]
        how: PlanArgs,
    },
    /// Move all keyspaces out of a region, then remove its nodes from the cluster
    Remove {
        /// Name of the region
        name: String,
        /// The region is permanently lost: the cluster does not wait for data that only it holds, and never admits its
        /// nodes again
        #[arg(long)]
        force: bool,
        /// With --force, give up the data without asking
        #[arg(long, conflicts_with = "plan")]
        yes: bool,
        #[command(flatten)]
        how: PlanArgs,
    },
}

pub(crate) async fn region(client: &Client, command: RegionCommand, output: &Output) -> Result<(), Failure> {
    match command {
        RegionCommand::List => {
            let list = list_regions(client).await?;
            output.result(&list_json(&list), |_| list_text(&list))
        }
        RegionCommand::Add { name, nodes, witness, copies, how } => {
            let wishes = nodes.iter().map(|&node| Wish::Accept(AcceptNode { node })).collect();
            let change = Change::Add(AddRegion { name, nodes, witness, copies });
            request(client, change, how, AwaitedChanges { wishes, ..AwaitedChanges::default() }, output).await
        }
        RegionCommand::Remove { name, force, yes, mut how } => {
            let change = Change::Remove(RemoveRegion { name: name.clone(), force });
            if force && !yes && !how.plan {
                let shown = plan(client, &change).await?;
                confirm(&name, &shown, output)?;
                // A later plan may lose keyspaces that the user has not seen.
                how.planned_in = how.planned_in.or(shown.plan.map(|plan| plan.epoch));
            }
            if !how.wait {
                return request(client, change, how, AwaitedChanges::default(), output).await;
            }
            let members = client.members().await?.into_iter();
            let leaving: Vec<u64> = members.filter(|member| member.region == name).map(|member| member.node).collect();
            let client = moves::with_staying_members(client, &leaving).await?;
            let until = AwaitedChanges { leaving, region: Some(name), ..AwaitedChanges::default() };
            request(&client, change, how, until, output).await
        }
    }
}

async fn plan(client: &Client, change: &Change) -> Result<RegionPlan, Failure> {
    let ask = |mut admin: Admin| {
        let request = ChangeRegionRequest { change: Some(change.clone()), planned_in: None };
        async move { admin.plan_region(request).await }
    };
    Ok(client.admin(Retry::Read, ask).await?)
}

/// Plans or requests a change, and prints its plan. With --wait, first waits for its moves and for `until`.
async fn request(
    client: &Client,
    change: Change,
    how: PlanArgs,
    until: AwaitedChanges,
    output: &Output,
) -> Result<(), Failure> {
    let ask = |mut admin: Admin| {
        let request = with_author(ChangeRegionRequest { change: Some(change.clone()), planned_in: how.planned_in });
        async move { admin.change_region(request).await }
    };
    let planned = if how.plan { plan(client, &change).await? } else { client.admin(Retry::Write, ask).await? };
    let moved = planned.plan.clone().unwrap_or_default();
    if how.wait {
        wait_for_plan(client, &moved, until, output).await?;
    }
    let lowered = |one: &LoweredKeyspace| json!({ "name": one.name, "n_before": one.n_before, "n_after": one.n_after });
    let mut json = plan_json(&moved);
    json["lowered"] = planned.lowered.iter().map(lowered).collect();
    json["warnings"] = planned.warnings.iter().map(warning::json).collect();
    let end = match change {
        Change::Remove(RemoveRegion { name, force: true }) if how.wait => format!("Done: region {name} is removed"),
        _ => how.closing_line(&moved),
    };
    output.result(&json, |_| change_text(&planned, &end))
}

fn confirm(name: &str, plan: &RegionPlan, output: &Output) -> Result<(), Failure> {
    if !stdin().is_terminal() {
        return Err(Failure::Usage(format!(
            "--force gives up the data that only region {name:?} holds, and asks for a confirmation in a terminal. \
             Nothing was changed; in a script, add --yes"
        )));
    }
    output.ask_for(name, &change_text(plan, "To remove the region, type its name:"))
}

fn change_text(RegionPlan { plan, lowered, warnings }: &RegionPlan, end: &str) -> String {
    let plan = plan.clone().unwrap_or_default();
    // Writing to a String can't fail.
    let mut text = String::new();
    for LoweredKeyspace { name, n_before, n_after } in lowered {
        let _ = writeln!(text, "keyspace {name} gets N = {n_after} instead of {n_before}");
    }
    text.extend(warnings.iter().map(|one| warning::text(one, "")));
    if plan.loads.iter().any(|load| load.gains > 0 || load.loses > 0) {
        return text + &plan_text(&plan, end);
    }
    text + &notes_text(&plan) + "Nothing moves. " + end
}

fn list_json(list: &ListRegionsResponse) -> Value {
    json!({
        "node": list.node, "region": list.region, "copies": list.copies, "without_region": list.without_region,
        "missing": list.missing,
        "regions": list.regions.iter().map(|region| json!({
            "name": region.name, "witness": region.witness, "leaving": region.leaving, "members": region.members,
            "reachable": region.reachable, "voters": region.voters, "keyspaces": region.keyspaces,
            "round_trip_us": region.round_trip_us, "hints": region.hints, "oldest_hint_ms": region.oldest_hint_ms,
        })).collect::<Vec<_>>(),
    })
}

fn list_text(list: &ListRegionsResponse) -> String {
    if list.regions.is_empty() {
        return "this cluster has no regions; `mks region add NAME` makes its members the first one".to_owned();
    }
    let mut rows = table(&["region", "role", "nodes", "reachable", "voters", "keyspaces", "round trip", "lag"]);
    rows.add_rows(list.regions.iter().map(row));
    let mut text = format!("{rows}\nas node {} sees them; copies of a key in a region: {}", list.node, list.copies);
    // Writing to a String can't fail.
    if !list.without_region.is_empty() {
        let _ = write!(text, "\nnodes without a region: {}", numbers(&list.without_region));
    }
    if !list.missing.is_empty() {
        let _ = write!(
            text,
            "\nthe lag does not include the hints of nodes that did not report: {}",
            numbers(&list.missing)
        );
    }
    text
}

fn row(region: &RegionStatus) -> [String; 8] {
    let role = match (region.leaving, region.witness) {
        (true, _) => "leaving",
        (false, true) => "witness",
        (false, false) => "data",
    };
    let keyspaces = match region.keyspaces.split_at_checked(KEYSPACES_SHOWN_MAX) {
        Some((shown, more @ [_, ..])) => format!("{} and {} more", shown.join(", "), more.len()),
        _ => region.keyspaces.join(", "),
    };
    let lag = match region.hints {
        0 => "-".to_owned(),
        hints => format!("{}, up to {} old", units::counted(hints, "hint"), units::span(region.oldest_hint_ms)),
    };
    [
        region.name.clone(),
        role.to_owned(),
        numbers(&region.members),
        format!("{} of {}", region.reachable, region.members.len()),
        numbers(&region.voters),
        keyspaces,
        region.round_trip_us.map_or_else(|| "-".to_owned(), |us| format!("{:.1} ms", us as f64 / 1e3)),
        lag,
    ]
}

fn numbers(nodes: &[u64]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_shows_its_reachable_members_and_its_lag() {
        let keyspaces = ["a", "b", "c", "d", "e", "f", "g"].map(str::to_owned).to_vec();
        let region =
            RegionStatus { members: vec![4, 5, 6], keyspaces, hints: 9, oldest_hint_ms: 10_000, ..Default::default() };
        let list = ListRegionsResponse { regions: vec![region], without_region: vec![7], ..Default::default() };
        let text = list_text(&list);
        for part in ["4, 5, 6", "0 of 3", "e and 2 more", "9 hints, up to 10.0 s old", "without a region: 7"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
