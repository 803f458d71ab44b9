//! Decides what a restore does, and checks all that can be checked before it changes the cluster.

use super::missing::MissingData;
use super::space;
use super::unfinished::{ended_with, restore_id};
use crate::backup::items::keyspace_in;
use crate::backup::nodes::{Backup, retry_transient};
use crate::backup::state;
use crate::format::states::is_same_type;
use crate::ui::failure::Failure;
use crate::ui::units;
use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use mks_backup::{Definition, Manifest, PluginInfo, StoredKeyspace, StoredPlugin, StoredRole, Totals};
use mks_client::{ALL_REGIONS, Client, Error, Retry};
use mks_format::keyspace::definition_message;
use mks_logic::cluster::{Keyspace, N_DEFAULT};
use mks_proto::v1::{
    BackupStatus, CapacityResponse, Durability, KeyspaceDefinition, ListKeyspacesRequest, ListPluginsRequest, Plugin,
    ReadOptions, RestoreSize, RestoreStatus, RestoreUsersRequest, RestoreUsersResponse, RingRequest, RingResponse,
    ScanRequest, Show,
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
    pub(super) new_name: Option<String>,
    /// Number of owners of each key (N) in new keyspaces [default: as in the backup and at least 3, if the cluster
    /// allows it]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=255))]
    n: Option<u32>,
    /// In a keyspace that has values, replace them by those of the backup. Keys that the backup lacks stay
    #[arg(long)]
    pub(super) over: bool,
    /// In a keyspace that has values, restore only the keys that have none
    #[arg(long, conflicts_with = "over")]
    pub(super) missing: bool,
    /// Also add the users, roles and API tokens that the cluster lacks
    #[arg(long)]
    users: bool,
}

impl Choices {
    /// The name that a keyspace of the backup has in the cluster.
    fn name_of<'a>(&'a self, stored: &'a StoredKeyspace) -> &'a String {
        self.new_name.as_ref().unwrap_or(&stored.definition.name)
    }
}

fn keyspace_name(text: &str) -> Result<String, String> {
    mks_logic::cluster::check_name("keyspace", text).map(|()| text.to_owned()).map_err(|refusal| refusal.to_string())
}

/// What the cluster has under the name of a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ExistingKeyspace {
    Nothing,
    Empty,
    /// The keyspace exists, and --over or --missing allows values in it.
    InUse,
    /// An earlier run of this restore has closed the keyspace.
    Begun,
}

/// The restore of one keyspace.
pub(super) struct KeyspaceStep<'a> {
    pub(super) stored: &'a StoredKeyspace,
    /// The validator that the keyspace has in the backup.
    validator: Option<&'a StoredPlugin>,
    /// The keyspace as the cluster has it, or will have it.
    pub(super) definition: KeyspaceDefinition,
    pub(super) id: Bytes,
    pub(super) only_missing: bool,
    /// Whether the N of a new keyspace follows the size of the cluster.
    follows_cluster: bool,
    found: ExistingKeyspace,
}

pub(super) struct RestorePlan<'a> {
    pub(super) steps: Vec<KeyspaceStep<'a>>,
    /// The keyspaces that earlier runs have filled and opened, and whose restore ends with this one.
    pub(super) opened_early: Vec<String>,
    /// The plugins to install, each with whether a new keyspace needs it.
    pub(super) plugins: Vec<(&'a StoredPlugin, bool)>,
    /// The users of the backup, and those of them that the cluster lacks.
    pub(super) users: Option<(Bytes, RestoreUsersResponse)>,
    pub(super) remarks: Vec<String>,
}

/// What a plan must know of the cluster.
#[derive(Default)]
struct ClusterSnapshot {
    keyspaces: Vec<KeyspaceDefinition>,
    plugins: Vec<Plugin>,
    backups: BackupStatus,
    /// The highest N that a new keyspace may have.
    owners_max: u32,
    /// The copies that each region holds. Zero without regions.
    region_copies: u32,
}

impl ClusterSnapshot {
    async fn read(client: &Client, patience: Duration) -> Result<Self, Failure> {
        let ring = async |_| {
            client.admin(Retry::Read, |mut admin| async move { admin.ring(RingRequest::default()).await }).await
        };
        let RingResponse { ranges, region_copies, .. } = retry_transient(patience, ring).await?;
        let widths = ranges.iter().flat_map(|range| [range.owners.len(), range.next.len()]);
        Ok(Self {
            backups: state::fetch(client).await?,
            keyspaces: keyspaces(client).await?,
            plugins: Vec::new(),
            owners_max: widths.filter(|width| *width > 0).min().unwrap_or(1) as u32,
            region_copies,
        })
    }

    /// The highest N up to `n` that a new keyspace may have. Beyond one region, it fills whole regions.
    fn fitting_n(&self, n: u32) -> u32 {
        let n = n.min(self.owners_max);
        if self.region_copies > 0 && n > self.region_copies { n - n % self.region_copies } else { n }
    }

    /// The number of owners among which the quorums of a keyspace count.
    fn quorum_max(&self, definition: &KeyspaceDefinition) -> u32 {
        let is_by_region = self.region_copies > 0 && !definition.linearizable();
        if is_by_region { definition.n().min(self.region_copies) } else { definition.n() }
    }

    /// Changes N, and makes both quorums majorities.
    fn set_n(&self, definition: &mut KeyspaceDefinition, n: u32) {
        definition.n = Some(n);
        definition.r = Some(self.quorum_max(definition) / 2 + 1);
        definition.w = definition.r;
    }

    /// Whether a new keyspace with this N, which no operator has chosen, follows the size of the cluster.
    fn is_followed_by(&self, n: u32) -> bool {
        n <= N_DEFAULT.into() && self.region_copies == 0
    }

    /// Fits N, R and W of a new keyspace to the cluster, and returns the remark about that. Fails if an operator has
    /// chosen an N that does not fit.
    fn fit_copies(&self, wanted: &mut KeyspaceDefinition, is_chosen: bool) -> Result<Option<String>, Failure> {
        let (name, n) = (wanted.name.clone(), wanted.n());
        let (most, usual) = (self.fitting_n(n), self.fitting_n(N_DEFAULT.into()));
        let in_regions = format!("beyond one region, n must be a multiple of {}", self.region_copies);
        if is_chosen && n > most {
            return Err(Failure::Usage(match n <= self.owners_max {
                true => format!("--n {n} does not fit: {in_regions}. Nothing was changed; try {most}"),
                false => format!(
                    "--n {n} is too high: the ring of this cluster allows {most}. Nothing was changed; restore with \
                     fewer copies, then raise n with `mks keyspace alter`"
                ),
            }));
        }
        let (fitted, reason) = match n {
            _ if !is_chosen && (n < usual || self.is_followed_by(n)) => (usual, "that fits this cluster".to_owned()),
            _ if n <= self.owners_max => (most, in_regions),
            _ => (most, format!("the ring allows no more. With more nodes, run `mks keyspace alter {name} --n {n}`")),
        };
        if fitted != n {
            self.set_n(wanted, fitted);
            return Ok(Some(format!("keyspace {name} gets n = {fitted} instead of {n}: {reason}")));
        }
        let (r, w, owners) = (wanted.r(), wanted.w(), self.quorum_max(wanted));
        if r.max(w) > owners || r + w <= owners && is_regional_majority(wanted) {
            self.set_n(wanted, n);
            return Ok(Some(format!("keyspace {name} gets r = w = {}, as they count {owners} owners", wanted.w())));
        }
        Ok((r + w <= owners).then(|| {
            format!(
                "keyspace {name} keeps r = {r} and w = {w} of {owners} owners, so a read may miss a write. `mks keyspace \
                 alter` raises them"
            )
        }))
    }

    /// Makes a keyspace linearizable if its data type needs that, which earlier releases did not demand. Returns the
    /// remark about the change.
    fn give_order(&self, definition: &mut KeyspaceDefinition) -> Option<String> {
        if definition.linearizable() || !Keyspace::built_in_needs_order(definition.data_type()) {
            return None;
        }
        (definition.linearizable, definition.causal) = (Some(true), Some(false));
        definition.set_durability(Durability::Sync);
        self.set_n(definition, definition.n());
        Some(format!("keyspace {} becomes linearizable, as {} needs that", definition.name, definition.data_type()))
    }
}

impl<'a> RestorePlan<'a> {
    /// Plans the restore of a backup. Changes nothing.
    pub(super) async fn new(
        client: &Client,
        manifest: &'a Manifest,
        choices: &Choices,
        patience: Duration,
    ) -> Result<Self, Failure> {
        let chosen = chosen(manifest, choices)?;
        let mut cluster = ClusterSnapshot::read(client, patience).await?;
        let (opened, chosen) = split_opened(&cluster.backups, manifest.id, chosen, choices);
        let remark =
            |name| format!("keyspace {name} is left alone, as an earlier run of this restore has filled and opened it");
        let ending: Vec<&str> = chosen.iter().map(|stored| choices.name_of(stored).as_str()).collect();
        let mut plan = Self {
            steps: Vec::new(),
            remarks: opened.iter().map(remark).collect(),
            opened_early: ended_with(manifest, &cluster.backups, &ending),
            plugins: Vec::new(),
            users: None,
        };
        for stored in chosen {
            let step = step(
                &cluster,
                manifest.id,
                (stored, manifest.validator_of(&stored.definition)),
                choices,
                &mut plan.remarks,
            )?;
            let name = &step.definition.name;
            // A restore needs all regions. During a cut, this scan fails before a keyspace is closed.
            let region = if cluster.region_copies > 0 { ALL_REGIONS } else { "" };
            let must_be_empty = step.found == ExistingKeyspace::Empty;
            let is_scanned = must_be_empty || step.found == ExistingKeyspace::InUse && !region.is_empty();
            let scan = async |_| has_values(client, name, region).await;
            let is_in_use = is_scanned && retry_transient(patience, scan).await?;
            if is_in_use && must_be_empty {
                return Err(refused(&format!(
                    "keyspace {name:?} has values. Nothing was changed; add --missing to restore only absent keys, or \
                     --over to replace values, or restore into a new keyspace with --keyspace {} --as NEW",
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
            let lacking = retry_transient(patience, async |_| restore_users(client, &users, true).await).await?;
            plan.users = Some((users, lacking));
        }
        Ok(plan)
    }

    /// The plugins that new keyspaces need, and the filters that their readers may use. A restore of all keyspaces also
    /// brings back the other plugins.
    fn wanted_plugins(&self, manifest: &'a Manifest, wants_all: bool) -> Vec<(&'a StoredPlugin, bool)> {
        let all =
            manifest.plugins.iter().map(|plugin| (plugin, self.steps.iter().any(|step| step.needs_plugin(plugin))));
        let creates = self.steps.iter().any(|step| step.found == ExistingKeyspace::Nothing);
        let is_filter = |PluginInfo { role, hash, .. }: &PluginInfo| {
            *role == StoredRole::Inspector && manifest.validators.values().all(|validator| validator != hash)
        };
        all.filter(|(plugin, is_needed)| *is_needed || wants_all || creates && is_filter(&plugin.info)).collect()
    }

    /// Gives up the new keyspaces that need a plugin, because that can't be installed.
    pub(super) fn skip_keyspaces_with(&mut self, plugin: &StoredPlugin, failure: &Failure, missing: &mut MissingData) {
        let reason = format!("it needs the plugin {}: {failure}", plugin.info.full_name());
        self.steps
            .extract_if(.., |step| step.needs_plugin(plugin))
            .for_each(|step| missing.add_keyspace(step.name(), &reason));
    }

    /// Fails if the new data can't fit on the disks. Otherwise returns each node's share of all data of the restore.
    pub(super) async fn check_space(&self, client: &Client, patience: Duration) -> Result<CapacityResponse, Failure> {
        if self.steps.is_empty() {
            return Ok(CapacityResponse::default());
        }
        let sizes = |bytes: fn(ExistingKeyspace, Totals) -> u64| {
            let size = |step: &KeyspaceStep<'_>| RestoreSize {
                keyspace: step.name().to_owned(),
                n: step.definition.n(),
                bytes: bytes(step.found, step.stored.totals()),
            };
            self.steps.iter().map(size).collect()
        };
        // Engines compress as a backup does, and a keyspace with values may already have most of the data.
        let least = sizes(|found, totals| match found {
            ExistingKeyspace::Nothing | ExistingKeyspace::Empty => totals.bytes.min(totals.stored_bytes),
            ExistingKeyspace::InUse | ExistingKeyspace::Begun => 0,
        });
        space::check_fits(&space::capacity(client, least, patience).await?)?;
        space::capacity(client, sizes(|_, totals| totals.bytes), patience).await
    }
}

impl KeyspaceStep<'_> {
    /// Whether the step creates its keyspace with this plugin.
    fn needs_plugin(&self, plugin: &StoredPlugin) -> bool {
        let is_used = self.stored.definition.resolver_hash == plugin.info.hash || self.validator == Some(plugin);
        self.found == ExistingKeyspace::Nothing && is_used
    }

    /// The definition for the cluster. It names no N if that follows the cluster, and then no default quorum.
    pub(super) fn requested_definition(&self) -> KeyspaceDefinition {
        let definition = self.definition.clone();
        if !self.follows_cluster {
            return definition;
        }
        let majority = definition.n() / 2 + 1;
        let [r, w] = [definition.r, definition.w].map(|quorum| quorum.filter(|quorum| *quorum != majority));
        KeyspaceDefinition { n: None, regions: None, r, w, ..definition }
    }

    /// Whether an earlier run may have written some of the keyspace.
    pub(super) fn is_resumed(&self) -> bool {
        self.found == ExistingKeyspace::Begun
    }

    pub(super) fn name(&self) -> &str {
        &self.definition.name
    }

    /// What the step does, as a word for scripts and as text.
    pub(super) const fn action(&self) -> (&'static str, &'static str) {
        match self.found {
            ExistingKeyspace::Nothing => ("create", "creates it"),
            ExistingKeyspace::Empty => ("fill", "fills it; it is empty"),
            ExistingKeyspace::InUse if self.only_missing => ("missing", "adds absent keys"),
            ExistingKeyspace::InUse => ("over", "replaces values"),
            ExistingKeyspace::Begun => ("resume", "goes on"),
        }
    }
}

/// The cluster's keyspace into which keys of `stored` go. It must exist, and be of the same kind.
pub(super) async fn existing_keyspace(
    client: &Client,
    stored: &StoredKeyspace,
    choices: &Choices,
) -> Result<KeyspaceDefinition, Failure> {
    let name = choices.name_of(stored);
    let Some(known) = keyspaces(client).await?.into_iter().find(|known| known.name == *name) else {
        return Err(refused(&format!(
            "the cluster has no keyspace {name:?}. Nothing was changed; create it, or restore all of it without --key \
             and --prefix"
        )));
    };
    check_same_kind(&known, &definition(&stored.definition, name)).map(|()| known)
}

async fn keyspaces(client: &Client) -> Result<Vec<KeyspaceDefinition>, Error> {
    let listed =
        client.admin(Retry::Read, |mut admin| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await });
    Ok(listed.await?.keyspaces.into_iter().filter_map(|listed| listed.keyspace).collect())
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

/// Takes the keyspaces that an earlier run has opened early out of `chosen`, and returns their names first. A command
/// that names only such keyspaces is no repeat of that run, and restores them again.
fn split_opened<'a>(
    status: &BackupStatus,
    backup: u128,
    chosen: Vec<&'a StoredKeyspace>,
    choices: &Choices,
) -> (Vec<String>, Vec<&'a StoredKeyspace>) {
    let name = |stored: &StoredKeyspace| choices.name_of(stored).clone();
    let is_opened = |stored: &&StoredKeyspace| {
        status.opened_early.get(&name(stored)) == Some(&restore_id(backup, stored.definition.id))
    };
    let (opened, others): (Vec<_>, Vec<_>) = chosen.into_iter().partition(is_opened);
    if others.is_empty() && !choices.keyspace.is_empty() {
        return (Vec::new(), opened);
    }
    (opened.into_iter().map(name).collect(), others)
}

fn step<'a>(
    cluster: &ClusterSnapshot,
    backup: u128,
    (stored, validator): (&'a StoredKeyspace, Option<&'a StoredPlugin>),
    choices: &Choices,
    remarks: &mut Vec<String>,
) -> Result<KeyspaceStep<'a>, Failure> {
    let name = choices.name_of(stored);
    let id = restore_id(backup, stored.definition.id);
    let mut wanted = definition(&stored.definition, name);
    wanted.validator = validator.map(|plugin| plugin.info.full_name());
    let follows_cluster = choices.n.is_none() && cluster.is_followed_by(wanted.n());
    let step = |found, definition, only_missing| KeyspaceStep {
        stored,
        validator,
        definition,
        id: id.clone(),
        only_missing,
        follows_cluster,
        found,
    };
    if let Some(n) = choices.n.filter(|n| *n != wanted.n()) {
        cluster.set_n(&mut wanted, n);
    }
    if let Some(running) = cluster.backups.restores.iter().find(|running| running.keyspace == *name) {
        check_same_restore(running, &id, choices)?;
        let known = cluster.keyspaces.iter().find(|known| known.name == *name);
        // An earlier run may have ended between the creation of the keyspace and its validator.
        let validator = wanted.validator.clone();
        let definition = KeyspaceDefinition { validator, ..known.cloned().unwrap_or(wanted) };
        return Ok(step(ExistingKeyspace::Begun, definition, running.only_missing));
    }
    let Some(known) = cluster.keyspaces.iter().find(|known| known.name == *name) else {
        remarks.extend(cluster.give_order(&mut wanted));
        remarks.extend(cluster.fit_copies(&mut wanted, choices.n.is_some())?);
        return Ok(step(ExistingKeyspace::Nothing, wanted, choices.missing));
    };
    check_same_kind(known, &wanted)?;
    if settings(known) != settings(&wanted) {
        let has = settings(known);
        let had = settings(&wanted);
        remarks
            .push(format!("keyspace {name} keeps its settings ({has}); `mks keyspace alter` can change them to {had}"));
    }
    let found = if choices.over || choices.missing { ExistingKeyspace::InUse } else { ExistingKeyspace::Empty };
    Ok(step(found, known.clone(), choices.missing))
}

/// Whether R and W are majorities of the owners in one of several regions. A backup does not record its regions.
fn is_regional_majority(definition: &KeyspaceDefinition) -> bool {
    let (n, r, w) = (definition.n(), definition.r(), definition.w());
    r == w && (2..n).any(|copies| n % copies == 0 && r == copies / 2 + 1)
}

fn definition(stored: &Definition, name: &str) -> KeyspaceDefinition {
    KeyspaceDefinition { name: name.to_owned(), ..definition_message(&stored.keyspace(), None) }
}

fn plugin_name(definition: &KeyspaceDefinition) -> &str {
    definition.data_type.as_deref().unwrap_or(definition.resolver())
}

fn settings(definition: &KeyspaceDefinition) -> String {
    let ttl = if definition.ttl_ms() == 0 { "never".to_owned() } else { units::span(definition.ttl_ms()) };
    let durability = if definition.durability() == Durability::Os { "os" } else { "sync" };
    let n = definition.n();
    let r = definition.r();
    let w = definition.w();
    let validator = definition.validator.as_ref().map(|name| format!(", validator {name}")).unwrap_or_default();
    format!("n {n}, r {r}, w {w}, durability {durability}, ttl {ttl}, {}{validator}", plugin_name(definition))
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
    // A restore joins the concurrent states of a data type, so they also fit into a linearizable keyspace.
    let gains_order = known.linearizable() && known.data_type.is_some();
    if (kind(known) == kind(wanted) || gains_order) && is_same_type(known.data_type(), wanted.data_type()) {
        return Ok(());
    }
    let [is, was] = [known, wanted].map(|definition| format!("{} with {}", kind(definition), plugin_name(definition)));
    Err(refused(&format!(
        "keyspace {:?} is {is}, but in the backup it is {was}. Nothing was changed; restore it under another name \
         with --as",
        known.name
    )))
}

async fn has_values(client: &Client, keyspace: &str, region: &str) -> Result<bool, Error> {
    let keyspace = keyspace.to_owned();
    let show = Show::Keys.into();
    // Without a deadline, the scan would wait a minute for a region that is cut off.
    let deadline_ms = (!region.is_empty()).then_some(10_000);
    let options = Some(ReadOptions { region: region.to_owned(), deadline_ms, ..ReadOptions::default() });
    let mut scan = client.scan(ScanRequest { keyspace, show, options, limit: Some(1), ..ScanRequest::default() });
    while let Some(answer) = scan.next().await? {
        if !answer.items.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the restore must install a plugin of the backup. Installing a known one waits until it is armed.
fn must_install(cluster: &ClusterSnapshot, plugin: &StoredPlugin, is_needed: bool) -> Result<bool, Failure> {
    let info = &plugin.info;
    let name = plugin.info.full_name();
    let known = cluster.plugins.iter().find(|known| (&known.name, &known.version) == (&info.name, &info.version));
    match known {
        None => Ok(true),
        Some(_) if !is_needed => Ok(false),
        Some(known) if known.hash != blake3::Hash::from(info.hash).to_hex().as_str() => Err(refused(&format!(
            "the cluster has a plugin {name} whose code differs from the one in the backup. Nothing was changed; \
             remove it with `mks plugin remove {name}`, or create the keyspace with it before the restore"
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
mod tests;
