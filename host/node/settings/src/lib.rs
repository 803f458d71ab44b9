//! The node's configuration. It comes from a TOML file, environment variables and flags; each overrides those before
//! it.
//!
//! The node refuses to start if a setting is unknown, has the wrong type or conflicts with another. The error names the
//! file, line and reason, so a typo never silently selects a default. `docs/mks.example.toml` shows every setting, and
//! a test keeps it complete.

#![warn(clippy::disallowed_methods, clippy::print_stderr, clippy::print_stdout)]

mod complaint;
mod address;
mod adapter;
mod secret;
mod memory;
mod security;
mod paths;
mod ports;
mod files;
mod check;
mod source;
mod warnings;

pub use adapter::{Adapter, AdapterChain, Link};
pub use paths::resolve_target_paths;
pub use secret::{ClusterKey, KeyError, read_key};
pub use source::{ConfigError, Flag, Problem, Sources};

use mks_format::size;
use mks_logic::cluster::Addresses;
use mks_logic::cluster::gossip::GossipSettings;
use mks_logic::model::id::NodeId;
use mks_logic::model::limits::Limits;
use mks_os::threads::Threads;
use mks_proto::address::CLIENT_PORT;
use mks_runtime::security::settings::{Audit, Policy, Tls};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

/// The example file that documents every setting, as `mks config example` prints it.
pub const EXAMPLE: &str = include_str!("../../../../docs/mks.example.toml");

/// All settings of a node. [`Config::load`] returns a validated one.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The node's identity, data directory and resources.
    pub node: Node,
    /// The addresses that the node listens on and advertises.
    pub listen: Listen,
    /// How the node creates or joins a cluster.
    pub cluster: Cluster,
    /// TLS certificates.
    pub tls: Tls,
    /// Authentication and access control.
    pub security: Policy,
    /// The audit log.
    pub audit: Audit,
    /// The storage engine and its adapters.
    pub storage: Storage,
    /// Size limits, timeouts and rates.
    #[serde(with = "LimitFields")]
    pub limits: Limits,
    /// The timing of failure detection.
    pub gossip: GossipSettings,
    /// Log level and format.
    pub log: Log,
    /// The Prometheus endpoint.
    pub metrics: Metrics,
    /// Distributed tracing.
    pub traces: Traces,
    /// Where scheduled backups go.
    pub backup: Backup,
}

impl Config {
    /// Whether this node creates a cluster if its data directory is empty.
    #[must_use]
    pub fn bootstraps(&self) -> bool {
        self.cluster.bootstrap || self.cluster.bootstrap_node == self.node.id && self.node.id.0 != 0
    }
}

/// The settings of the section `[backup]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backup {
    /// How fast a scheduled backup reads records. Zero: no limit.
    #[serde(deserialize_with = "size::setting")]
    pub bytes_per_second: u64,
    /// The repositories that schedules can name.
    pub targets: BTreeMap<String, mks_backup::Target>,
}

impl Default for Backup {
    fn default() -> Self {
        Self { bytes_per_second: 32 << 20, targets: BTreeMap::new() }
    }
}

/// The settings of the section `[node]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Node {
    /// The node's id: 1 or higher, unique in the cluster, and permanently tied to the data directory. Zero means "not
    /// set".
    pub id: NodeId,
    /// The directory for everything that the node stores. Empty means "not set".
    pub data_dir: PathBuf,
    /// The failure domain. The owners of a partition are in different zones if possible. If empty, the node is its own
    /// zone.
    pub zone: String,
    /// The node's share of the data, relative to other nodes. The default is 100.
    pub weight: u32,
    /// The number of cores for which the node plans its threads. Zero: those that the process may use.
    pub cores: usize,
    /// The number of threads that serve requests. Zero derives it from `cores`.
    pub workers: usize,
    /// The limit of the process's resident memory. Zero derives it from the container's limit. See
    /// [`mks_os::memory`].
    #[serde(deserialize_with = "size::setting")]
    pub memory_bytes_max: u64,
    /// How long the node keeps serving after SIGTERM, while it reports that it is not ready.
    pub drain_ms: u64,
    /// Whether the node starts although a mark keeper has seen its data directory in a later state.
    pub accept_old_copy: bool,
    /// An offset that is added to the node's wall clock, to simulate clock skew in tests.
    pub test_clock_offset_ms: i64,
}

impl Node {
    /// The threads that these settings give on this machine.
    #[must_use]
    pub fn threads(&self) -> Threads {
        Threads::new(self.cores, self.workers)
    }
}

impl Default for Node {
    fn default() -> Self {
        Self {
            id: NodeId(0),
            data_dir: PathBuf::new(),
            zone: String::new(),
            weight: 100,
            cores: 0,
            workers: 0,
            memory_bytes_max: 0,
            drain_ms: 0,
            accept_old_copy: false,
            test_clock_offset_ms: 0,
        }
    }
}

/// The settings of the section `[listen]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Listen {
    /// The address on which the node serves gRPC to clients.
    #[serde(deserialize_with = "address::listen")]
    pub client: SocketAddr,
    /// The address for other nodes: gRPC on TCP, and gossip on UDP.
    #[serde(deserialize_with = "address::listen")]
    pub peer: SocketAddr,
    /// The address on which the node serves HTTP: `/get`, `/set`, `/v1`, `/ui`, `/health`, `/ready`, `/metrics`.
    #[serde(deserialize_with = "address::listen")]
    pub http: SocketAddr,
    /// The host name or IP address at which others reach the client, peer and HTTP ports.
    pub advertise: Option<String>,
    /// The `host:port` that this node advertises for its gRPC client port. Overrides the setting `advertise`.
    pub advertise_client: Option<String>,
    /// The `host:port` that this node advertises for its peer port. Overrides the setting `advertise`.
    pub advertise_peer: Option<String>,
    /// The `host:port` that this node advertises for its HTTP port. Overrides the setting `advertise`.
    pub advertise_http: Option<String>,
    /// Origins whose web pages may write through HTTP, in addition to this node's own origin.
    pub http_origins: Vec<String>,
}

impl Default for Listen {
    fn default() -> Self {
        let local = |port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port);
        Self {
            client: local(CLIENT_PORT),
            peer: local(CLIENT_PORT + 1),
            http: local(CLIENT_PORT + 2),
            advertise: None,
            advertise_client: None,
            advertise_peer: None,
            advertise_http: None,
            http_origins: Vec::new(),
        }
    }
}

impl Listen {
    /// Returns the addresses that this node advertises. The arguments are the addresses that the listeners actually
    /// bound, because a configured port of 0 lets the OS choose.
    #[must_use]
    pub fn advertised(&self, client: SocketAddr, peer: SocketAddr, http: SocketAddr) -> Addresses {
        let name = |special: &Option<String>, bound: SocketAddr| match (special, &self.advertise) {
            (Some(address), _) => address.clone(),
            // An IPv6 address needs brackets before a port.
            (None, Some(host)) if host.parse::<std::net::Ipv6Addr>().is_ok() => format!("[{host}]:{}", bound.port()),
            (None, Some(host)) => format!("{host}:{}", bound.port()),
            (None, None) => bound.to_string(),
        };
        Addresses {
            client: name(&self.advertise_client, client),
            peer: name(&self.advertise_peer, peer),
            http: name(&self.advertise_http, http),
        }
    }
}

/// The settings of the section `[cluster]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// The name under which this node's dashboard shows the cluster. It has no other effect.
    pub name: String,
    /// The file with the cluster key, which authenticates gossip and peer connections. See [`Config::cluster_key`].
    pub key_file: Option<PathBuf>,
    /// The cluster key itself: 32 bytes, as 64 hex digits or base64. Prefer `key_file`.
    pub key: Option<ClusterKey>,
    /// The file with a second cluster key, for key rotation. The node accepts this key, but never signs with it.
    pub second_key_file: Option<PathBuf>,
    /// Create a new cluster if the data directory is empty. Set this on exactly one node.
    pub bootstrap: bool,
    /// The node with this id acts as if `bootstrap` were set, so that all nodes can share one configuration file. Zero
    /// selects no node.
    pub bootstrap_node: NodeId,
    /// Peer addresses (`host:port`) of some members; one reachable member is enough. A node with `bootstrap` set
    /// creates a cluster only if none of these peers is already in one. This keeps a bootstrap node that lost its disk
    /// from creating a second cluster.
    pub join: Vec<String>,
    /// The number of nodes that must join before the ring is formed. Only the bootstrap node's value applies.
    #[serde(rename = "initial_nodes")]
    pub expect: u32,
    /// The cluster has 2^`partition_bits` partitions, which can't be changed later. Only the bootstrap node's value
    /// applies.
    pub partition_bits: u8,
    /// The cluster starts a new epoch after this many seconds, unless a configuration change starts one earlier.
    pub epoch_period_s: u64,
    /// Whether a node that joins an existing cluster gets partitions at once. Only the setting on the Raft leader
    /// applies.
    pub join_policy: JoinPolicy,
    /// The command to start a node that is down, as suggested in warnings. `{node}` stands for the node's id.
    pub start_command: String,
    /// A command that shows a node's state remotely, such as `kubectl describe pod`. Set it if operators can't log in
    /// to the nodes' machines. Warnings then suggest this command instead of commands that need a login.
    pub inspect_command: String,
}

/// The values of the setting `cluster.join_policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JoinPolicy {
    /// The node owns nothing until an operator accepts it (`mks node accept`) or replaces a dead node with it.
    #[default]
    Accept,
    /// The node gets its share of the partitions immediately.
    Auto,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            key_file: None,
            key: None,
            second_key_file: None,
            bootstrap: false,
            bootstrap_node: NodeId(0),
            join: Vec::new(),
            expect: 1,
            partition_bits: 8,
            epoch_period_s: 900,
            join_policy: JoinPolicy::Accept,
            start_command: "systemctl start mks".to_owned(),
            inspect_command: String::new(),
            name: String::new(),
        }
    }
}

/// The settings of the section `[storage]`. Durability is not among them: each keyspace sets its own.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Storage {
    /// The list of storage plugins (adapters), which choose the storage engine and may compress or encrypt values. If
    /// the engine or the encoding changes, the next start migrates the data by copying it into a new store.
    pub adapter: AdapterChain,
    /// Storage plugins, such as an encryption plugin, that wrote the existing data but are no longer used. The node
    /// needs them to migrate that data.
    #[serde(rename = "previous_adapters")]
    pub earlier: Vec<Link>,
    /// A second storage engine to test beside the real one. It gets the same writes and its contents are compared with
    /// the real engine's, but it serves no reads.
    pub shadow: Option<Link>,
    /// The total memory for the storage engine's block cache and write buffers. The engine's adapter divides the memory
    /// between the two.
    #[serde(deserialize_with = "size::setting")]
    pub memory_bytes: u64,
    /// The disk space that must stay free. Below it, writes are rejected and reads still work. fjall may reserve more.
    #[serde(deserialize_with = "size::setting")]
    pub reserve_bytes: u64,
    /// The rate limit of the compactions that free the space of deleted data. A full disk lifts the limit.
    #[serde(deserialize_with = "size::setting")]
    pub reclaim_bytes_per_second: u64,
    /// Options that are passed unchanged to the last plugin in the list `storage.adapter`. That plugin defines which
    /// options are valid.
    pub options: BTreeMap<String, String>,
}

impl Default for Storage {
    fn default() -> Self {
        Self {
            adapter: AdapterChain::default(),
            earlier: Vec::new(),
            shadow: None,
            memory_bytes: 256 << 20,
            reserve_bytes: 768 << 20,
            reclaim_bytes_per_second: 32 << 20,
            options: BTreeMap::new(),
        }
    }
}

/// The settings of the section `[log]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Log {
    pub format: LogFormat,
    /// `error`, `warn`, `info`, `debug`, `trace`, or directives such as `info,mks=debug`.
    pub level: String,
}

impl Default for Log {
    fn default() -> Self {
        Self { format: LogFormat::Text, level: "info".to_owned() }
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Log lines are written as human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The settings of the section `[metrics]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Metrics {
    /// Serve `/metrics` on the HTTP port.
    pub enabled: bool,
}

impl Default for Metrics {
    fn default() -> Self {
        Self { enabled: true }
    }
}

/// The settings of the section `[traces]`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Traces {
    /// The URL of an OpenTelemetry collector, for OTLP over gRPC. `None` turns tracing off.
    pub endpoint: Option<String>,
}

/// Tells serde how to read the section `[limits]` into [`Limits`], a type of another crate. The compiler checks that
/// this struct and [`Limits`] have the same fields.
#[derive(Deserialize)]
#[serde(remote = "Limits", default = "Limits::default", deny_unknown_fields)]
struct LimitFields {
    #[serde(deserialize_with = "size::setting")]
    key_bytes_max: usize,
    #[serde(deserialize_with = "size::setting")]
    value_bytes_max: usize,
    batch_items_max: usize,
    #[serde(deserialize_with = "size::setting")]
    batch_bytes_max: usize,
    operations_max: usize,
    #[serde(deserialize_with = "size::setting")]
    operations_bytes_max: usize,
    #[serde(skip)]
    window_min: u64,
    deadline_default_ms: u64,
    deadline_max_ms: u64,
    hedge_after_ms: u64,
    hedge_after_min_ms: u64,
    fallback_after_ms: u64,
    request_ids_max: usize,
    #[serde(skip)]
    trail_writes_max: usize,
    #[serde(skip)]
    promise_kept_ms: u64,
    clock_offset_max_ms: u64,
    disk_jobs_max: usize,
    #[serde(rename = "future_epoch_messages_max")]
    early_messages_max: usize,
    sync_period_ms: u64,
    sync_sessions_max: usize,
    sync_served_max: usize,
    background_percent_min: u8,
    #[serde(deserialize_with = "size::setting")]
    sync_bytes_per_second: u64,
    #[serde(deserialize_with = "size::setting")]
    sync_message_bytes_max: usize,
    sync_steps_max: u32,
    sync_answer_ms: u64,
    sync_quiet_ms: u64,
    scrub_period_ms: u64,
    #[serde(deserialize_with = "size::setting")]
    scrub_bytes_per_second: u64,
    #[serde(rename = "late_replies_max")]
    lingering_max: usize,
    #[serde(deserialize_with = "size::setting")]
    lingering_bytes_max: usize,
    repair_after_ms: u64,
    repairs_max: usize,
    #[serde(deserialize_with = "size::setting")]
    repairs_bytes_max: usize,
    hint_after_ms: u64,
    #[serde(deserialize_with = "size::setting")]
    hint_bytes_per_owner_max: u64,
    #[serde(deserialize_with = "size::setting")]
    hint_bytes_max: u64,
    hint_window_max: usize,
    #[serde(deserialize_with = "size::setting")]
    hint_window_bytes_max: usize,
    hint_retry_ms: u64,
    needs_sync_max: usize,
    move_retry_ms: u64,
    move_keep_ms: u64,
    plugin_pause_ms: u64,
    scans_max: usize,
    #[serde(deserialize_with = "size::setting")]
    scan_bytes_per_second: u64,
    watched_partitions_max: usize,
    #[serde(deserialize_with = "size::setting")]
    change_log_bytes_max: usize,
    #[serde(skip)]
    page_records_max: u32,
    #[serde(skip)]
    page_bytes_max: usize,
    tombstone_gc: bool,
}

#[cfg(test)]
mod tests;
