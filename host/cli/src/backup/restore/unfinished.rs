//! Finds out what earlier runs of a restore have left in the cluster: closed keyspaces, and keyspaces opened early.

use crate::ui::failure::Failure;
use anyhow::anyhow;
use bytes::Bytes;
use mks_backup::{Definition, Manifest, Summary};
use mks_proto::v1::BackupStatus;

/// Identifies the restore of one keyspace of one backup. So the same command finds it again, on any machine.
pub(super) fn restore_id(backup: u128, keyspace: u32) -> Bytes {
    let material = [&backup.to_be_bytes()[..], &keyspace.to_be_bytes()].concat();
    Bytes::copy_from_slice(&blake3::derive_key("mks restore id", &material)[..16])
}

/// The keyspaces that a command chooses of any backup.
#[derive(Clone, Copy)]
pub(super) struct ChosenKeyspaces<'a> {
    /// Empty: all.
    pub(super) names: &'a [String],
    pub(super) new_name: Option<&'a String>,
}

/// Returns the backup whose unfinished restore a command repeats, if there is one.
///
/// `latest` and an age stand for another backup as time passes. A repeat with that one would write over the keyspaces
/// that are open by now.
///
/// # Errors
/// If the command would touch the keyspaces of an unfinished restore, but may be no repeat of it.
pub(super) fn repeated<'a>(
    backups: &'a [Summary],
    status: &BackupStatus,
    ChosenKeyspaces { names, new_name }: ChosenKeyspaces<'_>,
) -> Result<Option<&'a Summary>, Failure> {
    for backup in backups.iter().rev() {
        let mut closed = 0;
        let mut opened = 0;
        let mut others = 0;
        for Definition { id, name, .. } in
            backup.keyspaces.iter().filter(|it| names.is_empty() || names.contains(&it.name))
        {
            let name = new_name.unwrap_or(name);
            let id = restore_id(backup.id, *id);
            if status.restores.iter().any(|restore| restore.keyspace == *name && restore.id == id) {
                closed += 1;
            } else if status.opened_early.get(name) == Some(&id) {
                opened += 1;
            } else {
                others += 1;
            }
        }
        if closed > 0 && others == 0 {
            return Ok(Some(backup));
        } else if closed > 0 || opened > 0 && names.is_empty() {
            return Err(refusal(&backup.name));
        }
    }
    Ok(None)
}

pub(super) fn refusal(backup: &str) -> Failure {
    Failure::Local(anyhow!(
        "a restore of backup {backup} is unfinished. Nothing was changed; name that backup to finish it, or end it with \
         `mks restore --abort`"
    ))
}

/// The keyspaces that were opened early, and that the cluster can forget when the keyspaces `ending` are opened. That
/// is all of this backup's, unless another one of it stays closed.
pub(super) fn ended_with(manifest: &Manifest, status: &BackupStatus, ending: &[&str]) -> Vec<String> {
    let is_ours = |id: &Bytes| manifest.keyspaces.iter().any(|it| restore_id(manifest.id, it.definition.id) == id);
    if status.restores.iter().any(|restore| is_ours(&restore.id) && !ending.contains(&restore.keyspace.as_str())) {
        return Vec::new();
    }
    status.opened_early.iter().filter(|(_, id)| is_ours(id)).map(|(name, _)| name.clone()).collect()
}
