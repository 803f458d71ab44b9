//! The `mks` command line. `mks start` runs a node, and most other commands call a node over gRPC.
//!
//! The modules are listed in dependency order: each imports only modules above it, and a test checks that.

mod ui;
mod os;
mod rpc;
mod format;
mod flags;

mod access;
mod cert;
mod plugin;
mod data;
mod backup;
mod export;
mod import;
mod cluster;
mod bench;
mod server;

pub use ui::failure::Failure;

use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use cluster::{
    compact, doctor, epoch, keygen, keyspace, moves, node, recover, region, repair, ring, scrub, status, storage,
};
use data::{batch, delete, list, lock, put_get, touch, txn, typed, watch};
use flags::Invocation;
use mks_client::Client;
use mks_proto::NEW_SESSION;
use mks_proto::address::CLIENT_PORT;
use os::{process_group, signals, state_file};
use rpc::credentials;
use server::{demo, start};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use ui::manuals;
use ui::output::Output;

/// How long a finished command waits for its threads.
const EXIT_WAIT: Duration = Duration::from_secs(1);

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  the node refused the request, something failed on this machine, or a backup is damaged
  2  the command line or the configuration is wrong
  3  the key was not found
  4  too few owners, voters or members answered in time: a write may be stored on some owners,
     and a repair may have left differences
  5  each node was unreachable, not ready or busy; or the connection broke before the answer, and
     a write may have happened
  6  the condition of a write does not hold, or another client holds the lock
  7  `mks start`: the cluster no longer accepts this data directory, so a restart can't help
  8  `mks doctor`: there are warnings
  9  `mks doctor`: there are critical problems
 10  `mks lock`: the lock was lost before its release
 11  a backup or a restore has done what it could, and lists what it lacks

Environment: MKS_TOKEN has an API token or a login token.
MKS_CONFIG and MKS_SECTION__FIELD configure `mks start`.";

/// A leaderless, replicated key-value store. Conflict resolvers and storage adapters are WebAssembly plugins
#[derive(Debug, Parser)]
#[command(name = "mks", version, about, after_help = EXIT_CODES, arg_required_else_help = true)]
struct Cli {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

/// Options that may stand before or after the command. The module `flags` knows which commands read them.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Common options")]
struct Common {
    /// Client addresses of nodes, HOST:PORT; if one does not answer, the next one is tried
    #[arg(long, env = "MKS_ADDR", value_delimiter = ',', default_values_t = [default_address()], global = true)]
    #[arg(action = clap::ArgAction::Append, num_args = 1, value_name = "ADDR[,ADDR]")]
    addr: Vec<String>,
    /// Print JSON for scripts instead of text
    #[arg(long, global = true)]
    json: bool,
    /// Keep a session token in this file: reads then see what earlier commands with it wrote or read
    #[arg(long, global = true, value_name = "FILE")]
    session: Option<PathBuf>,
    #[command(flatten)]
    credentials: credentials::CredentialArgs,
}

impl Common {
    /// Resets the options that the command does not read, so that a wrong value can't fail it.
    fn without_unread(mut self, invocation: &Invocation<'_>) -> Self {
        if !invocation.reads("addr") {
            self.addr = vec![default_address()];
            self.credentials = credentials::CredentialArgs::default();
        }
        if self.session.is_some() && !invocation.reads("session") {
            self.session = None;
        }
        self
    }
}

fn default_address() -> String {
    format!("127.0.0.1:{CLIENT_PORT}")
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a temporary cluster of three nodes with sample data, until Ctrl-C
    Demo(demo::DemoArgs),
    /// Run a node until SIGTERM or SIGINT
    Start(Box<start::StartArgs>),
    /// Store a value
    Put(put_get::PutArgs),
    /// Read a value; its bytes go to a pipe or a file unchanged
    Get(put_get::GetArgs),
    /// Delete a key, or many sort keys of a partition key; an absent key is no error
    Del(delete::DeleteArgs),
    /// Change the TTL of a value
    Touch(touch::TouchArgs),
    /// Run a command while holding a lock
    Lock(lock::LockArgs),
    /// Show the sort keys under a partition key, with their values
    Range(list::RangeArgs),
    /// Show the keys of a keyspace, with their sizes and ages
    List(list::ListArgs),
    /// Print the changes of a key or of a keyspace as they happen
    Watch(watch::WatchArgs),
    /// Write the data of a keyspace to a file, from the cluster or from a backup
    Export(Box<export::ExportArgs>),
    /// Import keys from a file: JSON, CSV, or the output of `mks export`
    Import(import::ImportArgs),
    /// Create, check, delete and schedule backups, in a folder or in S3
    #[command(subcommand)]
    Backup(Box<backup::BackupCommand>),
    /// Restore keyspaces from a backup, into this or another cluster
    Restore(Box<backup::RestoreArgs>),
    /// Put and delete many keys, from JSON lines
    Batch(batch::BatchArgs),
    /// Change or read several keys at one instant, from JSON lines
    Txn(txn::TxnArgs),
    /// Change a value with an operation of the keyspace's data type
    Apply(typed::ApplyArgs),
    /// Query a value through the keyspace's data type
    View(typed::ViewArgs),
    /// Read and change counters, in a keyspace with the data type pn-counter or g-counter
    #[command(subcommand)]
    Counter(typed::CounterCommand),
    /// Read and change sets, in a keyspace with the data type or-set
    #[command(subcommand)]
    Set(typed::SetCommand),
    /// Show whether the cluster is healthy, with warnings and the state of one node
    Status,
    /// Check all nodes, and show each problem with a command that helps. The exit code is 0 if there are none
    Doctor,
    /// Show which nodes own which partitions
    Ring(ring::RingArgs),
    /// Show the members; add, remove and replace nodes, and change their share of the data
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Show the regions; add and remove them, and give nodes their region
    #[command(subcommand)]
    Region(region::RegionCommand),
    /// Make the surviving nodes a cluster again after most are lost for good, or give a copy its own identity
    Recover(recover::RecoverArgs),
    /// Show which partitions move between nodes, how fast, and what they wait for
    Moves(moves::MovesArgs),
    /// Show recent configuration changes: what, when, and by whom
    Epoch,
    /// Compare a node's data with the other owners now, and repair differences
    Repair(repair::RepairArgs),
    /// Check all records on a node's disk now, and repair damaged ones
    Scrub(scrub::ScrubArgs),
    /// Create, list, show, alter and drop keyspaces
    #[command(subcommand)]
    Keyspace(keyspace::KeyspaceCommand),
    #[command(flatten)]
    Access(access::AccessCommand),
    /// Create, renew, show and revoke TLS certificates
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Measure a cluster: throughput, latency, CPU per operation
    Bench(Box<mks_bench::BenchArgs>),
    /// Create, build and check plugins on this machine, and install them on a cluster
    #[command(subcommand)]
    Plugin(plugin::PluginCommand),
    /// Compact the store of a running node; migrate or compare the engines of a stopped node
    #[command(subcommand)]
    Storage(storage::StorageCommand),
    /// Create a key file for a new cluster
    Keygen(keygen::KeygenArgs),
    /// Print an example configuration file, or check yours
    #[command(subcommand)]
    Config(start::ConfigCommand),
    /// Print a script for tab completion
    Completions {
        /// The shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    Man {
        /// Directory for the pages; it is created if it is missing
        directory: PathBuf,
    },
}

/// The commands that `mks` runs as its own child processes. Outside [`Command`], no tip or completion offers them.
#[derive(Debug, Parser)]
#[command(name = "mks")]
enum Helper {
    /// Run a node of `mks demo`
    DemoNode(Box<start::StartArgs>),
    /// Run a baseline server that exchanges quorum messages but stores nothing (used by `bench --limits`)
    BenchFloorNode(mks_bench::BaselineArgs),
    /// End the command of `mks lock` if that process dies or hangs
    #[command(name = process_group::GUARD_COMMAND)]
    LockGuard,
}

/// The tree of all commands with their arguments.
#[must_use]
pub fn command_tree() -> clap::Command {
    flags::for_parsing(Cli::command())
}

/// Parses the command line, runs the command, and returns the exit code.
pub fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|word| word.to_str().is_some_and(Helper::has_subcommand)) {
        return report(run_helper(Helper::parse()), &Output::new(false));
    }
    let (tree, matches) = flags::parse(command_tree);
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let output = Output::new(cli.common.json);
    report(check_and_run(cli, &Invocation::new(&tree, &matches), &output), &output)
}

fn run_helper(helper: Helper) -> Result<(), Failure> {
    match helper {
        Helper::DemoNode(args) => demo::node(&args),
        Helper::BenchFloorNode(args) => Ok(mks_bench::baseline_node(&args)?),
        Helper::LockGuard => Ok(process_group::guard()?),
    }
}

/// Prints the error of a command, and returns its exit code.
fn report(result: Result<(), Failure>, output: &Output) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        // The reader of the output has closed it, as in `mks status | head -1`.
        Err(Failure::Local(error)) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        // `mks doctor` has already printed the problems, and the command of `mks lock` its errors.
        Err(failure @ (Failure::Unhealthy(_) | Failure::Exited(_))) => ExitCode::from(failure.exit_code()),
        Err(Failure::Signalled(signal)) => signals::exit_by(signal),
        Err(failure) => {
            output.failure(&failure);
            ExitCode::from(failure.exit_code())
        }
    }
}

fn check_and_run(mut cli: Cli, invocation: &Invocation<'_>, output: &Output) -> Result<(), Failure> {
    if let Command::Export(args) = &mut cli.command {
        args.has_keyspace = invocation.has("keyspace");
    }
    let mut remark = invocation.check()?;
    // With --json the remark waits for success, as programs parse the stderr of a failed command.
    if !output.is_json()
        && let Some(remark) = remark.take()
    {
        output.remark(&remark);
    }
    run(&cli.common.without_unread(invocation), cli.command, output)?;
    if let Some(remark) = remark {
        output.remark(&remark);
    }
    Ok(())
}

fn run(common: &Common, command: Command, output: &Output) -> Result<(), Failure> {
    match &command {
        // These commands have their own handlers.
        Command::Demo(_) | Command::Start(_) | Command::Lock(_) | Command::Bench(_) => {}
        _ => signals::allow_stop_as_first_process().map_err(anyhow::Error::from)?,
    }
    match command {
        Command::Demo(args) => return demo::demo(args, output),
        Command::Start(args) => return start::start(&args),
        Command::Config(command) => return start::config(&command, output),
        Command::Keygen(args) => return keygen::keygen(&args, output),
        Command::Storage(storage::StorageCommand::Offline(command)) => return storage::run_offline(&command, output),
        Command::Plugin(plugin::PluginCommand::Local(command)) => return plugin::run_local(&command, output),
        Command::Cert(cert::CertCommand::Local(command)) => return cert::run_local(&command, output),
        Command::Completions { shell } => {
            return manuals::completions(flags::for_completion(Cli::command()), shell, output);
        }
        Command::Man { directory } => return manuals::man_pages(command_tree(), &directory),
        _ => {}
    }
    let client = common.credentials.client(&common.addr)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(anyhow::Error::from)?;
    let done = runtime.block_on(async {
        let Some(path) = &common.session else { return run_remote(&client, command, output).await };
        let token = state_file::read_token(path)?.unwrap_or(NEW_SESSION.into());
        // Write the file first, so that an unwritable file fails the command before any key changes.
        state_file::write_token(path, &token)?;
        let client = client.session(Some(token));
        let done = run_remote(&client, command, output).await;
        state_file::write_token(path, &client.session_token().await.unwrap_or_default())?;
        done
    });
    // A DNS lookup may still hang in a thread of the runtime, and it can't be cancelled.
    runtime.shutdown_timeout(EXIT_WAIT);
    done
}

/// Runs a command that talks to nodes.
async fn run_remote(client: &Client, command: Command, output: &Output) -> Result<(), Failure> {
    match command {
        Command::Put(args) => put_get::put(client, &args, output).await,
        Command::Get(args) => put_get::get(client, &args, output).await,
        Command::Del(args) => delete::delete(client, &args, output).await,
        Command::Touch(args) => touch::touch(client, &args, output).await,
        Command::Lock(args) => lock::lock(client, &args, output).await,
        Command::Range(args) => list::range(client, &args, output).await,
        Command::List(args) => list::list(client, &args, output).await,
        Command::Watch(args) => watch::watch(client, &args, output).await,
        Command::Export(args) => export::export(client, &args, output).await,
        Command::Import(args) => import::import(client, &args, output).await,
        Command::Backup(command) => backup::backup(client, &command, output).await,
        Command::Restore(args) => backup::restore(client, &args, output).await,
        Command::Txn(args) => txn::txn(client, &args, output).await,
        Command::Batch(args) => batch::batch(client, &args, output).await,
        Command::Apply(args) => typed::apply(client, &args, output).await,
        Command::View(args) => typed::view(client, &args, output).await,
        Command::Counter(command) => typed::counter(client, &command, output).await,
        Command::Set(command) => typed::set(client, &command, output).await,
        Command::Status => status::status(client, output).await,
        Command::Doctor => doctor::doctor(client, output).await,
        Command::Ring(args) => ring::run(client, &args, output).await,
        Command::Node(command) => node::node(client, &command, output).await,
        Command::Region(command) => region::region(client, command, output).await,
        Command::Recover(args) => recover::recover(client, &args, output).await,
        Command::Moves(args) => moves::moves(client, &args, output).await,
        Command::Epoch => epoch::epoch(client, output).await,
        Command::Repair(args) => repair::repair(client, &args, output).await,
        Command::Scrub(args) => scrub::scrub(client, &args, output).await,
        Command::Storage(storage::StorageCommand::Compact) => compact::compact(client, output).await,
        Command::Keyspace(command) => keyspace::keyspace(client, &command, output).await,
        Command::Bench(args) => bench::bench(client, &args, output).await,
        Command::Plugin(plugin::PluginCommand::Live(command)) => plugin::run_live(client, &command, output).await,
        Command::Access(command) => access::run(client, command, output).await,
        Command::Cert(cert::CertCommand::Revoke(args)) => cert::revoke(client, &args, output).await,
        Command::Demo(_)
        | Command::Start(_)
        | Command::Cert(_)
        | Command::Config(_)
        | Command::Keygen(_)
        | Command::Storage(_)
        | Command::Plugin(_)
        | Command::Completions { .. }
        | Command::Man { .. } => Ok(()),
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_definition_is_valid() {
        command_tree().debug_assert();
        flags::for_completion(Cli::command()).debug_assert();
    }

    #[test]
    fn several_addresses_come_with_commas_or_repeated() {
        for line in ["mks --addr a:1,b:2 status", "mks status --addr a:1 --addr b:2"] {
            let cli = Cli::try_parse_from(line.split(' ')).unwrap();
            assert_eq!(cli.common.addr, ["a:1", "b:2"]);
        }
    }

    #[test]
    fn invalid_or_conflicting_arguments_are_usage_errors() {
        for line in [
            "mks put k v --file f",
            "mks put",
            "mks bench --reads 2",
            "mks put k v --deadline 5",
            "mks put k v --w 0",
            "mks put k v --request-id 12",
            "mks node accept",
            "mks node leave 3 --plan --wait",
            "mks node leave 3 --plan --planned-in 7",
            "mks node replace 3",
            "mks node weight 3 0",
            "mks recover --plan --yes",
            "mks restore latest --from d --only-region eu",
            "mks plugin install",
            "mks apply k",
            "mks del k --prefix=",
            "mks del k --all --prefix a",
            "mks del k --all --sort a",
            "mks del k --end b --request-id 5f0c1a52d3b84e6f9a7b1c2d3e4f5061",
            "mks put k v --if-absent --if-revision 7",
            "mks put k v --if-revision 0",
            "mks put k v --if-revision 1.17e17",
            "mks del k --all --if-present",
            "mks lock k",
            "mks lock k --ttl 1s -- true",
            "mks lock k --wait 1s --no-wait -- true",
            "mks set add k",
            "mks counter add k many",
            "mks keyspace create k --datatype or-set --resolver lww",
            "mks backup list",
            "mks backup create --to d --plain --key-file k",
            "mks backup create --to d --plain --rate 0",
            "mks backup schedule far",
            "mks backup schedule --every 1d",
            "mks backup schedule far --every 1d --off",
            "mks backup schedule far --off --keep 3",
            "mks backup schedule far --every 1d --keep 0",
            "mks restore latest",
            "mks restore --from d",
            "mks restore latest --from d --over --missing",
            "mks restore latest --from d --as Orders",
            "mks restore latest --from d --abort",
            "mks restore --abort --plan",
            "mks restore --status --abort",
            "mks export --backup monday",
            "mks export --key-file k",
            "mks export --key k",
            "mks export f --from d --resume",
            "mks plugin alter biggest",
            "mks plugin alter biggest --release --quarantine because",
        ] {
            let error = Cli::try_parse_from(line.split(' ')).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{line}");
        }
    }
}
