//! Unmounts a FUSE file system even if it is busy.

use fuser::BackgroundSession;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A FUSE mount that is unmounted on drop.
pub(crate) struct Mount {
    session: Option<BackgroundSession>,
    at: PathBuf,
}

impl Mount {
    pub(super) fn new(session: BackgroundSession, at: &Path) -> Self {
        Self { session: Some(session), at: at.to_owned() }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // For root, fuser gives up while a file is open. A child process of any test has copies of all open files
        // between its fork and its exec.
        if let Some(Err(error)) = self.session.take().map(BackgroundSession::umount_and_join) {
            println!("unmounting: {error}");
            // Without power, the disk would fail the lookups that canonicalize its path.
            let _ = Command::new("umount").args(["--lazy", "--no-canonicalize"]).arg(&self.at).status();
        }
    }
}
