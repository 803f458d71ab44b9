//! `mks restore`: closes keyspaces to clients, writes the values of a backup into them, and opens them together.

use super::load::{Loader, add};
use super::nodes::{Backup, Nodes, patiently};
use super::place::{HEADING, PLACE_HELP, TargetArgs};
use super::plan::{Choices, Plan, Step, restore_users, users_json, users_text};
use super::state;
use crate::author::with_author;
use crate::failure::Failure;
use crate::output::{Output, progress, table};
use crate::{plugin, units};
use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use mks_backup::{Affected, Damage, LATEST, Manifest, Repository};
use mks_client::{Client, Error, Retry};
use mks_proto::v1::{
    AccessMode, BackupStatus, BeginRestoreRequest, EndRestoreRequest, LoadResponse, RestoreUsersResponse, WhoamiRequest,
};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// The options that only a restore has, and not `--status` or `--abort`.
const RESTORING: [&str; 9] = ["name", "place", "new_name", "n", "over", "missing", "users", "plan", "rate"];

/// `mks restore`
#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Name of the backup, or `latest`
    #[arg(required_unless_present_any = ["status", "abort"])]
    name: Option<String>,
    #[command(flatten)]
    choices: Choices,
    /// Dry run: check the backup and the cluster, show what would happen, and change nothing
    #[arg(long)]
    plan: bool,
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
    #[arg(long = "from", alias = "to", value_name = "PLACE", help = PLACE_HELP, help_heading = HEADING)]
    #[arg(required_unless_present_any = ["status", "abort"])]
    place: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

/// What one run of the command has restored of a keyspace.
struct Loaded {
    keyspace: String,
    counts: LoadResponse,
    /// The objects that earlier runs had restored.
    skipped: u64,
}

pub(crate) async fn restore(client: &Client, args: &RestoreArgs, output: &Output) -> Result<(), Failure> {
    let (Some(name), Some(place)) = (&args.name, &args.place) else {
        return if args.abort { abort(client, args, output).await } else { status(client, output).await };
    };
    let repository = args.target.open(place).await?;
    let manifest = repository.manifest(name).await?;
    let nodes = Nodes::find(client).await?;
    let mut plan = Plan::new(&nodes.any, &manifest, &args.choices, args.wait).await?;
    check_objects(&repository, &manifest, &plan).await?;
    if name == LATEST && args.choices.keyspace.is_empty() {
        plan.remarks.extend(lacking_keyspaces(&repository, &manifest).await?);
    }
    plan.remarks.iter().for_each(|remark| output.remark(remark));
    if args.plan {
        let mut json = plan.json();
        json["backup"] = manifest.name.clone().into();
        return output.result(&json, |_| plan.text());
    }
    let plugins = install_plugins(&nodes.any, &repository, &plan, args.wait, output).await?;
    let (loaded, users) = match run(&repository, &nodes, &manifest.name, &plan, args).await {
        Ok(restored) => restored,
        Err(failure) => return Err(with_state(failure, &nodes.any, &manifest.name, &plan).await),
    };
    let mut json = counts_json(loaded.iter().fold(LoadResponse::default(), |sum, one| add(sum, one.counts)));
    json["keyspaces"] = loaded.iter().map(loaded_json).collect();
    (json["backup"], json["plugins"]) = (manifest.name.clone().into(), plugins.into());
    (json["users"], json["remarks"]) = (users.as_ref().map(users_json).into(), plan.remarks.into());
    let mut lines = restored_text(&manifest, &loaded);
    if let Some(users) = &users {
        let whoami = nodes.any.access(Retry::Read, |mut access| async move { access.whoami(WhoamiRequest {}).await });
        let is_on = whoami.await.ok().map(|whoami| whoami.mode() == AccessMode::On);
        json["access_control"] = is_on.into();
        lines.push(format!("added {}. {}", users_text(users), access_text(is_on)));
    }
    output.result(&json, |_| lines.join("\n"))
}

/// Says which keyspaces of the previous backup this one lacks. The latest backup may be one of chosen keyspaces only.
async fn lacking_keyspaces(repository: &Repository, manifest: &Manifest) -> Result<Option<String>, Failure> {
    let earlier = repository.list().await?.backups.into_iter().take_while(|backup| backup.id != manifest.id);
    let Some(previous) = earlier.last() else { return Ok(None) };
    let names = previous.keyspaces.iter().map(|keyspace| keyspace.name.as_str());
    let lacking = names.filter(|name| manifest.keyspace(name).is_none()).collect::<Vec<_>>().join(", ");
    let (latest, previous) = (&manifest.name, &previous.name);
    Ok((!lacking.is_empty()).then(|| format!("the latest backup, {latest}, lacks keyspaces of {previous}: {lacking}")))
}

/// Checks that the repository has all objects that the plan needs.
async fn check_objects(repository: &Repository, manifest: &Manifest, plan: &Plan<'_>) -> Result<(), Failure> {
    let is_needed = |damage: &Damage| match &damage.affected {
        Affected::Records { keyspace, .. } => plan.steps.iter().any(|step| step.stored.definition.name == *keyspace),
        Affected::Plugin(name) => {
            plan.plugins.iter().any(|(plugin, needed)| *needed && plugin.info.full_name() == *name)
        }
    };
    let Some(damage) = repository.verify(&manifest.name, false, |_, _| ()).await?.damage.into_iter().find(is_needed)
    else {
        return Ok(());
    };
    let affected = match damage.affected {
        Affected::Records { keyspace, .. } => format!("keyspace {keyspace:?}"),
        Affected::Plugin(name) => format!("the plugin {name}"),
    };
    Err(Failure::Local(anyhow!(
        "can't restore {affected}: {}. Nothing was changed; use another backup, or save the intact keys with `mks \
         export --from`",
        damage.problem
    )))
}

/// Installs the plugins of the plan, and waits until they are armed. Returns their names.
async fn install_plugins(
    client: &Client,
    repository: &Repository,
    plan: &Plan<'_>,
    wait: Duration,
    output: &Output,
) -> Result<Vec<String>, Failure> {
    let mut installed = Vec::new();
    for (stored, is_needed) in &plan.plugins {
        let install = async {
            let component = repository.plugin(stored).await?;
            plugin::check_usable(&plugin::upload(client, &component, wait).await?)
        };
        let name = stored.info.full_name();
        match install.await {
            Ok(()) => installed.push(name),
            Err(failure) if *is_needed => return Err(failure),
            Err(failure) => output.remark(&format!("the restore goes on without the plugin {name}: {failure}")),
        }
    }
    Ok(installed)
}

/// Closes all keyspaces, loads them, adds the users, and opens the keyspaces.
async fn run(
    repository: &Repository,
    nodes: &Nodes,
    backup: &str,
    plan: &Plan<'_>,
    args: &RestoreArgs,
) -> Result<(Vec<Loaded>, Option<RestoreUsersResponse>), Failure> {
    let mut loaded = Vec::new();
    for step in &plan.steps {
        let skipped = patiently(args.wait, async |_| begin(&nodes.any, backup, step).await).await?;
        loaded.push(Loaded { keyspace: step.definition.name.clone(), counts: LoadResponse::default(), skipped });
    }
    let ids = ids_of(plan);
    nodes.wait_until(|status| running(status, &ids).len() == ids.len()).await;
    let bar = progress("objects", Some(plan.steps.iter().map(|step| step.stored.totals().objects).sum()));
    let bar = bar.with_position(loaded.iter().map(|one| one.skipped).sum());
    let (patience, next_call) = (args.wait, Instant::now().into());
    let loader = Loader { repository, nodes, patience, bytes_per_second: args.rate, next_call, bar };
    for (step, one) in plan.steps.iter().zip(&mut loaded) {
        one.counts = loader.keyspace(step, one.skipped).await.inspect_err(|_| loader.bar.finish_and_clear())?;
    }
    loader.bar.finish_and_clear();
    let users = match &plan.users {
        Some((users, _)) => Some(patiently(patience, async |_| restore_users(&nodes.any, users, false).await).await?),
        None => None,
    };
    end(nodes, &ids, false, patience).await?;
    Ok((loaded, users))
}

/// Closes a keyspace. Returns how many of its objects earlier runs have restored.
async fn begin(client: &Client, backup: &str, step: &Step<'_>) -> Result<u64, Error> {
    let request = BeginRestoreRequest {
        keyspace: Some(step.definition.clone()),
        backup: backup.to_owned(),
        id: step.id.clone(),
        only_missing: step.only_missing,
        total: step.stored.totals().objects,
        clock: step.stored.clock,
    };
    let ask = |mut backup: Backup| {
        let request = with_author(request.clone());
        async move { backup.begin_restore(request).await }
    };
    Ok(client.backup(Retry::Read, ask).await?.done)
}

/// Opens keyspaces, and waits until the nodes serve them.
async fn end(nodes: &Nodes, ids: &HashMap<String, Bytes>, aborted: bool, patience: Duration) -> Result<(), Failure> {
    let ask = |mut backup: Backup| {
        let request = with_author(EndRestoreRequest { keyspaces: ids.clone(), aborted });
        async move { backup.end_restore(request).await }
    };
    if let Err(error) = patiently(patience, async |_| nodes.any.backup(Retry::Read, ask).await).await {
        // If the answer to an earlier attempt was lost, the node refuses to end the restore again.
        let has_ended = error.reason() == "INVALID" && running(&state::fetch(&nodes.any).await?, ids).is_empty();
        if !has_ended {
            return Err(error.into());
        }
    }
    nodes.wait_until(|status| running(status, ids).is_empty()).await;
    Ok(())
}

fn ids_of(plan: &Plan<'_>) -> HashMap<String, Bytes> {
    plan.steps.iter().map(|step| (step.definition.name.clone(), step.id.clone())).collect()
}

/// The names of the keyspaces that the restores with these ids keep closed.
fn running<'a>(status: &'a BackupStatus, ids: &HashMap<String, Bytes>) -> Vec<&'a str> {
    let ours = status.restores.iter().filter(|restore| ids.get(&restore.keyspace) == Some(&restore.id));
    ours.map(|restore| restore.keyspace.as_str()).collect()
}

/// Adds to a failure which keyspaces it leaves closed, and how to go on.
async fn with_state(failure: Failure, client: &Client, backup: &str, plan: &Plan<'_>) -> Failure {
    let closed = match state::fetch(client).await {
        Ok(status) if running(&status, &ids_of(plan)).is_empty() => return failure,
        Ok(status) => format!("Still closed to clients: {}", running(&status, &ids_of(plan)).join(", ")),
        Err(_) => "The keyspaces may still be closed to clients".to_owned(),
    };
    let state = format!("{closed}. Repeat the restore of {backup} to go on, or end it with `mks restore --abort`");
    Failure::Interrupted(Box::new(failure), state)
}

fn counts_json(LoadResponse { written, absent, kept, overruled }: LoadResponse) -> Value {
    json!({ "written": written, "absent": absent, "kept": kept, "overruled": overruled })
}

fn loaded_json(loaded: &Loaded) -> Value {
    let mut json = counts_json(loaded.counts);
    (json["keyspace"], json["objects_skipped"]) = (loaded.keyspace.clone().into(), loaded.skipped.into());
    json
}

fn restored_text(manifest: &Manifest, loaded: &[Loaded]) -> Vec<String> {
    let mut rows = table(&["keyspace", "written", "absent", "kept", "overruled"]);
    for Loaded { keyspace, counts, .. } in loaded {
        let counts = [counts.written, counts.absent, counts.kept, counts.overruled].map(|count| count.to_string());
        rows.add_row([keyspace.clone()].into_iter().chain(counts));
    }
    let mut lines = vec![rows.to_string()];
    if loaded.iter().any(|one| one.skipped > 0) {
        lines.push("the counts leave out the keys that an earlier run has restored".to_owned());
    }
    if loaded.iter().any(|one| one.counts.overruled > 0) {
        lines.push("overruled: the resolver preferred or merged in what these keys had. --as avoids that".to_owned());
    }
    lines.push(format!("backup {} of {} UTC is restored", manifest.name, units::moment(manifest.began_ms)));
    lines
}

const fn access_text(is_on: Option<bool>) -> &'static str {
    match is_on {
        Some(true) => "Access control is on",
        Some(false) => "Access control is OFF; `mks access on` turns it on",
        None => "`mks access` shows whether access control is on",
    }
}

async fn status(client: &Client, output: &Output) -> Result<(), Failure> {
    let restores = state::fetch(client).await?.restores;
    output.result(&restores.iter().map(state::restore_json).collect::<Vec<_>>(), |_| {
        let lines: Vec<String> = restores.iter().map(state::restore_text).collect();
        if lines.is_empty() { "no restore is running".to_owned() } else { lines.join("\n") }
    })
}

async fn abort(client: &Client, args: &RestoreArgs, output: &Output) -> Result<(), Failure> {
    let (mut restores, chosen) = (state::fetch(client).await?.restores, &args.choices.keyspace);
    if let Some(name) = chosen.iter().find(|name| restores.iter().all(|restore| restore.keyspace != **name)) {
        return Err(Failure::Local(anyhow!(
            "keyspace {name:?} is not being restored. Nothing was changed; see `mks restore --status`"
        )));
    }
    restores.retain(|restore| chosen.is_empty() || chosen.contains(&restore.keyspace));
    if !restores.is_empty() {
        let ids = restores.iter().map(|restore| (restore.keyspace.clone(), restore.id.clone())).collect();
        end(&Nodes::find(client).await?, &ids, true, args.wait).await?;
    }
    let names: Vec<&str> = restores.iter().map(|restore| restore.keyspace.as_str()).collect();
    output.result(&json!({ "aborted": names }), |_| match names.is_empty() {
        true => "no restore is running".to_owned(),
        false => format!("open to clients again, perhaps with only a part of the backup: {}", names.join(", ")),
    })
}
