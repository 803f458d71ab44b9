//! Tests the guarantees of a store on each native engine. `host/wasm/sandbox/tests/engines` runs most of these
//! modules on plugin engines, with its own versions of the helper functions in this file.
#![allow(clippy::unwrap_used, reason = "helpers of tests may end the test")]

mod adapters;
mod blobs;
mod conformance;
mod crash;
mod damage;
mod flips;
mod full;
mod history;
mod open;
#[cfg(target_os = "linux")]
mod power;
#[cfg(target_os = "linux")]
mod power_disk;
mod rebuild;
mod reclaim;
mod refusals;
mod separated;
mod shadow;
mod skip;
mod snapshots;
mod space;
mod swap;

use mks_store::{BUILT, Engine, Options};
use std::path::Path;

/// The persistent engines of this binary.
fn durable() -> impl Iterator<Item = Engine> {
    BUILT.iter().copied().filter(|engine| *engine != Engine::Memory)
}

/// All ordered pairs of different persistent engines. Empty if this binary has only one.
fn pairs() -> impl Iterator<Item = (Engine, Engine)> {
    durable().flat_map(|one| durable().filter(move |other| *other != one).map(move |other| (one, other)))
}

/// Parses the engine name that a test has passed to its child process.
fn engine(name: &str) -> Option<Engine> {
    name.parse().ok()
}

/// Each persistent engine, and fjall again with separated values. The options name no directory.
fn layouts() -> impl Iterator<Item = Options> {
    durable().map(|engine| small(engine, Path::new(""))).chain([separated(Path::new(""))])
}

/// Options of fjall with which most values of the tests go to blob files.
fn separated(directory: &Path) -> Options {
    Options { value_separation_bytes: 200, ..small(Engine::Fjall, directory) }
}

/// Options with buffers so small that a test's data passes through flushes, compactions and RocksDB's blob files.
fn small(engine: Engine, directory: &Path) -> Options {
    Options {
        directory: directory.to_owned(),
        engine,
        cache_bytes: 1 << 20,
        memtable_bytes: 128 << 10,
        value_separation_bytes: if engine == Engine::Fjall { 0 } else { 4 << 10 },
        reserve_bytes: 0,
        ..Options::default()
    }
}
