//! Keeps the backup of an interrupted restore until that restore is repeated.

use crate::error::{ErrorKind, Result};
use crate::format::layout::{HELD, is_name, parse_id};
use crate::format::manifest::Manifest;
use crate::repository::Repository;
use crate::system::now_ms;
use bytes::Bytes;

/// After this time, a schedule takes a restore for abandoned.
const KEPT_MS: u64 = 7 * 86_400_000;

/// Identifies a restore by what it writes. So a repeat has the same holder, with any backup and on any machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holder {
    pub cluster: u128,
    pub is_undo: bool,
    /// A hash of the keyspace's name, and of the keys that an undo has chosen.
    subject: u128,
}

impl Holder {
    #[must_use]
    pub fn of_restore(cluster: u128, keyspace: &str) -> Self {
        Self { cluster, is_undo: false, subject: hash([keyspace.as_bytes()]) }
    }

    #[must_use]
    pub fn of_undo<'a>(cluster: u128, keyspace: &'a str, keys: impl Iterator<Item = &'a [u8]>) -> Self {
        Self { cluster, is_undo: true, subject: hash(std::iter::once(keyspace.as_bytes()).chain(keys)) }
    }

    /// `restore` or `undo`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        if self.is_undo { "undo" } else { "restore" }
    }
}

fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u128 {
    let mut hasher = blake3::Hasher::new_derive_key("mks backup holder");
    for part in parts {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
    }
    let mut hash = [0; 16];
    hasher.finalize_xof().fill(&mut hash);
    u128::from_be_bytes(hash)
}

/// The mark of an unfinished restore on its backup. Unlike the file of a reader, it outlives its process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hold {
    pub backup: String,
    pub holder: Holder,
    /// In Unix milliseconds.
    pub since_ms: u64,
}

impl Hold {
    fn path(&self) -> String {
        let Self { backup, holder, since_ms } = self;
        format!("{HELD}/{backup}.{}-{:032x}-{:032x}-{since_ms}", holder.kind(), holder.cluster, holder.subject)
    }

    /// Parses a path below [`HELD`].
    fn of_listed(name: &str) -> Option<Self> {
        let (backup, fields) = name.rsplit_once('.').filter(|(backup, _)| is_name(backup))?;
        let [kind, cluster, subject, since_ms] = fields.split('-').collect::<Vec<_>>()[..] else { return None };
        let holder = Holder { cluster: parse_id(cluster)?, is_undo: kind == "undo", subject: parse_id(subject)? };
        let hold = Self { backup: backup.to_owned(), holder, since_ms: since_ms.parse().ok()? };
        (hold.path() == format!("{HELD}/{name}")).then_some(hold)
    }

    /// Whether the schedules of `cluster` obey this hold. A cluster knows better which of its own restores have ended.
    pub(super) fn binds_schedules_of(&self, cluster: u128) -> bool {
        (self.holder.is_undo || self.holder.cluster != cluster) && now_ms().abs_diff(self.since_ms) < KEPT_MS
    }
}

impl Repository {
    /// Lists the holds on all backups.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn holds(&self) -> Result<Vec<Hold>> {
        Ok(self.files.list(HELD).await?.iter().filter_map(|file| Hold::of_listed(&file.name)).collect())
    }

    /// Holds a backup. Returns `false` if the store refuses that, as it does for a caller that may only read.
    ///
    /// # Errors
    /// If the store is unreachable.
    pub async fn hold(&self, manifest: &Manifest, holders: &[Holder]) -> Result<bool> {
        for &holder in holders {
            let hold = Hold { backup: manifest.name.clone(), holder, since_ms: now_ms() };
            match self.files.put(&hold.path(), Bytes::new()).await {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::Unreachable => return Err(error),
                Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Removes the holds for which `has_ended` is true.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn release(&self, has_ended: impl Fn(&Hold) -> bool) -> Result<()> {
        for hold in self.holds().await? {
            if has_ended(&hold) {
                self.files.remove(&hold.path()).await?;
            }
        }
        Ok(())
    }
}
