//! `mks recover`: makes the survivors of a lost majority a cluster again, or gives a copy of a cluster its own id.

use crate::rpc::author::with_author;
use crate::rpc::retry::retry;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, spinner, table};
use crate::ui::units::{counted, node_list};
use anyhow::anyhow;
use clap::Args;
use mks_client::{Channel, Client, Error, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{NewIdentityRequest, Quorums, RecoverRequest, RecoverResponse, RecoveredKeyspace};
use serde_json::{Value, json};
use std::io::{IsTerminal as _, stdin};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a node may take to ask the silent members, and to fetch the latest state.
const SURVEY_WAIT: Duration = Duration::from_secs(30);
/// How long the survivors may take to notice that their leader is gone.
const LEADER_WAIT: Duration = Duration::from_secs(15);
/// The command gives up after this time without progress. A node with a large store needs minutes for a restart.
const PROGRESS_WAIT: Duration = Duration::from_secs(600);
/// Without a terminal, the command prints its progress this often.
const REMARK_PERIOD: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(250);

/// `mks recover`
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Dry run: show which nodes are given up and what may be missing, and change nothing
    #[arg(long)]
    plan: bool,
    /// Do not ask. The nodes that don't answer must stay off
    #[arg(long, conflicts_with = "plan")]
    yes: bool,
    /// This is a copy of a cluster: give it a new id, and remove its schedules of backups
    #[arg(long)]
    new_identity: bool,
}

pub(crate) async fn recover(client: &Client, args: &RecoverArgs, output: &Output) -> Result<(), Failure> {
    let begun = Instant::now();
    let pause_after = |error: &Error| (error.reason() == "BUSY" && begun.elapsed() < LEADER_WAIT).then_some(PAUSE);
    let plan = retry(async || call(client, RecoverRequest::default()).await, pause_after).await?;
    let is_repeat = plan.first_epoch > 0 && (plan.silent.is_empty() || plan.merging > 0);
    if !plan.is_needed && !is_repeat && !args.new_identity {
        return Err(Failure::Local(anyhow!(
            "a majority of the voters answers, so there is nothing to recover. Nothing was changed; `mks doctor` says \
             how to replace lost nodes"
        )));
    }
    // The node may be restarting, if another operator runs this command too.
    let pause_after = |error: &Error| (error.is_transient() && begun.elapsed() < 2 * LEADER_WAIT).then_some(PAUSE);
    let mut cluster = retry(async || client.status().await, pause_after).await?.cluster;
    let (text, mut json) = (plan_text(&plan, args.new_identity.then_some(&cluster)), plan_json(&plan));
    if args.plan {
        return output.result(&json, |_| format!("{text}\nNothing was changed"));
    }
    if plan.is_needed || args.new_identity {
        confirm(&text, args.yes, output)?;
    }
    if plan.is_needed {
        begin(client, &plan).await?;
    }
    wait(client, if plan.is_needed { &plan.silent } else { &[] }, output).await?;
    if args.new_identity {
        let ask = |mut admin: AdminClient<Channel>| {
            let request = with_author(NewIdentityRequest { cluster: cluster.clone() });
            async move { admin.new_identity(request).await }
        };
        cluster = client.admin(Retry::Read, ask).await?.cluster;
    }
    (json["state"], json["cluster"]) = ("done".into(), cluster.as_str().into());
    let survivors = nodes(&plan.survivors);
    output.result(&json, |_| {
        format!("Done: cluster {cluster} serves with {survivors}. `mks doctor` shows what is left to do")
    })
}

async fn call(client: &Client, request: RecoverRequest) -> Result<RecoverResponse, Error> {
    let ask = |mut admin: AdminClient<Channel>| {
        let request = with_author(request.clone());
        async move { admin.recover(request).await }
    };
    client.admin_within(Retry::Read, Some(SURVEY_WAIT), ask).await
}

fn confirm(plan: &str, is_confirmed: bool, output: &Output) -> Result<(), Failure> {
    if !is_confirmed && !stdin().is_terminal() {
        return Err(Failure::Usage(
            "`mks recover` can't be undone, and asks for a confirmation in a terminal. Nothing was changed; read `mks \
             recover --plan`, and in a script add --yes"
                .into(),
        ));
    }
    if !is_confirmed || !output.is_json() {
        plan.lines().for_each(|line| output.remark(line));
    }
    if is_confirmed {
        return Ok(());
    }
    output.ask_for("recover", "This can't be undone. To continue, type recover:")
}

async fn begin(client: &Client, plan: &RecoverResponse) -> Result<(), Failure> {
    match call(client, RecoverRequest { confirmed: true, lost: plan.silent.clone() }).await {
        Ok(begun) if begun.first_epoch == plan.first_epoch => Ok(()),
        Ok(_) => Err(Failure::Local(anyhow!("a majority of the voters answers again. Nothing was changed"))),
        Err(error) if !error.is_transient() => Err(error.into()),
        Err(error) => {
            let state = "The recovery may have begun. Keep the lost nodes off, and repeat the command";
            Err(Failure::Interrupted(Box::new(error.into()), state.into()))
        }
    }
}

/// What the recovery still waits for, if anything. `lost` are the nodes that it gives up.
async fn pending(client: &Client, lost: &[u64]) -> Option<String> {
    let restarts = || Some("the survivors restart".to_owned());
    let Ok(mut now) = call(client, RecoverRequest::default()).await else { return restarts() };
    now.silent.retain(|node| !lost.contains(node));
    match now {
        RecoverResponse { silent, is_needed, merging, .. } if !silent.is_empty() && (is_needed || merging > 0) => {
            let remedy = if is_needed { "repeat this command" } else { "run `mks node replace`" };
            Some(format!("no answer from {}. If a restart is not possible, {remedy}", nodes(&silent)))
        }
        RecoverResponse { is_needed: true, .. } => restarts(),
        RecoverResponse { restarting, .. } if !restarting.is_empty() => {
            Some(format!("waiting for {}", nodes(&restarting)))
        }
        RecoverResponse { merging: left @ 1.., .. } => {
            Some(format!("the survivors merge {}", counted(left.into(), "partition")))
        }
        _ if client.status().await.is_ok_and(|status| status.ready) => None,
        _ => restarts(),
    }
}

async fn wait(client: &Client, lost: &[u64], output: &Output) -> Result<(), Failure> {
    let (bar, mut last, mut since) = (spinner("recovering"), String::new(), Instant::now());
    let mut remarked = Instant::now();
    while let Some(step) = pending(client, lost).await {
        bar.set_message(step.clone());
        if bar.is_hidden() && !output.is_json() && remarked.elapsed() > REMARK_PERIOD {
            output.remark(&step);
            remarked = Instant::now();
        }
        if step != last {
            (last, since) = (step, Instant::now());
        } else if since.elapsed() > PROGRESS_WAIT {
            let advice = "The recovery continues; run `mks doctor`, or repeat the command";
            return Err(Failure::Unfinished(format!("no progress for ten minutes: {step}. {advice}")));
        }
        sleep(PAUSE).await;
    }
    bar.finish_and_clear();
    Ok(())
}

fn nodes(ids: &[u64]) -> String {
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, node_list(ids))
}

fn missing_text(keyspace: &RecoveredKeyspace) -> String {
    let partitions = |count: u32| counted(count.into(), "partition");
    match (keyspace.lost_partitions, keyspace.doubtful_partitions) {
        (0, 0) => "no acknowledged write".to_owned(),
        (0, in_doubt) => format!("the latest writes and deletes in {}", partitions(in_doubt)),
        (lost, in_doubt) if in_doubt <= lost => format!("ALL DATA of {}", partitions(lost)),
        (lost, in_doubt) => {
            format!("ALL DATA of {}, and the latest writes in {} more", partitions(lost), in_doubt - lost)
        }
    }
}

/// `copy_of` is the present id of a cluster that gets a new one.
fn plan_text(plan: &RecoverResponse, copy_of: Option<&String>) -> String {
    let mut lines = Vec::new();
    if plan.is_needed {
        lines.push(format!("Survivors: {}", nodes(&plan.survivors)));
        if !plan.silent.is_empty() {
            lines.push(format!(
                "Given up: {}. Keep their machines off: together, they would serve clients as a second cluster",
                nodes(&plan.silent)
            ));
        }
        let quorums =
            |all: Option<Quorums>| all.map(|Quorums { n, r, w }| format!("{n}, {r}, {w}")).unwrap_or_default();
        let mut rows = table(&["keyspace", "N, R, W at first", "with enough nodes", "may be missing"]);
        for one in &plan.keyspaces {
            rows.add_row([one.name.clone(), quorums(one.lowered), quorums(one.restored), missing_text(one)]);
        }
        lines.push(rows.to_string());
        lines.extend(plan.notes.iter().cloned());
    } else if copy_of.is_none() {
        lines.push(format!("The cluster was recovered in epoch {}", plan.first_epoch));
    }
    lines.extend(copy_of.map(|cluster| {
        format!(
            "This copy of cluster {cluster} then gets a new id, and loses its schedules. It can't write to the \
             original's backup repositories, users must log in again, and an N that the recovery lowered will not rise \
             again automatically"
        )
    }));
    lines.join("\n")
}

fn plan_json(plan: &RecoverResponse) -> Value {
    let quorums = |all: Option<Quorums>| all.map(|Quorums { n, r, w }| json!({ "n": n, "r": r, "w": w }));
    let keyspace = |one: &RecoveredKeyspace| {
        json!({
            "name": one.name, "lowered": quorums(one.lowered), "restored": quorums(one.restored),
            "lost_partitions": one.lost_partitions, "doubtful_partitions": one.doubtful_partitions,
        })
    };
    json!({
        "state": "planned", "survivors": plan.survivors, "lost": if plan.is_needed { &plan.silent[..] } else { &[] },
        "first_epoch": plan.first_epoch, "keyspaces": Vec::from_iter(plan.keyspaces.iter().map(keyspace)), "notes": plan.notes,
    })
}
