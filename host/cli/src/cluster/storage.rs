//! `mks storage`: its subcommands, and those among them that work on a stopped node's data.
//!
//! `migrate` copies the data to another engine or adapter chain. `verify` compares the store with its shadow on a
//! second engine, and `promote` then replaces the store with the shadow. `rebuild` salvages a damaged store.
//!
//! A node also migrates by itself when its configuration names another chain. The command lets operators see the result
//! before the node starts.

use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress, table};
use anyhow::{Context as _, anyhow, ensure};
use clap::{Args, Subcommand};
use indicatif::{HumanBytes, ProgressBar};
use mks_builtin::BUILTINS;
use mks_logic::cluster::RebuildScope;
use mks_sandbox::{Sandbox, SandboxOptions};
use mks_server::adapters::{self, Chosen};
use mks_settings::{Config, Flag, Sources};
use mks_store::rebuild::order;
use mks_store::{Difference, Engine, Migrated, Options, Stack, SwapProgress, TableCompared, TableDigest, Verified};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

/// `mks storage`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum StorageCommand {
    /// Make a running node return the space of deleted data to the file system now
    ///
    /// Acts on the node at --addr, which keeps serving. Nodes also compact by themselves. A compaction frees the space
    /// of dropped keyspaces, of partitions that have moved away, and of what tombstone GC has purged. If you interrupt
    /// the command, the compaction continues.
    Compact,
    #[command(flatten)]
    Offline(OfflineCommand),
}

/// The subcommands that open the data directory of a stopped node.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum OfflineCommand {
    /// Copy a stopped node's data to another engine, or through other adapters
    Migrate(MigrateArgs),
    /// Compare every entry of a stopped node's store with its shadow, the copy on the engine of storage.shadow
    Verify(DataDirArgs),
    /// Compare a stopped node's store with its shadow, and replace the store if nothing differs
    ///
    /// Afterwards, set storage.adapter of the node to the engine of the shadow. The old store is kept until the node
    /// has started: to go back to it, start the node with the old engine in storage.adapter.
    Promote(DataDirArgs),
    /// Copy what is readable of a stopped node's damaged store into a new one, and set the old store aside
    ///
    /// Then start the node. It fetches the rest from the other owners, if there are any. Use it for a single node, or
    /// if `mks node rebuild` finds no leader.
    Rebuild(RebuildArgs),
}

/// `mks storage rebuild`
#[derive(Clone, Debug, Args)]
pub(crate) struct RebuildArgs {
    #[command(flatten)]
    place: DataDirArgs,
    /// Most voters will never return: let the node start for `mks recover`, even if its file `vote` is lost
    #[arg(long)]
    lost_majority: bool,
}

/// The options that locate a stopped node's data.
#[derive(Clone, Debug, Args)]
pub(crate) struct DataDirArgs {
    /// Configuration file of the node
    #[arg(long, env = "MKS_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory of the node, if no configuration file sets it
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
}

/// `mks storage migrate`
///
/// A chain is written as in the configuration: a name, comma-separated names, or a TOML list with options and secrets.
/// The copy is read back and compared before it replaces the store. If the command is killed, the data stays unchanged.
#[derive(Clone, Debug, Args)]
pub(crate) struct MigrateArgs {
    #[command(flatten)]
    place: DataDirArgs,
    /// The adapters and engine that wrote the data. Needed if they have secrets; refused if they did not write it
    /// [default: as recorded in the data directory]
    #[arg(long, value_name = "CHAIN")]
    from: Option<String>,
    /// The adapters and engine to copy the data to [default: storage.adapter of the configuration]
    #[arg(long, value_name = "CHAIN")]
    to: Option<String>,
}

pub(crate) fn run_offline(command: &OfflineCommand, output: &Output) -> Result<(), Failure> {
    match command {
        OfflineCommand::Migrate(args) => migrate(args, output),
        OfflineCommand::Verify(place) => verify(place, false, output),
        OfflineCommand::Promote(place) => verify(place, true, output),
        OfflineCommand::Rebuild(args) => rebuild(args, output),
    }
}

fn migrate(args: &MigrateArgs, output: &Output) -> Result<(), Failure> {
    let to = args.place.load("--to", args.to.as_deref(), &[])?;
    let data_dir = &to.node.data_dir;
    ensure_on_disk(&to)?;
    let _lock = mks_server::lock(data_dir)?;
    let sandbox = sandbox(&to)?;
    let found = mks_store::stack_of(&adapters::store_directory(&to)).map_err(anyhow::Error::from)?;
    let found = found.with_context(|| format!("{} contains no store", data_dir.display()))?;
    let Chosen { mut options, mut adapters, .. } = adapters::choose(&to, &sandbox)?;
    if let Some(chain) = &args.from {
        // `storage.options` belongs to the new engine, so clear it for the old chain.
        let from = args.place.load("--from", Some(chain), &[("storage.options", "{}")])?;
        let from = adapters::choose(&from, &sandbox)?;
        check_from(&from.adapters.stack(&from.options), &found)?;
        adapters.earlier.extend(from.adapters.chain);
        options.components.0.extend(from.options.components.0);
    }
    let asked = adapters.stack(&options);
    let began = Instant::now();
    let bar = progress("copying", Some(0));
    let migrated = mks_store::migrate(&options, &adapters, &mut |swapping| show(&bar, &swapping));
    bar.finish_and_clear();
    let migrated = migrated.map_err(anyhow::Error::from)?;
    let seconds = began.elapsed().as_secs_f64();
    output.result(&report(migrated.as_ref(), &asked, seconds), |_| match &migrated {
        None => format!("the store in {} already uses {asked}; nothing was copied", data_dir.display()),
        Some(migrated) => text(migrated, seconds),
    })
}

fn rebuild(RebuildArgs { place, lost_majority }: &RebuildArgs, output: &Output) -> Result<(), Failure> {
    let config = place.load("", None, &[])?;
    ensure_on_disk(&config)?;
    let _lock = mks_server::lock(&config.node.data_dir)?;
    let Chosen { options, adapters, .. } = adapters::choose(&config, &*sandbox(&config)?)?;
    let found = mks_store::stack_of(&options.directory);
    if let (None, Ok(Some(found))) = (&place.config, &found) {
        let hint = "name the node's configuration with --config";
        check_from(&adapters.stack(&options), found).context(hint)?;
    }
    let had_order = order::read(&options.directory).is_some();
    mks_server::order_by_hand(&config, &options, &adapters, *lost_majority)?;
    let bar = progress("copying", None);
    let copied = mks_store::rebuild::copy(&options, &adapters, &mut |entries| {
        bar.set_position(entries);
        true
    });
    bar.finish_and_clear();
    if copied.is_err() && !had_order {
        order::withdraw(&options.directory)
            .context("the copy has failed, and the file that requests the rebuild can't be removed")?;
    }
    let copied =
        copied.map_err(anyhow::Error::from)?.context("an earlier rebuild has its copy ready; start the node")?;
    let (entries, aside) = (copied.entries, mks_store::rebuild::damaged_stores(&options.directory));
    let (is_complete, text) = match &copied.salvage.scope {
        _ if matches!(found, Ok(None)) => {
            (false, "This directory had NO store: check its path, unless the disk is new")
        }
        RebuildScope::Partitions(lost) if lost.is_empty() => (true, "No record is missing"),
        RebuildScope::Partitions(_) => (false, "Some records were not readable"),
        RebuildScope::Everything => (false, "Any record may be missing, or outdated"),
    };
    output.result(&json!({ "entries": entries, "complete": is_complete, "damaged_stores": aside }), |_| {
        format!("{entries} entries are in a new store. {text}. Start the node now, and then run `mks doctor`")
    })
}

/// Creates a sandbox that uses the node's plugin cache.
fn sandbox(config: &Config) -> anyhow::Result<Arc<Sandbox>> {
    let directory = config.node.data_dir.join("plugins");
    let sandbox = Sandbox::new(BUILTINS, SandboxOptions { directory, ..SandboxOptions::default() });
    sandbox.context("can't start the plugin sandbox")
}

/// Checks that the data directory exists, and that the engine is not `memory`, which would lose the copy at once.
fn ensure_on_disk(config: &Config) -> anyhow::Result<()> {
    let data_dir = &config.node.data_dir;
    ensure!(data_dir.is_dir(), "the data directory {} does not exist", data_dir.display());
    let engine = config.storage.adapter.0.last().map(|link| link.adapter.to_string());
    ensure!(
        engine.as_deref() != Some(Engine::Memory.name()),
        "the `memory` engine stores nothing on disk; name another engine"
    );
    Ok(())
}

fn check_from(claimed: &Stack, found: &Stack) -> anyhow::Result<()> {
    if claimed.reads_like(found) {
        Ok(())
    } else {
        Err(anyhow!("the data was written by {found}, not by {claimed}; nothing was changed"))
    }
}

/// Compares a store with its shadow. With `promotes`, replaces the store by the shadow if nothing differs.
fn verify(place: &DataDirArgs, promotes: bool, output: &Output) -> Result<(), Failure> {
    let config = place.load("", None, &[])?;
    ensure_on_disk(&config)?;
    let _lock = mks_server::lock(&config.node.data_dir)?;
    let components = adapters::engines(&config, &*sandbox(&config)?)?;
    let options = Options { directory: adapters::store_directory(&config), components, ..Options::default() };
    let began = Instant::now();
    let bar = progress("comparing", Some(0));
    let mut watch = |verified: &Verified| {
        bar.set_length(verified.records_estimate.max(verified.entries()));
        bar.set_position(verified.entries());
    };
    let work = if promotes { mks_store::promote } else { mks_store::verify };
    let verified = work(&options, &mut watch);
    bar.finish_and_clear();
    let verified = verified.map_err(anyhow::Error::from)?;
    let same = verified.differing() == 0;
    let seconds = began.elapsed().as_secs_f64();
    let promoted = promotes && same;
    output.result(&verified_json(&verified, promoted, seconds), |_| verified_text(&verified, promoted, seconds))?;
    if same {
        return Ok(());
    }
    let differing = verified.differing();
    let entries = verified.entries();
    let unchanged = if promotes { "; the store was not replaced" } else { "" };
    Err(anyhow!("the store and its shadow DIFFER in {differing} of {entries} entries{unchanged}").into())
}

impl DataDirArgs {
    /// Loads the node's configuration, with `chain` as `storage.adapter` and the overrides in `more`. Errors cite the
    /// flag `name`.
    fn load(&self, name: &str, chain: Option<&str>, more: &[(&str, &str)]) -> Result<Config, Failure> {
        let flag = |name: &str, field: &str, value: &str| Flag {
            name: name.to_owned(),
            field: field.to_owned(),
            value: value.to_owned(),
        };
        let mut flags: Vec<Flag> = more.iter().map(|(field, value)| flag(name, field, value)).collect();
        if self.config.is_none() {
            // The configuration requires a node id, but these commands do not use it.
            flags.push(flag("--data-dir", "node.id", "1"));
        }
        flags.extend(self.data_dir.as_deref().map(|directory| flag("--data-dir", "node.data_dir", directory)));
        flags.extend(chain.map(|chain| flag(name, "storage.adapter", chain)));
        let environment = std::env::vars_os().filter_map(|(n, v)| Some((n.into_string().ok()?, v.into_string().ok()?)));
        let sources = Sources { file: self.config.clone(), environment: environment.collect(), flags };
        Config::load(&sources).map(Config::fitted).map_err(|error| Failure::Usage(error.to_string()))
    }
}

/// Updates the progress bar of a migration. Copying fills the first half, and verifying the copy fills the second.
fn show(bar: &ProgressBar, swapping: &SwapProgress) -> bool {
    let half = swapping.records_estimate.max(swapping.entries);
    bar.set_length(2 * half);
    bar.set_message(if swapping.checking { "comparing" } else { "copying" });
    bar.set_position(swapping.entries + if swapping.checking { half } else { 0 });
    true
}

fn stack_json(stack: &Stack) -> Value {
    json!({ "engine": stack.engine.name(), "adapters": stack.forms })
}

fn report(migrated: Option<&Migrated>, asked: &Stack, seconds: f64) -> Value {
    let Some(Migrated { from, to, tables, bytes_before, bytes_after }) = migrated else {
        return json!({ "copied": false, "to": stack_json(asked) });
    };
    let table = |sum: &TableDigest| {
        let TableDigest { table, entries, digest } = sum;
        json!({ "table": table.name(), "entries": entries, "digest": format!("{digest:016x}") })
    };
    json!({
        "copied": true, "from": stack_json(from), "to": stack_json(to), "tables": tables.iter().map(table).collect::<Vec<_>>(),
        "bytes_before": bytes_before, "bytes_after": bytes_after, "seconds": seconds,
    })
}

fn text(Migrated { from, to, tables, bytes_before, bytes_after }: &Migrated, seconds: f64) -> String {
    let mut rows = table(&["table", "entries", "digest"]);
    for TableDigest { table, entries, digest } in tables {
        rows.add_row([table.name().to_owned(), entries.to_string(), format!("{digest:016x}")]);
    }
    let before = HumanBytes(*bytes_before);
    let after = HumanBytes(*bytes_after);
    format!(
        "from {from}\n\
         to   {to}\n\
         {rows}\n\
         copied and compared in {seconds:.1} s; {before} on disk before, {after} now. Before you start the node, set \
         its storage.adapter to the same adapters and engine."
    )
}

fn verified_json(verified: &Verified, promoted: bool, seconds: f64) -> Value {
    let table = |compared: &TableCompared| {
        let TableCompared { table, entries, differing } = compared;
        json!({ "table": table.name(), "entries": entries, "differing": differing })
    };
    let sample = |Difference { table, key, kind }: &Difference| json!({ "table": table.name(), "key": key.escape_ascii().to_string(), "how": kind.name() });
    json!({
        "same": verified.differing() == 0, "promoted": promoted, "entries": verified.entries(),
        "differing": verified.differing(), "store": stack_json(&verified.store), "shadow": stack_json(&verified.shadow),
        "tables": verified.tables.iter().map(table).collect::<Vec<_>>(),
        "samples": verified.samples.iter().map(sample).collect::<Vec<_>>(),
        "store_bytes": verified.store_bytes, "shadow_bytes": verified.shadow_bytes, "seconds": seconds,
    })
}

fn verified_text(verified: &Verified, promoted: bool, seconds: f64) -> String {
    let mut rows = table(&["table", "entries", "differing"]);
    for TableCompared { table, entries, differing } in &verified.tables {
        rows.add_row([table.name().to_owned(), entries.to_string(), differing.to_string()]);
    }
    let store = &verified.store;
    let shadow = &verified.shadow;
    let store_bytes = HumanBytes(verified.store_bytes);
    let shadow_bytes = HumanBytes(verified.shadow_bytes);
    let mut text = format!("store  {store}, {store_bytes} on disk\nshadow {shadow}, {shadow_bytes}\n{rows}\n");
    for sample in &verified.samples {
        text += &format!("DIFFERS: {sample}\n");
    }
    let entries = verified.entries();
    if verified.differing() == 0 {
        text += &format!("no differences: {entries} entries compared in {seconds:.1} s");
    }
    if promoted {
        let engine = shadow.engine;
        text += &format!(
            ". The shadow has replaced the store. Before you start the node, set storage.adapter to {engine}, and set \
             storage.shadow to another engine or remove it. To go back to the old store, start the node with {} \
             instead.",
            store.engine
        );
    }
    text
}
