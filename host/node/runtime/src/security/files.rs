//! Reloads the TLS certificates and the blocklist of users, tokens and certificate keys while the node runs.

use super::Security;
use super::bearer::{Proof, token_id};
use anyhow::{Context as _, ensure};
use mks_logic::cluster::access::{AccessHistory, Credential};
use mks_proto::moment;
use mks_tls::KeyId;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const READ_PERIOD: Duration = Duration::from_secs(1);

/// The users, tokens and certificate keys that this node rejects, as listed in the file `security.blocked_file`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Blocklist {
    users: BTreeSet<String>,
    tokens: BTreeSet<u64>,
    pub(super) keys: BTreeSet<u128>,
}

impl Blocklist {
    /// Reads the blocklist of users, tokens and certificate keys. A missing file counts as an empty list.
    pub(super) fn read(path: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = path else { return Ok(Self::default()) };
        let bytes = match std::fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.with_context(|| format!("the block file {} can't be read", path.display()))?,
        };
        ensure!(!bytes.contains(&0), "the block file {} is not UTF-8 text; save it as that", path.display());
        Ok(Self::parse(&String::from_utf8_lossy(&bytes)))
    }

    fn parse(text: &str) -> Self {
        let lines = text.split(['\n', '\r']).filter_map(|line| line.split('#').next());
        let words = lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && !"._-".contains(c)));
        let users: BTreeSet<String> = words.filter(|word| !word.is_empty()).map(str::to_ascii_lowercase).collect();
        Self {
            tokens: users.iter().filter_map(|word| token_id(word)).collect(),
            keys: users.iter().filter_map(|word| word.parse().ok()).map(|KeyId(key)| key).collect(),
            users,
        }
    }

    /// A blocked certificate takes the tokens along that were created with it, as a revoked one does.
    pub(super) fn lists(&self, proof: &Proof, history: &AccessHistory) -> bool {
        let has_key = |it: &Credential| matches!(it, Credential::Certificate { key, .. } if self.keys.contains(key));
        let has_token = |id: &u64| self.tokens.contains(id) || history.author_of(*id).is_some_and(has_key);
        self.users.contains(&proof.user)
            || has_key(&proof.credential)
            || matches!(&proof.credential, Credential::Token(id) if has_token(id))
    }
}

/// The content of the TLS files that are in use.
type LoadedTlsFiles = [Option<Vec<u8>>; 3];

impl Security {
    /// Reloads the TLS certificates and the blocklist without waiting for the next periodic check.
    pub fn reload_now(&self) {
        self.reload.notify_one();
    }

    /// Reloads the TLS certificates and the blocklist when they change, and logs each new security warning once.
    pub async fn watch_files(self: Arc<Self>) {
        let mut loaded = LoadedTlsFiles::default();
        let mut logged = Vec::new();
        loop {
            let security = Arc::clone(&self);
            loaded = tokio::task::spawn_blocking(move || security.reload(loaded)).await.unwrap_or_default();
            let warnings = self.lasting_warnings();
            warnings.iter().filter(|new| !logged.contains(*new)).for_each(|warning| tracing::warn!("{}", warning.text));
            logged = warnings;
            drop(tokio::time::timeout(READ_PERIOD, self.reload.notified()).await);
        }
    }

    fn reload(&self, mut loaded: LoadedTlsFiles) -> LoadedTlsFiles {
        let mut problems = Vec::new();
        match Blocklist::read(self.settings.policy.blocked_file.as_deref()) {
            Ok(blocked) if blocked == **self.blocked.load() => {}
            Ok(blocked) => {
                let entries = blocked.users.len();
                self.blocked.store(Arc::new(blocked));
                tracing::info!(entries, "loaded the block file");
            }
            Err(error) => problems.push(format!("the previous block list stays in use: {error:#}")),
        }
        let tls = &self.settings.tls;
        let present = [&tls.cert, &tls.key, &tls.ca].map(|path| std::fs::read(path.as_ref()?).ok());
        match if present == loaded { Ok(None) } else { tls.load(self.node) } {
            Ok(None) => {}
            Ok(Some(tls)) => {
                let key = tls.certificate.key;
                let expires = moment(tls.certificate.not_after_s * 1_000);
                self.tls.store(Some(Arc::new(tls)));
                tracing::info!(%key, expires, "loaded the TLS certificate");
                loaded = present;
            }
            Err(error) => problems.push(format!("the previous TLS certificate stays in use: {error}")),
        }
        let mut known = self.file_problems.lock();
        // Log the reload errors only when the number of errors changes. Comparing the messages would not work, because
        // a message may contain the current time.
        if known.len() != problems.len() {
            problems.iter().for_each(|problem| tracing::warn!("{problem}"));
        }
        *known = problems;
        loaded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_file_may_have_comments_quotes_and_any_line_endings() {
        let text = format!("\u{feff}Ada, \"bob\" # not eve\r\n\r\n mks2.00000000000000aB.secret\r{:032x}", 7);
        let blocked = Blocklist::parse(&text);
        assert!(blocked.users.contains("ada") && blocked.users.contains("bob") && !blocked.users.contains("eve"));
        assert_eq!((blocked.tokens, blocked.keys), ([0xab].into(), [7].into()));
    }
}
