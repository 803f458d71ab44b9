//! Protects the files of any engine from that engine's own recovery.

use crate::files::walk;
use rustix::fs::SeekFrom;
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A file that was last written this long before a successful fsync of the store can't have a failed write.
const RECENT: Duration = Duration::from_secs(60);
const CHUNK_BYTES: usize = 256 << 10;
/// Direct I/O needs aligned buffers and offsets.
const ALIGNMENT_BYTES: usize = 4 << 10;

/// Makes the disk hold what recovery will read from the recent files of `engine`. `synced_at` is the time of the
/// store's last fsync.
///
/// After a failed fsync, Linux keeps the pages that it could not write, and never tries them again. An engine would
/// replay them and append behind them, and the next reboot would leave a gap in its journal. Dropping those pages from
/// the cache is not enough, because ext4 then fails each read of them.
pub(crate) fn write_cached_pages(engine: &Path, synced_at: SystemTime) -> io::Result<()> {
    let since = synced_at.checked_sub(RECENT).unwrap_or(SystemTime::UNIX_EPOCH);
    let mut write = |entry: &fs::DirEntry| {
        let metadata = entry.metadata()?;
        let is_recent = metadata.is_file() && metadata.modified()? >= since;
        if is_recent { write_differing_chunks(&entry.path(), open_direct(&entry.path()).as_ref()) } else { Ok(()) }
    };
    // The engine reports a missing directory as damage.
    if engine.is_dir() { walk(engine, &mut write) } else { Ok(()) }
}

/// Opens a file for reads that bypass the page cache. `None` if its file system has none.
#[cfg(target_os = "linux")]
fn open_direct(path: &Path) -> Option<File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path).ok()
}

#[cfg(not(target_os = "linux"))]
const fn open_direct(_: &Path) -> Option<File> {
    None
}

/// Writes each chunk of a file again, unless `disk` has the same bytes there.
fn write_differing_chunks(path: &Path, disk: Option<&File>) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let (mut cached, mut unaligned) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES + ALIGNMENT_BYTES]);
    let padding = unaligned.as_ptr().addr().wrapping_neg() % ALIGNMENT_BYTES;
    let stored = &mut unaligned[padding..][..CHUNK_BYTES];
    let mut at = 0;
    loop {
        // A journal ends in a hole of up to 64 MiB.
        at = match rustix::fs::seek(&file, SeekFrom::Data(at)) {
            Ok(data) => data - data % CHUNK_BYTES as u64,
            Err(Errno::NXIO) => break,
            Err(_) => at,
        };
        let length = file.read_at(&mut cached, at)?;
        if length == 0 {
            break;
        }
        let found = disk.and_then(|disk| disk.read_at(stored, at).ok());
        if found.is_none_or(|found| stored[..found] != cached[..length]) {
            file.write_all_at(&cached[..length], at)?;
        }
        at += CHUNK_BYTES as u64;
    }
    file.sync_data()
}

/// Makes a hard link in `to` for each file below `from` whose name is still free there.
pub(crate) fn link_missing(from: &Path, to: &Path) -> io::Result<()> {
    walk(from, &mut |entry| {
        let path = entry.path();
        let target = to.join(path.strip_prefix(from).map_err(io::Error::other)?);
        match if entry.file_type()?.is_dir() { fs::create_dir(target) } else { fs::hard_link(path, target) } {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            linked => linked,
        }
    })
}

/// Hard links to an engine's files, which last until the store has passed its checks.
///
/// An engine that misreads its list of files deletes intact ones as garbage. They may hold the last copy of a record.
#[must_use]
pub(crate) struct KeptFiles(PathBuf);

impl KeptFiles {
    /// Links the files of `engine` into `kept`. The links of an earlier failed start stay as they are.
    pub(crate) fn link(engine: &Path, kept: &Path) -> Self {
        match fs::create_dir(kept).and_then(|()| link_missing(engine, kept)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                tracing::warn!(%error, "can't create hard links to the engine's files, so any file that it deletes \
                                        during its recovery is lost");
            }
            _ => {}
        }
        Self(kept.to_owned())
    }

    pub(crate) fn release(self) {
        if let Err(error) = fs::remove_dir_all(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "{} is no longer needed, but can't be removed", self.0.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_written_again_only_if_the_disk_has_other_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let (path, disk) = (directory.path().join("cached"), directory.path().join("disk"));
        let content = vec![7; 2 * CHUNK_BYTES + 1];
        for (on_disk, is_written) in [(&content[..], false), (&content[1..], true), (&[0; 9][..], true)] {
            fs::write(&path, &content).and_then(|()| fs::write(&disk, on_disk)).unwrap();
            File::open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            write_differing_chunks(&path, Some(&File::open(&disk).unwrap())).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().modified().unwrap() > SystemTime::UNIX_EPOCH, is_written);
            assert_eq!(fs::read(&path).unwrap(), content);
        }
    }
}
