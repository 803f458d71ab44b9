//! Tests how `bitcask` recovers its own kinds of files: checkpoints, damaged segments and recycled segments.

use crate::damage::{copy, damage_bytes, files, is_segment};
use crate::history::{self, Model};
use crate::reclaim::{assert_holds, compact, delete, fill, key, put, value, wait_until};
use crate::{NAME, engine, small};
use mks_logic::port::{Durability, Store, Table, UNREADABLE};
use mks_store::conformance::contents;
use mks_store::{Engine, open};
use std::fs;
use std::path::Path;
use std::sync::Arc;

const CHECKPOINT: &str = "live/engine/checkpoint";
/// The number of values in a test of damage.
const VALUES: u64 = 6;

fn opened(directory: &Path) -> Arc<dyn Store> {
    open(&small(engine(NAME).unwrap(), directory)).unwrap()
}

/// Continues the test sequence until the engine has written another checkpoint, and returns that.
fn next_checkpoint(store: &dyn Store, directory: &Path) -> Vec<u8> {
    let read = || fs::read(directory.join(CHECKPOINT)).ok();
    let (before, mut found) = (read(), None);
    wait_until(store, || {
        (history::last(store) + 1..).take(40).for_each(|n| store.apply(history::batch(n), Durability::Os).unwrap());
        found = read();
        found.is_some() && found != before
    });
    found.unwrap()
}

#[test]
fn a_damaged_cut_missing_stale_or_foreign_checkpoint_loses_nothing() {
    let [origin, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let foreign = next_checkpoint(&*opened(other.path()), other.path());
    let store = opened(origin.path());
    let before_cleaning = next_checkpoint(&*store, origin.path());
    next_checkpoint(&*store, origin.path());
    compact(&*store);
    let [previous, latest] = [(); 2].map(|()| next_checkpoint(&*store, origin.path()));
    let written = history::last(&*store);
    drop(store);
    let others = [("foreign", foreign), ("from before the cleaning", before_cleaning), ("the previous one", previous)];
    let mut cases = Vec::from(others.map(|(what, bytes)| (what.to_owned(), Some(bytes))));
    cases.push(("missing".to_owned(), None));
    for at in [0, 5, 13, 30, latest.len() / 2, latest.len() - 9, latest.len() - 1] {
        let mut flipped = latest.clone();
        flipped[at] ^= 0x80;
        cases
            .extend([(format!("flipped at {at}"), Some(flipped)), (format!("cut at {at}"), Some(latest[..at].into()))]);
    }
    for (what, checkpoint) in cases {
        println!("the checkpoint is {what}");
        let victim = tempfile::tempdir().unwrap();
        copy(origin.path(), victim.path());
        let path = victim.path().join(CHECKPOINT);
        checkpoint.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
        let mut model = Model::default();
        for n in [written, written + 1] {
            let store = opened(victim.path());
            model.check(&*store, n);
            store.apply(history::batch(n + 1), Durability::Os).unwrap();
        }
    }
}

/// Returns the keys whose values are marked as damaged. All others must be right, and scans must agree with gets.
fn damaged_keys(store: &dyn Store) -> Vec<u64> {
    let get = |n| store.get(Table::Records, &key(n)).unwrap().expect("no key is absent");
    assert!(contents(store).into_values().eq((0..VALUES).map(get)), "scans and gets differ");
    let damaged: Vec<_> = (0..VALUES).filter(|n| get(*n) != value(*n)).collect();
    assert!(damaged.iter().all(|n| get(*n).starts_with(&[UNREADABLE])), "a wrong value is not marked");
    damaged
}

#[test]
fn any_damaged_byte_at_the_start_of_an_entry_costs_one_value_at_most() {
    let origin = tempfile::tempdir().unwrap();
    fill(&*opened(origin.path()), 0..VALUES);
    // One entry is in a closed segment. The other is at the end of the log, where damage resembles a torn write.
    for n in [2, VALUES - 1] {
        let start = value(n).slice(..32);
        let find = |file: &Path| fs::read(file).unwrap().windows(start.len()).position(|part| part == start);
        let (value_at, file) = files(origin.path()).into_iter().find_map(|file| Some((find(&file)?, file))).unwrap();
        // These bytes are the end of the previous value, the headers, the key, and the start of the value.
        for at in value_at.saturating_sub(64)..value_at + 2 {
            let victim = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
            copy(origin.path(), victim.path());
            let mut bytes = fs::read(&file).unwrap();
            bytes[at] ^= 0xa5;
            fs::write(victim.path().join(file.strip_prefix(origin.path()).unwrap()), bytes).unwrap();
            let keys = damaged_keys(&*opened(victim.path()));
            assert!(if at < value_at { keys.len() <= 1 } else { keys == [n] }, "byte {at} costs {keys:?}");
        }
    }
}

#[test]
fn a_damaged_value_stops_no_cleaning_and_no_migration_and_a_write_replaces_it() {
    let home = tempfile::tempdir().unwrap();
    fill(&*opened(home.path()), 0..VALUES);
    damage_bytes(home.path(), is_segment, &value(2)[100..132]);
    let first_segment = files(home.path()).into_iter().find(|file| is_segment(file)).unwrap();
    let store = opened(home.path());
    delete(&*store, 0..2);
    fill(&*store, 0..2);
    compact(&*store);
    wait_until(&*store, || !first_segment.exists());
    drop(store);
    assert_eq!(damaged_keys(&*opened(home.path())), [2]);
    assert_eq!(damaged_keys(&*open(&small(Engine::Fjall, home.path())).unwrap()), [2]);
    let store = opened(home.path());
    put(&*store, 2).unwrap();
    assert_holds(&*store, 0..VALUES);
}

#[cfg(target_os = "linux")]
mod power_cuts {
    use super::*;
    use crate::power_disk::{PowerDisk, Renamed};
    use std::collections::BTreeMap;
    use std::os::unix::fs::DirEntryExt as _;
    use std::path::PathBuf;

    /// The first name under which each inode was seen as a segment.
    #[derive(Default)]
    struct SegmentNames(BTreeMap<u64, PathBuf>);

    impl SegmentNames {
        /// Whether the file of the last segment has been another segment before.
        fn last_is_recycled(&mut self, directory: &Path) -> bool {
            let entries = fs::read_dir(directory.join("live/engine")).into_iter().flatten().map_while(Result::ok);
            let segments = entries.filter(|entry| is_segment(&entry.path()));
            let names = segments.map(|entry| (entry.path(), self.0.entry(entry.ino()).or_insert(entry.path()).clone()));
            names.max().is_some_and(|(now, first)| now != first)
        }
    }

    /// A rename publishes a checkpoint, retires a cleaned segment, or recycles it. Half of the cuts hit a rename. The
    /// others hit unsynced writes into a recycled segment. `MKS_POWER_CUTS` overrides the number of cuts.
    #[test]
    fn synced_writes_survive_during_cleaning_recycling_and_checkpoints() {
        let cuts: u32 = std::env::var("MKS_POWER_CUTS").map_or(24, |text| text.parse().unwrap());
        let mountpoint = tempfile::tempdir().unwrap();
        let directory = mountpoint.path().join("store");
        let (disk, mut model, mut names) = (PowerDisk::new(3), Model::default(), SegmentNames::default());
        let (mut acked, mut starts_from_checkpoint) = (0, 0);
        for cut in 0..=cuts {
            let Some(session) = disk.mount(mountpoint.path()) else { return };
            starts_from_checkpoint += u32::from(directory.join(CHECKPOINT).exists());
            let store = opened(&directory);
            model.check(&*store, acked);
            if cut % 2 == 0 {
                disk.cut_at_rename(Renamed::File, 1 + cut % 7, cut % 3 > 0, cut % 8 > 0);
            }
            acked = history::last(&*store);
            for (count, n) in (1..).zip(acked + 1..) {
                assert!(count < 20_000, "cut {cut}: no segment is recycled");
                let durability = if n % 5 == 0 { Durability::Sync } else { Durability::Os };
                if let Err(error) = store.apply(history::batch(n), durability) {
                    assert!(!disk.has_power(), "cut {cut}: {error}");
                    break;
                }
                if durability == Durability::Sync {
                    acked = n;
                } else if n % 5 == 4 && names.last_is_recycled(&directory) && cut % 2 == 1 && count > cut % 40 {
                    disk.cut(true);
                }
            }
            drop(store);
            drop(session);
            disk.restore();
        }
        assert!(starts_from_checkpoint > 0, "no checkpoint in {acked} batches");
    }
}
