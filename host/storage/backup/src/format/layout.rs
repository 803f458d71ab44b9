//! The paths of a repository. Every path is built from a checked name or from a hash.

use crate::error::{Error, Result, shown};
use crate::system::utc;
use mks_logic::cluster::NAME_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::fmt;

pub(crate) const HEADER: &str = "mks-backup.json";
/// A random id, by which a schedule recognises its repository.
pub(crate) const IDENTITY: &str = "mks-backup.id";
/// Records, patches, indexes and plugins, by the hash of their content.
pub(crate) const OBJECTS: &str = "objects";
/// The manifests of finished backups.
pub(crate) const BACKUPS: &str = "backups";
/// The progress of unfinished backups.
pub(crate) const PARTS: &str = "parts";
/// One empty file for each backup whose deletion has begun and has not ended.
pub(crate) const DELETED: &str = "deleted";
/// The leases of running deletes.
pub(crate) const DELETING: &str = "deleting";
/// One empty file for each process that reads a backup.
pub(crate) const READING: &str = "reading";
/// One empty file for each keyspace of an unfinished restore, and for each unfinished undo.
pub(crate) const HELD: &str = "held";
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

    /// A number that rises with the id.
    pub(crate) const fn position(&self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.0;
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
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
        if folder.len() == 2 && hex.starts_with(folder) { Self::parse(hex) } else { None }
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

/// A name from a time in UTC: `2026-03-01-041500`, or for a schedule `offsite-20260301-041500`.
pub(crate) fn name_at(schedule: Option<&str>, unix_ms: u64) -> String {
    let time = utc(unix_ms);
    let date = time.date().to_string();
    let (hour, minute, second) = time.as_hms();
    let start = schedule.map_or_else(|| date.clone(), |schedule| format!("{schedule:.40}-{}", date.replace('-', "")));
    format!("{start}-{hour:02}{minute:02}{second:02}")
}
