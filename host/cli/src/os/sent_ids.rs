//! Records the request ids that this user's commands have sent recently, so that a repeated command is marked as a
//! retry.
//!
//! A first attempt is not marked, because a retry waits for all replicas that could know of an earlier attempt.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io};

/// How long an id is kept. Replicas keep their receipts for ten minutes.
const KEPT: Duration = Duration::from_secs(3_600);

/// Records an id. True if it may have been sent before: it was recorded already, or it can't be recorded.
pub(crate) fn may_be_retry(id: [u8; 16]) -> bool {
    directory().is_none_or(|directory| record(&directory, id, KEPT).is_err())
}

fn directory() -> Option<PathBuf> {
    let configured = |name| env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let home = configured("XDG_STATE_HOME").or_else(|| configured("XDG_CONFIG_HOME"));
    Some(home.or_else(|| Some(env::home_dir()?.join(".local/state")))?.join("mks/sent"))
}

/// Creates an empty file for the id, which fails if it exists. One call in 256 removes old files.
fn record(directory: &Path, id: [u8; 16], kept: Duration) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    if blake3::hash(&id).as_bytes()[0] == 0 {
        remove_old(directory, kept);
    }
    File::create_new(directory.join(format!("{:032x}", u128::from_be_bytes(id)))).map(drop)
}

fn remove_old(directory: &Path, kept: Duration) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let age = entry.metadata().and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
        if age.is_some_and(|age| age >= kept) {
            // Another command may have removed it.
            drop(fs::remove_file(entry.path()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_recorded_once_and_old_ones_are_removed() {
        let home = tempfile::tempdir().unwrap();
        let ids = || (0..2_000_u128).map(u128::to_be_bytes);
        assert!(ids().all(|id| record(home.path(), id, KEPT).is_ok()));
        assert!(ids().all(|id| record(home.path(), id, KEPT).is_err()));
        remove_old(home.path(), Duration::ZERO);
        assert!(record(home.path(), [0; 16], KEPT).is_ok());
    }
}
