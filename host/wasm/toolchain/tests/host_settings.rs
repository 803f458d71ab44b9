//! Builds a small crate as a built-in plugin, with the real cargo, rustc and linker.
#![allow(clippy::unwrap_used, reason = "helpers of tests may end the test")]

use mks_toolchain::{BUILD_FOLDER, Target};
use std::fs;
use std::path::Path;

const MANIFEST: &str = r#"
package = { name = "probe", edition = "2024" }
lib = { path = "lib.rs", crate-type = ["cdylib"] }
[workspace]
"#;
const SOURCE: &str = r#"#[unsafe(no_mangle)] extern "C" fn add(a: u8, b: u8) -> u8 { debug_assert!(a > b); a + b }"#;
const HOST_CONFIG: &str = r#"
[build]
rustflags = ["-Ctarget-cpu=native"]
rustc-workspace-wrapper = "false"
build-dir = "/dev/null/build"
incremental = true
[target.'cfg(all())']
rustflags = ["-Clink-arg=-Wl,--no-rosegment"]
[profile.release]
debug-assertions = true
overflow-checks = true
opt-level = 0
[unstable]
build-std-features = ["optimize_for_size"]
"#;

fn module(config: &str, variables: &[(&str, &str)]) -> Vec<u8> {
    let temporary = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let (root, outputs) = (temporary.join("host-settings"), temporary.with_file_name(BUILD_FOLDER));
    fs::create_dir_all(root.join(".cargo")).unwrap();
    for (file, text) in [("Cargo.toml", MANIFEST), ("lib.rs", SOURCE), (".cargo/config.toml", config)] {
        fs::write(root.join(file), text).unwrap();
    }
    let mut build = mks_toolchain::find(Target::Bare).unwrap().build(&root, &outputs, || {}).unwrap();
    build.cargo.envs(variables.iter().copied());
    build.ignore_host_settings();
    let output = build.cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    fs::read(outputs.join(Target::Bare.name()).join("release/probe.wasm")).unwrap()
}

#[test]
fn no_setting_for_the_host_changes_a_built_in_plugin() {
    let plain = module("", &[]);
    assert!(module(HOST_CONFIG, &[]) == plain, "cargo's configuration has changed the plugin");
    for name in ["RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS", "CARGO_BUILD_RUSTFLAGS"] {
        assert!(module("", &[(name, "-Clink-arg=-Wl,--no-rosegment")]) == plain, "{name} has changed the plugin");
    }
}
