//! Tests the migration of a store to another engine. No crash, cancellation or error may lose data.

#[cfg(target_os = "linux")]
use crate::power_disk::{PowerDisk, Renamed};
use crate::{history, pairs, small};
use mks_logic::port::{Durability, Store};
use mks_store::{
    Adapters, BUILT, Engine, OpenError, Options, Stack, SwapProgress, migrate, open, open_with_progress, stack_of,
    verify,
};
use std::fs;
use std::path::Path;
#[cfg(target_os = "linux")]
use std::process::{Command, Stdio};
use std::sync::Arc;

const BATCHES: u64 = 400;

/// Creates a store with the first [`BATCHES`] batches of the fixed test sequence, and closes it.
fn fill(engine: Engine, directory: &Path) {
    let store = open(&small(engine, directory)).unwrap();
    for n in 1..=BATCHES {
        store.apply(history::batch(n), Durability::Os).unwrap();
    }
}

fn assert_complete(store: &dyn Store, to: Engine) {
    history::Model::default().check(store, BATCHES);
    assert_eq!((store.stats().engine, history::last(store)), (to.name(), BATCHES));
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = entries.collect();
    names.sort();
    names
}

fn refused(opened: Result<Arc<dyn Store>, OpenError>) -> OpenError {
    opened.err().expect("the open fails")
}

#[test]
fn a_migration_to_another_engine_and_back_keeps_all_data() {
    for (from, to) in pairs() {
        let directory = tempfile::tempdir().unwrap();
        fill(from, directory.path());
        let mut reports = Vec::new();
        let mut watch = |swapping: SwapProgress| {
            reports.push(swapping);
            true
        };
        let store = open_with_progress(&small(to, directory.path()), &Adapters::default(), &mut watch).unwrap();
        assert_complete(&*store, to);
        let last = reports.last().expect("progress is reported");
        assert!(last.checking && (last.from.engine, last.to.engine) == (from, to), "{last:?}");
        store.apply(history::batch(BATCHES + 1), Durability::Sync).unwrap();
        drop(store);
        assert_eq!(names(directory.path()), ["live", "lock"], "the old engine's files are gone");
        // The migrated store reopens normally, and can be migrated back.
        for engine in [to, from, from] {
            let store = open(&small(engine, directory.path())).unwrap();
            history::Model::default().check(&*store, BATCHES + 1);
            assert_eq!(store.stats().engine, engine.name());
        }
    }
}

#[test]
fn a_migration_can_be_cancelled_at_any_point_without_any_change() {
    for (from, to) in pairs() {
        let directory = tempfile::tempdir().unwrap();
        fill(from, directory.path());
        let mut reports = 0_u32;
        for cancel_at in 0.. {
            let mut left = cancel_at;
            let mut watch = |_: SwapProgress| {
                reports = reports.max(cancel_at - left + 1);
                left = left.saturating_sub(1);
                left > 0
            };
            match open_with_progress(&small(to, directory.path()), &Adapters::default(), &mut watch) {
                Err(error) => assert!(matches!(error, OpenError::SwapStopped { .. }), "{from} to {to}: {error}"),
                Ok(store) => {
                    assert_complete(&*store, to);
                    break;
                }
            }
            assert_eq!(names(directory.path()), ["live", "lock"], "the partial copy is deleted");
            assert_complete(&*open(&small(from, directory.path())).unwrap(), from);
        }
        assert!(reports > 6, "{from} to {to}: the migration was cancelled at {reports} places only");
    }
}

/// A store directory as a crash would leave it. Each subdirectory, such as `live`, is a copy of a prepared store.
struct Crashed(tempfile::TempDir);

impl Crashed {
    fn of(stores: &[(&Path, &str)]) -> Self {
        let crashed = tempfile::tempdir().unwrap();
        for (store, name) in stores {
            crate::damage::copy(&store.join("live"), &crashed.path().join(name));
        }
        Self(crashed)
    }

    fn assert_opens(&self, engine: Engine, step: &str) {
        let store = open(&small(engine, self.0.path())).unwrap_or_else(|e| panic!("{engine}: {step}: {e}"));
        assert_complete(&*store, engine);
        drop(store);
        assert_eq!(names(self.0.path()), ["live", "lock"], "{engine}: {step}");
    }
}

#[test]
fn a_crash_between_any_two_steps_leaves_a_store_that_opens_with_either_engine() {
    for (from, to) in pairs() {
        let [old, new, half] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        fill(from, old.path());
        fill(from, new.path());
        drop(open(&small(to, new.path())).unwrap());
        fs::create_dir_all(half.path().join("live/engine")).unwrap();
        let (old, new, half) = (old.path(), new.path(), half.path());
        let steps: [(&[(&Path, &str)], &str); 6] = [
            (&[(old, "live"), (half, "building")], "the copy has begun"),
            (&[(old, "live"), (new, "building")], "the copy is complete, nothing was moved"),
            (&[(old, "replaced"), (new, "building")], "the old store was renamed"),
            (&[(old, "replaced"), (new, "live")], "the new store is live, and has not opened"),
            (&[(new, "live"), (old, "building")], "the new store has opened, the old one is being deleted"),
            (&[(new, "live"), (half, "building")], "the old store is half deleted"),
        ];
        for (stores, step) in steps {
            Crashed::of(stores).assert_opens(to, step);
            Crashed::of(stores).assert_opens(from, step);
        }
    }
}

#[test]
fn after_a_crash_a_third_configuration_migrates_the_store_whose_plugins_were_loaded() {
    for (from, to) in pairs() {
        let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fill(from, old.path());
        fill(to, new.path());
        for name in ["building", "live"] {
            let crashed = Crashed::of(&[(old.path(), "replaced"), (new.path(), name)]);
            let announced = stack_of(crashed.0.path()).unwrap();
            let third = Options { value_separation_bytes: 200, ..small(Engine::Fjall, crashed.0.path()) };
            let migrated = migrate(&third, &Adapters::default(), &mut |_| true).unwrap();
            assert_eq!(migrated.map(|migrated| migrated.from), announced, "{from} to {to}, which is in {name}");
            assert_complete(&*open(&third).unwrap(), Engine::Fjall);
        }
    }
}

#[test]
fn after_a_crash_a_comparison_with_the_shadow_does_not_report_damage() {
    let store = tempfile::tempdir().unwrap();
    drop(open(&small(Engine::Fjall, store.path())).unwrap());
    let crashed = Crashed::of(&["replaced", "building", "shadow/live"].map(|name| (store.path(), name)));
    let refused = verify(&small(Engine::Fjall, crashed.0.path()), &mut |_| {}).unwrap_err();
    assert!(matches!(refused, OpenError::ShadowNotInSync { .. }), "{refused}");
}

#[test]
fn if_the_new_store_does_not_open_the_old_store_stays_intact() {
    for (from, to) in pairs() {
        let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fill(from, old.path());
        fill(from, new.path());
        drop(open(&small(to, new.path())).unwrap());
        fs::remove_dir_all(new.path().join("live/engine")).unwrap();
        fs::create_dir(new.path().join("live/engine")).unwrap();
        for (name, step) in [("building", "before it was moved"), ("live", "after it")] {
            let crashed = Crashed::of(&[(old.path(), "replaced"), (new.path(), name)]);
            for _ in 0..2 {
                let refused = refused(open(&small(to, crashed.0.path())));
                assert!(matches!(refused, OpenError::Corrupt { .. }), "{step}: {refused}");
            }
            crashed.assert_opens(from, step);
        }
    }
}

#[test]
fn a_migration_does_not_start_without_enough_free_space() {
    for (from, to) in pairs() {
        let directory = tempfile::tempdir().unwrap();
        fill(from, directory.path());
        let full = Options { reserve_bytes: u64::MAX >> 1, ..small(to, directory.path()) };
        let refused = refused(open(&full));
        assert!(matches!(refused, OpenError::NoSpaceToSwap { needed: 1.., .. }), "{refused}");
        assert!(refused.to_string().contains(&format!("go back to the engine {from}")), "{refused}");
        assert_eq!(names(directory.path()), ["live", "lock"]);
        assert_complete(&*open(&small(from, directory.path())).unwrap(), from);
    }
}

#[test]
fn a_store_that_lost_synced_data_is_not_migrated() {
    for (from, to) in pairs() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(&small(from, directory.path())).unwrap();
        store.apply(history::batch(1), Durability::Sync).unwrap();
        drop(store);
        let before = tempfile::tempdir().unwrap();
        crate::damage::copy(directory.path(), before.path());
        let store = open(&small(from, directory.path())).unwrap();
        store.apply(history::batch(2), Durability::Sync).unwrap();
        drop(store);
        // Simulate lost writes: give an old backup the current `floor` file, which records how far the store was
        // synced.
        let beacon_file = fs::read(directory.path().join("live/floor")).unwrap();
        fs::write(before.path().join("live/floor"), beacon_file).unwrap();
        let refused = refused(open(&small(to, before.path())));
        assert!(matches!(refused, OpenError::Corrupt { .. }), "{refused}");
        assert!(!before.path().join("replaced").exists() && before.path().join("live").exists());
    }
}

#[test]
fn an_engine_that_this_binary_lacks_can_not_be_read() {
    let directory = tempfile::tempdir().unwrap();
    fill(Engine::Fjall, directory.path());
    let marker = directory.path().join("live/marker");
    let text = fs::read_to_string(&marker).unwrap();
    let (_, without_checksum) = text.split_once('\n').unwrap();
    fs::write(&marker, without_checksum.replace("fjall", "rocksdb")).unwrap();
    fs::remove_file(marker.with_extension("copy")).unwrap();
    let refused = refused(open(&small(Engine::Fjall, directory.path())));
    if BUILT.contains(&Engine::RocksDb) {
        // The directory claims to be a RocksDB store, but has no RocksDB files.
        assert!(matches!(refused, OpenError::Corrupt { .. }), "{refused}");
    } else {
        let of_rocksdb = |found: &Stack| found.engine == Engine::RocksDb;
        assert!(matches!(&refused, OpenError::WrongEngine { found, .. } if of_rocksdb(found)), "{refused}");
        assert!(refused.to_string().contains("--features rocksdb"), "{refused}");
    }
    fs::write(&marker, text).unwrap();
    assert_complete(&*open(&small(Engine::Fjall, directory.path())).unwrap(), Engine::Fjall);
}

#[test]
#[ignore = "runs in a process of its own, started by other tests"]
fn child_swaps() {
    let var = |name: &str| std::env::var(name).unwrap();
    let engine = crate::engine(&var("MKS_STORE_TEST_ENGINE")).unwrap();
    drop(open(&small(engine, Path::new(&var("MKS_STORE_TEST_DIRECTORY")))).unwrap());
}

/// Cuts the power just before and just after each directory rename of a migration. This tests each rename both before
/// and after it is durable.
#[cfg(target_os = "linux")]
#[test]
fn a_power_cut_at_any_step_loses_nothing() {
    const RENAMES: u32 = 3;
    for (from, to) in pairs() {
        let mountpoint = tempfile::tempdir().unwrap();
        let directory = mountpoint.path().join("store");
        // fjall assumes that an fsync of a new file also persists the file's directory entry. Linux guarantees that,
        // but POSIX does not.
        let filled = PowerDisk::new(0).like_linux();
        let Some(session) = filled.mount(mountpoint.path()) else { return };
        fill(from, &directory);
        drop(session);
        let cuts = (1..=RENAMES).flat_map(|rename| [(rename, false), (rename, true)]);
        let cuts = cuts.chain([(RENAMES + 1, false)]).flat_map(|cut| [(cut, false), (cut, true)]);
        for ((rename, after), torn) in cuts {
            let disk = filled.copy(u64::from(rename));
            let session = disk.mount(mountpoint.path()).expect("it mounted before");
            disk.cut_at_rename(Renamed::Directory, rename, after, torn);
            let status = Command::new(std::env::current_exe().unwrap())
                .args(["--ignored", "--exact", "swap::child_swaps"])
                .env("MKS_STORE_TEST_ENGINE", to.name())
                .env("MKS_STORE_TEST_DIRECTORY", &directory)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status();
            let cut = format!("{from} to {to}, cut at renaming {rename}, after it: {after}, torn: {torn}");
            assert_eq!(disk.has_power(), rename > RENAMES, "{cut}");
            assert_eq!(status.unwrap().success(), rename > RENAMES, "{cut}");
            if rename > RENAMES {
                // The child process completed the engine migration without a power cut. Cut the power at this point, to
                // check that the result is durable.
                disk.cut(torn);
            }
            drop(session);
            disk.restore();
            let engine = if torn { to } else { from };
            let session = disk.mount(mountpoint.path()).expect("it mounted before");
            let store = open(&small(engine, &directory)).unwrap_or_else(|e| panic!("{cut}: {e}"));
            assert_complete(&*store, engine);
            drop(store);
            drop(session);
        }
    }
}
