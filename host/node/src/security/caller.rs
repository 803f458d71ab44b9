//! Authentication: who makes a call.

use super::audit::{Event, Line, Source};
use super::bearer::{Authorization, LOGIN_MS, Proof};
use super::connection::Connection;
use super::denial::Denial;
use super::methods::{Method, Rule};
use super::passwords::Attempt;
use super::{Security, lock};
use crate::clock::wall_ms;
use crate::fault::{Fault, Reason};
use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use mks_logic::cluster::access::Credential;
use mks_logic::cluster::{Entry, State};
use mks_proto::v1::LoginResponse;
use mks_tls::{Certificate, Name};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// Of one entry in a line of the audit log. A refused entry may have names of any length.
const DESCRIPTION_CHARACTERS_MAX: usize = 1_024;

/// The client of one call, for as long as the call or its stream lasts.
#[derive(Debug)]
pub struct Caller {
    pub(super) connection: Arc<Connection>,
    pub(super) method: &'static Method,
    pub(super) proof: Result<Proof, Denial>,
    /// The existing user whose password it did not know.
    claimed: Option<String>,
    /// Its user had a rate limit at its last request.
    pub(super) is_limited: AtomicBool,
    /// What it has proposed, for the audit log.
    proposed: Mutex<Vec<String>>,
}

impl Caller {
    /// Authenticates a call, and checks what its method needs. A header `Authorization` wins over a certificate.
    pub(crate) async fn admit(
        connection: &Arc<Connection>,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<Arc<Self>, Fault> {
        let (state, mut caller) = (connection.security.state(), Self::anonymous(connection, Method::of(path)));
        let rule = caller.method.rule;
        if rule != Rule::Public {
            connection.check_transport().map_err(|fault| caller.refuse(caller.source(), fault))?;
        }
        caller.proof = match headers.get(AUTHORIZATION).map(|header| Authorization::parse(header.as_bytes())) {
            _ if rule == Rule::Login => Err(Denial::Missing),
            None => caller.by_certificate(),
            Some(None) => Err(Denial::Malformed),
            Some(_) if !connection.may_carry_secrets() => Err(Denial::PlainText),
            Some(Some(Authorization::Bearer(token))) => {
                connection.security.signer.verify(&state, token).ok_or(Denial::Token)
            }
            // A public route refuses nothing, so guesses there would be missing from the audit log.
            Some(Some(Authorization::Basic { .. })) if rule == Rule::Public => Err(Denial::Missing),
            Some(Some(Authorization::Basic { user, password })) => {
                Box::pin(caller.by_password(&state, user, &password)).await
            }
        };
        let permit = caller.permit(&state);
        permit.enter()?;
        if permit.rights.is_ok() && rule != Rule::Public && !connection.has_logged_in.swap(true, Ordering::Relaxed) {
            connection.security.record(Line::new(Event::Login, caller.source(), "OK"));
        }
        Ok(Arc::new(caller))
    }

    fn anonymous(connection: &Arc<Connection>, method: &'static Method) -> Self {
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
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Result<Arc<Self>, Fault> {
        request.extensions().get().cloned().ok_or_else(|| Denial::Missing.into())
    }

    fn by_certificate(&self) -> Result<Proof, Denial> {
        let Some(Certificate { name: Some(Name::User(user)), key, .. }) = &self.connection.certificate else {
            return Err(Denial::Missing);
        };
        let credential = Credential::Certificate { user: user.clone(), key: key.0 };
        Ok(Proof { user: user.clone(), credential, expires_ms: None })
    }

    async fn by_password(&mut self, state: &State, user: String, password: &str) -> Result<Proof, Denial> {
        // A proxy in front of a cluster without users may pass on its own header.
        if state.access.users.is_empty() {
            return Err(Denial::Password);
        }
        let known = state.access.users.get(&user);
        // An unknown name may be a password in the wrong field, so the audit log does not get it.
        self.claimed = known.map(|_| user.clone());
        let attempt = Attempt { user: &user, password, from: self.connection.address, now_ms: wall_ms() };
        self.security().passwords.verify(attempt, known.and_then(|known| known.password.as_deref())).await?;
        let credential = Credential::Login { user: user.clone(), version: known.ok_or(Denial::Password)?.version };
        Ok(Proof { user, credential, expires_ms: None })
    }

    /// Exchanges a password for a login token.
    pub(crate) async fn log_in(&self, user: String, password: &str) -> Result<LoginResponse, Fault> {
        let (state, mut caller) = (self.state(), Self::anonymous(&self.connection, self.method));
        caller.proof = if self.connection.may_carry_secrets() {
            caller.by_password(&state, user, password).await
        } else {
            Err(Denial::PlainText)
        };
        let (proof, _) = caller.permit(&state).authenticated()?;
        let Credential::Login { user, version } = &proof.credential else { return Err(Fault::wrong_answer()) };
        self.security().record(Line::new(Event::Login, caller.source(), "OK"));
        let expires_ms = wall_ms() + LOGIN_MS;
        Ok(LoginResponse { token: self.security().signer.login(state.cluster, user, *version, expires_ms), expires_ms })
    }

    /// Checks the method's right again, and signs an entry with the user's name. `unproven` is what the client says.
    pub(crate) fn sign(&self, entry: Entry, unproven: &str) -> Result<Entry, Fault> {
        let state = self.state();
        let author = self.permit(&state).author(unproven)?;
        let mut proposed = lock(&self.proposed);
        proposed.extend(state.describe(&entry).map(|text| text.chars().take(DESCRIPTION_CHARACTERS_MAX).collect()));
        proposed.dedup();
        Ok(entry.signed(author, wall_ms()))
    }

    /// The line of the audit log for a call that changes the cluster.
    pub(crate) fn change_record(self: &Arc<Self>) -> Option<ChangeRecord> {
        let unconfirmed = || ChangeRecord { caller: Arc::clone(self), outcome: Reason::Unconfirmed.word().to_owned() };
        self.method.changes.then(unconfirmed)
    }

    pub(crate) const fn method_path(&self) -> &'static str {
        self.method.path
    }

    /// The latest state, for [`Self::permit`].
    pub(crate) fn state(&self) -> Arc<State> {
        self.security().state()
    }

    pub(super) fn security(&self) -> &Security {
        &self.connection.security
    }

    pub(super) fn source(&self) -> Source {
        let proof = self.proof.as_ref().ok();
        Source {
            user: proof.map(|proof| &proof.user).or(self.claimed.as_ref()).cloned(),
            credential: proof.map(Proof::kind),
            address: self.connection.address,
            method: self.method.path,
            operation: None,
            keyspace: None,
        }
    }

    /// Counts a refusal, and adds it to the audit log.
    pub(super) fn refuse(&self, source: Source, fault: Fault) -> Fault {
        let counters = &self.security().counters;
        let counter = if fault.reason == Reason::RateLimited { &counters.rate_limited } else { &counters.refused };
        counter.fetch_add(1, Ordering::Relaxed);
        self.security().record(Line::new(Event::Refused, source, fault.reason.word()));
        fault
    }
}

/// Writes its line when it is dropped, so a client can't avoid the audit log by cancelling its call.
#[derive(Debug)]
pub(crate) struct ChangeRecord {
    caller: Arc<Caller>,
    /// `OK`, or the reason of the error.
    pub(crate) outcome: String,
}

impl Drop for ChangeRecord {
    fn drop(&mut self) {
        let detail = Some(lock(&self.caller.proposed).join("; ")).filter(|text| !text.is_empty());
        self.caller.security().record(Line { detail, ..Line::new(Event::Change, self.caller.source(), &self.outcome) });
    }
}
