//! The gRPC service `mks.v1.Access`: logins, and changes of users, roles and tokens.

use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::access::{self, AccessChange, ApiToken, Credential, Grant, Mode, User, UserChange};
use mks_logic::cluster::{Entry, LOGOUT_LEVEL, SERVING_LEVEL, State};
use mks_os::clock::wall_ms;
use mks_proto::v1::access_server::Access;
use mks_proto::v1::change_access_request::Change;
use mks_proto::v1::{
    AccessMode, AccountRequest, AccountResponse, ChangeAccessRequest, ChangeAccessResponse, ChangePasswordRequest,
    CreateTokenRequest, ListAccessRequest, ListAccessResponse, LoginRequest, LoginResponse, LogoutRequest,
    RevokeTokenRequest, RoleGrants, TokenInfo, TokenSettings, UserInfo, UserSettings, WhoamiRequest, WhoamiResponse,
};
use mks_runtime::security::Caller;
use mks_runtime::security::bearer::{NewToken, token_id};
use mks_runtime::service::handle::Handle;
use mks_tls::KeyId;
use std::collections::BTreeSet;
use tonic::{Request, Response, Status};

const TOKEN_LIFETIME_MAX_MS: u64 = 3_653 * 86_400_000;
const WRONG_OLD_PASSWORD: &str = "permission denied: the old password is wrong, or you have none. Nothing was changed; \
                                  try again, or ask an administrator to set a password";

#[derive(Debug)]
pub struct AccessService {
    handle: Handle,
}

impl AccessService {
    pub const fn new(handle: Handle) -> Self {
        Self { handle }
    }

    /// Proposes a change to the epoch log, whose rules decide whether `author` may make it.
    async fn propose(
        &self,
        caller: &Caller,
        author: Credential,
        change: AccessChange,
        token: Option<String>,
    ) -> Result<Response<ChangeAccessResponse>, Status> {
        let summary = change.to_string();
        let token_id = if let AccessChange::AddToken(id, _) = &change { format!("{id:016x}") } else { String::new() };
        let entry = caller.sign(Entry::Access { author, change: Box::new(change) }, "")?;
        self.handle.propose(entry).await.map_err(Fault::from)?;
        Ok(Response::new(ChangeAccessResponse { summary, token: token.unwrap_or_default(), token_id }))
    }

    /// Refuses a change while the cluster forms, or waits for its upgrade.
    fn check_can_change(&self, state: &State) -> Result<(), Fault> {
        self.handle.check_level(state, SERVING_LEVEL, "of 0.4.0 or later")
    }

    /// Admits a change of the caller's own account. Returns the caller's user name and credential.
    fn start_own_change(&self, caller: &Caller) -> Result<(String, Credential), Fault> {
        let state = caller.state();
        let account = account_of(caller, &state)?;
        self.check_can_change(&state)?;
        caller.permit(&state).start_own_change()?;
        Ok(account)
    }

    /// Converts a requested access control change into the form that the epoch log stores. If the change creates an API
    /// token, also returns the token's text.
    async fn prepare(&self, change: Change) -> Result<(AccessChange, Option<String>), Fault> {
        let key = |text: String| text.trim().parse().map(|KeyId(key)| key).map_err(Fault::invalid);
        let change = match change {
            Change::CreateToken(settings) => return new_token(settings).map(|(change, text)| (change, Some(text))),
            Change::Mode(mode) => {
                let mode = mode_from_wire(mode)?;
                self.handle.security.check_mode(mode)?;
                AccessChange::Mode(mode)
            }
            Change::AddUser(settings) => {
                self.check_name_is_new(&settings)?;
                AccessChange::AddUser(self.user_change(settings).await?)
            }
            Change::AlterUser(settings) => AccessChange::AlterUser(self.user_change(settings).await?),
            Change::RemoveUser(name) => AccessChange::RemoveUser(name),
            Change::Grant(RoleGrants { role, grants }) => AccessChange::Grant(role, parse_grants(&grants)?),
            Change::Revoke(RoleGrants { role, grants }) => AccessChange::Revoke(role, parse_grants(&grants)?),
            Change::RemoveRole(role) => AccessChange::RemoveRole(role),
            Change::RevokeToken(id) => AccessChange::RemoveToken(parse_token_id(&id)?),
            Change::RevokeKey(id) => AccessChange::RevokeKey(key(id)?),
            Change::RestoreKey(id) => AccessChange::RestoreKey(key(id)?),
        };
        Ok((change, None))
    }

    /// A certificate names only its user, so it would give its holder the rights of a later user of that name.
    fn check_name_is_new(&self, UserSettings { name, reuse_name, .. }: &UserSettings) -> Result<(), Fault> {
        let state = self.handle.epoch_log.watch().borrow().clone();
        // Only the events know of a removal from before level 9.
        let removal = AccessChange::RemoveUser(name.clone()).to_string();
        let was_removed =
            state.access_history.has_removed(name) || state.history.iter().any(|event| event.what == removal);
        if *reuse_name || !was_removed || state.access.users.contains_key(name) {
            return Ok(());
        }
        Err(Fault::invalid(format!(
            "an earlier user named {name:?} was removed, and its certificates would be valid for a new user of that \
             name. Nothing was changed; choose another name, or revoke them with `mks cert revoke` and add --reuse-name"
        )))
    }

    async fn user_change(&self, settings: UserSettings) -> Result<UserChange, Fault> {
        if let Some(role) = settings.add_roles.iter().find(|role| settings.remove_roles.contains(role)) {
            let message = format!("the role {role:?} is both added and removed. Nothing was changed; name it once");
            return Err(Fault::invalid(message));
        }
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
        let caller = Caller::of(&request)?;
        let LoginRequest { user, password } = request.into_inner();
        Ok(Response::new(caller.log_in(user, &password).await?))
    }

    async fn logout(&self, request: Request<LogoutRequest>) -> Result<Response<ChangeAccessResponse>, Status> {
        let caller = Caller::of(&request)?;
        let state = caller.state();
        let expires_ms = caller.permit(&state).authenticated()?.0.login_expires_ms().ok_or_else(|| {
            Fault::invalid("the request has no login token. Nothing was changed; `mks token revoke` ends an API token")
        })?;
        self.handle.check_level(&state, LOGOUT_LEVEL, "of 0.5.0 or later")?;
        let (user, author) = self.start_own_change(&caller)?;
        self.propose(&caller, author, AccessChange::EndLogin { user, expires_ms }, None).await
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
        self.check_can_change(&state)?;
        let change =
            request.into_inner().change.ok_or_else(|| Fault::invalid("the request does not specify any change"))?;
        let (change, token) = self.prepare(change).await?;
        self.propose(&caller, author, change, token).await
    }

    async fn account(&self, request: Request<AccountRequest>) -> Result<Response<AccountResponse>, Status> {
        let caller = Caller::of(&request)?;
        let state = caller.state();
        let (user, _) = account_of(&caller, &state)?;
        let tokens = token_infos(&state.access).filter(|token| token.user == user).collect();
        Ok(Response::new(AccountResponse { user: state.access.users.get_key_value(&user).map(user_info), tokens }))
    }

    async fn change_password(
        &self,
        request: Request<ChangePasswordRequest>,
    ) -> Result<Response<ChangeAccessResponse>, Status> {
        let caller = Caller::of(&request)?;
        let ChangePasswordRequest { old_password, new_password } = request.into_inner();
        let (name, _) = self.start_own_change(&caller)?;
        // The login with the old password is the author, so the change fails if that password is replaced meanwhile.
        let login = caller.with_password(name.clone(), &old_password).await;
        let (_, author) = account_of(&login, &login.state()).map_err(|fault| match fault.reason {
            Reason::Unauthenticated => Fault::new(Reason::Forbidden, WRONG_OLD_PASSWORD),
            _ => fault,
        })?;
        let password = Some(Some(self.handle.security.hash_password(new_password).await?));
        let change = AccessChange::AlterUser(UserChange { name, password, ..UserChange::default() });
        self.propose(&caller, author, change, None).await
    }

    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Result<Response<ChangeAccessResponse>, Status> {
        let caller = Caller::of(&request)?;
        let CreateTokenRequest { roles, lifetime_ms } = request.into_inner();
        let (user, author) = self.start_own_change(&caller)?;
        if matches!(author, Credential::Token(_)) {
            let message = "permission denied: a token can't create tokens. Nothing was changed; use your password or \
                           your certificate";
            return Err(Fault::new(Reason::Forbidden, message).into());
        }
        let (change, token) = self.prepare(Change::CreateToken(TokenSettings { user, roles, lifetime_ms })).await?;
        self.propose(&caller, author, change, token).await
    }

    async fn revoke_token(
        &self,
        request: Request<RevokeTokenRequest>,
    ) -> Result<Response<ChangeAccessResponse>, Status> {
        let caller = Caller::of(&request)?;
        let id = parse_token_id(&request.get_ref().id)?;
        let (user, author) = self.start_own_change(&caller)?;
        if caller.state().access.tokens.get(&id).is_none_or(|token| token.user != user) {
            return Err(Fault::invalid(format!("{user} has no token {id:016x}; `mks token list` shows yours")).into());
        }
        if matches!(author, Credential::Token(own) if own != id) {
            let message = "permission denied: a token can revoke only itself. Nothing was changed; use your password \
                           or your certificate";
            return Err(Fault::new(Reason::Forbidden, message).into());
        }
        self.propose(&caller, author, AccessChange::RemoveToken(id), None).await
    }

    async fn list(&self, _: Request<ListAccessRequest>) -> Result<Response<ListAccessResponse>, Status> {
        let access = &self.handle.security.state().access;
        let role = |(role, grants): (&String, _)| RoleGrants { role: role.clone(), grants: texts(grants) };
        let all = access.rights(&Credential::Root).map(|rights| rights.grants()).unwrap_or_default();
        let admin = RoleGrants { role: access::ADMIN.to_owned(), grants: texts(&all) };
        Ok(Response::new(ListAccessResponse {
            mode: mode_to_wire(access.mode).into(),
            users: access.users.iter().map(user_info).collect(),
            roles: [admin].into_iter().chain(access.roles.iter().map(role)).collect(),
            tokens: token_infos(access).collect(),
            revoked_keys: access.revoked.iter().map(|key| KeyId(*key).to_string()).collect(),
            would_refuse: self.handle.security.trial_refusals(),
        }))
    }
}

/// The caller's user name and credential.
fn account_of(caller: &Caller, state: &State) -> Result<(String, Credential), Fault> {
    let (proof, _) = caller.permit(state).authenticated()?;
    if proof.credential == Credential::Root {
        return Err(Fault::invalid("the cluster key has no account; authenticate as a user, or name the user"));
    }
    Ok((proof.user.clone(), proof.credential.clone()))
}

fn parse_token_id(text: &str) -> Result<u64, Fault> {
    token_id(text.trim()).ok_or_else(|| Fault::invalid("a token id has 16 hex digits; see `mks token list`"))
}

fn token_infos(access: &access::Access) -> impl Iterator<Item = TokenInfo> {
    access.tokens.iter().map(|(id, token)| TokenInfo {
        id: format!("{id:016x}"),
        user: token.user.clone(),
        grants: access.rights(&Credential::Token(*id)).map(|rights| texts(&rights.grants())).unwrap_or_default(),
        expires_ms: token.expires_ms,
    })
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
