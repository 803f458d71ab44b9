//! The sections `[tls]`, `[security]` and `[audit]` of the configuration.

use mks_logic::model::id::NodeId;
use mks_tls::{Identity, NodeTls, Port};
use serde::Deserialize;
use std::path::PathBuf;

/// The settings of [`super::Security`].
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub tls: Tls,
    /// The section `[security]`.
    pub policy: Policy,
    pub audit: Audit,
    /// The directory of the audit log, unless `audit.to` is set.
    pub data_dir: PathBuf,
    /// This node's listening ports that are reachable from other machines.
    pub exposed: Vec<Port>,
}

/// The name of the setting that holds a port's address.
pub(crate) const fn setting_of(port: Port) -> &'static str {
    match port {
        Port::Client => "listen.client",
        Port::Http => "listen.http",
        Port::Peer => "listen.peer",
    }
}

impl Settings {
    /// Lists the ports that other machines can reach without TLS. The list is human-readable, and names the setting of
    /// each port.
    pub fn plain_ports(&self) -> Option<String> {
        let plain = self.exposed.iter().copied().filter(|port| !self.tls.is_required(*port));
        Some(plain.map(setting_of).collect::<Vec<_>>().join(", ")).filter(|list| !list.is_empty())
    }

    /// Whether clients on other machines can reach this node, and must have a credential.
    pub fn needs_access_control(&self) -> bool {
        !self.policy.insecure && self.exposed.iter().any(|port| *port != Port::Peer)
    }
}

/// The section `[tls]`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    /// The node's certificate, followed by those of intermediate CAs. If unset, the node has no TLS.
    pub cert: Option<PathBuf>,
    /// The private key of the node's certificate.
    pub key: Option<PathBuf>,
    /// The CAs that sign the certificates of nodes and users.
    pub ca: Option<PathBuf>,
    /// Whether the client port and the HTTP port require TLS.
    pub clients: Option<TlsMode>,
    /// Whether connections from and to other nodes require TLS.
    pub peers: Option<TlsMode>,
}

/// The value of `tls.clients` or `tls.peers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// Accept only TLS connections. This is the default.
    Require,
    /// Accept both TLS and plain text, for use while a cluster migrates to TLS.
    Accept,
}

impl Tls {
    pub(crate) fn is_required(&self, port: Port) -> bool {
        let mode = if port == Port::Peer { self.peers } else { self.clients };
        self.cert.is_some() && mode != Some(TlsMode::Accept)
    }

    /// Loads the TLS files. `None` if the node has no TLS.
    pub fn load(&self, node: NodeId) -> Result<Option<NodeTls>, mks_tls::Error> {
        let (Some(cert), Some(key), Some(ca)) = (self.cert.clone(), self.key.clone(), &self.ca) else {
            return Ok(None);
        };
        NodeTls::load(node.0, &Identity { cert, key }, ca).map(Some)
    }
}

/// The section `[security]`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// Whether other machines may connect without TLS or without a credential.
    pub insecure: bool,
    /// Whether a new cluster enforces access control from the start. If true, a node serves only `root` until it has
    /// received the list of users.
    pub users: bool,
    /// A file that lists blocked user names, access token ids, and ids of certificate public keys. This node rejects
    /// them even if the cluster still accepts them.
    pub blocked_file: Option<PathBuf>,
}

/// The section `[audit]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Audit {
    /// Where the audit log is written: a file path, `stdout` or `off`. By default, it goes to `audit.jsonl` in the data
    /// directory once the cluster has users.
    pub to: Option<String>,
    /// Keyspaces whose reads and writes are logged: names, or prefixes followed by `*`.
    pub data: Vec<String>,
    /// The audit log file is rotated at this size.
    #[serde(deserialize_with = "mks_format::size::setting")]
    pub file_bytes_max: u64,
    /// The number of audit log files that rotation keeps, including the current file.
    pub files_max: u32,
}

impl Default for Audit {
    fn default() -> Self {
        Self { to: None, data: Vec::new(), file_bytes_max: 16 << 20, files_max: 8 }
    }
}
