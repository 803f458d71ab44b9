//! The gRPC service `mks.v1.Access`: logins, and changes of users, roles and tokens.

use crate::format::fault::{Fault, Reason};
use crate::os::clock::wall_ms;
use crate::security::Caller;
use crate::security::bearer::{NewToken, token_id};
use crate::service::handle::Handle;
use mks_logic::cluster::access::{self, AccessChange, ApiToken, Credential, Grant, Mode, User, UserChange};
use mks_logic::cluster::{ACCESS_LEVEL, Entry, State};
use mks_logic::protocol::error::OpError;
use mks_proto::v1::access_server::Access;
use mks_proto::v1::change_access_request::Change;
use mks_proto::v1::{
    AccessMode, ChangeAccessRequest, ChangeAccessResponse, ListAccessRequest, ListAccessResponse, LoginRequest,
    LoginResponse, RoleGrants, TokenInfo, TokenSettings, UserInfo, UserSettings, WhoamiRequest, WhoamiResponse,
};
use mks_tls::KeyId;
use std::collections::BTreeSet;
use tonic::{Request, Response, Status};

const TOKEN_LIFETIME_MAX_MS: u64 = 3_653 * 86_400_000;

#[derive(Debug)]
pub(super) struct AccessService {
    handle: Handle,
}

impl AccessService {
    pub(super) const fn new(handle: Handle) -> Self {
        Self { handle }
    }

    /// Rejects changes to users, roles and tokens until all members support access control. A member on an older
    /// release could not decode the Raft log entry of such a change.
    fn check_level(&self, state: &State) -> Result<(), Fault> {
        if let Some((joined, expected)) = state.forming() {
            return Err(OpError::Forming { joined, expected }.into());
        }
        if state.level >= ACCESS_LEVEL {
            return Ok(());
        }
        let view = self.handle.view.load();
        let behind = view.peers.iter().filter(|peer| !peer.linked || peer.level < Some(ACCESS_LEVEL));
        let behind: Vec<_> =
            behind.filter(|peer| state.has_living(peer.node)).map(|peer| peer.node.to_string()).collect();
        let remedy = if behind.is_empty() {
            "The cluster has not confirmed that yet; try again in some seconds".to_owned()
        } else {
            format!("Upgrade or reconnect {}, then try again", behind.join(", "))
        };
        let message = format!("nothing was changed, because all members must run a release with users. {remedy}");
        Err(Fault::new(Reason::NotUpgraded, message))
    }

    /// Converts a requested access control change into the form that the Raft log stores. If the change creates an API
    /// token, also returns the token's text.
    async fn prepare(&self, change: Change) -> Result<(AccessChange, Option<String>), Fault> {
        let key = |text: String| text.trim().parse().map(|KeyId(key)| key).map_err(Fault::invalid);
        let change = match change {
            Change::CreateToken(settings) => return new_token(settings).map(|(change, text)| (change, Some(text))),
            Change::Mode(mode) => AccessChange::Mode(mode_from_wire(mode)?),
            Change::AddUser(settings) => AccessChange::AddUser(self.user_change(settings).await?),
            Change::AlterUser(settings) => AccessChange::AlterUser(self.user_change(settings).await?),
            Change::RemoveUser(name) => AccessChange::RemoveUser(name),
            Change::Grant(RoleGrants { role, grants }) => AccessChange::Grant(role, parse_grants(&grants)?),
            Change::Revoke(RoleGrants { role, grants }) => AccessChange::Revoke(role, parse_grants(&grants)?),
            Change::RemoveRole(role) => AccessChange::RemoveRole(role),
            Change::RevokeToken(id) => AccessChange::RemoveToken(
                token_id(id.trim())
                    .ok_or_else(|| Fault::invalid("a token id has 16 hex digits; see `mks token list`"))?,
            ),
            Change::RevokeKey(id) => AccessChange::RevokeKey(key(id)?),
            Change::RestoreKey(id) => AccessChange::RestoreKey(key(id)?),
        };
        Ok((change, None))
    }

    async fn user_change(&self, settings: UserSettings) -> Result<UserChange, Fault> {
        let password = match settings.password {
            Some(password) if password.is_empty() => Some(None),
            Some(password) => Some(Some(self.handle.security.hash_password(password).await?)),
            None => None,
        };
        Ok(UserChange {
            name: settings.name,
            password,
            add_roles: settings.add_roles.into_iter().collect(),
            remove_roles: settings.remove_roles.into_iter().collect(),
            disabled: settings.disabled,
            operations_per_second: settings.operations_per_second,
            bytes_per_second: settings.bytes_per_second,
        })
    }
}

#[tonic::async_trait]
impl Access for AccessService {
    async fn login(&self, request: Request<LoginRequest>) -> Result<Response<LoginResponse>, Status> {
        let (caller, LoginRequest { user, password }) = (Caller::of(&request)?, request.into_inner());
        Ok(Response::new(caller.log_in(user, &password).await?))
    }

    async fn whoami(&self, request: Request<WhoamiRequest>) -> Result<Response<WhoamiResponse>, Status> {
        let caller = Caller::of(&request)?;
        let state = caller.state();
        let (proof, rights) = caller.permit(&state).authenticated()?;
        Ok(Response::new(WhoamiResponse {
            user: proof.user.clone(),
            credential: proof.kind(),
            grants: texts(&rights.grants()),
            mode: mode_to_wire(state.access.mode).into(),
        }))
    }

    async fn change(&self, request: Request<ChangeAccessRequest>) -> Result<Response<ChangeAccessResponse>, Status> {
        let caller = Caller::of(&request)?;
        let state = caller.state();
        let author = caller.permit(&state).authenticated()?.0.credential.clone();
        self.check_level(&state)?;
        let change = request.into_inner().change.ok_or_else(|| Fault::invalid("the request names no change"))?;
        let (change, token) = self.prepare(change).await?;
        let summary = change.to_string();
        let entry = caller.sign(Entry::Access { author, change: Box::new(change) }, "")?;
        self.handle.epoch_log.propose(entry).await.map_err(Fault::from)?;
        Ok(Response::new(ChangeAccessResponse { summary, token: token.unwrap_or_default() }))
    }

    async fn list(&self, _: Request<ListAccessRequest>) -> Result<Response<ListAccessResponse>, Status> {
        let access = &self.handle.security.state().access;
        let role = |(role, grants): (&String, _)| RoleGrants { role: role.clone(), grants: texts(grants) };
        let all = access.rights(&Credential::Root).map(|rights| rights.grants()).unwrap_or_default();
        let admin = RoleGrants { role: access::ADMIN.to_owned(), grants: texts(&all) };
        let token = |(id, token): (&u64, &ApiToken)| TokenInfo {
            id: format!("{id:016x}"),
            user: token.user.clone(),
            grants: access.rights(&Credential::Token(*id)).map(|rights| texts(&rights.grants())).unwrap_or_default(),
            expires_ms: token.expires_ms,
        };
        Ok(Response::new(ListAccessResponse {
            mode: mode_to_wire(access.mode).into(),
            users: access.users.iter().map(user_info).collect(),
            roles: [admin].into_iter().chain(access.roles.iter().map(role)).collect(),
            tokens: access.tokens.iter().map(token).collect(),
            revoked_keys: access.revoked.iter().map(|key| KeyId(*key).to_string()).collect(),
            would_refuse: self.handle.security.trial_refusals(),
        }))
    }
}

fn new_token(TokenSettings { user, roles, lifetime_ms }: TokenSettings) -> Result<(AccessChange, String), Fault> {
    if !(1..=TOKEN_LIFETIME_MAX_MS).contains(&lifetime_ms) {
        return Err(Fault::invalid("a token needs a lifetime above zero, and of at most ten years"));
    }
    let NewToken { id, hash, text } = NewToken::random();
    let roles = (!roles.is_empty()).then(|| roles.into_iter().collect());
    Ok((AccessChange::AddToken(id, ApiToken { user, hash, roles, expires_ms: wall_ms() + lifetime_ms }), text))
}

fn parse_grants(texts: &[String]) -> Result<BTreeSet<Grant>, Fault> {
    texts.iter().map(|text| text.parse().map_err(Fault::invalid)).collect()
}

fn texts<T: ToString>(items: &BTreeSet<T>) -> Vec<String> {
    items.iter().map(T::to_string).collect()
}

fn user_info((name, user): (&String, &User)) -> UserInfo {
    UserInfo {
        name: name.clone(),
        roles: texts(&user.roles),
        has_password: user.password.is_some(),
        disabled: user.disabled,
        operations_per_second: user.limits.operations_per_second,
        bytes_per_second: user.limits.bytes_per_second,
    }
}

const fn mode_to_wire(mode: Mode) -> AccessMode {
    match mode {
        Mode::Off => AccessMode::Off,
        Mode::Trial => AccessMode::Trial,
        Mode::On => AccessMode::On,
    }
}

fn mode_from_wire(number: i32) -> Result<Mode, Fault> {
    let known = [Mode::Off, Mode::Trial, Mode::On].into_iter().find(|mode| mode_to_wire(*mode) as i32 == number);
    known.ok_or_else(|| Fault::invalid(format!("mode is {number}; use 1 (off), 2 (trial) or 3 (on)")))
}
