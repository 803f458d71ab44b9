//! `mks node`: lists the members, and changes the membership.

mod rebuild;

use super::moves::{self, AwaitedChanges};
use super::outages::{confirm_outages, outages_text};
use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, table};
use crate::ui::units;
use clap::{Args, Subcommand};
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::wish::Wish as Asked;
use mks_proto::v1::{
    AcceptNode, ChangeMembersRequest, ChangePlan, LeaveNode, LostData, MemberStatus, PlaceNode, PlanChangeRequest,
    PlannedLoad, ReplaceNode, Standing, WeighNode, Wish,
};
use rebuild::{RebuildArgs, rebuild};
use serde_json::{Value, json};
use std::fmt::Write as _;

type Admin = AdminClient<Channel>;

/// `mks node`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Show all members
    List,
    /// Give nodes that have joined their share of the data; also cancels a leave that has not completed
    Accept {
        /// Numbers of the nodes
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<u64>,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Move all data off nodes, then remove them from the cluster
    Leave {
        /// Numbers of the nodes
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<u64>,
        /// The nodes are permanently lost: the cluster does not wait for data that only they hold, and never admits
        /// them again
        #[arg(long)]
        dead: bool,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Replace a dead node by a node that has joined and was not accepted yet
    Replace {
        /// Number of the dead node
        #[arg(value_name = "NODE")]
        gone: u64,
        /// Number of the node that replaces it
        #[arg(long, value_name = "NODE")]
        by: u64,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Make a node copy what is readable into a new store, and fetch the rest from the other owners
    ///
    /// A node does this by itself when it finds damage. Use the command if the node has a new or an outdated disk, or
    /// waits for a person. A running node restarts for it; start any other node after the command.
    Rebuild(RebuildArgs),
    /// Change a node's share of the data
    Weight {
        /// Number of the node
        node: u64,
        /// Share of the data relative to other nodes, 1 to 10,000; 100 is usual
        #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
        weight: u32,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Change the failure domain of a node
    Zone {
        /// Number of the node
        node: u64,
        /// Name of the zone; "" makes the node a zone of its own
        zone: String,
        #[command(flatten)]
        how: ChangeArgs,
    },
}

/// The options that all membership changes share.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    asked: PlanArgs,
    /// Declare a node dead although it answers gossip; first make sure that its process has ended
    #[arg(long)]
    force: bool,
}

/// The options for a dry run, for applying an earlier plan, and for waiting until a change has completed.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct PlanArgs {
    /// Dry run: show what would move, and change nothing
    #[arg(long)]
    pub(super) plan: bool,
    /// Wait until all partitions have moved; without it, they move in the background
    #[arg(long, conflicts_with = "plan")]
    pub(super) wait: bool,
    /// Epoch that --plan printed: the change is refused if the configuration has changed since. It also confirms
    /// a loss of data that the plan has shown
    #[arg(long, value_name = "EPOCH", conflicts_with = "plan")]
    pub(super) planned_in: Option<u64>,
}

impl PlanArgs {
    /// The closing line to print after a plan.
    pub(super) fn closing_line(self, ChangePlan { epoch, lost, .. }: &ChangePlan) -> String {
        match self {
            Self { plan: true, .. } => {
                format!(
                    "Dry run: nothing was changed. To apply exactly this plan, add --planned-in {epoch} instead of --plan"
                )
            }
            Self { wait: true, .. } if lost.is_empty() => "Done: all data has moved".to_owned(),
            Self { wait: true, .. } => "Done, but data is lost; `mks restore` brings it back from a backup".to_owned(),
            _ => "Change submitted. Follow it with `mks moves --watch`".to_owned(),
        }
    }
}

impl NodeCommand {
    /// The membership changes that the command requests, if it requests any.
    fn requested_changes(&self) -> Option<(Vec<Asked>, ChangeArgs)> {
        Some(match self {
            Self::List | Self::Rebuild(_) => return None,
            Self::Accept { nodes, how } => {
                (nodes.iter().map(|&node| Asked::Accept(AcceptNode { node })).collect(), *how)
            }
            Self::Leave { nodes, dead, how } => {
                let leave = |&node| Asked::Leave(LeaveNode { node, dead: *dead });
                (nodes.iter().map(leave).collect(), *how)
            }
            Self::Replace { gone, by, how } => (vec![Asked::Replace(ReplaceNode { gone: *gone, by: *by })], *how),
            Self::Weight { node, weight, how } => {
                (vec![Asked::Weight(WeighNode { node: *node, weight: *weight })], *how)
            }
            Self::Zone { node, zone, how } => (vec![Asked::Zone(PlaceNode { node: *node, zone: zone.clone() })], *how),
        })
    }

    /// The nodes that the command asks to leave.
    fn leaving(&self) -> &[u64] {
        if let Self::Leave { nodes, .. } = self { nodes } else { &[] }
    }
}

pub(crate) async fn node(client: &Client, command: &NodeCommand, output: &Output) -> Result<(), Failure> {
    if let NodeCommand::Rebuild(args) = command {
        return rebuild(client, args, output).await;
    }
    let Some((changes, ChangeArgs { asked, force })) = command.requested_changes() else {
        return list(client, output).await;
    };
    let wishes: Vec<Wish> = changes.iter().map(|change| Wish { wish: Some(change.clone()) }).collect();
    let ask = |mut admin: Admin| {
        let request = PlanChangeRequest { wishes: wishes.clone(), force };
        async move { admin.plan_change(request).await }
    };
    if asked.plan {
        let plan = client.admin(Retry::Read, ask).await?;
        return output.result(&plan_json(&plan), |_| plan_text(&plan, &asked.closing_line(&plan)));
    }
    confirm_outages(asked.planned_in, output, async || client.admin(Retry::Read, ask).await.ok()).await?;
    let request = ChangeMembersRequest { wishes, force, planned_in: asked.planned_in };
    let ask = |mut admin: Admin| {
        let request = with_author(request.clone());
        async move { admin.change_members(request).await }
    };
    let plan = client.admin(Retry::Write, ask).await?;
    if asked.wait {
        let until =
            AwaitedChanges { wishes: changes, leaving: command.leaving().to_vec(), ..AwaitedChanges::default() };
        wait_for_plan(client, &plan, until, output).await?;
    }
    output.result(&plan_json(&plan), |_| plan_text(&plan, &asked.closing_line(&plan)))
}

/// Waits for the moves of a submitted plan, and for `until`. Reports lost data first, because the wait may never end.
pub(super) async fn wait_for_plan(
    client: &Client,
    plan: &ChangePlan,
    until: AwaitedChanges,
    output: &Output,
) -> Result<(), Failure> {
    if !plan.outages.is_empty() {
        output.remark(outages_text(plan).trim_end());
    }
    if !plan.lost.is_empty() {
        let keyspaces: Vec<&str> = plan.lost.iter().map(|lost| lost.keyspace.as_str()).collect();
        output.remark(&format!("Waiting for the moves. These keyspaces have lost data: {}", keyspaces.join(", ")));
    }
    let until = AwaitedChanges { asked: plan.asked.unwrap_or(0), all_keyspaces: true, ..until };
    moves::wait_for_submitted(client, &until, output).await
}

fn lost_text(LostData { keyspace, partitions, partitions_total }: &LostData) -> String {
    format!(
        "LOST: the data of keyspace {keyspace} in {partitions} of {partitions_total} partitions, which have too \
         few owners left to hold every write"
    )
}

/// One line for each note, loss and outage of a plan.
pub(super) fn notes_text(plan: &ChangePlan) -> String {
    let notes = plan.notes.iter().map(|note| format!("NOTE: {note}"));
    notes.chain(plan.lost.iter().map(lost_text)).map(|line| line + "\n").collect::<String>() + &outages_text(plan)
}

pub(super) fn plan_json(plan: &ChangePlan) -> Value {
    json!({
        "epoch": plan.epoch, "copies": plan.copies, "partitions": plan.partitions, "moved": plan.moved,
        "slots": plan.slots, "bytes": plan.bytes, "notes": plan.notes, "asked": plan.asked, "outages": plan.outages,
        "loads": plan.loads.iter().map(|load| json!({
            "node": load.node, "before": load.before, "after": load.after, "gains": load.gains, "loses": load.loses,
        })).collect::<Vec<_>>(),
        "lost": plan.lost.iter().map(|lost| json!({
            "keyspace": lost.keyspace, "partitions": lost.partitions, "partitions_total": lost.partitions_total,
        })).collect::<Vec<_>>(),
    })
}

pub(super) fn plan_text(plan: &ChangePlan, end: &str) -> String {
    let ChangePlan { epoch, copies, partitions, moved, slots, bytes, loads, .. } = plan;
    if loads.is_empty() {
        return format!("Nothing moves. {end}");
    }
    let share = f64::from(*moved) * 100.0 / f64::from((*slots).max(1));
    let about = bytes.map_or_else(String::new, |bytes| format!(", about {}", units::bytes(bytes)));
    let mut text = format!(
        "{moved} of {slots} copies of partitions ({share:.1} %{about}) move. {partitions} partitions are affected; each has \
         {copies} owners\n"
    );
    let mut rows = table(&["node", "owns now", "will own", "receives", "gives up"]);
    for PlannedLoad { node, before, after, gains, loses } in loads {
        rows.add_row([node.to_string(), before.to_string(), after.to_string(), gains.to_string(), loses.to_string()]);
    }
    // Writing to a String can't fail.
    let _ = writeln!(text, "{rows}");
    text + &notes_text(plan) + &format!("Planned in epoch {epoch}. {end}")
}

async fn list(client: &Client, output: &Output) -> Result<(), Failure> {
    let members = client.members().await?;
    let json: Vec<_> = members.iter().map(member_json).collect();
    output.result(&json, |_| list_text(&members))
}

pub(super) fn member_state(member: &MemberStatus) -> &'static str {
    match member.standing() {
        Standing::Unspecified => "unknown",
        Standing::Joining => "joining",
        Standing::Up => "up",
        Standing::Leaving => "leaving",
        Standing::Dead => "dead",
    }
}

/// A member's Raft role in the epoch log.
pub(super) fn role(member: &MemberStatus) -> &'static str {
    match (member.leader, member.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    }
}

/// Adds a member's region to its JSON, if it has one.
pub(super) fn with_region(member: &MemberStatus, mut json: Value) -> Value {
    if !member.region.is_empty() {
        json["region"] = member.region.clone().into();
    }
    json
}

/// A table with one row for each member. If any has a region, that is the second column.
pub(super) fn member_table<const COLUMNS: usize>(
    members: &[MemberStatus],
    header: [&str; COLUMNS],
    cells: impl Fn(&MemberStatus) -> [String; COLUMNS],
) -> String {
    let has_regions = members.iter().any(|member| !member.region.is_empty());
    let mut header = header.to_vec();
    if has_regions {
        header.insert(1, "region");
    }
    let mut rows = table(&header);
    for member in members {
        let mut row = Vec::from(cells(member));
        if has_regions {
            row.insert(1, member.region.clone());
        }
        rows.add_row(row);
    }
    rows.to_string()
}

fn member_json(member: &MemberStatus) -> Value {
    let json = json!({
        "node": member.node, "standing": member_state(member), "alive": member.alive, "zone": member.zone,
        "weight": member.weight, "partitions": member.partitions, "partitions_next": member.partitions_next,
        "voter": member.voter, "leader": member.leader, "incarnation": member.incarnation,
        "client_address": member.client_address, "peer_address": member.peer_address,
        "http_address": member.http_address,
    });
    with_region(member, json)
}

fn list_text(members: &[MemberStatus]) -> String {
    let header = ["node", "standing", "gossip", "zone", "weight", "partitions", "epoch log", "clients"];
    member_table(members, header, |member| {
        let partitions = match member.partitions_next.filter(|next| *next != member.partitions) {
            Some(next) => format!("{} -> {next}", member.partitions),
            None => member.partitions.to_string(),
        };
        [
            member.node.to_string(),
            member_state(member).to_owned(),
            if member.alive { "alive".to_owned() } else { "DOWN".to_owned() },
            member.zone.clone(),
            member.weight.to_string(),
            partitions,
            role(member).to_owned(),
            member.client_address.clone(),
        ]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_shows_what_moves_and_how_to_apply_it() {
        let load = PlannedLoad { node: 4, before: 0, after: 192, gains: 192, loses: 0 };
        let plan = ChangePlan {
            epoch: 17,
            copies: 3,
            partitions: 192,
            moved: 192,
            slots: 768,
            bytes: Some(3 << 20),
            loads: vec![load],
            notes: vec!["n4 does not answer gossip".into()],
            ..ChangePlan::default()
        };
        let text = plan_text(&plan, "This was a plan");
        for part in ["192 of 768", "25.0 %", "3.0 MiB", "epoch 17. This was a plan", "NOTE: n4"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert_eq!(plan_json(&plan)["loads"][0]["after"], 192);
        assert_eq!(plan_text(&ChangePlan::default(), "Done"), "Nothing moves. Done");
    }

    #[test]
    fn members_show_their_state_and_future_partition_count() {
        let member = MemberStatus {
            node: 4,
            partitions: 0,
            partitions_next: Some(192),
            standing: Standing::Up.into(),
            ..MemberStatus::default()
        };
        let text = list_text(std::slice::from_ref(&member));
        assert!(text.contains("0 -> 192") && text.contains("up") && text.contains("DOWN"), "{text}");
        assert_eq!(member_json(&member)["standing"], "up");
    }
}
