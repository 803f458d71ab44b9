//! Runs the test suite of `host/storage/store` against the storage engine plugin `bitcask`.
#![allow(clippy::unwrap_used, reason = "helpers of tests may end the test")]

#[path = "../../../../storage/store/tests/store/adapters.rs"]
mod adapters;
#[path = "../../../../storage/store/tests/store/conformance.rs"]
mod conformance;
#[path = "../../../../storage/store/tests/store/crash.rs"]
mod crash;
#[path = "../../../../storage/store/tests/store/damage.rs"]
mod damage;
#[path = "../../../../storage/store/tests/store/flips.rs"]
mod flips;
#[path = "../../../../storage/store/tests/store/full.rs"]
mod full;
#[path = "../../../../storage/store/tests/store/history.rs"]
mod history;
#[cfg(target_os = "linux")]
#[path = "../../../../storage/store/tests/store/power.rs"]
mod power;
#[cfg(target_os = "linux")]
#[path = "../../../../storage/store/tests/store/power_disk.rs"]
mod power_disk;
#[path = "../../../../storage/store/tests/store/rebuild.rs"]
mod rebuild;
#[path = "../../../../storage/store/tests/store/reclaim.rs"]
mod reclaim;
#[path = "../../../../storage/store/tests/store/shadow.rs"]
mod shadow;
#[path = "../../../../storage/store/tests/store/skip.rs"]
mod skip;
#[path = "../../../../storage/store/tests/store/snapshots.rs"]
mod snapshots;
#[path = "../../../../storage/store/tests/store/space.rs"]
mod space;
#[path = "../../../../storage/store/tests/store/swap.rs"]
mod swap;

mod recovery;

use mks_builtin::BUILTINS;
use mks_logic::port::{Change, Durability, StoreError, Table};
use mks_sandbox::{AdapterConfig, AdapterSource, Sandbox, SandboxOptions};
use mks_store::{Components, Engine, Options, open};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::thread::sleep;
use std::time::{Duration, Instant};

const NAME: &str = "bitcask";

/// The storage engine plugin, shared by all tests. Child processes of the tests share its native code cache.
static PLUGINS: LazyLock<Components> = LazyLock::new(|| {
    let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("engines");
    let options = SandboxOptions { directory, engine_deadline_ms: 180_000, ..SandboxOptions::default() };
    let sandbox = Sandbox::new(BUILTINS, options).unwrap();
    // Make Bitcask's log segments small, so that each test's data spans many segment files.
    let options = vec![("segment".to_owned(), "64 KiB".to_owned())];
    let config = AdapterConfig { options, ..AdapterConfig::default() };
    let opened = sandbox.adapter(&AdapterSource::Builtin(NAME), &config).unwrap();
    Components(vec![opened.engine.unwrap()])
});

fn durable() -> impl Iterator<Item = Engine> {
    engine(NAME).into_iter()
}

fn layouts() -> impl Iterator<Item = Options> {
    durable().map(|engine| small(engine, Path::new("")))
}

fn pairs() -> impl Iterator<Item = (Engine, Engine)> {
    durable().flat_map(|engine| [(Engine::Fjall, engine), (engine, Engine::Fjall)])
}

fn engine(name: &str) -> Option<Engine> {
    name.parse().or_else(|_| Engine::component(name)).ok()
}

fn small(engine: Engine, directory: &Path) -> Options {
    Options {
        directory: directory.to_owned(),
        engine,
        cache_bytes: 1 << 20,
        memtable_bytes: 128 << 10,
        reserve_bytes: 0,
        components: PLUGINS.clone(),
        ..Options::default()
    }
}

/// Tests that a full disk makes the engine free overwritten data, even if there is too little of it to trigger a normal
/// compaction. Live data takes more than half of the disk here.
#[test]
fn a_disk_full_of_overwritten_data_accepts_writes_again() {
    const KEYS: u64 = 35;
    let Some(disk) = full::SmallDisk::mount() else { return };
    let options = Options { reserve_bytes: 32 << 20, ..small(engine(NAME).unwrap(), &disk.path.join("store")) };
    let store = open(&options).unwrap();
    for n in 0..4 * KEYS {
        let (key, value) = ((n % KEYS).to_be_bytes().to_vec().into(), vec![n as u8; 1 << 20].into());
        let batch = vec![Change::Put { table: Table::Records, key, value }];
        let began = Instant::now();
        while let Err(error) = store.apply(batch.clone(), Durability::Os) {
            let is_transient = matches!(error, StoreError::Full(_)) && began.elapsed() < Duration::from_secs(180);
            assert!(is_transient, "write {n}: {error}");
            sleep(Duration::from_millis(10));
        }
    }
}
