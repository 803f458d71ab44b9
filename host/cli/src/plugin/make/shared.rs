//! Chooses the cargo target directory of a plugin. Plugins share one directory if the standard library must be
//! compiled.

use mks_toolchain::{BUILD_FOLDER, Target};
use std::path::{Path, PathBuf};
use std::{env, fs};

/// The target directory: `CARGO_TARGET_DIR` if set, else a shared cache if `builds_std`, else the plugin's own
/// directory.
pub(super) fn target_directory(plugin: &Path, builds_std: bool) -> PathBuf {
    if let Some(chosen) = env::var_os("CARGO_TARGET_DIR").filter(|chosen| !chosen.is_empty()) {
        let chosen = plugin.join(chosen);
        let name = blake3::hash(plugin.as_os_str().as_encoded_bytes());
        // Without a compiled standard library there is little to share, and crates with the same name would collide.
        return if builds_std {
            chosen.join(BUILD_FOLDER)
        } else {
            chosen.join(format!("plugin-{}", &name.to_hex()[..16]))
        };
    }
    // `./dev` builds the built-in plugins there too.
    if builds_std && let Some(cache) = user_cache() {
        return cache.join("target").join(BUILD_FOLDER);
    }
    plugin.join("target/plugin")
}

/// The directory for the caches of `mks`, by the XDG rules.
pub(crate) fn user_cache() -> Option<PathBuf> {
    let absolute = |name: &str| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME")?.join(".cache")))?.join("mks"))
}

/// Whether the target directory already has a compiled standard library.
pub(super) fn has_std(directory: &Path, target: Target) -> bool {
    let files = fs::read_dir(directory.join(target.name()).join("release/deps")).into_iter().flatten().flatten();
    files.map(|file| file.file_name()).any(|name| name.to_string_lossy().starts_with("libstd-"))
}
