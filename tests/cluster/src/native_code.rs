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
        // Sandboxed engines have a cache of their own.
        let caches = ["", "engines"].map(Path::new).into_iter().filter(|cache| directory.join(cache).exists());
        let paths = caches.flat_map(|cache| {
            let native = fs::read_dir(directory.join(cache).join("native")).expect("a ready node has a plugin cache");
            native.flatten().map(|file| cache.join("native").join(file.file_name())).chain([cache.join("fingerprint")])
        });
        let read = |path: PathBuf| fs::read(directory.join(&path)).map(|bytes| (path, bytes));
        paths.map(read).collect::<Result<_, _>>().expect("the cache is readable")
    });
}

/// Copies the saved cache to a node that has no data directory yet.
pub(crate) fn provide(data_dir: &Path) {
    let Some(files) = FILES.get().filter(|_| !data_dir.exists()) else { return };
    for (path, bytes) in files {
        let path = data_dir.join("plugins").join(path);
        let made = DirBuilder::new().recursive(true).mode(0o700).create(path.with_file_name(""));
        made.and_then(|()| fs::write(path, bytes)).expect("the test's directory is writable");
    }
}
