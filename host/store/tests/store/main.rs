//! The promises of a store, kept by each engine of this binary. `host/sandbox/tests/engines` lets those of the sandbox
//! keep them as well: it has other functions of the same names as below.
#![allow(clippy::unwrap_used, reason = "helpers of tests may end the test")]

mod adapters;
mod conformance;
mod crash;
mod damage;
mod full;
mod history;
mod opening;
#[cfg(target_os = "linux")]
mod power;
#[cfg(target_os = "linux")]
mod power_disk;
mod shadow;
mod skip;
mod snapshots;
mod space;
mod swap;

use mks_store::{BUILT, Engine, Options};
use std::path::Path;

/// The engines of this binary that keep something.
fn durable() -> impl Iterator<Item = Engine> {
    BUILT.iter().copied().filter(|engine| *engine != Engine::Memory)
}

/// Two different ones of them, in both orders. None in a binary with one engine.
fn pairs() -> impl Iterator<Item = (Engine, Engine)> {
    durable().flat_map(|one| durable().filter(move |other| *other != one).map(move |other| (one, other)))
}

/// The engine of this name, in a process that was started for it.
fn engine(name: &str) -> Option<Engine> {
    name.parse().ok()
}

/// Small enough that a test's data passes through flushes, compactions and value files.
fn small(engine: Engine, directory: &Path) -> Options {
    Options {
        directory: directory.to_owned(),
        engine,
        cache_bytes: 1 << 20,
        memtable_bytes: 128 << 10,
        value_separation_bytes: 4 << 10,
        reserve_bytes: 0,
        ..Options::default()
    }
}
