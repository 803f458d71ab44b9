//! Role-based access control (RBAC): users, roles, API tokens and revoked certificates, and the rights that follow.
//!
//! A node derives rights from its latest state for each operation. It caches none, so a revocation needs no
//! invalidation. The node verifies secrets and expiry times before it makes a [`Credential`].

mod grant;
mod change;

pub use change::{AccessChange, UserChange};
pub use grant::{Grant, Right, matches_pattern};

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// The built-in user that the cluster key authenticates. This user has all rights.
pub const ROOT: &str = "root";
/// The built-in role with all rights, and the first user of a cluster that starts with users.
pub const ADMIN: &str = "admin";

/// Whether nodes enforce rights.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Mode {
    /// Nodes serve every client.
    #[default]
    Off,
    /// Nodes serve every client, and record the requests that `On` would refuse.
    Trial,
    /// Nodes refuse requests without a grant.
    On,
}

/// The part of the cluster's state that decides about access.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Access {
    pub mode: Mode,
    /// Number of access changes so far. These changes do not advance the epoch.
    pub revision: u64,
    /// Users by name.
    pub users: BTreeMap<String, User>,
    /// The grants of each role, without [`ADMIN`].
    pub roles: BTreeMap<String, BTreeSet<Grant>>,
    /// API tokens by their random id.
    pub tokens: BTreeMap<u64, ApiToken>,
    /// Ids of public keys whose certificates are revoked.
    pub revoked: BTreeSet<u128>,
}

/// A person or a program.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct User {
    /// The revision that last ended all logins. A later user of the same name has a higher one.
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

/// Rates per user and node. Zero means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RateLimits {
    /// Each item of a batch is one operation.
    pub operations_per_second: u64,
    /// Keys and values, written and read.
    pub bytes_per_second: u64,
}

/// A long-lived credential of a user.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ApiToken {
    /// The token never has more rights than this user.
    pub user: String,
    /// BLAKE3 hash of the token's secret.
    pub hash: [u8; 32],
    /// If present, the token has only the rights that these roles grant as well.
    pub roles: Option<BTreeSet<String>>,
    /// Expiry time in Unix milliseconds.
    pub expires_ms: u64,
}

/// What a client has proven.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Credential {
    /// The client has the cluster key.
    Root,
    /// The client has the private key of a user's certificate.
    Certificate {
        /// The name in the certificate.
        user: String,
        /// The id of the public key.
        key: u128,
    },
    /// The client has logged in with a user's password.
    Login {
        user: String,
        /// The [`User::version`] at the time of the login.
        version: u64,
    },
    /// The client has the secret of the API token with this id.
    Token(u64),
}

/// What a valid credential allows.
#[derive(Clone, Copy, Debug)]
pub struct Rights<'a> {
    access: &'a Access,
    /// `None` for [`ROOT`].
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
    /// Whether the credential has a right. Rights on the cluster ignore `keyspace`.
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

    /// The grants in effect: for a token, the intersection of its roles with those of its user.
    #[must_use]
    pub fn grants(&self) -> BTreeSet<Grant> {
        let roles = self.user.map(|user| &user.roles).into_iter().chain(self.token_roles).flatten();
        let named = roles.flat_map(|role| self.access.grants(role)).cloned();
        // A pattern includes another pattern exactly if it matches its text.
        named.chain(Right::ALL.map(Grant::everywhere)).filter(|g| self.allows(g.right, &g.pattern)).collect()
    }
}
