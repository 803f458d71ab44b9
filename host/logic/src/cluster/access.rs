//! Role-based access control (RBAC): users, roles, API tokens and revoked certificates determine each client's rights.
//!
//! A node derives rights from its latest state for each operation. It caches none, so a revocation needs no
//! invalidation. The node verifies secrets and expiry times before it makes a [`Credential`].

mod grant;
mod history;
mod logins;
mod change;

pub use change::{AccessChange, UserChange};
pub use grant::{Grant, Right, matches_pattern};
pub use history::AccessHistory;
pub use logins::{EndedLogins, LOGIN_MS};

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// The built-in user that the cluster key authenticates. This user has all rights.
pub const ROOT: &str = "root";
/// The name of the built-in role with all rights. It is also the name of the first user, if a cluster starts with
/// users.
pub const ADMIN: &str = "admin";

/// Whether nodes enforce rights.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Mode {
    /// Access control is off: nodes serve every client.
    #[default]
    Off,
    /// The trial mode of access control. Nodes serve a request even if its user lacks the required permission, but they
    /// record such requests.
    Trial,
    /// Nodes refuse a request unless its user has the required right.
    On,
}

/// The replicated state of access control: users, roles, API tokens and revoked certificates.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Access {
    pub mode: Mode,
    /// Number of changes to users, roles and tokens so far. These changes do not advance the epoch.
    pub revision: u64,
    pub users: BTreeMap<String, User>,
    /// The grants of each role, except the built-in role [`ADMIN`].
    pub roles: BTreeMap<String, BTreeSet<Grant>>,
    /// API tokens by their random id.
    pub tokens: BTreeMap<u64, ApiToken>,
    /// Ids of public keys whose certificates are revoked.
    pub revoked: BTreeSet<u128>,
}

/// The account of a person or a program.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct User {
    /// Changing this number invalidates the user's existing logins. Its values always come from the counter
    /// [`Access::revision`].
    pub version: u64,
    /// The password hash as a PHC string.
    pub password: Option<String>,
    /// Names of the user's roles.
    pub roles: BTreeSet<String>,
    /// No credential of a disabled user is valid.
    pub disabled: bool,
    /// The user's rate limits on each node.
    pub limits: RateLimits,
}

/// The rate limits of one user, which each node enforces separately. Zero means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RateLimits {
    /// The rate limit on operations. Each item of a batch counts as one operation.
    pub operations_per_second: u64,
    /// The rate limit on the bytes of keys and values that the user writes and reads.
    pub bytes_per_second: u64,
}

/// A long-lived credential of a user.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ApiToken {
    /// The user that the token belongs to. The token never has more rights than its user.
    pub user: String,
    /// BLAKE3 hash of the token's secret.
    pub hash: [u8; 32],
    /// Optional roles that restrict the API token. If set, the token has only the rights that both these roles and its
    /// user have.
    pub roles: Option<BTreeSet<String>>,
    /// Expiry time in Unix milliseconds.
    pub expires_ms: u64,
}

/// The identity that a client has proven by authenticating.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Credential {
    /// The credential of a client that knows the cluster key, the secret that all nodes share.
    Root,
    /// The client has the private key of a user's certificate.
    Certificate {
        /// The user name in the certificate.
        user: String,
        /// The id of the certificate's public key, by which the certificate can be revoked.
        key: u128,
    },
    /// The client has logged in with a user's password.
    Login {
        user: String,
        /// The account's [`User::version`] at the time of the login. The login is valid only while the account still
        /// has this version.
        version: u64,
    },
    /// The client has the secret of the API token with this id.
    Token(u64),
}

/// What a valid credential allows.
#[derive(Clone, Copy, Debug)]
pub struct Rights<'a> {
    access: &'a Access,
    /// The authenticated user; `None` for the built-in user [`ROOT`].
    user: Option<&'a User>,
    token_roles: Option<&'a BTreeSet<String>>,
}

impl Access {
    /// The rights of a credential. `None` if the credential is revoked, or its user is disabled or does not exist.
    #[must_use]
    pub fn rights(&self, credential: &Credential) -> Option<Rights<'_>> {
        let (user, token_roles) = match credential {
            Credential::Root => return Some(Rights { access: self, user: None, token_roles: None }),
            Credential::Certificate { key, .. } if self.revoked.contains(key) => return None,
            Credential::Certificate { user, .. } => (self.users.get(user)?, None),
            Credential::Login { user, version } => (self.users.get(user).filter(|u| u.version == *version)?, None),
            Credential::Token(id) => {
                let token = self.tokens.get(id)?;
                (self.users.get(&token.user)?, token.roles.as_ref())
            }
        };
        (!user.disabled).then_some(Rights { access: self, user: Some(user), token_roles })
    }

    fn grants(&self, role: &str) -> impl Iterator<Item = &Grant> + use<'_> {
        self.roles.get(role).into_iter().flatten()
    }
}

impl Rights<'_> {
    /// Whether the credential has `right` on `keyspace`. For a cluster-wide right, `keyspace` is ignored.
    #[must_use]
    pub fn allows(&self, right: Right, keyspace: &str) -> bool {
        let grants = |role: &String| role == ADMIN || self.access.grants(role).any(|g| g.covers(right, keyspace));
        let any_grants = |roles: &BTreeSet<String>| roles.iter().any(grants);
        self.user.is_none_or(|user| any_grants(&user.roles)) && self.token_roles.is_none_or(any_grants)
    }

    /// The rate limits of the user.
    #[must_use]
    pub fn limits(&self) -> RateLimits {
        self.user.map(|user| user.limits).unwrap_or_default()
    }

    /// The credential's effective grants. An API token gets only what both its own roles and its user's roles allow.
    #[must_use]
    pub fn grants(&self) -> BTreeSet<Grant> {
        let roles = self.user.map(|user| &user.roles).into_iter().chain(self.token_roles).flatten();
        let named = roles.flat_map(|role| self.access.grants(role)).cloned();
        // `allows` also works on a pattern instead of a keyspace name. For example, a grant on `shop-*` covers
        // `shop-eu-*`.
        named.chain(Right::ALL.map(Grant::everywhere)).filter(|g| self.allows(g.right, &g.pattern)).collect()
    }
}
