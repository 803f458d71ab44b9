//! Authorization: what a caller may do now.

mod data;

use super::audit::{AuditedCall, Event, Line};
use super::bearer::Proof;
use super::caller::Caller;
use super::denial::Denial;
use super::methods::Rule;
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::access::{Credential, Mode, Right, Rights};
use mks_logic::cluster::{NAME_BYTES_MAX, State};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::OperationKind;
use mks_os::clock::wall_ms;
use mks_proto::v1::ErrorCause;
use std::sync::atomic::Ordering;

/// An operation on a keyspace: its name in the audit log, and the right that it needs.
#[derive(Clone, Copy, Debug)]
pub struct Action(&'static str, Right);

impl Action {
    pub const LOCATE: Self = Self("locate", Right::Read);
    pub const READ_LOGS: Self = Self("logs", Right::Read);
    pub const CONFIGURE: Self = Self("configure", Right::Admin);
}

impl From<OperationKind> for Action {
    fn from(kind: OperationKind) -> Self {
        Self(kind.name(), kind.right())
    }
}

/// A snapshot of a caller's access rights. Do not hold a `Permit` across an `await`, because the rights may change.
#[derive(Debug)]
pub struct Permit<'a> {
    caller: &'a Caller,
    state: &'a State,
    /// The access control mode for this call, normally that of the cluster. Forced to `On` if this node's settings
    /// require it or the RPC manages users.
    mode: Mode,
    /// Whether this node knows enough to look up the caller's rights. A joining node may not know the users until it
    /// has replayed the epoch log up to its own join.
    knows_rights: bool,
    pub(super) rights: Result<Rights<'a>, Denial>,
}

impl Caller {
    /// Looks up the caller's rights in the given cluster state.
    pub fn permit<'a>(&'a self, state: &'a State) -> Permit<'a> {
        let node = self.security().node;
        let policy = &self.security().settings.policy;
        let has_joined = state.members.contains_key(&node) || state.removed.contains_key(&node);
        let awaits_users = policy.users && (!has_joined || state.ring.is_none() && state.access.revision == 0);
        let is_strict = !policy.insecure && !self.connection.address.is_loopback();
        let rights = self.rights(state);
        let is_root = rights.is_ok() && matches!(self.proof, Ok(Proof { credential: Credential::Root, .. }));
        // Managing users always needs a credential. Otherwise any client could create a user for itself before rights
        // are enforced.
        let manages_users = self.method.rule == Rule::Cluster(Right::Users);
        Permit {
            caller: self,
            state,
            mode: if awaits_users || is_strict || manages_users { Mode::On } else { state.access.mode },
            knows_rights: is_root || has_joined && !awaits_users,
            rights,
        }
    }

    fn rights<'a>(&self, state: &'a State) -> Result<Rights<'a>, Denial> {
        let proof = self.proof.as_ref().map_err(|denial| *denial)?;
        if let Some(expires_ms) = proof.expires_ms.filter(|expires_ms| *expires_ms <= wall_ms()) {
            return Err(Denial::Expired(expires_ms));
        }
        if self.security().blocked.load().lists(proof, &state.access_history) {
            return Err(Denial::Blocked);
        }
        if proof.login_expires_ms().is_some_and(|expires_ms| state.ended_logins.include(&proof.user, expires_ms)) {
            return Err(Denial::Revoked);
        }
        state.access.rights(&proof.credential).ok_or(Denial::Revoked)
    }
}

impl<'a> Permit<'a> {
    /// Checks the method's access rule, before the request is read.
    pub(super) fn enter(&self) -> Result<(), Fault> {
        let source = || self.caller.source();
        match self.caller.method.rule {
            Rule::Public | Rule::Login => Ok(()),
            Rule::Keyspace | Rule::Unlisted if !self.enforces() => Ok(()),
            Rule::User | Rule::Keyspace => self.decide(None, "", source),
            Rule::Cluster(right) => self.decide(Some(right), "", source),
            Rule::Unlisted => {
                self.authenticated()?;
                let message = "permission denied: this node does not know the method or path. Check its spelling";
                let fault = Fault::new(Reason::Forbidden, message).with_cause(ErrorCause::UnknownCall);
                Err(self.caller.refuse(source(), fault))
            }
        }
    }

    /// Authorizes an operation on a keyspace. The result does not depend on whether the keyspace exists.
    pub fn require(&self, action: Action, keyspace: &str) -> Result<(), Fault> {
        self.decide(Some(action.1), keyspace, || self.source(action, keyspace))
    }

    /// Whether access control is enforced, so that a request is refused if the caller lacks the required right.
    pub fn enforces(&self) -> bool {
        self.mode == Mode::On
    }

    /// Whether the caller may see response data that requires `right` on `keyspace`. A negative answer does not appear
    /// in the metrics or the audit log.
    pub fn shows(&self, right: Right, keyspace: &str) -> bool {
        !self.enforces() || self.rights.is_ok_and(|rights| rights.allows(right, keyspace))
    }

    /// Whether the caller may know that a keyspace exists.
    pub fn shows_keyspace(&self, name: &str) -> bool {
        [Right::Observe, Right::Read, Right::Write, Right::Admin].into_iter().any(|right| self.shows(right, name))
    }

    /// Requires a valid credential, in every access mode.
    pub fn authenticated(&self) -> Result<(&'a Proof, Rights<'a>), Fault> {
        self.check_known()?;
        match (&self.caller.proof, self.rights) {
            (Ok(proof), Ok(rights)) => Ok((proof, rights)),
            (&Err(denial), _) | (_, Err(denial)) => Err(self.caller.refuse(self.caller.source(), denial.into())),
        }
    }

    /// Returns the user name to record as the author of a cluster change. With access control off, an anonymous caller
    /// is recorded as `unproven`, the name that the client claims.
    pub(super) fn author(&self, unproven: &str) -> Result<String, Fault> {
        if self.enforces() {
            self.enter()?;
        }
        let anonymous = if self.mode == Mode::Off { unproven } else { "(anonymous)" };
        Ok(self.user().unwrap_or(anonymous).to_owned())
    }

    /// The caller's user, if its credential is valid.
    pub fn user(&self) -> Option<&'a str> {
        self.rights.ok().and(self.caller.proof.as_ref().ok()).map(|proof| proof.user.as_str())
    }

    fn check_known(&self) -> Result<(), Fault> {
        if self.knows_rights {
            return Ok(());
        }
        let forming = self.state.forming().map(|(joined, expected)| OpError::Forming { joined, expected });
        Err(forming.unwrap_or(OpError::NotAdmitted).into())
    }

    /// Checks that the caller has `right`. The access control mode decides whether a missing right fails the request.
    /// If `right` is `None`, a valid credential is enough.
    fn decide(&self, right: Option<Right>, keyspace: &str, source: impl Fn() -> AuditedCall) -> Result<(), Fault> {
        // Allow status requests before the node has joined the cluster, so that an operator can see why joining fails.
        if self.enforces() || !matches!(right, None | Some(Right::Observe)) {
            self.check_known()?;
        }
        let fault = match (self.rights, right) {
            _ if self.mode == Mode::Off => return Ok(()),
            (Err(Denial::Missing), Some(Right::Users)) => Fault::new(
                Reason::Unauthenticated,
                "authentication required: use an administrator's credential, or the cluster key (mks --cluster-key FILE)",
            ),
            (Err(denial), _) => denial.into(),
            (Ok(rights), Some(right)) if !rights.allows(right, keyspace) => self.forbidden(right, keyspace),
            (Ok(_), _) => return Ok(()),
        };
        if self.enforces() {
            return Err(self.caller.refuse(source(), fault));
        }
        let security = self.caller.security();
        security.counters.would_refuse.fetch_add(1, Ordering::Relaxed);
        *security.would_refuse.lock().touch(source(), wall_ms()) += 1;
        security.record(Line::new(Event::WouldRefuse, source(), fault.reason.word()));
        Ok(())
    }

    fn forbidden(&self, right: Right, keyspace: &str) -> Fault {
        let user = self.user().unwrap_or_default();
        let is_token = matches!(self.caller.proof, Ok(Proof { credential: Credential::Token(_), .. }));
        let holder = if is_token { "this token of " } else { "" };
        let place =
            if right.is_on_keyspaces() { format!(" on keyspace {:?}", truncate_name(keyspace)) } else { String::new() };
        let message = format!(
            "permission denied: {holder}{user} lacks the right `{}`{place}. This attempt changed nothing. Ask an \
             administrator for a role that grants it",
            right.word()
        );
        Fault::new(Reason::Forbidden, message)
    }

    fn source(&self, action: Action, keyspace: &str) -> AuditedCall {
        AuditedCall {
            operation: Some(action.0),
            keyspace: Some(truncate_name(keyspace).to_owned()),
            ..self.caller.source()
        }
    }
}

/// Truncates a keyspace name for messages and the audit log. A client can send a name of any length.
fn truncate_name(keyspace: &str) -> &str {
    &keyspace[..keyspace.floor_char_boundary(NAME_BYTES_MAX)]
}
