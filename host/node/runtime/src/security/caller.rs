//! The client of one call: its connection, its method and its credential.

use super::Security;
use super::audit::{AuditedCall, Event, Line};
use super::bearer::Proof;
use super::connection::Connection;
use super::denial::Denial;
use super::methods::Method;
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::State;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The identity of the client that made a call. It is kept until the call and its response stream have ended.
#[derive(Debug)]
pub struct Caller {
    pub(super) connection: Arc<Connection>,
    pub(super) method: &'static Method,
    pub(super) proof: Result<Proof, Denial>,
    /// The user name sent with a password, if that user exists. The audit log records this name even if the password
    /// was wrong.
    pub(super) claimed: Option<String>,
    /// Whether the user is subject to rate limits. The flag is updated each time a request is checked.
    pub(super) is_limited: AtomicBool,
    /// Descriptions of the cluster changes that the caller has proposed, for the audit log.
    pub(super) proposed: Mutex<Vec<String>>,
}

impl Caller {
    pub(super) fn anonymous(connection: &Arc<Connection>, method: &'static Method) -> Self {
        Self {
            connection: Arc::clone(connection),
            method,
            proof: Err(Denial::Missing),
            claimed: None,
            is_limited: AtomicBool::new(false),
            proposed: Mutex::default(),
        }
    }

    /// The caller of a gRPC request.
    pub fn of<T>(request: &tonic::Request<T>) -> Result<Arc<Self>, Fault> {
        request.extensions().get().cloned().ok_or_else(|| Denial::Missing.into())
    }

    pub(crate) const fn method_path(&self) -> &'static str {
        self.method.path
    }

    /// The latest cluster state, which holds the users and their rights.
    pub fn state(&self) -> Arc<State> {
        self.security().state()
    }

    pub(super) fn security(&self) -> &Security {
        &self.connection.security
    }

    pub(super) fn source(&self) -> AuditedCall {
        let proof = self.proof.as_ref().ok();
        AuditedCall {
            user: proof.map(|proof| &proof.user).or(self.claimed.as_ref()).cloned(),
            credential: proof.map(Proof::kind),
            address: self.connection.address,
            method: self.method.path,
            operation: None,
            keyspace: None,
        }
    }

    /// Counts a refused request in the metrics, and records the refusal in the audit log.
    pub(super) fn refuse(&self, source: AuditedCall, fault: Fault) -> Fault {
        let counters = &self.security().counters;
        let counter = if fault.reason == Reason::RateLimited { &counters.rate_limited } else { &counters.refused };
        counter.fetch_add(1, Ordering::Relaxed);
        self.security().record(Line::new(Event::Refused, source, fault.reason.word()));
        fault
    }
}
