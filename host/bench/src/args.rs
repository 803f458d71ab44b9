//! The command-line options of `mks bench`.

use crate::keys::{Groups, Layout, OwnKeys};
use anyhow::Context as _;
use clap::{ArgGroup, Args, ValueEnum};
use mks_client::{Durability, duration};
use mks_proto::v1::KeyspaceDefinition;
use serde::Serialize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const NOTES: &str = "\
A run deletes its keys at the end, also after Ctrl-C. But --fill, --conditional and --reads 0 load data for later \
runs: their keys stay, and later runs use them. --clean turns that off.

--workload loads --keys new records, runs a core workload of YCSB on them, and deletes them. A read that misses a \
record is an error. Without --workload, every operation is a put or get of one key.

With --rate, latency counts from the moment when an operation was due, not from when it was sent. So a stalled node \
shows in the latencies although the client waits for it.

--limits also measures the network alone (three processes of this binary that store nothing) and the raw storage \
engine. It compares the cluster with their sum: limit = network + 3 engine writes per put, + 2 engine reads per get.

--against starts three processes of each other store on this machine, sends them the same load, and removes them \
again. Redis gets pipelines as deep as the sessions, and etcd one call per operation. With --client unary, no store \
pipelines. With --windows, the stores take turns. After each window the run waits for the store's background work.

To measure linearizable reads, name a linearizable keyspace with --keyspace. There, --conditional measures \
compare-and-set; etcd then gets transactions. A put whose condition fails is a conflict, and not an operation.";

const NOT_WITH_WORKLOAD: [&str; 6] = ["reads", "distribution", "skew", "fill", "conditional", "limits"];

/// `mks bench`
#[derive(Clone, Debug, Args)]
#[command(after_help = NOTES, group(ArgGroup::new("writes_files").multiple(true)))]
pub struct BenchArgs {
    /// Operations in flight at the same time, over all nodes
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536), value_name = "COUNT")]
    pub(super) concurrency: u32,
    /// Size of each value: 100, 64KB
    #[arg(long, default_value_t = 1_024, value_name = "SIZE", value_parser = value_size)]
    pub(super) value_size: u32,
    /// Number of different keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..), value_name = "COUNT")]
    pub(super) keys: u64,
    /// Run a core workload of YCSB. It sets the operations and their distribution, and loads and deletes its own keys
    #[arg(long, value_enum, ignore_case = true, value_name = "LETTER", conflicts_with_all = NOT_WITH_WORKLOAD)]
    pub(super) workload: Option<CoreWorkload>,
    /// Share of reads, 0 to 1
    #[arg(long, default_value_t = 0.5, value_parser = share, value_name = "SHARE")]
    pub(super) reads: f64,
    /// Distribution of the keys that operations use
    #[arg(long, value_enum, default_value_t = Distribution::Uniform)]
    pub(super) distribution: Distribution,
    /// Skew of the zipfian distribution
    #[arg(long, default_value_t = 0.99, value_name = "EXPONENT")]
    pub(super) skew: f64,
    /// Time to warm up before the measurement
    #[arg(long, default_value = "2s", value_parser = duration, value_name = "TIME")]
    pub(super) warmup: Duration,
    /// Time to measure
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(super) duration: Duration,
    /// Repeat the warm-up and the measurement, and report each window, their mean and the best one
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000), value_name = "COUNT")]
    pub(super) windows: u32,
    /// What an acknowledged write survives [default: the keyspace's durability]
    #[arg(long, value_enum)]
    pub(super) durability: Option<Durability>,
    /// How the client sends operations to the nodes
    #[arg(long, value_enum, default_value_t = ClientKind::Session)]
    pub(super) client: ClientKind,
    /// Operations per second to send [default: as many as the nodes answer]
    #[arg(long, value_name = "OPS", value_parser = rate)]
    pub(super) rate: Option<f64>,
    /// Longest time that a node may take for one operation
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub(super) deadline: Option<Duration>,
    /// Put every key once before the warm-up. The keys stay for later runs, unless you add --clean
    #[arg(long)]
    pub(super) fill: bool,
    /// Use new keys and delete them at the end, even with --fill or --reads 0, or beside the keys of an earlier run
    #[arg(long)]
    pub(super) clean: bool,
    /// `None` if the run uses the shared keys.
    #[arg(skip)]
    pub(super) own_keys: Option<Arc<OwnKeys>>,
    /// Make each put conditional on the last revision that was seen of its key. Implies --fill, and needs a
    /// linearizable keyspace
    #[arg(long, conflicts_with = "limits")]
    pub(super) conditional: bool,
    /// Processes whose CPU time is measured: `auto` finds nodes on this machine by their ports; or `none`, or process
    /// ids separated by commas
    #[arg(long, default_value = "auto", value_parser = server_pids, value_name = "PIDS")]
    pub(super) pids: ServerPids,
    /// Also measure network and storage engine alone, and compare
    #[arg(long, group = "writes_files")]
    pub(super) limits: bool,
    /// Also measure other stores with the same load, and compare. Their servers must be installed
    #[arg(long, value_enum, value_delimiter = ',', value_name = "STORES", group = "writes_files")]
    pub(super) against: Vec<OtherStore>,
    /// Also measure fdatasync beside the load, to tell a slow disk from a slow node
    #[arg(long, group = "writes_files")]
    pub(super) probe: bool,
    /// Directory for the files of --limits, --against and --probe. Use the disk of the nodes [default: the directory
    /// for temporary files]
    #[arg(long, value_name = "DIR", visible_alias = "dir", requires = "writes_files")]
    pub(super) engine_dir: Option<PathBuf>,
    /// Keyspace
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub keyspace: String,
    /// Seed of the random keys: the same seed gives the same sequence of operations
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
}

impl BenchArgs {
    /// Whether the run begins with a put of every key.
    pub(super) const fn fills(&self) -> bool {
        self.fill || self.conditional || self.workload.is_some()
    }

    /// Whether the run puts any key.
    pub(super) const fn writes(&self) -> bool {
        self.fills() || self.reads < 1.0
    }

    /// Whether a signal has closed the run's own keys.
    pub(super) fn is_interrupted(&self) -> bool {
        self.own_keys.as_deref().is_some_and(OwnKeys::is_closed)
    }

    /// How the run names its own keys.
    pub(super) fn layout(&self) -> Layout {
        match self.workload {
            None => Layout::Numbered,
            Some(CoreWorkload::E) => Layout::Grouped(Groups::of(self.keys)),
            Some(_) => Layout::Hashed,
        }
    }

    /// Rejects invalid values and combinations that clap can't detect.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.duration < Duration::from_millis(100) {
            return Err("--duration is less than 100ms, too short for a measurement".to_owned());
        }
        if self.limits && self.client == ClientKind::Ring {
            return Err("--limits measures servers without a ring; use --client session or unary".to_owned());
        }
        if self.distribution == Distribution::Zipfian && !(self.skew > 0.0 && self.skew <= 10.0) {
            return Err(format!("--skew is {}, but must be above 0 and at most 10", self.skew));
        }
        if self.conditional && self.against.contains(&OtherStore::Redis) {
            return Err("--conditional can't be compared with Redis; use --against etcd".to_owned());
        }
        Ok(())
    }

    /// Rejects options that the keyspace does not support. `definition` is `None` if it is unknown.
    pub(super) fn check_keyspace(&self, definition: Option<&KeyspaceDefinition>) -> Result<(), String> {
        let name = &self.keyspace;
        if self.workload.is_some() && definition.is_some_and(|found| found.causal() && found.data_type().is_empty()) {
            return Err(format!(
                "--workload replaces values without a context, but keyspace {name:?} is causal. Nothing was measured; \
                 name a plain or linearizable keyspace with -k"
            ));
        }
        match definition.map(KeyspaceDefinition::linearizable) {
            Some(false) if self.conditional => Err(format!(
                "--conditional needs a linearizable keyspace, and {name:?} is not one. Create one with `mks keyspace \
                 create NAME --linearizable`, and add --keyspace NAME"
            )),
            Some(true) if self.durability == Some(Durability::Os) => {
                Err(format!("keyspace {name:?} is linearizable, so each put waits for an fsync; omit --durability"))
            }
            _ => Ok(()),
        }
    }

    /// A new directory that is removed when it is dropped.
    pub(super) fn scratch(&self) -> anyhow::Result<TempDir> {
        let parent = self.engine_dir.clone().unwrap_or_else(std::env::temp_dir);
        let scratch = tempfile::Builder::new().prefix("mks-bench-").tempdir_in(&parent);
        scratch.with_context(|| format!("can't create a directory in {}; name another with --dir", parent.display()))
    }
}

fn value_size(text: &str) -> Result<u32, &'static str> {
    let size = mks_guest_sdk::size::parse(text).filter(|size| *size <= 64 << 20);
    size.map(|size| size as u32).ok_or("use a size of at most 64MB, such as 100 or 1KB")
}

fn share(text: &str) -> Result<f64, String> {
    let share: f64 = text.parse().map_err(|_| format!("{text:?} is not a number"))?;
    if (0.0..=1.0).contains(&share) { Ok(share) } else { Err("must be from 0 to 1".to_owned()) }
}

fn rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.parse().map_err(|_| format!("{text:?} is not a number"))?;
    if (0.1..=1e8).contains(&rate) { Ok(rate) } else { Err("must be from 0.1 to 100,000,000".to_owned()) }
}

fn server_pids(text: &str) -> Result<ServerPids, String> {
    match text {
        "auto" => Ok(ServerPids::Auto),
        "none" => Ok(ServerPids::None),
        ids => {
            let ids: Result<_, _> = ids.split(',').map(|id| id.trim().parse::<u32>()).collect();
            ids.map(ServerPids::These)
                .map_err(|_| format!("{text:?} is not auto, none or process ids separated by commas"))
        }
    }
}

/// Processes whose CPU time is measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ServerPids {
    /// Processes of this machine that listen on the addresses.
    Auto,
    /// No process.
    None,
    /// Processes with these ids.
    These(Vec<u32>),
}

/// How the load generator sends operations to the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ClientKind {
    /// One stream per node, pipelined
    Session,
    /// One gRPC call per operation
    Unary,
    /// The Rust client library: pipelined, and each operation goes to an owner of its key
    Ring,
}

/// A core workload of the Yahoo! Cloud Serving Benchmark (YCSB).
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum CoreWorkload {
    /// 50 % reads, 50 % updates
    A,
    /// 95 % reads, 5 % updates
    B,
    /// Only reads
    C,
    /// 95 % reads that prefer the latest records, 5 % inserts
    D,
    /// 95 % scans of 1 to 100 records, 5 % inserts
    E,
    /// 50 % reads, 50 % read-modify-writes
    F,
}

/// A store to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum OtherStore {
    /// Three members
    Etcd,
    /// A primary and two replicas; each put or pipeline of puts is followed by WAIT 1
    Redis,
}

/// The distribution from which keys are drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Distribution {
    /// All keys equally often
    Uniform,
    /// A few keys very often, as in most applications
    Zipfian,
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use clap::Parser;
    use clap::error::ErrorKind;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: BenchArgs,
    }

    pub(crate) fn args(line: &str) -> BenchArgs {
        Line::try_parse_from(line.split(' ')).unwrap().args
    }

    #[test]
    fn a_workload_refuses_flags_and_keyspaces_that_contradict_it() {
        for flag in ["--reads=0.5", "--distribution=uniform", "--skew=2", "--fill", "--conditional", "--limits"] {
            let error = Line::try_parse_from(["bench", "--workload=a", flag]).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ArgumentConflict, "{flag}");
        }
        let causal = KeyspaceDefinition { causal: Some(true), ..KeyspaceDefinition::default() };
        assert!(args("bench --workload A --clean").check_keyspace(Some(&causal)).unwrap_err().contains("is causal"));
        assert_eq!(args("bench").check_keyspace(Some(&causal)), Ok(()));
    }
}
