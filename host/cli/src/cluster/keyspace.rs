//! `keyspace`: create, list, show, check and alter keyspaces.

mod drop;
mod kind;
mod plugins;
mod check;

use self::drop::{DropArgs, drop_keyspace, find};
use super::moves::outcome::{list_keyspaces, overtaken, wanted_copies};
use super::moves::{self, AwaitedChanges};
use super::node::{PlanArgs, plan_json, plan_text};
use super::outages::{confirm_outages, outages_text};
use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, spinner, table};
use crate::ui::units;
use clap::{Args, Subcommand};
use comfy_table::{Row, Table};
use indicatif::ProgressBar;
use kind::DeletesArg;
use mks_client::{Channel, Client, Durability, Retry, durability};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{
    self, AlterKeyspaceRequest, CreateKeyspaceRequest, ErrorDetail, KeyspaceDefinition, KeyspaceResponse,
    KeyspaceUsage, UsageRequest, UsageResponse,
};
use plugins::{Binding, PluginArgs};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::time::Duration;
use tonic::Code;

type Admin = AdminClient<Channel>;

/// `mks keyspace`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum KeyspaceCommand {
    /// Create a keyspace
    Create {
        /// Name of the keyspace
        name: String,
        /// Number of owners of each key (N) [default: 3; in a smaller cluster fewer, until it has three nodes]
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
        n: Option<u32>,
        /// Let a majority of a key's owners agree on each write. That allows conditional writes and locks, and a get
        /// always returns the latest value. It can't be changed later
        #[arg(long)]
        linearizable: bool,
        /// Also succeed if the keyspace exists with these settings. --n, --r, --w, --durability and --validator are
        /// compared only if you give them
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        definition: DefinitionArgs,
    },
    /// Show all keyspaces, with estimates of their keys and bytes
    List,
    /// Show the settings and the size of one keyspace
    Show {
        /// Name of the keyspace
        name: String,
    },
    /// Change a keyspace; options that you leave out keep their value
    Alter {
        /// Name of the keyspace
        name: String,
        /// New number of owners of each key (N). Data moves while the cluster serves; `mks moves` shows how far it is.
        /// R and W stay majorities, or keep their chosen numbers. N then no longer follows the size of the cluster
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
        n: Option<u32>,
        #[command(flatten)]
        definition: DefinitionArgs,
        /// Give the named plugins only the parameters of this command. Otherwise they also keep the present ones
        #[arg(long)]
        reset_params: bool,
        #[command(flatten)]
        how: PlanArgs,
    },
    /// List the stored values that a validator refuses; the exit code is 1 if there are any
    Check(check::CheckArgs),
    /// Go on with what is left of a keyspace that has lost copies (DATA_LOST). It is then backed up again, serves
    /// linearizable requests, and its damaged stores are deleted
    AcceptLoss {
        /// Name of the keyspace
        name: String,
    },
    /// Delete a keyspace with all its data
    Drop(DropArgs),
}

/// The settings that `create` and `alter` share.
#[derive(Clone, Debug, Args)]
pub(crate) struct DefinitionArgs {
    /// Number of regions that hold the keyspace, instead of --n: the first ones of `mks region list`. R and W count the
    /// owners of one region, unless the keyspace is linearizable [default of a new keyspace: 1]
    #[arg(long, value_name = "COUNT", conflicts_with = "n", value_parser = clap::value_parser!(u32).range(1..=255))]
    regions: Option<u32>,
    /// Owners that must answer a read (R) [default of a new keyspace: a majority]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
    r: Option<u32>,
    /// Owners that must store a write (W) [default of a new keyspace: a majority]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
    w: Option<u32>,
    /// What an acknowledged write survives [default of a new keyspace: sync]
    #[arg(long, value_enum)]
    durability: Option<Durability>,
    /// TTL of values whose write sets none: 30s, 7d, or `never`
    #[arg(long, value_parser = units::time_to_live, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Who handles deletes under a resolver other than lww [default for a new keyspace or another resolver: erase]
    #[arg(long, value_enum)]
    deletes: Option<DeletesArg>,
    #[command(flatten)]
    plugins: PluginArgs,
}

impl DefinitionArgs {
    /// The definition without its plugins.
    fn definition(&self, name: &str, n: Option<u32>) -> KeyspaceDefinition {
        KeyspaceDefinition {
            name: name.to_owned(),
            n,
            regions: self.regions,
            r: self.r,
            w: self.w,
            durability: durability(self.durability).into(),
            ttl_ms: self.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
            deletes: self.deletes.map(v1::Deletes::from).unwrap_or_default().into(),
            ..KeyspaceDefinition::default()
        }
    }
}

pub(crate) async fn keyspace(client: &Client, command: &KeyspaceCommand, output: &Output) -> Result<(), Failure> {
    match command {
        KeyspaceCommand::Create { name, n, linearizable, if_not_exists, definition } => {
            let wanted =
                KeyspaceDefinition { linearizable: linearizable.then_some(true), ..definition.definition(name, *n) };
            let binding = if *if_not_exists { Binding::KeepOrInstall } else { Binding::Install };
            let change = async |wanted| create(client, wanted, *if_not_exists, output).await;
            definition.plugins.apply(client, wanted, (binding, false), output, change).await
        }
        KeyspaceCommand::Alter { name, n, definition, reset_params, how } => {
            if *reset_params && !definition.plugins.names_any() {
                return Err(Failure::Usage("--reset-params needs the plugin whose parameters it drops".to_owned()));
            }
            let binding = if how.plan { Binding::FindOnly } else { Binding::Install };
            let change = async |changes| alter(client, changes, *reset_params, *how, output).await;
            let changes = definition.definition(name, *n);
            definition.plugins.apply(client, changes, (binding, !reset_params), output, change).await
        }
        KeyspaceCommand::Check(args) => check::check(client, args, output).await,
        KeyspaceCommand::AcceptLoss { name } => accept_loss(client, name, output).await,
        KeyspaceCommand::Drop(args) => drop_keyspace(client, args, output).await,
        KeyspaceCommand::List => list(client, output).await,
        KeyspaceCommand::Show { name } => show(client, name, output).await,
    }
}

async fn create(
    client: &Client,
    wanted: KeyspaceDefinition,
    if_not_exists: bool,
    output: &Output,
) -> Result<(), Failure> {
    let name = &wanted.name;
    let ask = |mut admin: Admin| {
        let request = with_author(CreateKeyspaceRequest { keyspace: Some(wanted.clone()), if_not_exists });
        async move { admin.create_keyspace(request).await }
    };
    let made = client.admin(if if_not_exists { Retry::Once } else { Retry::Write }, ask).await?;
    kind::remark_on_deletes(&wanted, &made, output);
    if made.existed && !output.is_json() {
        output.remark(&format!("note: the keyspace {name} exists already"));
    }
    let mut json = keyspace_json(&made);
    if if_not_exists {
        json["existed"] = made.existed.into();
    }
    output.result(&json, |_| keyspaces_text(std::slice::from_ref(&made)))
}

async fn list(client: &Client, output: &Output) -> Result<(), Failure> {
    let all = list_keyspaces(client).await?;
    let usage = usage(client, output).await;
    let json: Vec<_> = all.iter().map(|one| json_with_usage(one, &usage)).collect();
    output.result(&json, |_| list_text(&all, &usage))
}

async fn show(client: &Client, name: &str, output: &Output) -> Result<(), Failure> {
    let unknown = |message| {
        let (code, reason) = (Code::NotFound as u32, "UNKNOWN_KEYSPACE".into());
        Failure::refused(ErrorDetail { code, reason, message, ..ErrorDetail::default() })
    };
    let found = find(client, name, unknown).await?;
    let mut usage = usage(client, output).await;
    usage.retain(|usage| usage.id == found.id);
    let mut json = json_with_usage(&found, &usage);
    json["features"] = kind::features_json(&found);
    output.result(&json, |_| {
        let (table, remarks) = table_and_remarks(std::slice::from_ref(&found), &usage);
        let names = table.header().into_iter().flat_map(Row::cell_iter);
        let cells = names.zip(table.row_iter().flat_map(Row::cell_iter));
        let lines: Vec<_> = cells.map(|(name, value)| format!("{:<18}{}", name.content(), value.content())).collect();
        let follows = if found.n_follows_cluster { "\nn follows the size of the cluster, up to 3" } else { "" };
        lines.join("\n") + follows + &remarks + &kind::features_text(&found)
    })
}

async fn usage(client: &Client, output: &Output) -> Vec<KeyspaceUsage> {
    let ask = |mut admin: Admin| async move { admin.usage(UsageRequest {}).await };
    // The definitions are useful without the sizes.
    let usage = client.admin(Retry::Read, ask).await.unwrap_or_else(|error| {
        output.remark(&format!("the sizes of the keyspaces are unknown: {error}"));
        UsageResponse::default()
    });
    usage.keyspaces
}

fn json_with_usage(response: &KeyspaceResponse, usage: &[KeyspaceUsage]) -> Value {
    let mut json = keyspace_json(response);
    json["usage"] = usage.iter().find(|usage| usage.id == response.id).map_or(Value::Null, usage_json);
    json
}

fn usage_json(usage: &KeyspaceUsage) -> Value {
    json!({
        "keys": usage.keys, "bytes": usage.bytes, "reclaimable_bytes": usage.reclaimable_bytes,
        "exact": usage.exact, "lower_bound": usage.lower_bound,
    })
}

/// The cells for keys, bytes and reclaimable bytes.
fn usage_cells(usage: Option<&KeyspaceUsage>) -> [String; 3] {
    let Some(usage) = usage else { return ["-"; 3].map(str::to_owned) };
    let mark = match (usage.lower_bound, usage.exact) {
        (true, _) => ">",
        (false, true) => "",
        (false, false) => "~",
    };
    [usage.keys.to_string(), units::bytes(usage.bytes), units::bytes(usage.reclaimable_bytes)]
        .map(|number| format!("{mark}{number}"))
}

async fn alter(
    client: &Client,
    definition: KeyspaceDefinition,
    reset_parameters: bool,
    how: PlanArgs,
    output: &Output,
) -> Result<(), Failure> {
    let name = definition.name.clone();
    let request = AlterKeyspaceRequest {
        keyspace: Some(definition.clone()),
        planned_in: how.planned_in,
        reset_parameters,
        accept_loss: false,
    };
    let ask = |mut admin: Admin| {
        let request = request.clone();
        async move { admin.plan_keyspace(request).await }
    };
    if how.plan {
        let response = client.admin(Retry::Read, ask).await?;
        let plan = response.plan.clone().unwrap_or_default();
        let text = |_: &Value| {
            let keyspace = keyspaces_text(std::slice::from_ref(&response));
            format!("{keyspace}\n{}", plan_text(&plan, &how.closing_line(&plan)))
        };
        return output.result(&keyspace_json(&response), text);
    }
    confirm_outages(how.planned_in, output, async || client.admin(Retry::Read, ask).await.ok()?.plan).await?;
    let ask = |mut admin: Admin| {
        let request = with_author(request.clone());
        async move { admin.alter_keyspace(request).await }
    };
    let repairs = definition.resolver.is_some().then(|| spinner("repairing the keyspace for its new resolver"));
    let altered = client.admin(Retry::Write, ask).await;
    repairs.inspect(ProgressBar::finish_and_clear);
    let mut altered = altered?;
    kind::remark_on_deletes(&definition, &altered, output);
    if let Some(plan) = altered.plan.take() {
        output.remark(&format!("{}To undo the change, set the earlier values again", outages_text(&plan)));
    }
    let behind = std::mem::take(&mut altered.waits);
    if how.wait {
        let until = AwaitedChanges { epoch: altered.epoch, keyspaces: vec![name.clone()], ..AwaitedChanges::default() };
        moves::wait_for_submitted(client, &until, output).await?;
        let found = list_keyspaces(client).await?.into_iter().find(|one| one.id == altered.id);
        let found = found.ok_or_else(|| overtaken(&[format!("keyspace {name} is dropped")]))?;
        let (n, r, w) = wanted_copies(&found);
        if altered.next.is_some() && (n, r, w) != wanted_copies(&altered) {
            return Err(overtaken(&[format!("keyspace {name} has n = {n}, r = {r} and w = {w}")]));
        }
        altered = found;
    }
    let mut json = keyspace_json(&altered);
    if definition.validator.is_some() || !behind.is_empty() {
        json["waits"] = behind.clone().into();
    }
    output.result(&json, |_| keyspaces_text(std::slice::from_ref(&altered)))?;
    if behind.is_empty() {
        return Ok(());
    }
    Err(Failure::Unfinished(format!(
        "the keyspace {name} is altered, but node {} has not confirmed it. A node uses the old settings until it \
         learns of the change. Repeat the command to wait again",
        behind.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )))
}

async fn accept_loss(client: &Client, name: &str, output: &Output) -> Result<(), Failure> {
    let ask = |mut admin: Admin| {
        let keyspace = Some(KeyspaceDefinition { name: name.to_owned(), ..KeyspaceDefinition::default() });
        let request = with_author(AlterKeyspaceRequest { keyspace, accept_loss: true, ..Default::default() });
        async move { admin.alter_keyspace(request).await }
    };
    let accepted = client.admin(Retry::Write, ask).await?;
    output.result(&keyspace_json(&accepted), |_| format!("Accepted: keyspace {name} continues with its remaining data"))
}

fn durability_name(definition: &KeyspaceDefinition) -> &'static str {
    match definition.durability() {
        v1::Durability::Unspecified => "",
        v1::Durability::Os => "os",
        v1::Durability::Sync => "sync",
    }
}

fn keyspace_json(response: &KeyspaceResponse) -> Value {
    let KeyspaceResponse { id, keyspace, resolver_hash, epoch, next, plan, tombstones_stay, .. } = response;
    let definition = keyspace.clone().unwrap_or_default();
    let mut json = json!({
        "id": id, "name": definition.name, "n": definition.n, "r": definition.r, "w": definition.w,
        "durability": durability_name(&definition), "ttl_ms": definition.ttl_ms.filter(|ttl| *ttl != 0),
        "resolver": definition.resolver, "data_type": definition.data_type, "causal": definition.causal,
        "validator": definition.validator, "deletes": kind::deletes_name(&definition),
        "kind": Some(&response.kind).filter(|kind| !kind.is_empty()),
        "linearizable": definition.linearizable(), "resolver_hash": resolver_hash, "epoch": epoch,
        "next": next.as_ref().map(|next| json!({ "n": next.n, "r": next.r, "w": next.w })),
        "n_follows_cluster": response.n_follows_cluster,
        "plan": plan.as_ref().map(plan_json),
        "tombstones_stay": Some(tombstones_stay).filter(|reason| !reason.is_empty()),
    });
    if let Some(regions) = definition.regions {
        json["regions"] = regions.into();
    }
    json
}

fn keyspaces_text(keyspaces: &[KeyspaceResponse]) -> String {
    list_text(keyspaces, &[])
}

fn list_text(keyspaces: &[KeyspaceResponse], usage: &[KeyspaceUsage]) -> String {
    let (table, remarks) = table_and_remarks(keyspaces, usage);
    format!("{table}{remarks}")
}

/// A table of keyspaces, and remarks on it. The columns for sizes are omitted if `usage` is empty, and the columns
/// "regions", "linearizable", "validator" and "deletes" if they apply to no keyspace.
fn table_and_remarks(keyspaces: &[KeyspaceResponse], usage: &[KeyspaceUsage]) -> (Table, String) {
    let settings =
        ["keyspace", "id", "n", "r", "w", "durability", "ttl", "resolver or type", "causal", "resolver hash"];
    let sizes: &[&str] = if usage.is_empty() { &[] } else { &["keys", "bytes", "reclaimable"] };
    let has_linearizable = keyspaces.iter().flat_map(|one| &one.keyspace).any(KeyspaceDefinition::linearizable);
    let kind: &[&str] = if has_linearizable { &["linearizable"] } else { &[] };
    let has_validator = keyspaces.iter().flat_map(|one| &one.keyspace).any(|one| one.validator.is_some());
    let rule: &[&str] = if has_validator { &["validator"] } else { &[] };
    let has_regions = keyspaces.iter().flat_map(|one| &one.keyspace).any(|one| one.regions.is_some());
    let spread: &[&str] = if has_regions { &["regions"] } else { &[] };
    let has_deletes = keyspaces.iter().flat_map(|one| &one.keyspace).any(|one| kind::deletes_name(one).is_some());
    let erasing: &[&str] = if has_deletes { &["deletes"] } else { &[] };
    let mut rows = table(&[&settings, spread, kind, rule, erasing, sizes].concat());
    let mut remarks = String::new();
    if usage.iter().any(|usage| usage.lower_bound) {
        remarks +=
            "\n> may be far too low: a partition key has too many sort keys to sample. `mks list --count` counts";
    } else if usage.iter().any(|usage| !usage.exact) {
        remarks += "\n~ is estimated from a sample. `mks list --count` counts";
    }
    for KeyspaceResponse { id, keyspace, resolver_hash, next, tombstones_stay, .. } in keyspaces {
        let definition = keyspace.clone().unwrap_or_default();
        let number = |now: Option<u32>, next: Option<u32>| match (now, next.filter(|next| now != Some(*next))) {
            (Some(now), Some(next)) => format!("{now}, will be {next}"),
            (now, _) => now.map_or_else(String::new, |now| now.to_string()),
        };
        let cells = [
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
        ];
        let usage = usage_cells(usage.iter().find(|usage| usage.id == *id));
        let kind = has_linearizable.then(|| if definition.linearizable() { "yes" } else { "no" }.to_owned());
        let rule = has_validator.then(|| definition.validator.clone().unwrap_or_else(|| "none".to_owned()));
        let spread = has_regions.then(|| number(definition.regions, None));
        let erasing = has_deletes.then(|| kind::deletes_name(&definition).unwrap_or("erase").to_owned());
        let optional = [spread, kind, rule, erasing].into_iter().flatten();
        rows.add_row(cells.into_iter().chain(optional).chain(usage.into_iter().take(sizes.len())));
        if !tombstones_stay.is_empty() {
            // Writing to a String can't fail.
            let _ = write!(remarks, "\nthe tombstones of {} stay on disk: {tombstones_stay}", definition.name);
        }
    }
    (rows, remarks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_definition_omits_the_options_that_were_not_given() {
        let args = DefinitionArgs {
            regions: None,
            r: None,
            w: Some(3),
            durability: None,
            ttl: None,
            deletes: None,
            plugins: PluginArgs::default(),
        };
        let expected = KeyspaceDefinition { name: "a".into(), w: Some(3), ..KeyspaceDefinition::default() };
        assert_eq!(args.definition("a", None), expected);
    }
}
