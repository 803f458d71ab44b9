//! `mks restore`: its options, and the choice of the backup.

mod moment;
mod missing;
mod space;
mod unfinished;
mod plan;
mod preview;
mod load;
mod closing;
mod segments;
mod keyspaces;
mod undo;

use super::holds::{self, ClusterRestores};
use super::nodes::ReachableNodes;
use super::place::{HEADING, PLACE_HELP, TargetArgs};
use super::state;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use crate::ui::units;
use clap::Args;
use keyspaces::KeyspaceRestore;
use load::RecordSender;
use missing::MissingData;
use mks_backup::{Holder, LATEST, Listing, Manifest, Repository, Segment, Summary};
use mks_client::Client;
use plan::{Choices, RestorePlan};
use preview::preview;
use serde_json::json;
use std::time::Duration;
use undo::{KeyArgs, KeyRestore};
use unfinished::ChosenKeyspaces;

/// The options that only a restore has, and not `--status` or `--abort`.
const RESTORING: [&str; 12] =
    ["name", "at", "place", "new_name", "n", "over", "missing", "users", "allow_incomplete", "plan", "rate", "segment"];

/// `mks restore`
#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Name of the backup, or `latest`
    #[arg(required_unless_present_any = ["at", "status", "abort"])]
    name: Option<String>,
    /// Use the last backup that had ended at this time: "2026-03-01 14:30" in UTC, RFC 3339, or "20m ago"
    #[arg(long, value_parser = moment::parse, value_name = "TIME", conflicts_with = "name")]
    at: Option<u64>,
    #[command(flatten)]
    choices: Choices,
    #[command(flatten)]
    keys: KeyArgs,
    /// Open the keyspaces even if they lack keys, because objects are damaged or the cluster refuses keys
    #[arg(long)]
    allow_incomplete: bool,
    /// Dry run: read the backup, check the cluster, show what would happen, and change nothing
    #[arg(long)]
    plan: bool,
    /// Load only this share of the objects: 2/3. All segments run at once, and the last one opens the keyspaces
    #[arg(long, value_name = "I/N", conflicts_with_all = ["allow_incomplete", "plan", "at"])]
    segment: Option<Segment>,
    /// Bytes to send to the cluster each second: 32MiB [default: no limit]
    #[arg(long, value_parser = units::rate, value_name = "SIZE")]
    rate: Option<u64>,
    /// Longest time to wait while nodes are unavailable
    #[arg(long, value_parser = mks_client::duration, value_name = "TIME", default_value = "10m")]
    wait: Duration,
    /// Show the keyspaces that are closed for a restore
    #[arg(long, conflicts_with_all = RESTORING, conflicts_with_all = ["abort", "keyspace"])]
    status: bool,
    /// End the running restores, or those of --keyspace, and open their keyspaces as they are
    #[arg(long, conflicts_with_all = RESTORING)]
    abort: bool,
    #[arg(long = "from", value_name = "PLACE", help = PLACE_HELP, help_heading = HEADING)]
    #[arg(required_unless_present_any = ["status", "abort"])]
    place: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) async fn restore(client: &Client, args: &RestoreArgs, output: &Output) -> Result<(), Failure> {
    if args.status {
        return closing::status(client, output).await;
    }
    let (Some(place), false) = (&args.place, args.abort) else {
        return closing::abort(client, &args.choices.keyspace, args.wait, output).await;
    };
    let keyspaces = match args.keys.chooses_keys() {
        true if args.segment.is_some() => {
            return Err(Failure::Usage("--segment is for whole keyspaces, not for chosen keys".into()));
        }
        true => vec![args.keys.keyspace(&args.choices)?],
        false => args.choices.keyspace.clone(),
    };
    let repository = &args.target.open(place).await?;
    let backup = &choose_backup(repository, client, args, &keyspaces, output).await?;
    let manifest = &backup.manifest;
    let nodes = &ReachableNodes::find(client).await?;
    let restoring = async {
        if !args.keys.chooses_keys() {
            return restore_keyspaces(repository, backup, nodes, args, output).await;
        }
        let is_named = args.name.as_ref() == Some(&manifest.name);
        let sender = RecordSender::new(nodes, args.wait, args.rate, args.plan);
        let client = &nodes.any;
        let choices = &args.choices;
        let region = args.keys.only_region.as_deref().unwrap_or_default();
        KeyRestore { repository, manifest, is_named, client, sender, choices, region, is_plan: args.plan, output }
            .run(&args.keys)
            .await
    };
    repository.while_reading(manifest, restoring).await?
}

struct ChosenBackup {
    manifest: Manifest,
    /// The backup before it, if `latest` or a time has chosen it.
    previous: Option<Summary>,
}

/// Reads the manifest of the backup to restore. A listing reads all manifests, so a named backup does without one.
async fn choose_backup(
    repository: &Repository,
    client: &Client,
    args: &RestoreArgs,
    keyspaces: &[String],
    output: &Output,
) -> Result<ChosenBackup, Failure> {
    if let Some(name) = args.name.as_deref().filter(|name| *name != LATEST) {
        return Ok(ChosenBackup { manifest: repository.manifest(name).await?, previous: None });
    }
    let listing = repository.list().await?;
    let mut repeated = None;
    if !args.keys.chooses_keys() {
        let chosen = ChosenKeyspaces { names: keyspaces, new_name: args.choices.new_name.as_ref() };
        repeated = unfinished::repeated(&listing.backups, &state::fetch(client).await?, chosen)?;
    }
    let backup = match (args.at, repeated) {
        (Some(at_ms), _) => backup_at(&listing, at_ms, keyspaces, repeated, output)?,
        (None, Some(repeated)) => {
            output.remark(&format!("the unfinished restore continues with its original backup, {}", repeated.name));
            repeated
        }
        (None, None) => repository.latest(&listing)?,
    };
    let previous = listing.backups.iter().take_while(|earlier| earlier.id != backup.id).last().cloned();
    Ok(ChosenBackup { manifest: repository.manifest(&backup.name).await?, previous })
}

/// The last backup before `at_ms` that has all of `keyspaces`. Fails if a `repeated` restore has begun with another.
fn backup_at<'a>(
    listing: &'a Listing,
    at_ms: u64,
    keyspaces: &[String],
    repeated: Option<&Summary>,
    output: &Output,
) -> Result<&'a Summary, Failure> {
    listing.unreadable.iter().for_each(|(name, error)| output.remark(&format!("backup {name} is left out: {error}")));
    let backup = moment::last_before(listing, at_ms, keyspaces)?;
    if let Some(other) = repeated.filter(|repeated| repeated.id != backup.id) {
        return Err(unfinished::refusal(&other.name));
    }
    let [at, began, ended] = [at_ms, backup.began_ms, backup.ended_ms].map(units::moment);
    output.remark(&format!(
        "the last backup before {at} UTC is {}: it began at {began}, and ended at {ended}",
        backup.name
    ));
    Ok(backup)
}

async fn restore_keyspaces(
    repository: &Repository,
    ChosenBackup { manifest, previous }: &ChosenBackup,
    nodes: &ReachableNodes,
    args: &RestoreArgs,
    output: &Output,
) -> Result<(), Failure> {
    let segment = args.segment;
    if let Some(segment) = segment.filter(|segment| !segment.is_first()) {
        let chosen = &args.choices.keyspace;
        let mut keyspaces =
            manifest.keyspaces.iter().filter(|one| chosen.is_empty() || chosen.contains(&one.definition.name));
        if !segment.is_last() && keyspaces.all(|one| segment.share_of(one.piece_count()).is_empty()) {
            let text = format!("segment {segment} has no objects to restore");
            return output.result(&json!({ "backup": manifest.name, "written": 0 }), |_| text);
        }
        segments::wait_for_start(&nodes.any, &manifest.name, args.wait, output).await?;
    }
    let mut plan = RestorePlan::new(&nodes.any, manifest, &args.choices, args.wait).await?;
    let capacity = plan.check_space(&nodes.any, args.wait).await?;
    let tight = space::too_small(&capacity);
    plan.remarks
        .extend(tight.map(|node| format!("the restore may run out of space: it writes {}", space::need_text(node))));
    let mut missing = MissingData::default();
    if args.choices.keyspace.is_empty() {
        for lacking in &manifest.lacking {
            if manifest.keyspace(&lacking.keyspace).is_none() {
                missing.add_keyspace(&lacking.keyspace, &format!("the backup could not read it: {}", lacking.reason));
            }
        }
        if missing.is_empty()
            && let Some(previous) = previous
        {
            plan.remarks.extend(lacking_keyspaces(manifest, previous));
        }
    }
    let partial = manifest.lacking.iter().filter(|lacking| manifest.keyspace(&lacking.keyspace).is_some());
    plan.remarks.extend(partial.map(|lacking| format!("the backup lacks a part of {lacking}")));
    plan.remarks.iter().for_each(|remark| output.remark(remark));
    if args.plan {
        return preview(repository, &manifest.name, plan, &capacity, missing, output).await;
    }
    let patience = args.wait;
    let allows_incomplete = args.allow_incomplete;
    let sender = RecordSender::new(nodes, patience, args.rate, false);
    let cluster = state::cluster_id(&nodes.any.status().await?)?;
    let holders: Vec<_> = plan.steps.iter().map(|step| Holder::of_restore(cluster, &step.definition.name)).collect();
    holds::take(repository, manifest, &holders, output).await?;
    let restore = KeyspaceRestore { repository, manifest, nodes, sender, patience, allows_incomplete, segment, output };
    let restored = restore.run(plan, missing).await;
    // If a hold stays, a delete asks the cluster again.
    if let Ok(restores) = ClusterRestores::fetch(&nodes.any).await {
        let _ = repository.release(|hold| holders.contains(&hold.holder) && !restores.lists(hold)).await;
    }
    restored
}

/// Says which keyspaces of the previous backup this one lacks. The latest backup may be one of chosen keyspaces only.
fn lacking_keyspaces(manifest: &Manifest, previous: &Summary) -> Option<String> {
    let names = previous.keyspaces.iter().map(|keyspace| keyspace.name.as_str());
    let lacking = names.filter(|name| manifest.keyspace(name).is_none()).collect::<Vec<_>>().join(", ");
    let latest = &manifest.name;
    let previous = &previous.name;
    (!lacking.is_empty()).then(|| format!("the latest backup, {latest}, lacks keyspaces of {previous}: {lacking}"))
}
