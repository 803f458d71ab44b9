//! Finds and runs the Rust compiler for plugins. Used for the built-in plugins, and by `mks plugin build`.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

/// Environment variables of an outer cargo build that must not reach the nested build. Network, registry and jobserver
/// settings are inherited, and so are the flags for rustc.
const UNWANTED: [&str; 13] = [
    "CARGO_BUILD_RUSTC",
    "CARGO_BUILD_RUSTC_WRAPPER",
    "CARGO_BUILD_RUSTC_WORKSPACE_WRAPPER",
    "CARGO_BUILD_TARGET",
    "CARGO_BUILD_TARGET_DIR",
    "CARGO_INCREMENTAL",
    "CARGO_TARGET_DIR",
    "RUSTC",
    "RUSTC_BOOTSTRAP",
    "RUSTC_WORKSPACE_WRAPPER",
    "RUSTC_WRAPPER",
    "RUSTDOCFLAGS",
    "RUSTUP_TOOLCHAIN_SOURCE",
];
/// The release profile for plugins, which yields small, self-contained code. It overrides a crate's own profile, which
/// is meant for the host.
const PROFILE: [(&str, &str); 6] = [
    ("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "1"),
    ("CARGO_PROFILE_RELEASE_DEBUG", "0"),
    ("CARGO_PROFILE_RELEASE_LTO", "fat"),
    ("CARGO_PROFILE_RELEASE_OPT_LEVEL", "3"),
    ("CARGO_PROFILE_RELEASE_PANIC", "abort"),
    ("CARGO_PROFILE_RELEASE_STRIP", "symbols"),
];
/// The WebAssembly linker for Debian's Rust toolchain, whose packages omit rustc's own linker.
const DEBIAN_LINKER: &str = "/usr/bin/wasm-ld";
/// Where the releases of Debian's package `wasi-libc` put the C library.
const DEBIAN_LIBC: [&str; 2] = ["/usr/lib/wasm32-wasip1", "/usr/lib/wasm32-wasi"];
/// The script that stands between cargo and rustc.
const WRAPPER: &str = include_str!("wrapper.sh");
/// The folder of a cargo target directory in which plugins are built. The built-in plugins and those of authors use the
/// same one, and so the same compiled standard library.
pub const BUILD_FOLDER: &str = "plugins";
/// Prefixes of the variables in which the user or an outer cargo describes the build of the host.
const HOST_PREFIXES: [&str; 4] = ["CARGO_CFG_", "CARGO_FEATURE_", "CARGO_PROFILE_", "CARGO_UNSTABLE_"];
/// The settings of built-in plugins. A variable overrides every file of cargo's configuration, also if it is empty.
const BUILT_IN: [(&str, &str); 7] = [
    ("CARGO_ENCODED_RUSTFLAGS", ""),
    ("CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS", "false"),
    ("CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS", "false"),
    ("CARGO_PROFILE_RELEASE_RPATH", "false"),
    ("CARGO_INCREMENTAL", "0"),
    ("MKS_PLUGIN_IS_BUILT_IN", "yes"),
    ("RUSTC_WORKSPACE_WRAPPER", ""),
];

/// A compilation target for plugins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// Its standard library imports nothing. Built-in plugins use it.
    Bare,
    /// Its standard library imports WASI preview 1, which `mks plugin build` implements inside the component.
    Wasi,
}

impl Target {
    /// The name by which rustc knows the target.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Bare => "wasm32-unknown-unknown",
            Self::Wasi => "wasm32-wasip1",
        }
    }
}

/// A compiler that can build for WebAssembly.
#[derive(Clone, Debug)]
pub struct Toolchain {
    cargo: OsString,
    rustc: OsString,
    target: Target,
    /// Whether the standard library is compiled from source as part of the build.
    build_std: bool,
}

/// A prepared cargo command. It locks the target directory until dropped, so read the built modules before dropping it.
#[derive(Debug)]
pub struct Build {
    /// A `cargo build` command for WebAssembly. The caller adds the arguments that select the packages.
    pub cargo: Command,
    _lock: File,
}

impl Build {
    /// Keeps the user's flags, profiles and linker out of this build, wherever cargo reads them. They are meant for the
    /// host. Settings for the network and for registries still apply.
    pub fn ignore_host_settings(&mut self) {
        for (name, _) in env::vars_os() {
            if HOST_PREFIXES.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes())) {
                self.cargo.env_remove(name);
            }
        }
        self.cargo.envs(PROFILE).envs(BUILT_IN);
    }
}

/// Finds a toolchain for `target`. Tries the current toolchain, then `rustup target add`, then Debian's packages.
pub fn find(target: Target) -> Result<Toolchain, String> {
    let current = Toolchain {
        cargo: env::var_os("CARGO").unwrap_or_else(|| "cargo".into()),
        rustc: env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()),
        target,
        build_std: false,
    };
    let may_install = env::var("RUSTUP_AUTO_INSTALL").map_or(true, |value| value != "0");
    let name = target.name();
    if has_target(&current.rustc, name) || (may_install && add_target(name) && has_target(&current.rustc, name)) {
        return Ok(current);
    }
    let debian = Toolchain { cargo: "/usr/bin/cargo".into(), rustc: "/usr/bin/rustc".into(), target, build_std: true };
    let lacks = debian_lacks(target);
    if lacks.is_empty() {
        return Ok(debian);
    }
    Err(format!(
        "plugins need a Rust compiler for {name}, and none is installed. Do one of these:\n\
         - rustup target add {name}\n\
         - apt-get install cargo-web rustc-web rust-web-src lld wasi-libc   (Debian; missing here: {})",
        lacks.join(", ")
    ))
}

fn has_target(rustc: &OsString, target: &str) -> bool {
    let Ok(output) = Command::new(rustc).args(["--print", "sysroot"]).output() else { return false };
    let sysroot = PathBuf::from(String::from_utf8_lossy(&output.stdout).trim());
    output.status.success() && sysroot.join("lib/rustlib").join(target).join("lib").is_dir()
}

fn add_target(target: &str) -> bool {
    Command::new("rustup").args(["target", "add", target]).status().is_ok_and(|status| status.success())
}

/// Returns the packages of Debian's WebAssembly toolchain that are not installed.
fn debian_lacks(target: Target) -> Vec<&'static str> {
    let parts = [
        ("/usr/bin/cargo", "cargo-web"),
        ("/usr/bin/rustc", "rustc-web"),
        ("/usr/lib/rustlib/src/rust/library/std/Cargo.toml", "rust-web-src"),
        (DEBIAN_LINKER, "lld"),
    ];
    let libc = (target == Target::Wasi && debian_libc().is_none()).then_some("wasi-libc");
    parts.into_iter().filter(|(file, _)| !Path::new(file).exists()).map(|(_, package)| package).chain(libc).collect()
}

fn debian_libc() -> Option<&'static str> {
    DEBIAN_LIBC.into_iter().find(|folder| Path::new(folder).join("libc.a").exists())
}

impl Toolchain {
    /// Whether this toolchain compiles the standard library from source. Only such a toolchain supports one cargo
    /// target directory for several plugin projects.
    #[must_use]
    pub fn builds_std(&self) -> bool {
        self.build_std
    }

    /// Prepares a build of the project in `root`. Calls `on_wait` if another build is using `target_dir`.
    ///
    /// # Errors
    /// When `target_dir` can't be written.
    pub fn build(&self, root: &Path, target_dir: &Path, on_wait: impl FnOnce()) -> io::Result<Build> {
        fs::create_dir_all(target_dir)?;
        let lock = File::create(target_dir.join("plugin.lock"))?;
        if lock.try_lock().is_err() {
            on_wait();
            lock.lock()?;
        }
        if self.build_std {
            remove_modules(&target_dir.join(self.target.name()))?;
            remove_local_build_scripts(target_dir)?;
        }
        let wrapper = target_dir.join("plugin-rustc");
        if fs::read(&wrapper).ok().as_deref() != Some(WRAPPER.as_bytes()) {
            fs::write(&wrapper, WRAPPER)?;
        }
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
        let mut cargo = self.cargo_build(root, target_dir);
        cargo.env("RUSTC_WRAPPER", wrapper).env("MKS_PLUGIN_DIRECTORY", root);
        cargo.env("MKS_PLUGIN_CRATES", cargo_home().unwrap_or_default());
        let libc = if self.build_std && self.target == Target::Wasi { debian_libc() } else { None };
        cargo.env("MKS_PLUGIN_LIBC", libc.unwrap_or_default());
        Ok(Build { cargo, _lock: lock })
    }

    fn cargo_build(&self, root: &Path, target_dir: &Path) -> Command {
        let mut cargo = Command::new(&self.cargo);
        let target = self.target.name();
        cargo.current_dir(root).args(["build", "--release", "--target", target, "--target-dir"]).arg(target_dir);
        for name in UNWANTED {
            cargo.env_remove(name);
        }
        cargo.env("CARGO_BUILD_BUILD_DIR", target_dir).env("RUSTC", &self.rustc).envs(PROFILE);
        if self.build_std {
            // Debian ships the standard library for WebAssembly as source only. Compiling the library needs an unstable
            // cargo feature.
            cargo.env("RUSTC_BOOTSTRAP", "1").args(["-Z", "build-std=std,panic_abort"]);
            // Plugins neither unwind nor print backtraces. The flag also overrides cargo's configuration.
            cargo.args(["-Z", "build-std-features="]);
            // Make cargo detect changed sources by checksum instead of modification time. Projects share a target
            // directory, and two of them may have crates with the same name.
            cargo.args(["-Z", "checksum-freshness"]);
            cargo.env(format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_")), DEBIAN_LINKER);
        }
        cargo
    }
}

/// The paths in `folder`. A missing folder has none.
fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Deletes old `.wasm` files from the shared target directory. Otherwise cargo could reuse another project's file of
/// the same name.
fn remove_modules(outputs: &Path) -> io::Result<()> {
    let files = entries(&outputs.join("release/deps"));
    files.filter(|file| file.extension().is_some_and(|kind| kind == "wasm")).try_for_each(fs::remove_file)
}

/// Deletes the compiled build scripts of projects from the shared target directory, so that they run again. Cargo
/// compares their inputs by time, and would reuse what another project of the same name has generated.
fn remove_local_build_scripts(target_dir: &Path) -> io::Result<()> {
    // Cargo names the sources of a project by relative paths, and all others by absolute ones.
    let lists_local_source = |file: PathBuf| {
        let rule = file.extension().filter(|kind| *kind == "d").and_then(|_| fs::read_to_string(&file).ok());
        rule.is_some_and(|rule| rule.split_once(".d: ").is_some_and(|(_, sources)| !sources.starts_with('/')))
    };
    let scripts = entries(&target_dir.join("release/build"));
    scripts.filter(|script| entries(script).any(lists_local_source)).try_for_each(fs::remove_dir_all)
}

/// The directory in which cargo keeps the sources of dependencies.
fn cargo_home() -> Option<PathBuf> {
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    home.or_else(|| Some(PathBuf::from(env::var_os("HOME")?).join(".cargo")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_build_scripts_of_projects_run_again() {
        let target_dir = env::temp_dir().join(format!("mks-build-scripts-{}", std::process::id()));
        let scripts = [("plugin-1", "build.rs"), ("std-2", "/rust/std/build.rs")].map(|(name, source)| {
            let script = target_dir.join("release/build").join(name);
            fs::create_dir_all(&script).unwrap();
            fs::write(script.join("build.d"), format!("/target/build.d: {source}\n")).unwrap();
            script
        });
        remove_local_build_scripts(&target_dir).unwrap();
        assert_eq!(scripts.map(|script| script.exists()), [false, true]);
        fs::remove_dir_all(target_dir).unwrap();
    }

    fn flags_behind_the_wrapper(is_built_in: &str, flags: &str) -> String {
        let mut wrapper = Command::new("sh");
        wrapper.args(["-c", WRAPPER, "wrapper", "echo"]).args(flags.split(' '));
        wrapper.env("RUSTC_LINKER", "clang").env("MKS_PLUGIN_IS_BUILT_IN", is_built_in);
        String::from_utf8(wrapper.output().unwrap().stdout).unwrap()
    }

    #[test]
    fn a_built_in_plugin_gets_neither_the_profile_of_a_package_nor_the_linker_of_the_host() {
        let usual = "--target wasm32-unknown-unknown -C panic=abort";
        let more = "-C opt-level=1 -C debuginfo=2 -C debug-assertions=on -C overflow-checks=on -C linker=clang";
        assert_eq!(flags_behind_the_wrapper("yes", &format!("{usual} {more}")), flags_behind_the_wrapper("yes", usual));
        assert!(flags_behind_the_wrapper("yes", more).starts_with(more), "build scripts run on the host");
    }

    #[test]
    fn the_standard_library_has_the_same_flags_for_authors_and_for_built_in_plugins() {
        let flags = "--target wasm32-wasip1 -Z force-unstable-if-unmarked -C opt-level=1 -C overflow-checks=on";
        assert_eq!(flags_behind_the_wrapper("", flags), flags_behind_the_wrapper("yes", flags));
    }

    #[test]
    fn an_author_keeps_all_flags_but_the_choice_of_a_native_linker() {
        let own = "--target wasm32-wasip1 -Copt-level=1 -Clink-arg=--stack-first";
        for linker in [
            "-C link-arg=-fuse-ld=mold",
            "-C linker=gcc -C link-arg=--ld-path=/usr/bin/mold",
            "-C link-args=-fuse-ld=lld",
            "-Clink-arg=-fuse-ld=lld -Clink-arg=-Wl,--no-rosegment",
            "-C link-arg=-B/usr/libexec/mold",
        ] {
            let flags = flags_behind_the_wrapper("", &format!("{own} {linker}"));
            assert!(flags.starts_with(&format!("{own} -Ctarget-feature")), "{flags}");
        }
        let with_wasi_sdk = "--target wasm32-wasip1 -Clinker=/opt/wasi-sdk/bin/clang -Clink-arg=-Wl,--stack-first";
        assert!(flags_behind_the_wrapper("", with_wasi_sdk).starts_with(with_wasi_sdk));
    }
}
