//! Keeps the native code of the large components that a user has worked with last.
//!
//! A plugin in Python compiles for half a minute. With the code that `build` has left, `check` starts at once.

use std::cmp::Reverse;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Smaller components compile within about a second.
pub(super) const BYTES_MIN: usize = 1 << 20;
/// The number of components whose code is kept. That of a plugin in Python has about 35 MB.
const KEPT_MAX: usize = 8;

/// The directory in the user's `cache` for a sandbox that loads `component`. Returns `None` if the component is small,
/// or the cache is unusable.
pub(super) fn directory(cache: &Path, component: &[u8]) -> Option<PathBuf> {
    if component.len() < BYTES_MIN {
        return None;
    }
    let all = cache.join("native-code");
    // Native code runs outside the sandbox. So root must not use the cache of a user whose HOME it has inherited.
    let existing = all.ancestors().find_map(|path| fs::metadata(path).ok())?;
    if existing.uid() != rustix::process::geteuid().as_raw() {
        return None;
    }
    let directory = all.join(blake3::hash(component).to_hex().as_str());
    DirBuilder::new().recursive(true).mode(0o700).create(&directory).ok()?;
    let others_can_write = fs::metadata(&all).ok()?.mode() & 0o022 != 0;
    if others_can_write {
        return None;
    }
    File::open(&directory).and_then(|opened| opened.set_modified(SystemTime::now())).ok()?;
    evict(&all).ok()?;
    Some(directory)
}

/// Deletes the least recently used directories.
fn evict(all: &Path) -> io::Result<()> {
    let mut entries: Vec<_> = fs::read_dir(all)?.flatten().collect();
    entries.sort_by_cached_key(|entry| Reverse(entry.metadata().and_then(|found| found.modified()).ok()));
    for entry in entries.iter().skip(KEPT_MAX) {
        // Another command may be deleting it too.
        drop(fs::remove_dir_all(entry.path()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn only_the_large_components_that_were_used_last_are_kept() {
        let cache = tempfile::tempdir().expect("a directory");
        assert_eq!(directory(cache.path(), b"small"), None);
        let used = |number: usize| directory(cache.path(), &vec![0; BYTES_MIN + number]).expect("usable");
        let all: Vec<PathBuf> = (0..KEPT_MAX).map(used).collect();
        assert_eq!(used(0), all[0]);
        used(KEPT_MAX);
        assert_eq!(all.iter().filter(|kept| !kept.exists()).collect::<Vec<_>>(), [&all[1]]);
    }

    #[test]
    fn a_cache_that_others_can_write_is_not_used() {
        let cache = tempfile::tempdir().expect("a directory");
        let component = vec![0; BYTES_MIN];
        assert!(directory(cache.path(), &component).is_some());
        fs::set_permissions(cache.path().join("native-code"), fs::Permissions::from_mode(0o777)).expect("ours");
        assert_eq!(directory(cache.path(), &component), None);
    }
}
