//! `plugin install`, `list`, `show`, `alter`, `remove`: plugins of a running cluster.

use super::parameter_args::ParameterArgs;
use super::report::{full_name, installed_text, list_json, list_text, plugin_json, show_text, state_text};
use super::{file, logs, make, shadow};
use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, remark, spinner};
use crate::ui::units;
use crate::ui::units::node_list;
use anyhow::anyhow;
use bytes::Bytes;
use clap::{Args, Subcommand};
use futures_util::stream;
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::alter_plugin_request::Change;
use mks_proto::v1::{
    AlterPluginRequest, InstallPluginProgress, InstallPluginRequest, ListPluginsRequest, ListPluginsResponse, Plugin,
    PluginQuarantine, RemovePluginRequest, RemovePluginResponse,
};
use mks_runtime::net::INSTALL_TIMEOUT;
use mks_sandbox::check::Rigor;
use mks_sandbox::parameters::Parameters;
use mks_sandbox::{SMALL_COMPONENT_BYTES_MAX, SandboxOptions};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Streaming;

type Admin = AdminClient<Channel>;

/// The size of one chunk of an upload.
const PIECE_BYTES: usize = 256 << 10;
/// The minimum length of a hash prefix that identifies a plugin.
const DIGITS_MIN: usize = 8;
/// How long a command for keyspaces waits until all nodes have a plugin, beyond the time to compile it.
/// Nodes compile at a low priority, so a busy one takes much longer than the first.
const ARMING_WAIT: Duration = Duration::from_mins(2);

/// The subcommands of `mks plugin` that call a node.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum LiveCommand {
    /// Upload a component to the cluster, and wait until every node has it
    Install(InstallArgs),
    /// Show the plugins of the cluster
    List,
    /// Show the details of a plugin
    Show {
        /// name@version, its name, or the first digits of its hash
        plugin: String,
    },
    /// Show the latest prints and failures of a plugin, from all nodes
    Logs {
        /// name@version, its name if there is one version of it, or the first digits of its hash
        plugin: String,
    },
    /// Put a plugin into quarantine, or release it
    Alter(AlterArgs),
    /// Try a plugin as a shadow: it gets the conflicts or the operations of a keyspace after the current plugin, and
    /// decides nothing. `mks plugin show` lists where the two differ
    Shadow(shadow::ShadowArgs),
    /// Remove a plugin that no keyspace uses
    Remove {
        /// name@version, its name if there is one version of it, or the first digits of its hash
        plugin: String,
        /// Also remove it if reads or watches use it as their filter; they fail from then on
        #[arg(long)]
        force: bool,
    },
}

/// The last reported state of an installation.
pub(crate) struct Installation {
    pub(crate) plugin: Plugin,
    /// Whether the cluster lacked the plugin before.
    pub(crate) is_added: bool,
}

/// `mks plugin install`
#[derive(Clone, Debug, Args)]
pub(crate) struct InstallArgs {
    /// File of the component, from `mks plugin build`; - for stdin
    #[arg(required_unless_present = "base")]
    file: Option<PathBuf>,
    /// Instead of a file: a built-in or installed plugin, to install with --param
    #[arg(long, value_name = "NAME", requires = "param", conflicts_with_all = ["file", "blake3", "accepted_earlier"])]
    base: Option<String>,
    #[command(flatten)]
    parameters: ParameterArgs,
    /// Install the component only if it has this hash
    #[arg(long, value_parser = file::parse_hash, value_name = "HASH")]
    blake3: Option<blake3::Hash>,
    /// For a plugin that an earlier release has accepted: only warn if it fails the law checks that were added since
    #[arg(long)]
    accepted_earlier: bool,
    /// Longest time to wait until all nodes have it, beyond the time to compile it; they fetch it even if this
    /// command ends
    #[arg(long, value_parser = mks_client::duration, value_name = "TIME", default_value = "30s")]
    wait: Duration,
}

/// `mks plugin alter`
#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true))]
pub(crate) struct AlterArgs {
    /// name@version, its name if there is one version of it, or the first digits of its hash
    plugin: String,
    /// Stop the plugin on all nodes, for this reason; reads that need its verdict then fail
    #[arg(long, value_name = "REASON", group = "change")]
    quarantine: Option<String>,
    /// Let the plugin run again
    #[arg(long, group = "change")]
    release: bool,
}

pub(crate) async fn run_live(client: &Client, command: &LiveCommand, output: &Output) -> Result<(), Failure> {
    match command {
        LiveCommand::Install(args) => install(client, args, output).await,
        LiveCommand::List => {
            let all = list_plugins(client).await?;
            output.result(&list_json(&all), |_| list_text(&all))
        }
        LiveCommand::Show { plugin } => show(client, plugin, output).await,
        LiveCommand::Logs { plugin } => logs::logs(client, plugin, output).await,
        LiveCommand::Alter(args) => alter(client, args, output).await,
        LiveCommand::Shadow(args) => shadow::shadow(client, args, output).await,
        LiveCommand::Remove { plugin, force } => {
            let removed = remove_plugin(client, plugin, *force).await?;
            let json = json!({ "plugin": removed.plugin, "epoch": removed.epoch });
            output.result(&json, |_| format!("{} is removed (epoch {})", removed.plugin, removed.epoch))
        }
    }
}

async fn install(client: &Client, args: &InstallArgs, output: &Output) -> Result<(), Failure> {
    let begin = Instant::now();
    let plugin = match &args.file {
        Some(file) => install_file(client, file, args, output).await?,
        None => {
            bind(client, args.base.as_deref().unwrap_or_default(), args.parameters.read()?, args.wait).await?.plugin
        }
    };
    show_remarks(&plugin);
    let took_ms = u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX);
    let mut result = plugin_json(&plugin);
    result["ms"] = json!(took_ms);
    output.result(&result, |_| installed_text(&plugin, took_ms))?;
    check_usable(&plugin)
}

async fn install_file(client: &Client, file: &Path, args: &InstallArgs, output: &Output) -> Result<Plugin, Failure> {
    let bytes = file::read(file)?;
    if let Some(expected) = args.blake3 {
        file::check_hash(file, &bytes, expected)?;
    }
    let bytes = args.parameters.bind(bytes)?;
    let is_allowed = bytes.len() <= SandboxOptions::default().component_bytes_max;
    if is_allowed && bytes.len() > SMALL_COMPONENT_BYTES_MAX && !output.is_json() {
        let size = units::bytes(bytes.len() as u64);
        output.remark(&format!("each node has to compile {size}, which can take minutes"));
    }
    if let Err(error) = make::check_exact_numbers(&bytes) {
        output.remark(&error.to_string());
    }
    if args.accepted_earlier {
        upload(client, &bytes, Rigor::Basic, args.wait).await
    } else {
        upload(client, &bytes, Rigor::Full, args.wait).await.map_err(with_law_remedy)
    }
}

/// Installs the plugin `base` with parameters, and waits until keyspaces may use it.
pub(crate) async fn install_with_parameters(
    client: &Client,
    base: &str,
    parameters: Parameters,
    output: &Output,
) -> Result<Installation, Failure> {
    let Installation { plugin, is_added } = bind(client, base, parameters, ARMING_WAIT).await?;
    // `Unfinished` would say that the cluster completes the change of the keyspace.
    check_usable(&plugin).map_err(|failure| match failure {
        Failure::Unfinished(state) => {
            Failure::Local(anyhow!("{state}. The keyspace was not changed; repeat the command"))
        }
        failure => failure,
    })?;
    remark_on_laws(&plugin);
    show_remarks(&plugin);
    if !output.is_json() {
        output.remark(&format!("{}: {}", full_name(&plugin), state_text(&plugin)));
    }
    Ok(Installation { plugin, is_added })
}

async fn bind(client: &Client, base: &str, parameters: Parameters, wait: Duration) -> Result<Installation, Failure> {
    let parameters = parameters.into_iter().collect();
    send(client, &[InstallPluginRequest { base: base.to_owned(), parameters, ..Default::default() }], wait).await
}

/// Adds what to do next to the refusal of a plugin that breaks a law.
fn with_law_remedy(failure: Failure) -> Failure {
    if !matches!(&failure, Failure::Request(error) if error.reason() == "LAWLESS") {
        return failure;
    }
    let remedy = "Nothing was installed.\nCorrect what `mks plugin check` finds. If an earlier release has accepted this \
                  plugin, and you need it as it is, add --accepted-earlier";
    Failure::Interrupted(Box::new(failure), remedy.to_owned())
}

/// Installs a component of a backup, and waits until keyspaces may use it. It was in use, so a newer check only warns.
pub(crate) async fn install_from_backup(client: &Client, bytes: &[u8], wait: Duration) -> Result<(), Failure> {
    let plugin = upload(client, bytes, Rigor::Basic, wait).await?;
    remark_on_laws(&plugin);
    check_usable(&plugin)
}

fn show_remarks(plugin: &Plugin) {
    let remarks = plugin.here.iter().flat_map(|here| &here.remarks);
    remarks.for_each(|line| remark(&format!("warning: {}: {line}", plugin.name)));
}

fn remark_on_laws(plugin: &Plugin) {
    let laws = plugin.here.as_ref().and_then(|here| here.laws.as_ref());
    if let Some(laws) = laws.filter(|laws| !laws.warning.is_empty()) {
        remark(&format!("{}: {}", full_name(plugin), laws.warning));
    }
}

/// Installs a component if it passes the `required` check, and waits until it is armed. Returns the plugin's last
/// reported state.
async fn upload(client: &Client, bytes: &[u8], required: Rigor, wait: Duration) -> Result<Plugin, Failure> {
    let request = |piece| InstallPluginRequest {
        total_bytes: bytes.len() as u64,
        piece: Bytes::copy_from_slice(piece),
        restored: required == Rigor::Basic,
        ..InstallPluginRequest::default()
    };
    Ok(send(client, &Vec::from_iter(bytes.chunks(PIECE_BYTES).map(request)), wait).await?.plugin)
}

async fn send(client: &Client, requests: &[InstallPluginRequest], wait: Duration) -> Result<Installation, Failure> {
    let begin = Instant::now();
    let bar = spinner("the first node compiles and checks it");
    let ask = |mut admin: Admin| {
        let request = with_author(stream::iter(requests.to_vec()));
        async move { admin.install_plugin(request).await }
    };
    // Installing the same component again has no effect, so the call may be retried on another node.
    let asked = client.admin_within(Retry::Read, Some(wait.max(INSTALL_TIMEOUT)), ask).await;
    bar.finish_and_clear();
    // The other nodes begin only now with the same work, and may be slower.
    let deadline = Instant::now() + 2 * begin.elapsed() + wait;
    let Some(installation) = wait_until_armed(asked?, deadline).await? else {
        return Err(Failure::Local(anyhow!(
            "the node stopped reporting progress. The installation may continue; check it with `mks plugin list`"
        )));
    };
    Ok(installation)
}

/// Fails unless keyspaces can use the plugin.
fn check_usable(plugin: &Plugin) -> Result<(), Failure> {
    if let Some(PluginQuarantine { node, reason, .. }) = &plugin.quarantine {
        return Err(Failure::Local(anyhow!("{} is in quarantine; node {node} reported: {reason}", full_name(plugin))));
    }
    if plugin.armed.is_none() {
        return Err(Failure::Unfinished(format!(
            "{0} is installed, and no keyspace can use it yet: node {1} does not have it. Each node fetches it by itself as \
             soon as it can; see `mks plugin show {0}`",
            full_name(plugin),
            node_list(&plugin.waits),
        )));
    }
    Ok(())
}

/// Follows an installation until the plugin is armed or in quarantine, or the deadline passes. Returns the last
/// reported state.
async fn wait_until_armed(
    mut steps: Streaming<InstallPluginProgress>,
    deadline: Instant,
) -> Result<Option<Installation>, Failure> {
    let bar = spinner("waiting for the other nodes");
    let mut last = None;
    while let Ok(step) = tokio::time::timeout_at(deadline, steps.message()).await {
        match step {
            Ok(Some(InstallPluginProgress { plugin: Some(plugin), added })) => {
                bar.set_message(format!("waiting for node {} to fetch and compile it", node_list(&plugin.waits)));
                last = Some(Installation { plugin, is_added: added });
            }
            Ok(Some(_)) => {}
            Ok(None) => break,
            Err(status) if mks_proto::detail_of(&status).is_some() => {
                return Err(Failure::Local(anyhow!("{}", status.message())));
            }
            // The node may be restarting. The last reported state is still valid.
            Err(_) => break,
        }
    }
    bar.finish_and_clear();
    Ok(last)
}

pub(crate) async fn list_plugins(client: &Client) -> Result<ListPluginsResponse, Failure> {
    let ask = |mut admin: Admin| async move { admin.list_plugins(ListPluginsRequest {}).await };
    Ok(client.admin(Retry::Read, ask).await?)
}

pub(crate) async fn remove_plugin(client: &Client, plugin: &str, force: bool) -> Result<RemovePluginResponse, Failure> {
    let ask = |mut admin: Admin| {
        let request = with_author(RemovePluginRequest { plugin: plugin.to_owned(), force });
        async move { admin.remove_plugin(request).await }
    };
    Ok(client.admin(Retry::Write, ask).await?)
}

async fn show(client: &Client, wanted: &str, output: &Output) -> Result<(), Failure> {
    let all = list_plugins(client).await?;
    let fits = |plugin: &&Plugin| {
        plugin.name == wanted
            || full_name(plugin) == wanted
            || (wanted.len() >= DIGITS_MIN && plugin.hash.starts_with(wanted))
    };
    let shown: Vec<&Plugin> = all.plugins.iter().filter(fits).collect();
    if shown.is_empty() {
        let known: Vec<String> = all.plugins.iter().map(full_name).collect();
        let known = if known.is_empty() { "no plugins".to_owned() } else { known.join(", ") };
        return Err(Failure::Local(anyhow!("there is no plugin {wanted:?}; the cluster has {known}")));
    }
    let json: Vec<Value> = shown.iter().map(|plugin| plugin_json(plugin)).collect();
    output.result(&json, |_| {
        let texts: Vec<String> = shown.iter().map(|plugin| show_text(plugin, all.node)).collect();
        texts.join("\n")
    })
}

async fn alter(client: &Client, args: &AlterArgs, output: &Output) -> Result<(), Failure> {
    let change = match &args.quarantine {
        Some(reason) => Change::Quarantine(reason.clone()),
        None => Change::Release(args.release),
    };
    let ask = |mut admin: Admin| {
        let request = with_author(AlterPluginRequest { plugin: args.plugin.clone(), change: Some(change.clone()) });
        async move { admin.alter_plugin(request).await }
    };
    let altered = client.admin(Retry::Write, ask).await?;
    let plugin = altered.plugin.unwrap_or_default();
    output.result(&plugin_json(&plugin), |_| {
        format!("{}: {} (epoch {})", full_name(&plugin), state_text(&plugin), altered.epoch)
    })
}
