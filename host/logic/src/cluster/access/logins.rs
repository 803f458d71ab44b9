//! The logins that their users have ended early. A login token is signed and not stored, so only this list stops it.

use super::Access;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// How long a login token is valid.
pub const LOGIN_MS: u64 = 3_600_000;
/// The most ended logins of one user that may still be valid. A further one ends all logins of that user.
const ENDED_MAX: usize = 16;

/// For each user, the expiry times of the ended logins, in Unix milliseconds. That time identifies a login.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EndedLogins(BTreeMap<String, BTreeSet<u64>>);

impl EndedLogins {
    #[must_use]
    pub fn include(&self, user: &str, expires_ms: u64) -> bool {
        self.0.get(user).is_some_and(|ended| ended.contains(&expires_ms))
    }

    /// Ends a login. Forgets those that had expired before it began, with an hour to spare for wrong clocks.
    pub(super) fn add(&mut self, access: &mut Access, user: &str, expires_ms: u64) {
        self.0.retain(|_, ended| {
            ended.retain(|other_ms| other_ms.saturating_add(2 * LOGIN_MS) > expires_ms);
            !ended.is_empty()
        });
        let ended = self.0.entry(user.into()).or_default();
        ended.insert(expires_ms);
        if ended.len() > ENDED_MAX
            && let Some(account) = access.users.get_mut(user)
        {
            account.version = access.revision;
            self.0.remove(user);
        }
    }
}
