//! Changes to users, roles and tokens. A change lists only what to add, remove or modify. So it cannot accidentally
//! restore a right that a concurrent change has revoked.

use super::history::{AccessHistory, REMOVED_USERS_MAX};
use super::{ADMIN, Access, ApiToken, Credential, Grant, Mode, ROOT, Right, User};
use crate::cluster::names::check_name;
use crate::cluster::{
    ACCESS_HISTORY_LEVEL, ACCESS_LEVEL, Applied, OWN_ACCOUNT_LEVEL, Refusal, State, TOKEN_EVICTION_LEVEL,
};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use serde::{Deserialize, Serialize};

const USERS_MAX: usize = 1_024;
const ROLES_MAX: usize = 256;
const GRANTS_MAX: usize = 64;
const TOKENS_MAX: usize = 2_048;
/// The number of API tokens up to which a user without the right `users` can create more.
const OWN_TOKENS_MAX: usize = 16;
const REVOKED_MAX: usize = 4_096;
/// Size limit of all users, roles and tokens. It is small, as a node rewrites its cluster state after each log entry.
const BYTES_MAX: usize = 256 << 10;

/// One change to users, roles, tokens or other access control settings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AccessChange {
    /// Sets up access control in a new cluster: adds the user [`ADMIN`], and starts enforcing rights.
    Initialize,
    /// Turns access control on or off, or selects trial mode, which records violations but refuses no request.
    Mode(Mode),
    AddUser(UserChange),
    AlterUser(UserChange),
    /// Removes a user and its tokens.
    RemoveUser(String),
    /// Adds grants to a role, and creates the role if it does not exist.
    Grant(String, BTreeSet<Grant>),
    /// Removes grants from a role.
    Revoke(String, BTreeSet<Grant>),
    /// Removes a role, also from all users and tokens.
    RemoveRole(String),
    /// Adds an API token with this id.
    AddToken(u64, ApiToken),
    /// Revokes an API token.
    RemoveToken(u64),
    /// Revokes all certificates of the public key with this id.
    RevokeKey(u128),
    /// Ends the revocation of all certificates of the public key with this id.
    RestoreKey(u128),
    /// Adds the users, roles and revoked keys of a backup that are missing, with the API tokens of those users.
    /// Requires the feature level [`crate::cluster::BACKUP_LEVEL`].
    Restore(Access),
    /// Like [`Self::Restore`], for a backup that has a history. Requires [`ACCESS_HISTORY_LEVEL`].
    RestoreWith(Access, AccessHistory),
    /// Ends the login of `user` that expires at this time. Requires [`crate::cluster::LOGOUT_LEVEL`].
    EndLogin {
        user: String,
        expires_ms: u64,
    },
}

/// Changes to the settings of a user. A setting that is `None` stays as it is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UserChange {
    pub name: String,
    /// The hash of a new password, or `Some(None)` to remove the password. Either invalidates the user's logins.
    pub password: Option<Option<String>>,
    /// Roles that the user gets.
    pub add_roles: BTreeSet<String>,
    /// Roles that the user loses.
    pub remove_roles: BTreeSet<String>,
    /// Disables or enables the user. Disabling also invalidates the user's logins.
    pub disabled: Option<bool>,
    /// The user's new rate limit on each node, in operations per second. Zero removes the limit.
    pub operations_per_second: Option<u64>,
    /// The user's new rate limit on each node, in bytes per second. Zero removes the limit.
    pub bytes_per_second: Option<u64>,
}

impl State {
    /// Applies an access control change. The author's right is checked here, in log order, because the proposing node
    /// may have had an outdated state. At a limit, the tokens that had expired by the proposer's time `at_ms` give way.
    pub(in crate::cluster) fn change_access(
        &mut self,
        author: &Credential,
        change: &AccessChange,
        at_ms: u64,
    ) -> Result<Applied, Refusal> {
        ensure(self.level >= ACCESS_LEVEL, || "not all members run a release with users; upgrade them".to_string())?;
        let administers = self.access.rights(author).ok_or(Refusal::Forbidden)?.allows(Right::Users, "");
        if !(administers || self.level >= OWN_ACCOUNT_LEVEL && self.access.is_own_change(author, change)) {
            return Err(Refusal::Forbidden);
        }
        let mut next = self.access.clone();
        next.revision += 1;
        next.apply(change)?;
        let own = match change {
            AccessChange::AddToken(_, token) if !administers => Some(token.user.as_str()),
            _ => None,
        };
        let at_ms = if self.level >= TOKEN_EVICTION_LEVEL { at_ms } else { 0 };
        while let Err(refusal) =
            next.check_limits().and_then(|()| own.map_or(Ok(()), |user| next.check_own_tokens(user)))
        {
            let user = own.filter(|user| next.tokens_of(user) > OWN_TOKENS_MAX);
            let expired = next.first_expired(user, at_ms).ok_or(refusal)?;
            next.tokens.remove(&expired);
        }
        if self.level >= ACCESS_HISTORY_LEVEL {
            if let AccessChange::RestoreWith(_, history) = change {
                self.access_history.restore(&self.access, history);
            }
            self.access_history.record(&mut next, change, self.access.is_own_change(author, change).then_some(author));
        }
        if let AccessChange::EndLogin { user, expires_ms } = change {
            self.ended_logins.add(&mut next, user, *expires_ms);
        }
        self.access = next;
        Ok(Applied::Done)
    }
}

impl Access {
    /// Whether `change` concerns only the author's own account, so that it needs no right. An API token can only revoke
    /// itself. Otherwise a stolen token could create a successor with more rights or a longer life.
    fn is_own_change(&self, author: &Credential, change: &AccessChange) -> bool {
        use Credential::{Certificate, Login, Token};
        match (author, change) {
            (Login { user, .. }, AccessChange::AlterUser(change @ UserChange { password: Some(Some(_)), .. })) => {
                *change == UserChange { name: user.clone(), password: change.password.clone(), ..UserChange::default() }
            }
            (Login { user, .. } | Certificate { user, .. }, AccessChange::AddToken(_, token)) => token.user == *user,
            (Login { user, .. } | Certificate { user, .. }, AccessChange::RemoveToken(id)) => {
                self.tokens.get(id).is_some_and(|token| token.user == *user)
            }
            (Login { user, .. }, AccessChange::EndLogin { user: owner, .. }) => user == owner,
            (Token(own), AccessChange::RemoveToken(id)) => own == id,
            _ => false,
        }
    }

    fn tokens_of(&self, user: &str) -> usize {
        self.tokens.values().filter(|token| token.user == user).count()
    }

    /// The token of `user`, or of anyone, that has expired first, if that was before `at_ms`.
    fn first_expired(&self, user: Option<&str>, at_ms: u64) -> Option<u64> {
        let owned = self.tokens.iter().filter(|(_, token)| user.is_none_or(|user| token.user == user));
        owned.min_by_key(|(_, token)| token.expires_ms).filter(|(_, token)| token.expires_ms < at_ms).map(|(id, _)| *id)
    }

    /// Limits the tokens that users create for themselves. Half of the cluster's limit is kept for administrators.
    fn check_own_tokens(&self, user: &str) -> Result<(), Refusal> {
        ensure(self.tokens_of(user) <= OWN_TOKENS_MAX, || {
            format!("a user can create {OWN_TOKENS_MAX} tokens. Nothing was changed; revoke one")
        })?;
        ensure(self.tokens.len() <= TOKENS_MAX / 2 && self.bytes() <= BYTES_MAX / 2, || {
            "the cluster has too many tokens for users to create more. Nothing was changed; ask an administrator".into()
        })
    }

    fn apply(&mut self, change: &AccessChange) -> Result<(), Refusal> {
        match change {
            AccessChange::Initialize => {
                ensure(self.revision == 1, || "access control is set up already".to_string())?;
                let add_roles = [ADMIN.to_string()].into();
                self.add_user(&UserChange { name: ADMIN.to_string(), add_roles, ..UserChange::default() })?;
                self.mode = Mode::On;
            }
            AccessChange::Mode(mode) => self.mode = *mode,
            AccessChange::AddUser(change) => self.add_user(change)?,
            AccessChange::AlterUser(change) => self.alter_user(change)?,
            AccessChange::RemoveUser(name) => {
                self.users.remove(name).ok_or_else(|| unknown("user", name))?;
                self.tokens.retain(|_, token| token.user != *name);
            }
            AccessChange::Grant(role, grants) => {
                check_own_role(role)?;
                self.roles.entry(role.clone()).or_default().extend(grants.iter().cloned());
            }
            AccessChange::Revoke(role, grants) => {
                check_own_role(role)?;
                let held = self.roles.get_mut(role).ok_or_else(|| unknown("role", role))?;
                // Fail unless the role lists each revoked grant literally. Otherwise revoking `read:a` from a role with
                // `read:*` would report success, although the role could still read the keyspace `a`.
                remove_all(held, grants, &format!("role {role}"))?;
            }
            AccessChange::RemoveRole(role) => {
                check_own_role(role)?;
                self.roles.remove(role).ok_or_else(|| unknown("role", role))?;
                let of_tokens = self.tokens.values_mut().filter_map(|token| token.roles.as_mut());
                for roles in self.users.values_mut().map(|user| &mut user.roles).chain(of_tokens) {
                    roles.remove(role);
                }
            }
            AccessChange::AddToken(id, token) => {
                self.users.get(&token.user).ok_or_else(|| unknown("user", &token.user))?;
                token.roles.iter().try_for_each(|roles| self.check_roles(roles))?;
                ensure(self.tokens.insert(*id, token.clone()).is_none(), || format!("token {id:016x} exists already"))?;
            }
            AccessChange::RemoveToken(id) => {
                self.tokens.remove(id).ok_or_else(|| unknown("token", &format!("{id:016x}")))?;
            }
            AccessChange::RevokeKey(key) => _ = self.revoked.insert(*key),
            AccessChange::RestoreKey(key) => {
                ensure(self.revoked.remove(key), || format!("key {key:032x} is not revoked"))?;
            }
            AccessChange::Restore(backup) | AccessChange::RestoreWith(backup, _) => {
                self.restore(self.lacking(backup))?
            }
            AccessChange::EndLogin { user, .. } => _ = self.users.get(user).ok_or_else(|| unknown("user", user))?,
        }
        Ok(())
    }

    /// The part of a backup's users, roles and tokens that a restore would add. It has no token of an existing user,
    /// because that token may have been revoked since the backup.
    #[must_use]
    pub fn lacking(&self, backup: &Self) -> Self {
        let mut lacking = backup.clone();
        lacking.users.retain(|name, _| !self.users.contains_key(name));
        lacking.roles.retain(|name, _| !self.roles.contains_key(name));
        lacking.tokens.retain(|id, token| lacking.users.contains_key(&token.user) && !self.tokens.contains_key(id));
        lacking
    }

    fn restore(&mut self, Self { users, roles, tokens, revoked, .. }: Self) -> Result<(), Refusal> {
        self.revoked.extend(revoked);
        for (role, grants) in roles {
            self.apply(&AccessChange::Grant(role, grants))?;
        }
        for (name, user) in users {
            Self::check_user_name(&name).and_then(|()| self.check_roles(&user.roles))?;
            self.users.insert(name, User { version: self.revision, ..user });
        }
        tokens.into_iter().try_for_each(|(id, token)| self.apply(&AccessChange::AddToken(id, token)))
    }

    fn add_user(&mut self, change: &UserChange) -> Result<(), Refusal> {
        let name = &change.name;
        Self::check_user_name(name)?;
        let before = self.users.insert(name.clone(), User { version: self.revision, ..User::default() });
        ensure(before.is_none(), || format!("a user named {name:?} exists already; `mks user alter` changes it"))?;
        self.alter_user(change)
    }

    /// Checks the name of a new user.
    ///
    /// # Errors
    /// [`Refusal::Invalid`] with the rule for names.
    pub fn check_user_name(name: &str) -> Result<(), Refusal> {
        ensure(name != ROOT, || format!("the user {ROOT} is built in; choose another name"))?;
        check_name("user", name)
    }

    fn alter_user(&mut self, change: &UserChange) -> Result<(), Refusal> {
        self.check_roles(&change.add_roles)?;
        let user = self.users.get_mut(&change.name).ok_or_else(|| unknown("user", &change.name))?;
        user.roles.extend(change.add_roles.iter().cloned());
        remove_all(&mut user.roles, &change.remove_roles, &format!("user {}", change.name))?;
        if let Some(password) = &change.password {
            user.password.clone_from(password);
        }
        if change.password.is_some() || change.disabled == Some(true) {
            user.version = self.revision;
        }
        user.disabled = change.disabled.unwrap_or(user.disabled);
        let limits = &mut user.limits;
        limits.operations_per_second = change.operations_per_second.unwrap_or(limits.operations_per_second);
        limits.bytes_per_second = change.bytes_per_second.unwrap_or(limits.bytes_per_second);
        Ok(())
    }

    fn check_roles(&self, roles: &BTreeSet<String>) -> Result<(), Refusal> {
        let missing = roles.iter().find(|role| *role != ADMIN && !self.roles.contains_key(*role));
        missing.map_or(Ok(()), |role| Err(unknown("role", role)))
    }

    fn check_limits(&self) -> Result<(), Refusal> {
        let counts = [
            ("users", self.users.len(), USERS_MAX),
            ("roles", self.roles.len(), ROLES_MAX),
            ("grants in a role", self.roles.values().map(BTreeSet::len).max().unwrap_or(0), GRANTS_MAX),
            ("tokens", self.tokens.len(), TOKENS_MAX),
            ("revoked keys", self.revoked.len(), REVOKED_MAX),
            ("bytes of users, roles and tokens", self.bytes(), BYTES_MAX),
        ];
        counts.into_iter().try_for_each(|(what, count, max)| {
            ensure(count <= max, || format!("a cluster has at most {max} {what}. Nothing was changed; remove some"))
        })
    }

    /// Estimates the stored size of users, roles and tokens.
    fn bytes(&self) -> usize {
        let names = |names: &BTreeSet<String>| names.iter().map(|name| name.len() + 1).sum::<usize>();
        let password = |user: &User| user.password.as_ref().map_or(0, String::len);
        let users = self.users.iter().map(|(name, user)| 16 + name.len() + password(user) + names(&user.roles));
        let grants = self.roles.values().flatten().map(|grant| 2 + grant.pattern.len());
        let tokens = self.tokens.values().map(|token| 52 + token.user.len() + token.roles.as_ref().map_or(0, names));
        users.chain(self.roles.keys().map(String::len)).chain(grants).chain(tokens).sum()
    }
}

fn ensure(holds: bool, message: impl FnOnce() -> String) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(Refusal::Invalid(message())) }
}

fn unknown(what: &str, name: &str) -> Refusal {
    Refusal::Invalid(format!("there is no {what} {name:?}; `mks {what} list` shows those that exist"))
}

fn check_own_role(role: &str) -> Result<(), Refusal> {
    ensure(role != ADMIN, || format!("the role {ADMIN} is built in, and can't be changed"))?;
    check_name("role", role)
}

fn remove_all<T: Ord + fmt::Display>(held: &mut BTreeSet<T>, gone: &BTreeSet<T>, holder: &str) -> Result<(), Refusal> {
    if let Some(missing) = gone.difference(held).next() {
        let held = format_list(held);
        return Err(Refusal::Invalid(format!(
            "{holder} does not have {missing}; it has [{held}]. Nothing was changed"
        )));
    }
    held.retain(|item| !gone.contains(item));
    Ok(())
}

fn format_list<T: fmt::Display>(items: &BTreeSet<T>) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl AccessHistory {
    /// Records a change that has led to `access`. `own_author` is its author, if it concerns the author's own account.
    ///
    /// The end of a password or a certificate ends the tokens that were created with it, as a thief may hold them.
    fn record(&mut self, access: &mut Access, change: &AccessChange, own_author: Option<&Credential>) {
        let is_ended = |author: &Credential| match (author, change) {
            (Credential::Login { user, .. }, AccessChange::AlterUser(UserChange { name, password, .. })) => {
                user == name && password.is_some()
            }
            (Credential::Certificate { key, .. }, AccessChange::RevokeKey(revoked)) => key == revoked,
            _ => false,
        };
        access.tokens.retain(|id, _| !self.token_authors.get(id).is_some_and(is_ended));
        self.token_authors.retain(|id, _| access.tokens.contains_key(id));
        self.removed_users.retain(|name| !access.users.contains_key(name));
        match change {
            AccessChange::AddToken(id, _) => self.token_authors.extend(own_author.map(|author| (*id, author.clone()))),
            AccessChange::RemoveUser(name) => {
                self.removed_users.push_front(name.clone());
                self.removed_users.truncate(REMOVED_USERS_MAX);
            }
            _ => {}
        }
    }
}

impl AccessChange {
    /// Whether an event of the history has the text of a change that names users, roles, tokens or certificates.
    ///
    /// A stored event has nothing but its text, which is the same in all releases.
    #[must_use]
    pub fn is_detailed_in(text: &str) -> bool {
        ["user ", "role ", "token ", "the certificates "].iter().any(|start| text.starts_with(start))
    }
}

/// Describes an access control change for `mks epoch` and the audit log, without password or token hashes.
impl fmt::Display for AccessChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Initialize => write!(f, "access control was turned on, with the user {ADMIN}"),
            Self::Mode(Mode::Off) => write!(f, "access control was turned off"),
            Self::Mode(Mode::Trial) => write!(f, "access control was set to trial mode"),
            Self::Mode(Mode::On) => write!(f, "access control was turned on"),
            Self::AddUser(change) => write!(f, "user {} was added{change}", change.name),
            Self::AlterUser(change) => write!(f, "user {} was altered{change}", change.name),
            Self::RemoveUser(name) => write!(f, "user {name} was removed"),
            Self::Grant(role, grants) => write!(f, "role {role} was granted {}", format_list(grants)),
            Self::Revoke(role, grants) => write!(f, "role {role} lost {}", format_list(grants)),
            Self::RemoveRole(role) => write!(f, "role {role} was removed"),
            Self::AddToken(id, token) => write!(f, "token {id:016x} was created for user {}", token.user),
            Self::RemoveToken(id) => write!(f, "token {id:016x} was revoked"),
            Self::RevokeKey(key) => write!(f, "the certificates of key {key:032x} were revoked"),
            Self::RestoreKey(key) => write!(f, "the certificates of key {key:032x} are valid again"),
            Self::Restore(_) | Self::RestoreWith(..) => {
                write!(f, "missing users and roles were restored from a backup")
            }
            Self::EndLogin { user, .. } => write!(f, "user {user} has logged out"),
        }
    }
}

impl fmt::Display for UserChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let roles =
            |verb, roles: &BTreeSet<String>| (!roles.is_empty()).then(|| format!("{verb} {}", format_list(roles)));
        let limit = |unit, rate| match rate {
            0 => format!("no limit on {unit}"),
            rate => format!("at most {rate} {unit} per second"),
        };
        let parts = [
            self.password.as_ref().map(|hash| if hash.is_some() { "new password" } else { "no password" }.to_string()),
            roles("gets role", &self.add_roles),
            roles("loses role", &self.remove_roles),
            self.disabled.map(|disabled| if disabled { "disabled" } else { "enabled" }.to_string()),
            self.operations_per_second.map(|rate| limit("operations", rate)),
            self.bytes_per_second.map(|rate| limit("bytes", rate)),
        ];
        parts.iter().flatten().try_for_each(|part| write!(f, "; {part}"))
    }
}
