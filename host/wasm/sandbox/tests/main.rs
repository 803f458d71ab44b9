//! Tests of the plugin sandbox. Built-in plugins must match their native versions; hostile ones can only cause errors.

mod adapters;
mod cache;
mod data_types;
mod handwritten;
mod hostile;
mod large_inputs;
mod modules;
mod rules;
mod storage_engines;
mod stored;
mod value_adapters;
mod values;

use mks_builtin::BUILTINS;
use mks_logic::model::id::{Dot, Incarnation, NodeId};
use mks_logic::port::Columns;
use mks_sandbox::{Sandbox, SandboxOptions};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use tempfile::TempDir;

/// A deadline that no plugin of these tests reaches on a slow machine, unless it loops forever.
const LONG_MS: u64 = 60_000;

/// The files of a native code cache that has the built-in resolvers. Compiling them takes longer than most tests.
static CACHE: LazyLock<Vec<(PathBuf, Vec<u8>)>> = LazyLock::new(|| {
    // Each test is a process, so the cache stays on disk. Other builds of the resolvers get another folder.
    let build = blake3::hash(format!("{:?}", BUILTINS.plugins()).as_bytes());
    let home = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("sandbox-{build}"));
    let turn = fs::File::create(home.with_extension("lock")).expect("writable");
    turn.lock().expect("the build directory supports locks");
    Sandbox::new(BUILTINS, SandboxOptions { directory: home.clone(), ..SandboxOptions::default() }).expect("a sandbox");
    let native = fs::read_dir(home.join("native")).expect("there");
    let names = native.map(|entry| Path::new("native").join(entry.expect("readable").file_name()));
    let read = |name: PathBuf| (name.clone(), fs::read(home.join(name)).expect("readable"));
    names.chain(["fingerprint".into()]).map(read).collect()
});

/// Fills a native code cache in `home`, and returns the default options with that cache.
fn default_options(home: &TempDir) -> SandboxOptions {
    let directory = home.path().join("plugins");
    fs::create_dir_all(directory.join("native")).expect("writable");
    CACHE.iter().for_each(|(name, bytes)| fs::write(directory.join(name), bytes).expect("writable"));
    SandboxOptions { directory, ..SandboxOptions::default() }
}

/// Fills a native code cache in `home`, and returns options with that cache and long deadlines.
fn patient_options(home: &TempDir) -> SandboxOptions {
    SandboxOptions {
        resolver_deadline_ms: LONG_MS,
        adapter_deadline_ms: LONG_MS,
        values_deadline_ms: LONG_MS,
        engine_deadline_ms: LONG_MS,
        data_type_deadline_ms: LONG_MS,
        ..default_options(home)
    }
}

/// Creates a sandbox with long deadlines in a temporary directory. Dropping the `TempDir` deletes the directory.
fn sandbox() -> (TempDir, Arc<Sandbox>) {
    sandbox_with(patient_options)
}

fn sandbox_with(options: impl FnOnce(&TempDir) -> SandboxOptions) -> (TempDir, Arc<Sandbox>) {
    let home = tempfile::tempdir().expect("a directory");
    let sandbox = Sandbox::new(BUILTINS, options(&home)).expect("a sandbox");
    (home, sandbox)
}

/// Creates a sandbox for a plugin that must fail with `reason`. Only a test of a timeout gets the default deadlines.
fn sandbox_for(reason: &str) -> (TempDir, Arc<Sandbox>) {
    if reason.starts_with("no answer within") { sandbox_with(default_options) } else { sandbox() }
}

/// Builds `count` conflicts of two versions each. The second version is the newer.
fn conflicts(count: u64) -> Columns {
    let mut columns = Columns::default();
    for i in 0..count {
        for node in 1..=2 {
            let dot = Dot { node: NodeId(node), incarnation: Incarnation(1), counter: i + 1 };
            columns.row(dot, 1_000 + node, 8, false, node);
        }
        columns.close();
    }
    columns
}
