//! Caches the compiled built-in plugins of the first cluster of a test run, and copies them to later nodes.
//!
//! Compiling these plugins takes most of the CPU time of a node's first start.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The files of a plugin cache, with their paths in the plugin directory.
static FILES: OnceLock<Vec<(PathBuf, Vec<u8>)>> = OnceLock::new();

/// Saves the plugin cache of a node that has just become ready. Only the first call has an effect.
pub(crate) fn remember(data_dir: &Path) {
    FILES.get_or_init(|| {
        let directory = data_dir.join("plugins");
        let native = fs::read_dir(directory.join("native")).expect("a ready node has a plugin cache");
        let paths = native.flatten().map(|file| PathBuf::from("native").join(file.file_name()));
        let read = |path: PathBuf| fs::read(directory.join(&path)).map(|bytes| (path, bytes));
        paths.chain(["fingerprint".into()]).map(read).collect::<Result<_, _>>().expect("the cache is readable")
    });
}

/// Copies the saved cache to a node that has no data directory yet.
pub(crate) fn provide(data_dir: &Path) {
    let Some(files) = FILES.get().filter(|_| !data_dir.exists()) else { return };
    let directory = data_dir.join("plugins");
    let made = DirBuilder::new().recursive(true).mode(0o700).create(directory.join("native"));
    made.and_then(|()| files.iter().try_for_each(|(path, bytes)| fs::write(directory.join(path), bytes)))
        .expect("the test's directory is writable");
}
