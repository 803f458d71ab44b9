//! Authentication: verifies the certificate, token or password of a call.

use super::audit::{Event, Line};
use super::bearer::{Authorization, Proof};
use super::caller::Caller;
use super::connection::Connection;
use super::denial::Denial;
use super::methods::{Method, Rule};
use super::passwords::LoginAttempt;
use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use mks_format::fault::Fault;
use mks_logic::cluster::State;
use mks_logic::cluster::access::{Credential, LOGIN_MS};
use mks_os::clock::wall_ms;
use mks_proto::v1::LoginResponse;
use mks_tls::{Certificate, Name};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Caller {
    /// Authenticates a call, and checks the right that its method needs. An `Authorization` header takes precedence
    /// over a certificate.
    pub async fn admit(connection: &Arc<Connection>, path: &str, headers: &HeaderMap) -> Result<Arc<Self>, Fault> {
        let state = connection.security.state();
        let mut caller = Self::anonymous(connection, Method::of(path));
        let rule = caller.method.rule;
        if rule != Rule::Public {
            connection.check_transport().map_err(|fault| caller.refuse(caller.source(), fault))?;
        }
        caller.proof = match headers.get(AUTHORIZATION).map(|header| Authorization::parse(header.as_bytes())) {
            _ if rule == Rule::Login => Err(Denial::Missing),
            // A request for a credential would make a browser prompt for the password, and send it in plain text.
            None if !connection.may_ask_for_secrets() => Err(Denial::NeedsTls),
            None => caller.by_certificate(),
            Some(None) => Err(Denial::Malformed),
            Some(_) if !connection.may_carry_secrets() => Err(Denial::PlainText),
            Some(Some(Authorization::Bearer(token))) => {
                connection.security.signer.verify(&state, token).ok_or(Denial::Token)
            }
            // Ignore passwords on public routes. These routes accept every request, so an attacker could guess
            // passwords there without being audited.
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

    fn by_certificate(&self) -> Result<Proof, Denial> {
        let Some(Certificate { name: Some(Name::User(user)), key, .. }) = &self.connection.certificate else {
            return Err(Denial::Missing);
        };
        let credential = Credential::Certificate { user: user.clone(), key: key.0 };
        Ok(Proof { user: user.clone(), credential, expires_ms: None })
    }

    async fn by_password(&mut self, state: &State, user: String, password: &str) -> Result<Proof, Denial> {
        // If the cluster has no users, reject the password without the cost of hashing. The `Authorization` header may
        // just come from a proxy.
        if state.access.users.is_empty() {
            return Err(Denial::Password);
        }
        let known = state.access.users.get(&user);
        // An unknown user name is not audited, because it may be a password typed into the wrong field.
        self.claimed = known.map(|_| user.clone());
        let attempt = LoginAttempt { user: &user, password, from: self.connection.address, now_ms: wall_ms() };
        self.security().passwords.verify(attempt, known.and_then(|known| known.password.as_deref())).await?;
        let credential = Credential::Login { user: user.clone(), version: known.ok_or(Denial::Password)?.version };
        Ok(Proof { user, credential, expires_ms: None })
    }

    /// Verifies a password from the body of a request. Returns the caller that the password authenticates.
    pub async fn with_password(&self, user: String, password: &str) -> Self {
        let mut caller = Self::anonymous(&self.connection, self.method);
        caller.proof = if self.connection.may_carry_secrets() {
            caller.by_password(&self.state(), user, password).await
        } else {
            Err(Denial::PlainText)
        };
        caller
    }

    /// Exchanges a password for a login token.
    pub async fn log_in(&self, user: String, password: &str) -> Result<LoginResponse, Fault> {
        let caller = self.with_password(user, password).await;
        let state = self.state();
        let (proof, _) = caller.permit(&state).authenticated()?;
        let Credential::Login { user, version } = &proof.credential else { return Err(Fault::wrong_answer()) };
        self.security().record(Line::new(Event::Login, caller.source(), "OK"));
        let expires_ms = wall_ms() + LOGIN_MS;
        Ok(LoginResponse { token: self.security().signer.login(state.cluster, user, *version, expires_ms), expires_ms })
    }
}
