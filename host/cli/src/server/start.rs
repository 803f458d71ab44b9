//! `mks start` and `mks config`: load a node's configuration from flags, environment and file, and run or check it.

use crate::plugin;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use clap::{Args, Subcommand, ValueEnum};
use mks_builtin::BUILTINS;
use mks_server::{Insecure, Reload, Restart, adapters, log};
use mks_settings::{Config, EXAMPLE, Flag, Sources};
use serde_json::json;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::{env, io};

/// The values of `log.format`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum LogFormatArg {
    /// One line of text per event
    Text,
    /// One JSON object per event
    Json,
}

/// `mks start`. Every setting of the configuration file can also be a flag, and flags take precedence.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct StartArgs {
    /// Configuration file; `mks config example` prints one with every setting
    #[arg(long, env = "MKS_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Number of this node, 1 or higher, unique in the cluster
    #[arg(long, value_name = "NUMBER")]
    id: Option<String>,
    /// Data directory of this node
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Failure domain of this node, such as its rack
    #[arg(long)]
    zone: Option<String>,
    /// Share of the data relative to other nodes; 100 is usual
    #[arg(long, value_name = "NUMBER")]
    weight: Option<String>,
    /// Threads that serve requests; 0 follows the number of cores
    #[arg(long, value_name = "COUNT")]
    workers: Option<String>,
    /// Where to listen for clients (gRPC)
    #[arg(long, value_name = "IP:PORT")]
    listen_client: Option<String>,
    /// Where to listen for other nodes (gRPC, and gossip on UDP)
    #[arg(long, value_name = "IP:PORT")]
    listen_peer: Option<String>,
    /// Where to listen for HTTP
    #[arg(long, value_name = "IP:PORT")]
    listen_http: Option<String>,
    /// Host name or IP under which clients and other nodes reach this node
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// Create a new cluster, if the data directory is empty and no node of --join belongs to one
    #[arg(long)]
    bootstrap: bool,
    /// Peer addresses of some nodes of the cluster that this node joins
    #[arg(long, value_name = "HOST:PORT[,HOST:PORT]")]
    join: Vec<String>,
    /// Number of nodes that a new cluster waits for before it serves
    #[arg(long, value_name = "COUNT")]
    expect: Option<String>,
    /// File with the cluster key, from `mks keygen`
    #[arg(long, value_name = "FILE")]
    key_file: Option<String>,
    /// Let other machines use this node without TLS and without a credential
    #[arg(long)]
    insecure: bool,
    /// Storage engine: fjall, rocksdb, bitcask, memory or a component file. `compress,fjall` compresses values.
    /// `encrypt` needs a secret: write the list as TOML, as in the configuration file
    #[arg(long, value_name = "NAME|FILE")]
    adapter: Option<String>,
    /// Format of the log
    #[arg(long, value_enum)]
    log_format: Option<LogFormatArg>,
    /// Log level: error, warn, info, debug, trace, or directives such as info,mks=debug
    #[arg(long)]
    log_level: Option<String>,
    /// Added to the wall clock, for tests of skewed clocks
    #[arg(long, hide = true, allow_hyphen_values = true, value_name = "MILLISECONDS")]
    test_clock_offset_ms: Option<String>,
    /// Any setting, such as limits.value_bytes_max=1000000. It overrides the other flags
    #[arg(long, value_name = "SECTION.FIELD=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (field, value) = text.split_once('=').ok_or("use SECTION.FIELD=VALUE")?;
    Ok((field.trim().to_owned(), value.to_owned()))
}

/// `mks config`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print a configuration file with every setting, its default and its purpose
    Example,
    /// Check file, environment and flags like `mks start`, without starting a node
    Check(Box<StartArgs>),
}

impl StartArgs {
    fn sources(&self) -> Sources {
        // Skip variables that are not UTF-8, because all settings have text names and values.
        let environment = env::vars_os().filter_map(|(n, v)| Some((n.into_string().ok()?, v.into_string().ok()?)));
        Sources { file: self.config.clone(), environment: environment.collect(), flags: self.flags() }
    }

    fn flags(&self) -> Vec<Flag> {
        let flag = |name: &str, field: &str, value: String| Flag { name: name.into(), field: field.into(), value };
        let named = [
            ("--id", "node.id", &self.id),
            ("--data-dir", "node.data_dir", &self.data_dir),
            ("--zone", "node.zone", &self.zone),
            ("--weight", "node.weight", &self.weight),
            ("--workers", "node.workers", &self.workers),
            ("--listen-client", "listen.client", &self.listen_client),
            ("--listen-peer", "listen.peer", &self.listen_peer),
            ("--listen-http", "listen.http", &self.listen_http),
            ("--advertise", "listen.advertise", &self.advertise),
            ("--expect", "cluster.initial_nodes", &self.expect),
            ("--key-file", "cluster.key_file", &self.key_file),
            ("--adapter", "storage.adapter", &self.adapter),
            ("--log-level", "log.level", &self.log_level),
            ("--test-clock-offset-ms", "node.test_clock_offset_ms", &self.test_clock_offset_ms),
        ];
        let given = named.into_iter().filter_map(|(name, field, value)| Some((name, field, value.clone()?)));
        let mut flags: Vec<_> = given.map(|(name, field, value)| flag(name, field, value)).collect();
        if self.bootstrap {
            flags.push(flag("--bootstrap", "cluster.bootstrap", "true".to_owned()));
        }
        if self.insecure {
            flags.push(flag("--insecure", "security.insecure", "true".to_owned()));
        }
        if !self.join.is_empty() {
            flags.push(flag("--join", "cluster.join", self.join.join(",")));
        }
        if let Some(format) = self.log_format.and_then(|format| format.to_possible_value()) {
            flags.push(flag("--log-format", "log.format", format.get_name().to_owned()));
        }
        flags.extend(self.set.iter().map(|(field, value)| flag("--set", field, value.clone())));
        flags
    }
}

pub(crate) fn start(args: &StartArgs) -> Result<(), Failure> {
    let sources = args.sources();
    let config = Config::load_to_start(&sources).map_err(|error| Failure::Usage(error.to_string()))?;
    // Dropped last, because the drop flushes the remaining log lines.
    let log = log::start(&config.log)?;
    config.check_data_dir()?;
    config.warnings(&sources).iter().for_each(|warning| tracing::warn!("{warning}"));
    let reload = Reload { sources, set_level: log.set_level.clone() };
    let Err(error) = mks_server::run(config, BUILTINS, reload) else { return Ok(()) };
    if error.is::<Restart>() {
        drop(log);
        return Err(Failure::Local(anyhow::Error::new(restart()).context(format!("can't restart; {error}"))));
    }
    if error.is::<Insecure>() {
        return Err(Failure::Usage(error.to_string()));
    }
    Err(error.downcast().map_or_else(Failure::Local, Failure::Expelled))
}

/// Replaces this process by a new one with the same id and arguments, so that no supervisor is needed.
fn restart() -> io::Error {
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    // After an upgrade of the package, only the name leads to a binary.
    let binary = env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| name.clone().into());
    Command::new(binary).arg0(name).args(arguments).exec()
}

pub(crate) fn config(command: &ConfigCommand, output: &Output) -> Result<(), Failure> {
    match command {
        ConfigCommand::Example => output.raw(EXAMPLE.as_bytes()),
        ConfigCommand::Check(args) => {
            let sources = args.sources();
            let config = Config::check(&sources).map_err(|error| Failure::Usage(error.to_string()))?.fitted();
            // Load the adapters too, because `mks start` fails if one does not load.
            let (_home, sandbox) = plugin::sandbox()?;
            adapters::choose(&config, &sandbox).map_err(|error| Failure::Usage(format!("{error:#}")))?;
            let node = config.node.id.0;
            let mut warnings = [config.warnings(&sources), config.port_warnings()].concat();
            if config.node.data_dir.exists()
                && let Err(error) = mks_server::check_owner(&config.node.data_dir)
            {
                warnings.push(format!("this user can't start the node: {error:#}"));
            }
            if !output.is_json() {
                warnings.iter().for_each(|warning| output.remark(&format!("WARNING: {warning}")));
            }
            output.result(&json!({ "ok": true, "node": node, "warnings": warnings }), |_| {
                format!("the configuration of node {node} is valid")
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use mks_settings::LogFormat;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: StartArgs,
    }

    fn load(line: &str) -> Config {
        let args = Line::try_parse_from(line.split(' ')).unwrap().args;
        Config::load(&Sources { file: None, environment: Vec::new(), flags: args.flags() }).unwrap()
    }

    #[test]
    fn a_single_node_needs_three_flags() {
        let config = load("mks --id 1 --data-dir d --bootstrap");
        assert!(config.cluster.bootstrap);
        assert_eq!((config.node.id.0, config.cluster.expect), (1, 1));
        assert!(config.listen.client.ip().is_loopback());
    }

    #[test]
    fn every_flag_reaches_its_setting() {
        let config = load(
            "mks --id 2 --data-dir d --zone z --weight 50 --workers 2 --listen-client 127.0.0.1:1 --listen-peer \
             127.0.0.1:2 --listen-http 127.0.0.1:3 --advertise h --join a:1,b:2 --join c:3 --expect 3 --key-file k \
             --adapter memory --log-format json --log-level debug --set limits.disk_jobs_max=99 --set \
             storage.options.level=3",
        );
        assert_eq!((config.node.zone.as_str(), config.node.weight, config.node.workers), ("z", 50, 2));
        assert_eq!([config.listen.client, config.listen.peer, config.listen.http].map(|a| a.port()), [1, 2, 3]);
        assert_eq!(config.listen.advertise.as_deref(), Some("h"));
        assert_eq!(config.cluster.join, ["a:1", "b:2", "c:3"]);
        assert_eq!((config.cluster.expect, config.cluster.key_file), (3, Some("k".into())));
        assert_eq!(config.storage.adapter.to_string(), "memory");
        assert_eq!(config.storage.options["level"], "3");
        assert_eq!((config.log.format, config.log.level.as_str()), (LogFormat::Json, "debug"));
        assert_eq!(config.limits.disk_jobs_max, 99);
    }

    #[test]
    fn a_bootstrap_node_may_also_have_join_addresses() {
        let config = load("mks --id 1 --data-dir d --bootstrap --join a:1,b:2");
        assert!(config.cluster.bootstrap);
        assert_eq!(config.cluster.join, ["a:1", "b:2"]);
    }

    #[test]
    fn several_adapters_are_one_flag() {
        let config = load("mks --id 1 --data-dir d --bootstrap --adapter compress,fjall");
        assert_eq!(config.storage.adapter.to_string(), "compress, fjall");
    }
}
