//! One directory for what the builds of all plugins share: above all the standard library, where it has to be compiled.

use mks_sandbox::toolchain::TARGET;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// Where cargo builds: in `CARGO_TARGET_DIR`, or else in the plugin's own directory, or in one for all plugins if each
/// of them needs the standard library.
pub(super) fn target_directory(plugin: &Path, builds_std: bool) -> PathBuf {
    if let Some(chosen) = env::var_os("CARGO_TARGET_DIR").filter(|chosen| !chosen.is_empty()) {
        let (chosen, name) = (plugin.join(chosen), blake3::hash(plugin.as_os_str().as_encoded_bytes()));
        // Without the standard library little could be shared, and crates of the same name would be mistaken.
        return if builds_std { chosen } else { chosen.join(format!("plugin-{}", &name.to_hex()[..16])) };
    }
    let home = || Some(PathBuf::from(env::var_os("HOME")?).join(".cache"));
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(home).filter(|_| builds_std);
    cache.map_or_else(|| plugin.join("target/plugin"), |cache| cache.join("mks/plugins"))
}

/// Whether the standard library was compiled there before.
pub(super) fn has_std(target: &Path) -> bool {
    let files = fs::read_dir(target.join(TARGET).join("release/deps")).into_iter().flatten().flatten();
    files.map(|file| file.file_name()).any(|name| name.to_string_lossy().starts_with("libstd-"))
}
