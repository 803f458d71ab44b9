//! Defines access rights, and the text form in which operators grant them: `read:orders`, `write:shop-*`, `observe`.

use crate::cluster::names::check_name;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;
use core::str::FromStr;
use serde::{Deserialize, Serialize};

/// A kind of permission. `Read`, `Write` and `Admin` apply to keyspaces, and the other rights to the whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Right {
    /// The right to read, scan and watch keys, and to query data types.
    Read,
    /// The right to put and delete keys, and to run operations of data types.
    Write,
    /// The right to create, alter and drop a keyspace.
    Admin,
    /// The right to see the cluster's status, history and metrics.
    Observe,
    /// The right to change the membership, and to start repairs and scrubs. Includes the right to see the cluster's
    /// status.
    Operate,
    /// The right to install, alter and remove plugins. Includes the right to see the cluster's status.
    Plugins,
    /// The right to read all keyspaces.
    Backup,
    /// The right to change users, roles and tokens, to turn access control on or off, and to revoke certificates.
    Users,
}

impl Right {
    pub const ALL: [Self; 8] =
        [Self::Read, Self::Write, Self::Admin, Self::Observe, Self::Operate, Self::Plugins, Self::Backup, Self::Users];

    /// Returns the keyword for this permission, as an operator writes it when granting access, such as `read`.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
            Self::Observe => "observe",
            Self::Operate => "operate",
            Self::Plugins => "plugins",
            Self::Backup => "backup",
            Self::Users => "users",
        }
    }

    /// Whether the right applies to keyspaces, so that a grant needs a keyspace pattern.
    #[must_use]
    pub const fn is_on_keyspaces(self) -> bool {
        matches!(self, Self::Read | Self::Write | Self::Admin)
    }
}

/// A right with the keyspaces to which it applies, such as `read:orders`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Grant {
    pub(super) right: Right,
    /// A pattern for the keyspaces that the grant covers ([`matches_pattern`]). It is `*` for a cluster-wide right.
    pub(super) pattern: String,
}

/// Whether a keyspace's name matches `pattern`. A pattern is either an exact name, or a prefix followed by `*`.
#[must_use]
pub fn matches_pattern(pattern: &str, keyspace: &str) -> bool {
    pattern.strip_suffix('*').map_or_else(|| pattern == keyspace, |prefix| keyspace.starts_with(prefix))
}

impl Grant {
    pub(super) fn everywhere(right: Right) -> Self {
        Self { right, pattern: "*".to_string() }
    }

    pub(super) fn covers(&self, right: Right, keyspace: &str) -> bool {
        match (self.right, right) {
            (Right::Operate | Right::Plugins, Right::Observe) | (Right::Backup, Right::Read) => true,
            (granted, needed) => granted == needed && matches_pattern(&self.pattern, keyspace),
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.right.word())?;
        if self.right.is_on_keyspaces() { write!(f, ":{}", self.pattern) } else { Ok(()) }
    }
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (word, pattern) = text.split_once(':').unwrap_or((text, ""));
        let (word, pattern) = (word.trim(), pattern.trim());
        let right = Right::ALL.into_iter().find(|right| right.word().eq_ignore_ascii_case(word)).ok_or_else(|| {
            format!(
                "{text:?} is not a grant. Use read:KEYSPACE, write:KEYSPACE, admin:KEYSPACE, observe, operate, \
                 plugins, backup or users"
            )
        })?;
        match (right.is_on_keyspaces(), pattern) {
            (false, "") | (_, "*") => Ok(Self::everywhere(right)),
            (false, _) => Err(format!("{word} applies to the whole cluster; leave out :{pattern}")),
            (true, "") => Err(format!("{word} needs a keyspace, as in {word}:orders, {word}:shop-* or {word}:*")),
            (true, _) => {
                check_name("keyspace", pattern.strip_suffix('*').unwrap_or(pattern))
                    .map_err(|refusal| format!("{refusal}. A grant may end with one '*'"))?;
                Ok(Self { right, pattern: pattern.to_string() })
            }
        }
    }
}
