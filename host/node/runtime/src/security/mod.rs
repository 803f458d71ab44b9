//! Authentication and authorization of clients and nodes. docs/design/security.md explains the design.
//!
//! A request is checked in three stages:
//! - The [`Connection`] records whether the client uses TLS and has a certificate.
//! - The [`Caller`] records the verified credential and the called [`Method`].
//! - The [`Permit`] holds the caller's current rights, for one operation.

mod methods;
pub mod settings;
mod recent;
mod denial;
pub mod bearer;
mod rates;
mod passwords;
mod audit;
mod files;
mod connection;
mod report;
mod caller;
mod permit;
mod authenticate;
mod changes;

pub use caller::Caller;
pub(crate) use changes::ChangeRecord;
pub use connection::Connection;
pub use methods::{METHODS, Method, NO_ROUTE, ROUTES};
pub use permit::{Action, Permit};

use arc_swap::{ArcSwap, ArcSwapOption};
use audit::{Audit, AuditedCall};
use bearer::Signer;
use connection::{PlainClients, UserCertificates};
use files::Blocklist;
use mks_format::keys::ClusterKeys;
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use mks_tls::{KeyId, NodeTls};
use parking_lot::Mutex;
use passwords::Passwords;
use rand::TryRng as _;
use rates::UserRateLimiter;
use recent::LruMap;
use report::Counters;
use settings::Settings;
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, watch};

/// The security state that all ports of a node share.
pub struct Security {
    node: NodeId,
    settings: Settings,
    signer: Signer,
    /// The latest cluster state. It comes directly from the epoch log, because the event loop's copy can lag behind.
    states: OnceLock<watch::Receiver<Arc<State>>>,
    tls: ArcSwapOption<NodeTls>,
    blocked: ArcSwap<Blocklist>,
    /// The errors from the latest reload of the certificates and of the file that lists blocked credentials.
    file_problems: Mutex<Vec<String>>,
    reload: Notify,
    passwords: Passwords,
    rates: UserRateLimiter,
    audit: Audit,
    would_refuse: Mutex<LruMap<AuditedCall, u64>>,
    plain: Mutex<PlainClients>,
    user_certificates: Mutex<UserCertificates>,
    counters: Counters,
}

impl std::fmt::Debug for Security {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Security").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Security {
    /// Loads the certificates and the file that lists blocked credentials.
    ///
    /// # Errors
    /// If one of these files can't be loaded.
    pub fn open(node: NodeId, settings: Settings, keys: &ClusterKeys) -> anyhow::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            node,
            signer: Signer::new(keys),
            states: OnceLock::new(),
            tls: ArcSwapOption::from_pointee(settings.tls.load(node)?),
            blocked: ArcSwap::from_pointee(Blocklist::read(settings.policy.blocked_file.as_deref())?),
            file_problems: Mutex::default(),
            reload: Notify::new(),
            passwords: Passwords::new(),
            rates: UserRateLimiter::default(),
            audit: Audit::new(node, &settings),
            would_refuse: Mutex::default(),
            plain: Mutex::default(),
            user_certificates: Mutex::default(),
            counters: Counters::default(),
            settings,
        }))
    }

    /// Creates the security state for a test, without TLS and without a connection to a cluster.
    #[cfg(test)]
    pub(crate) fn of_test(node: u64) -> Arc<Self> {
        Self::open(NodeId(node), Settings::default(), &[7; 32].into()).expect("it reads no file")
    }

    /// Subscribes to updates of the cluster state, which holds the users and their rights.
    pub fn follow(&self, states: watch::Receiver<Arc<State>>) {
        self.states.get_or_init(|| states);
    }

    /// Returns the latest cluster state that this node has applied from the epoch log.
    pub fn state(&self) -> Arc<State> {
        self.states.get().map_or_else(Arc::default, |states| Arc::clone(&states.borrow()))
    }

    /// Whether the certificates for a public key are revoked in the cluster, or blocked on this node.
    pub(crate) fn is_revoked(&self, key: KeyId) -> bool {
        self.state().access.revoked.contains(&key.0) || self.blocked.load().keys.contains(&key.0)
    }

    /// Flushes the audit log, with a short timeout.
    pub async fn close(&self) {
        self.audit.flush().await;
    }
}

/// Checks that [`Security::open`] could read the block file.
pub fn check_block_file(policy: &settings::Policy) -> anyhow::Result<()> {
    Blocklist::read(policy.blocked_file.as_deref()).map(drop)
}

/// Returns cryptographically secure random bytes from the OS.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    rand::rngs::SysRng.try_fill_bytes(&mut bytes).expect("getrandom(2) does not fail on a system that has booted");
    bytes
}
