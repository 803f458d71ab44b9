//! The paths of a repository. Every path is built from a checked name or from a hash.

use crate::error::{Error, Result, shown};
use mks_logic::cluster::NAME_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::fmt;

pub(crate) const HEADER: &str = "mks-backup.json";
/// Records and plugins, by the hash of their content.
pub(crate) const OBJECTS: &str = "objects";
/// The manifests of finished backups.
pub(crate) const BACKUPS: &str = "backups";
/// The progress of unfinished backups.
pub(crate) const PARTS: &str = "parts";
/// One empty file for each backup whose deletion has begun and has not ended.
pub(crate) const DELETED: &str = "deleted";
/// The leases of running deletes.
pub(crate) const DELETING: &str = "deleting";
/// One empty file for each object that a verification found damaged.
pub(crate) const DAMAGED: &str = "damaged";

/// The word that stands for the newest backup.
pub const LATEST: &str = "latest";

/// The name of an object: the keyed BLAKE3 hash of its content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectId(pub(crate) [u8; 32]);

impl ObjectId {
    /// The path of the object in its repository.
    #[must_use]
    pub fn path(&self) -> String {
        format!("{OBJECTS}/{:02x}/{self}", self.0[0])
    }

    pub(crate) fn note_path(&self) -> String {
        format!("{DAMAGED}/{self}")
    }

    pub(crate) fn parse(hex: &str) -> Option<Self> {
        let id = Self(*blake3::Hash::from_hex(hex).ok()?.as_bytes());
        (!hex.bytes().any(|byte| byte.is_ascii_uppercase())).then_some(id)
    }

    /// Parses a path below [`OBJECTS`].
    pub(crate) fn of_listed(name: &str) -> Option<Self> {
        let (folder, hex) = name.split_once('/')?;
        Self::parse(hex).filter(|_| folder.len() == 2 && hex.starts_with(folder))
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&blake3::Hash::from_bytes(self.0).to_hex())
    }
}

impl fmt::Debug for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Whether `name` follows the rules for the names of keyspaces, which make it safe in a path.
pub(crate) fn is_name(name: &str) -> bool {
    mks_logic::cluster::check_name("name", name).is_ok()
}

/// Checks the name of a backup or of a schedule, as `what` says.
pub(crate) fn check_name(what: &str, name: &str) -> Result<()> {
    if is_name(name) {
        return Ok(());
    }
    let remedy = format!("Use 1 to {NAME_BYTES_MAX} of a-z, 0-9, '.', '_' and '-', not a dot first");
    Err(Error::invalid(format!("a {what} can't be named \"{}\"", shown(name)), remedy))
}

pub(crate) fn manifest_path(name: &str) -> String {
    format!("{BACKUPS}/{name}")
}

pub(crate) fn deleted_path(name: &str) -> String {
    format!("{DELETED}/{name}")
}

/// Parses 32 hex digits in lower case.
pub(crate) fn parse_id(hex: &str) -> Option<u128> {
    u128::from_str_radix(hex, 16).ok().filter(|id| format!("{id:032x}") == hex)
}

/// One file of an unfinished backup. The files are removed in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Part {
    /// The runs of one finished partition.
    Checkpoint(u16),
    /// All objects of the manifest that one process is about to write.
    Claim(u128),
    /// When and how the backup began.
    Attempt,
}

impl Part {
    pub(crate) fn path(self, backup: &str) -> String {
        match self {
            Self::Checkpoint(partition) => format!("{PARTS}/{backup}.p{partition}"),
            Self::Claim(id) => format!("{PARTS}/{backup}.claim-{id:032x}"),
            Self::Attempt => format!("{PARTS}/{backup}.attempt"),
        }
    }

    /// Parses a path below [`PARTS`] into the name of the backup and the part.
    pub(crate) fn of_listed(name: &str) -> Option<(&str, Self)> {
        let (backup, end) = name.rsplit_once('.').filter(|(backup, _)| is_name(backup))?;
        let part = match end.strip_prefix("claim-") {
            Some(id) => Self::Claim(parse_id(id)?),
            None if end == "attempt" => Self::Attempt,
            None => Self::Checkpoint(end.strip_prefix('p')?.parse().ok()?),
        };
        (part.path(backup) == format!("{PARTS}/{name}")).then_some((backup, part))
    }
}

/// A name from a time in UTC, such as `2026-03-01-041500`, with the name of the schedule before it.
pub(crate) fn name_at(schedule: Option<&str>, unix_ms: u64) -> String {
    let (mut days, seconds) = (unix_ms / 86_400_000, unix_ms / 1_000 % 86_400);
    let (mut year, mut month) = (1970_u64, 1);
    loop {
        let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
        let length = [31, 28 + u64::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31][month - 1];
        let Some(left) = days.checked_sub(length) else { break };
        (days, year, month) = (left, year + u64::from(month == 12), month % 12 + 1);
    }
    let prefix = schedule.map(|schedule| format!("{schedule:.40}-")).unwrap_or_default();
    format!(
        "{prefix}{year}-{month:02}-{:02}-{:02}{:02}{:02}",
        days + 1,
        seconds / 3_600,
        seconds / 60 % 60,
        seconds % 60
    )
}
