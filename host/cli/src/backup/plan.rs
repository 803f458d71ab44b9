//! Decides what a restore does, and checks all that can be checked before it changes the cluster.

use super::items::keyspace_in;
use super::nodes::{Backup, patiently};
use super::state;
use crate::failure::Failure;
use crate::output::table;
use crate::states::is_same_type;
use crate::units;
use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use mks::format::keyspace::definition_message;
use mks_backup::{Definition, Manifest, StoredKeyspace, StoredPlugin};
use mks_client::{Client, Error, Retry};
use mks_proto::v1::{
    Durability, KeyspaceDefinition, ListKeyspacesRequest, ListPluginsRequest, Plugin, RestoreStatus,
    RestoreUsersRequest, RestoreUsersResponse, RingRequest, ScanRequest, Show,
};
use serde_json::{Value, json};
use std::time::Duration;

/// The options that say what to restore, and how.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct Choices {
    /// Restore only this keyspace; may be repeated [default: all]
    #[arg(long, value_name = "NAME")]
    pub(super) keyspace: Vec<String>,
    /// Restore the one chosen keyspace under this name
    #[arg(long = "as", id = "new_name", value_name = "NEW", value_parser = keyspace_name)]
    new_name: Option<String>,
    /// Number of owners of each key (N) in new keyspaces [default: as in the backup, if the cluster allows it]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
    n: Option<u32>,
    /// In a keyspace that has values, replace them by those of the backup. Keys that the backup lacks stay
    #[arg(long)]
    over: bool,
    /// In a keyspace that has values, restore only the keys that have none
    #[arg(long, conflicts_with = "over")]
    missing: bool,
    /// Also add the users, roles and API tokens that the cluster lacks
    #[arg(long)]
    users: bool,
}

fn keyspace_name(text: &str) -> Result<String, String> {
    mks_logic::cluster::check_name("keyspace", text).map(|()| text.to_owned()).map_err(|refusal| refusal.to_string())
}

/// What the cluster has under the name of a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Found {
    Nothing,
    Empty,
    /// The keyspace exists, and --over or --missing allows values in it.
    InUse,
    /// An earlier run of this restore has closed the keyspace.
    Begun,
}

/// The restore of one keyspace.
pub(super) struct Step<'a> {
    pub(super) stored: &'a StoredKeyspace,
    /// The keyspace as the cluster has it, or will have it.
    pub(super) definition: KeyspaceDefinition,
    pub(super) id: Bytes,
    pub(super) only_missing: bool,
    found: Found,
}

pub(super) struct Plan<'a> {
    pub(super) steps: Vec<Step<'a>>,
    /// The plugins to install, each with whether a new keyspace needs it.
    pub(super) plugins: Vec<(&'a StoredPlugin, bool)>,
    /// The users of the backup, and those of them that the cluster lacks.
    pub(super) users: Option<(Bytes, RestoreUsersResponse)>,
    pub(super) remarks: Vec<String>,
}

/// What a plan must know of the cluster.
#[derive(Default)]
struct Cluster {
    keyspaces: Vec<KeyspaceDefinition>,
    plugins: Vec<Plugin>,
    restores: Vec<RestoreStatus>,
    /// The highest N that a new keyspace may have.
    owners_max: u32,
}

impl Cluster {
    async fn read(client: &Client, patience: Duration) -> Result<Self, Failure> {
        let ring = async |_| {
            client.admin(Retry::Read, |mut admin| async move { admin.ring(RingRequest::default()).await }).await
        };
        let ranges = patiently(patience, ring).await?.ranges;
        let widths = ranges.iter().flat_map(|range| [range.owners.len(), range.next.len()]);
        let keyspaces =
            client.admin(Retry::Read, |mut admin| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await });
        Ok(Self {
            restores: state::fetch(client).await?.restores,
            keyspaces: keyspaces.await?.keyspaces.into_iter().filter_map(|listed| listed.keyspace).collect(),
            plugins: Vec::new(),
            owners_max: widths.filter(|width| *width > 0).min().unwrap_or(1) as u32,
        })
    }
}

impl<'a> Plan<'a> {
    /// Plans the restore of a backup. Changes nothing.
    pub(super) async fn new(
        client: &Client,
        manifest: &'a Manifest,
        choices: &Choices,
        patience: Duration,
    ) -> Result<Self, Failure> {
        let chosen = chosen(manifest, choices)?;
        let mut cluster = Cluster::read(client, patience).await?;
        let mut plan = Self { steps: Vec::new(), plugins: Vec::new(), users: None, remarks: Vec::new() };
        for stored in chosen {
            let step = step(&cluster, (manifest.id, stored), choices, &mut plan.remarks)?;
            let name = &step.definition.name;
            if step.found == Found::Empty && patiently(patience, async |_| has_values(client, name).await).await? {
                return Err(refused(&format!(
                    "keyspace {name:?} has values. Nothing was changed; add --missing to restore only absent keys, or \
                     --over to replace values, or restore beside it with --keyspace {} --as NEW",
                    stored.definition.name
                )));
            }
            plan.steps.push(step);
        }
        let wanted = plan.wanted_plugins(manifest, choices.keyspace.is_empty());
        if !wanted.is_empty() {
            let listed =
                client.admin(Retry::Read, |mut admin| async move { admin.list_plugins(ListPluginsRequest {}).await });
            cluster.plugins = listed.await?.plugins;
        }
        for (plugin, is_needed) in wanted {
            if must_install(&cluster, plugin, is_needed)? {
                plan.plugins.push((plugin, is_needed));
            }
        }
        if choices.users {
            let text = "the backup has no users: it is not encrypted, or its creator lacked the right `users`. \
                        Nothing was changed; leave out --users";
            let users = Bytes::from(manifest.users.clone().ok_or_else(|| refused(text))?);
            let lacking = patiently(patience, async |_| restore_users(client, &users, true).await).await?;
            plan.users = Some((users, lacking));
        }
        Ok(plan)
    }

    /// The plugins that new keyspaces need. A restore of all keyspaces also brings back the other plugins.
    fn wanted_plugins(&self, manifest: &'a Manifest, wants_all: bool) -> Vec<(&'a StoredPlugin, bool)> {
        let needs = |step: &Step<'_>, plugin: &StoredPlugin| {
            step.found == Found::Nothing && step.stored.definition.resolver_hash == plugin.info.hash
        };
        let all = manifest.plugins.iter().map(|plugin| (plugin, self.steps.iter().any(|step| needs(step, plugin))));
        all.filter(|(_, is_needed)| *is_needed || wants_all).collect()
    }

    pub(super) fn json(&self) -> Value {
        let step = |step: &Step<'_>| {
            let totals = step.stored.totals();
            json!({
                "keyspace": step.definition.name, "from": step.stored.definition.name, "action": step.action().0,
                "n": step.definition.n, "keys": totals.living, "bytes": totals.bytes, "objects": totals.objects,
            })
        };
        json!({
            "keyspaces": self.steps.iter().map(step).collect::<Vec<_>>(),
            "plugins": self.plugin_names(),
            "users": self.users.as_ref().map(|(_, lacking)| users_json(lacking)),
            "remarks": self.remarks,
        })
    }

    fn plugin_names(&self) -> Vec<String> {
        self.plugins.iter().map(|(plugin, _)| plugin.info.full_name()).collect()
    }

    pub(super) fn text(&self) -> String {
        let mut rows = table(&["keyspace", "in the backup", "n", "keys", "size", "the restore"]);
        for step in &self.steps {
            let totals = step.stored.totals();
            rows.add_row([
                step.definition.name.clone(),
                step.stored.definition.name.clone(),
                step.definition.n().to_string(),
                totals.living.to_string(),
                units::bytes(totals.bytes),
                step.action().1.to_owned(),
            ]);
        }
        let mut lines = vec![rows.to_string()];
        lines.extend(
            (!self.plugins.is_empty()).then(|| format!("plugins to install: {}", self.plugin_names().join(", "))),
        );
        lines.extend(self.users.as_ref().map(|(_, lacking)| format!("to add: {}", users_text(lacking))));
        lines.push("Nothing was changed. During the restore, clients can't use these keyspaces".to_owned());
        lines.join("\n")
    }
}

impl Step<'_> {
    /// What the step does, as a word for scripts and as text.
    const fn action(&self) -> (&'static str, &'static str) {
        match self.found {
            Found::Nothing => ("create", "creates it"),
            Found::Empty => ("fill", "fills it; it is empty"),
            Found::InUse if self.only_missing => ("missing", "adds absent keys"),
            Found::InUse => ("over", "replaces values"),
            Found::Begun => ("resume", "goes on"),
        }
    }
}

fn refused(text: &str) -> Failure {
    Failure::Local(anyhow!("{text}"))
}

fn chosen<'a>(manifest: &'a Manifest, choices: &Choices) -> Result<Vec<&'a StoredKeyspace>, Failure> {
    choices.keyspace.iter().try_for_each(|name| keyspace_in(manifest, name).map(drop))?;
    let is_chosen = |name: &String| choices.keyspace.is_empty() || choices.keyspace.contains(name);
    let chosen: Vec<_> = manifest.keyspaces.iter().filter(|stored| is_chosen(&stored.definition.name)).collect();
    if choices.new_name.is_some() && chosen.len() != 1 {
        return Err(Failure::Usage("--as renames one keyspace; choose it with --keyspace".to_owned()));
    }
    Ok(chosen)
}

/// Identifies the restore of one keyspace of one backup. So the same command finds it again, on any machine.
fn restore_id(backup: u128, keyspace: u32) -> Bytes {
    let material = [&backup.to_be_bytes()[..], &keyspace.to_be_bytes()].concat();
    Bytes::copy_from_slice(&blake3::derive_key("mks restore id", &material)[..16])
}

fn step<'a>(
    cluster: &Cluster,
    (backup, stored): (u128, &'a StoredKeyspace),
    choices: &Choices,
    remarks: &mut Vec<String>,
) -> Result<Step<'a>, Failure> {
    let name = choices.new_name.as_ref().unwrap_or(&stored.definition.name);
    let (id, mut wanted) = (restore_id(backup, stored.definition.id), definition(&stored.definition, name));
    let step = |found, definition, only_missing| Step { stored, definition, id: id.clone(), only_missing, found };
    if let Some(n) = choices.n.filter(|n| *n != wanted.n()) {
        set_n(&mut wanted, n);
    }
    if let Some(running) = cluster.restores.iter().find(|running| running.keyspace == *name) {
        check_same_restore(running, &id, choices)?;
        let known = cluster.keyspaces.iter().find(|known| known.name == *name);
        return Ok(step(Found::Begun, known.cloned().unwrap_or(wanted), running.only_missing));
    }
    let Some(known) = cluster.keyspaces.iter().find(|known| known.name == *name) else {
        let (n, most) = (wanted.n(), cluster.owners_max);
        if n > most && choices.n.is_some() {
            return Err(Failure::Usage(format!(
                "--n {n} is too high: the ring of this cluster allows {most}. Nothing was changed; restore with \
                 fewer copies, then raise n with `mks keyspace alter`"
            )));
        } else if n > most {
            remarks.push(format!(
                "keyspace {name} gets n = {most} instead of {n}, as the ring of this cluster allows no more. With \
                 enough nodes, `mks keyspace alter {name} --n {n}` raises it"
            ));
            set_n(&mut wanted, most);
        }
        return Ok(step(Found::Nothing, wanted, choices.missing));
    };
    check_same_kind(known, &wanted)?;
    if settings(known) != settings(&wanted) {
        let (has, had) = (settings(known), settings(&wanted));
        remarks
            .push(format!("keyspace {name} keeps its settings ({has}); `mks keyspace alter` can change them to {had}"));
    }
    let found = if choices.over || choices.missing { Found::InUse } else { Found::Empty };
    Ok(step(found, known.clone(), choices.missing))
}

fn definition(stored: &Definition, name: &str) -> KeyspaceDefinition {
    KeyspaceDefinition { name: name.to_owned(), ..definition_message(&stored.keyspace()) }
}

/// Changes N, and makes both quorums majorities of it.
const fn set_n(definition: &mut KeyspaceDefinition, n: u32) {
    (definition.n, definition.r, definition.w) = (Some(n), Some(n / 2 + 1), Some(n / 2 + 1));
}

fn plugin_name(definition: &KeyspaceDefinition) -> &str {
    definition.data_type.as_deref().unwrap_or(definition.resolver())
}

fn settings(definition: &KeyspaceDefinition) -> String {
    let ttl = if definition.ttl_ms() == 0 { "never".to_owned() } else { units::span(definition.ttl_ms()) };
    let durability = if definition.durability() == Durability::Os { "os" } else { "sync" };
    let (n, r, w) = (definition.n(), definition.r(), definition.w());
    format!("n {n}, r {r}, w {w}, durability {durability}, ttl {ttl}, {}", plugin_name(definition))
}

fn check_same_restore(running: &RestoreStatus, id: &Bytes, choices: &Choices) -> Result<(), Failure> {
    let RestoreStatus { keyspace, backup, .. } = running;
    let other = match (running.id == *id, running.only_missing) {
        (false, _) => format!("another restore, from backup {backup:?}, is filling keyspace {keyspace:?}"),
        (true, true) if choices.over => format!("the restore of keyspace {keyspace:?} began with --missing"),
        (true, false) if choices.missing => format!("the restore of keyspace {keyspace:?} began without --missing"),
        (true, _) => return Ok(()),
    };
    Err(refused(&format!(
        "{other}. Nothing was changed; repeat its command to finish it, or end it with `mks restore --abort`"
    )))
}

fn check_same_kind(known: &KeyspaceDefinition, wanted: &KeyspaceDefinition) -> Result<(), Failure> {
    let kind = |definition: &KeyspaceDefinition| match (definition.linearizable(), definition.causal()) {
        (true, _) => "linearizable",
        (false, true) => "causal",
        (false, false) => "plain",
    };
    if kind(known) == kind(wanted) && is_same_type(known.data_type(), wanted.data_type()) {
        return Ok(());
    }
    let [is, was] = [known, wanted].map(|definition| format!("{} with {}", kind(definition), plugin_name(definition)));
    Err(refused(&format!(
        "keyspace {:?} is {is}, but in the backup it is {was}. Nothing was changed; restore it under another name \
         with --as",
        known.name
    )))
}

async fn has_values(client: &Client, keyspace: &str) -> Result<bool, Error> {
    let (keyspace, show) = (keyspace.to_owned(), Show::Keys.into());
    let mut scan = client.scan(ScanRequest { keyspace, show, limit: Some(1), ..ScanRequest::default() });
    while let Some(answer) = scan.next().await? {
        if !answer.items.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the restore must install a plugin of the backup. Installing a known one waits until it is armed.
fn must_install(cluster: &Cluster, plugin: &StoredPlugin, is_needed: bool) -> Result<bool, Failure> {
    let (info, name) = (&plugin.info, plugin.info.full_name());
    let known = cluster.plugins.iter().find(|known| (&known.name, &known.version) == (&info.name, &info.version));
    match known {
        None => Ok(true),
        Some(_) if !is_needed => Ok(false),
        Some(known) if known.hash != blake3::Hash::from(info.hash).to_hex().as_str() => Err(refused(&format!(
            "the cluster has a plugin {name} with other code than that of the backup. Nothing was changed; remove it \
             with `mks plugin remove {name}`, or create the keyspace with it before the restore"
        ))),
        Some(known) if known.quarantine.is_some() => Err(refused(&format!(
            "the plugin {name} is in quarantine. Nothing was changed; see `mks plugin show {name}`"
        ))),
        Some(known) => Ok(known.armed.is_none()),
    }
}

/// Adds the users that the cluster lacks, or with `plan` only returns them.
pub(super) async fn restore_users(client: &Client, users: &Bytes, plan: bool) -> Result<RestoreUsersResponse, Error> {
    let ask = |mut backup: Backup| {
        let request = RestoreUsersRequest { users: users.clone(), plan };
        async move { backup.restore_users(request).await }
    };
    client.backup(Retry::Read, ask).await
}

pub(super) fn users_json(RestoreUsersResponse { users, roles, tokens }: &RestoreUsersResponse) -> Value {
    json!({ "users": users, "roles": roles, "tokens": tokens })
}

pub(super) fn users_text(RestoreUsersResponse { users, roles, tokens }: &RestoreUsersResponse) -> String {
    let counts = [(users.len() as u64, "user"), (roles.len() as u64, "role"), (u64::from(*tokens), "API token")];
    counts.map(|(count, what)| units::counted(count, what)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_backup::{StoredDurability, StoredKind, StoredRole};

    fn orders() -> StoredKeyspace {
        let definition = Definition {
            id: 4,
            name: "orders".into(),
            n: 5,
            r: 1,
            w: 5,
            durability: StoredDurability::Sync,
            ttl_ms: 0,
            resolver: "lww".into(),
            resolver_hash: [0; 32],
            kind: StoredKind::Plain,
            role: StoredRole::Resolver,
        };
        StoredKeyspace { definition, clock: 0, runs: Vec::new() }
    }

    /// Plans the restore of [`orders`] from the backup with the id 1. Returns N, R and W, the action, and the remarks.
    fn planned(cluster: &Cluster, choices: &Choices) -> Result<([u32; 3], &'static str, String), String> {
        let (stored, mut remarks) = (orders(), Vec::new());
        let step = step(cluster, (1, &stored), choices, &mut remarks).map_err(|failure| failure.to_string())?;
        Ok(([step.definition.n(), step.definition.r(), step.definition.w()], step.action().0, remarks.concat()))
    }

    #[test]
    fn n_is_fitted_to_the_cluster_unless_the_operator_chose_it() {
        let of = |owners_max, n| {
            planned(&Cluster { owners_max, ..Cluster::default() }, &Choices { n, ..Choices::default() })
        };
        assert_eq!(of(5, None), Ok(([5, 1, 5], "create", String::new())));
        assert_eq!(of(5, Some(1)), Ok(([1, 1, 1], "create", String::new())));
        let (copies, _, remark) = of(3, None).unwrap();
        assert!(copies == [3, 2, 2] && remark.contains("gets n = 3 instead of 5"), "{copies:?} {remark}");
        assert!(of(3, Some(4)).unwrap_err().starts_with("--n 4 is too high"));
    }

    #[test]
    fn an_existing_keyspace_keeps_its_settings_and_must_be_of_the_same_kind() {
        let known = KeyspaceDefinition { n: Some(6), ..definition(&orders().definition, "orders") };
        let of = |known| planned(&Cluster { keyspaces: vec![known], ..Cluster::default() }, &Choices::default());
        let (copies, action, remark) = of(known.clone()).unwrap();
        assert!((copies, action) == ([6, 1, 5], "fill") && remark.contains("keeps its settings (n 6, "), "{remark}");
        let error = of(KeyspaceDefinition { linearizable: Some(true), ..known }).unwrap_err();
        assert!(error.contains("is linearizable with lww, but in the backup it is plain with lww"), "{error}");
    }

    #[test]
    fn only_the_same_restore_goes_on() {
        let of = |backup, choices| {
            let (keyspace, id) = ("orders".into(), restore_id(backup, 4));
            let restores = vec![RestoreStatus { keyspace, id, only_missing: true, ..RestoreStatus::default() }];
            planned(&Cluster { restores, ..Cluster::default() }, &choices).map(|(_, action, _)| action)
        };
        assert_eq!(of(1, Choices::default()), Ok("resume"));
        assert!(of(2, Choices::default()).unwrap_err().starts_with("another restore"));
        assert!(of(1, Choices { over: true, ..Choices::default() }).unwrap_err().contains("began with --missing"));
    }
}
