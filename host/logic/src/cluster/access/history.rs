//! What access control remembers of earlier changes: which credential has created a token, and the removed users.

use super::{Access, Credential};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// How many names of removed users are kept.
pub(super) const REMOVED_USERS_MAX: usize = 1_024;

/// The authors of tokens and the names of removed users. [`Access`] lacks them, because 0.4.0 must read its format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AccessHistory {
    /// For each API token that its own user has created, the credential that did so.
    pub(super) token_authors: BTreeMap<u64, Credential>,
    /// The latest comes first.
    pub(super) removed_users: VecDeque<String>,
}

impl AccessHistory {
    /// Whether a user of this name was removed. That user's certificates would be valid for a new one.
    #[must_use]
    pub fn has_removed(&self, user: &str) -> bool {
        self.removed_users.iter().any(|removed| removed == user)
    }

    /// The password or the certificate with which a user has created an API token for themselves.
    #[must_use]
    pub fn author_of(&self, token: u64) -> Option<&Credential> {
        self.token_authors.get(&token)
    }

    /// Adds what a backup knows of the tokens and the names that `access` lacks.
    pub(super) fn restore(&mut self, access: &Access, backup: &Self) {
        let lacking = backup.token_authors.iter().filter(|(id, _)| !access.tokens.contains_key(id));
        self.token_authors.extend(lacking.map(|(id, author)| (*id, author.clone())));
        for name in &backup.removed_users {
            if self.removed_users.len() < REMOVED_USERS_MAX && !self.has_removed(name) {
                self.removed_users.push_back(name.clone());
            }
        }
    }
}
