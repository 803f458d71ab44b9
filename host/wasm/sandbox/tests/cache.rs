//! Tests of the native code cache: a plugin is compiled once, and a modified cache file is never used.

use crate::conflicts;
use crate::handwritten::{KEEP_FIRST, resolver};
use crate::modules::storage_engine;
use mks_builtin::BUILTINS;
use mks_logic::port::{Resolve, ResolverHash, Role, Verdict};
use mks_sandbox::{CacheState, Plugin, Sandbox, SandboxOptions};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use tempfile::TempDir;

/// Opens a sandbox on the cache that earlier sandboxes have left in `home`.
fn sandbox_in(home: &TempDir) -> Arc<Sandbox> {
    let options = SandboxOptions { directory: home.path().join("plugins"), ..SandboxOptions::default() };
    Sandbox::new(BUILTINS, options).expect("a sandbox")
}

fn native_files(home: &TempDir) -> Vec<PathBuf> {
    let entries = fs::read_dir(home.path().join("plugins/native")).expect("there");
    entries.map(|entry| entry.expect("readable").path()).collect()
}

/// The number of built-in resolvers.
fn builtin() -> u64 {
    BUILTINS.plugins().iter().filter(|(.., role)| !matches!(role, Role::DataType | Role::Inspector)).count() as u64
}

fn work(sandbox: &Sandbox) -> (u64, u64) {
    for (_, hash) in BUILTINS.resolver_hashes() {
        assert!(sandbox.resolve(hash, &conflicts(1)).is_ok());
    }
    let counters = sandbox.counters();
    (counters.compiled, counters.cache_hits)
}

#[test]
fn a_second_start_compiles_nothing() {
    let home = tempfile::tempdir().expect("a directory");
    let first = sandbox_in(&home);
    let all = builtin();
    assert_eq!((first.cache_state(), work(&first)), (&CacheState::Intact, (all, 0)));
    let second = sandbox_in(&home);
    assert_eq!((second.cache_state(), work(&second)), (&CacheState::Intact, (0, all)));
}

#[test]
fn the_same_component_is_compiled_once_within_a_run() {
    let home = tempfile::tempdir().expect("a directory");
    let sandbox = sandbox_in(&home);
    for _ in 0..3 {
        sandbox.install_resolver("by-hand", &resolver(KEEP_FIRST)).expect("a resolver");
    }
    let counters = sandbox.counters();
    assert_eq!((counters.compiled, counters.cache_hits), (builtin() + 1, 2));
}

#[test]
fn uninstalling_evicts_native_code_unless_the_plugin_is_built_in() {
    let home = tempfile::tempdir().expect("a directory");
    let sandbox = sandbox_in(&home);
    let before = native_files(&home).len();
    let hash = sandbox.install_resolver("by-hand", &resolver(KEEP_FIRST)).expect("a resolver");
    assert_eq!(native_files(&home).len(), before + 1);
    sandbox.uninstall(hash);
    sandbox.uninstall(BUILTINS.resolver_hashes()[0].1);
    assert_eq!(native_files(&home).len(), before);
    assert_eq!(sandbox_in(&home).cache_state(), &CacheState::Intact);
}

#[test]
fn evicting_an_inspected_storage_engine_removes_all_its_native_code() {
    let home = tempfile::tempdir().expect("a directory");
    let sandbox = sandbox_in(&home);
    let engines = home.path().join("plugins/engines/native");
    let files = || native_files(&home).len() + fs::read_dir(&engines).map_or(0, Iterator::count);
    let (before, engine) = (files(), storage_engine("(i32.const 256)"));
    assert!(matches!(sandbox.inspect("an engine", &engine), Ok(Plugin::Engine(_))));
    assert_eq!(files(), before + 2, "the plugin is compiled for both wasmtime engines");
    sandbox.evict(ResolverHash(*blake3::hash(&engine).as_bytes()));
    assert_eq!(files(), before);
}

#[test]
fn native_code_that_changed_on_disk_is_compiled_again() {
    let home = tempfile::tempdir().expect("a directory");
    drop(sandbox_in(&home));
    let damaged = native_files(&home).swap_remove(0);
    let mut code = fs::read(&damaged).expect("readable");
    let middle = code.len() / 2;
    code[middle] ^= 0x40;
    fs::write(&damaged, code).expect("writable");

    let sandbox = sandbox_in(&home);
    let name = damaged.file_name().expect("a name").to_string_lossy().into_owned();
    assert_eq!(sandbox.cache_state(), &CacheState::Repaired { removed: vec![name] });
    assert_eq!(work(&sandbox), (1, builtin() - 1));
    assert_eq!(sandbox_in(&home).cache_state(), &CacheState::Intact);
}

#[test]
fn a_cache_of_garbage_is_replaced() {
    let home = tempfile::tempdir().expect("a directory");
    drop(sandbox_in(&home));
    for file in native_files(&home) {
        fs::write(file, b"\x7fELF and so on").expect("writable");
    }
    fs::write(home.path().join("plugins/fingerprint"), b"what fingerprint?").expect("writable");
    let sandbox = sandbox_in(&home);
    assert!(matches!(sandbox.cache_state(), CacheState::Repaired { removed } if removed.len() as u64 == builtin()));
    assert_eq!(work(&sandbox), (builtin(), 0));
}

#[test]
fn native_code_under_another_components_name_is_not_used() {
    let home = tempfile::tempdir().expect("a directory");
    drop(sandbox_in(&home));
    let files = native_files(&home);
    let (one, two) = (fs::read(&files[0]).expect("readable"), fs::read(&files[1]).expect("readable"));
    fs::write(&files[0], &two).expect("writable");
    fs::write(&files[1], &one).expect("writable");
    let sandbox = sandbox_in(&home);
    assert!(matches!(sandbox.cache_state(), CacheState::Repaired { removed } if removed.len() == 2));
    let lww = BUILTINS.resolver_hashes()[0].1;
    assert_eq!(sandbox.resolve(lww, &conflicts(1)), Ok(vec![Verdict::Keep(1)]));
}

#[test]
fn an_unusable_directory_is_rejected_with_its_path() {
    let home = tempfile::tempdir().expect("a directory");
    let file = home.path().join("plugins");
    fs::write(&file, b"in the way").expect("writable");
    let options = SandboxOptions { directory: file.clone(), ..Default::default() };
    let error = Sandbox::new(BUILTINS, options).expect_err("the path is a file").to_string();
    assert!(error.contains(&file.display().to_string()), "{error}");
}
