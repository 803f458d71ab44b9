//! Tests the behaviour on a full disk, using a small tmpfs.

use crate::{durable, history, small};
use mks_logic::port::{Change, Durability, StoreError, Table};
use mks_store::{Engine, Options, open};
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

const DISK_BYTES: u64 = 96 << 20;
const RESERVE_BYTES: u64 = 32 << 20;
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(10);
/// A store reuses a measurement of the free space for this long.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_millis(250);

/// A small tmpfs that is unmounted on drop.
pub(crate) struct SmallDisk {
    _directory: tempfile::TempDir,
    pub(crate) path: PathBuf,
}

impl SmallDisk {
    pub(crate) fn mount() -> Option<Self> {
        Self::with_size(DISK_BYTES)
    }

    pub(crate) fn with_size(bytes: u64) -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        let size = format!("size={bytes}");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(&path).output();
        if mounted.is_ok_and(|output| output.status.success()) {
            return Some(Self { _directory: directory, path });
        }
        crate::skip::skipped("mounting a tmpfs needs root");
        None
    }

    /// Grows the file `ballast` until at most `bytes` are free. A store sees that at its next write.
    pub(crate) fn leave_free(&self, bytes: u64) {
        let mut file = fs::File::options().create(true).append(true).open(self.path.join("ballast")).unwrap();
        file.write_all(&vec![1; free(&self.path).saturating_sub(bytes) as usize]).unwrap();
        std::thread::sleep(MEASUREMENT_AGE_MAX);
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.path).status();
    }
}

/// Free space of the file system at `disk`, bytes.
fn free(disk: &Path) -> u64 {
    let output = Command::new("df").args(["--block-size=1", "--output=avail"]).arg(disk).output().unwrap();
    String::from_utf8(output.stdout).unwrap().lines().last().unwrap().trim().parse().unwrap()
}

/// Creates a ballast file that fills the disk except for `leave` bytes.
fn ballast(disk: &Path, leave: u64) -> PathBuf {
    let path = disk.join("ballast");
    fs::write(&path, vec![1; (DISK_BYTES - leave) as usize]).unwrap();
    path
}

/// Takes up more disk space by appending 1 MiB to the file `ballast`, or less if the disk becomes full.
fn grow(ballast: &Path) {
    let mut file = fs::OpenOptions::new().append(true).open(ballast).unwrap();
    for _ in 0..256 {
        if file.write_all(&[1; 4 << 10]).is_err() {
            return;
        }
    }
}

#[test]
fn a_full_disk_is_reported_early_and_writes_resume_when_space_is_freed() {
    for engine in durable() {
        let Some(disk) = SmallDisk::mount() else { return };
        let options = Options { reserve_bytes: RESERVE_BYTES, ..small(engine, &disk.path.join("store")) };
        let store = open(&options).unwrap();
        let ballast = ballast(&disk.path, RESERVE_BYTES + (12 << 20));
        let mut model = history::Model::default();
        let mut n = 0;
        let full = loop {
            n += 1;
            assert!(n < 100_000, "{engine}: the disk never runs full");
            if n % 1_000 == 0 {
                // Also grow a ballast file, because an engine that compacts well would never fill the disk on its own.
                grow(&ballast);
            }
            if let Err(e) = store.apply(history::batch(n), Durability::Os) {
                break e;
            }
        };
        assert!(matches!(full, StoreError::Full(_)), "{engine}: {full:?}");
        assert!(full.to_string().contains("bytes are free"), "{full}");
        model.check(&*store, n - 1);
        assert_eq!(history::last(&*store), n - 1, "{engine}: nothing of the refused batch is there");
        // Simulate dropping a partition that has moved away: a range delete, plus a small put to the digests table.
        let moved_away = vec![
            Change::DeleteRange { table: Table::Records, start: "none".into(), end: "none!".into() },
            Change::Put { table: Table::Digests, key: "gone".into(), value: "none".into() },
        ];
        store.apply(moved_away, Durability::Sync).expect("deletes may use the reserve to free space");
        let note = vec![Change::Delete { table: Table::Digests, key: "gone".into() }];
        store.apply(note, Durability::Sync).expect("a single delete may use the reserve too");
        fs::remove_file(ballast).unwrap();
        store.apply(history::batch(n), Durability::Sync).expect("writes resume when space is free");
        model.check(&*store, n);
        drop(store);
        model.check(&*open(&options).unwrap(), n);
    }
}

#[test]
fn a_disk_filled_by_another_program_rejects_records_and_serves_reads() {
    for engine in durable() {
        let Some(disk) = SmallDisk::mount() else { return };
        let options = Options { reserve_bytes: RESERVE_BYTES, ..small(engine, &disk.path.join("store")) };
        let mut store = open(&options).unwrap();
        let mut model = history::Model::default();
        let mut n = 1;
        store.apply(history::batch(n), Durability::Sync).unwrap();
        let ballast = ballast(&disk.path, DISK_BYTES);
        while free(&disk.path) > RESERVE_BYTES / 16 {
            grow(&ballast);
        }
        let begun = Instant::now();
        let refused = loop {
            assert!(begun.elapsed() < TIMEOUT, "{engine}: the full disk is not noticed");
            match store.apply(history::batch(n + 1), Durability::Os) {
                Ok(()) => n += 1,
                Err(refused) => break refused,
            }
            sleep(POLL);
        };
        assert!(matches!(refused, StoreError::Full(_)), "{engine}: {refused:?}");
        model.check(&*store, n);
        // To test that the Raft log is writable without changing the store, rewrite an existing entry.
        let entry =
            history::batch(n).into_iter().find(|change| matches!(change, Change::Put { table: Table::Log, .. }));
        let log_write = || entry.iter().cloned().collect();
        store.apply(log_write(), Durability::Sync).expect("the epoch log is still writable");
        drop(store);
        store = open(&options).expect("a node starts on a full disk");
        store.apply(log_write(), Durability::Sync).expect("the epoch log is still writable");
        model.check(&*store, n);
        let begun = Instant::now();
        let full = loop {
            // Fill the disk again before each write, because compactions may have freed space.
            while free(&disk.path) > 0 {
                grow(&ballast);
            }
            match store.apply(log_write(), Durability::Sync) {
                Ok(()) => assert!(begun.elapsed() < TIMEOUT, "{engine}: log writes succeed on a full disk"),
                Err(full) => break full,
            }
        };
        assert!(matches!(full, StoreError::Full(_)), "{engine}: {full:?}");
        model.check(&*store, n);
        fs::remove_file(ballast).unwrap();
        // An engine that has run out of space accepts writes only after a restart.
        drop(store);
        store = open(&options).unwrap();
        store.apply(history::batch(n + 1), Durability::Sync).expect("writes resume when space is free");
        model.check(&*store, n + 1);
    }
}

#[test]
fn fjall_reserves_space_for_compactions_even_if_the_reserve_is_tiny() {
    for engine in durable().filter(|engine| *engine == Engine::Fjall) {
        let Some(disk) = SmallDisk::mount() else { return };
        // fjall keeps disk space for 24 SSTables free for compactions. With these options an SSTable has 2 MiB, so that
        // is 48 MiB.
        let options = Options { memtable_bytes: 1 << 20, reserve_bytes: 1, ..small(engine, &disk.path.join("store")) };
        let store = open(&options).unwrap();
        store.apply(history::batch(1), Durability::Sync).expect("the disk has free space");
        drop(store);
        let ballast = ballast(&disk.path, 40 << 20);
        // The store reserves disk space in proportion to the memtable size that it was created with. Reopening it with
        // smaller memtables must not shrink that reserve.
        let store = open(&Options { memtable_bytes: 128 << 10, ..options }).unwrap();
        let refused = store.apply(history::batch(2), Durability::Sync);
        assert!(matches!(refused, Err(StoreError::Full(_))), "{engine}: {refused:?}");
        fs::remove_file(ballast).unwrap();
        store.apply(history::batch(2), Durability::Sync).expect("writes resume when space is free");
    }
}

#[test]
fn running_out_of_space_is_a_typed_error_and_loses_no_acknowledged_write() {
    for engine in durable() {
        let Some(disk) = SmallDisk::mount() else { return };
        let options = small(engine, &disk.path.join("store"));
        let store = open(&options).unwrap();
        let ballast = ballast(&disk.path, 6 << 20);
        let mut n = 0;
        let error = loop {
            n += 1;
            assert!(n < 100_000, "{engine}: the disk never becomes full");
            if n % 1_000 == 0 {
                grow(&ballast);
            }
            if let Err(e) = store.apply(history::batch(n), Durability::Sync) {
                break e;
            }
        };
        assert!(matches!(error, StoreError::Full(_) | StoreError::Fatal(_)), "{engine}: {error:?}");
        drop(store);
        fs::remove_file(ballast).unwrap();
        history::Model::default().check(&*open(&options).unwrap(), n - 1);
    }
}
