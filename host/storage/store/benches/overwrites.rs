//! Measures what overwrites cost fjall, with values in its tree and apart from it: space, written bytes and time.
//!
//! `cargo bench -p mks-store --bench overwrites [-- tree|apart]`. It needs Linux, and 3 GiB in the directory for
//! temporary files.

use bytes::Bytes;
use mks_logic::port::{Change, Durability, Table};
use mks_store::{Options, open};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

const KEYS: u64 = 1_000_000;
const OVERWRITES: u64 = 5;
const KEY_BYTES: u64 = 16;
const VALUE_BYTES: usize = 1 << 10;
const BATCH: u64 = 50;
const SAMPLE_PERIOD: Duration = Duration::from_millis(250);

fn first_number(text: &str) -> u64 {
    text.split_whitespace().next().and_then(|word| word.parse().ok()).expect("the text begins with a number")
}

/// The bytes that this process has passed to `write`.
fn written_bytes() -> u64 {
    let io = std::fs::read_to_string("/proc/self/io").expect("Linux has this file");
    first_number(io.split_once("wchar:").expect("the file has this line").1)
}

fn disk_bytes(directory: &Path) -> u64 {
    let du = Command::new("du").arg("-sk").arg(directory).output().expect("du is installed");
    first_number(&String::from_utf8_lossy(&du.stdout)) << 10
}

/// Puts each key once, and then random keys. Like a node's, the keys begin with a hash. The values are incompressible.
fn write_all(options: &Options) {
    let store = open(options).expect("a fresh directory opens");
    let pool: Bytes = (0..1_u64 << 17).flat_map(|n| xxh3_64(&n.to_le_bytes()).to_le_bytes()).collect();
    let put = |n: u64| {
        let random = xxh3_64(&n.to_be_bytes());
        let key = xxh3_128(&(if n < KEYS { n } else { random % KEYS }).to_le_bytes()).to_le_bytes();
        let start = (random >> 32) as usize % (pool.len() - VALUE_BYTES);
        Change::Put { table: Table::Records, key: key.to_vec().into(), value: pool.slice(start..start + VALUE_BYTES) }
    };
    for first in (0..KEYS * (1 + OVERWRITES)).step_by(BATCH as usize) {
        store.apply((first..first + BATCH).map(put).collect(), Durability::Os).expect("the disk has space");
    }
}

fn measure(name: &str, value_separation_bytes: u32) {
    let home = tempfile::tempdir().expect("a temporary directory");
    let options = Options { directory: home.path().to_owned(), value_separation_bytes, ..Options::default() };
    let (began, before, (running, ended)) = (Instant::now(), written_bytes(), channel::<()>());
    let mut peak = 0;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            write_all(&options);
            drop(running);
        });
        while ended.recv_timeout(SAMPLE_PERIOD) == Err(RecvTimeoutError::Timeout) {
            peak = disk_bytes(home.path()).max(peak);
        }
    });
    let live = (KEYS * (KEY_BYTES + VALUE_BYTES as u64)) as f64;
    let written = (written_bytes() - before) as f64 / live / (1 + OVERWRITES) as f64;
    let (space, seconds) = (peak as f64 / live, began.elapsed().as_secs());
    println!("{name}: at most {space:.2} times the live data, {written:.2} bytes written for each one, {seconds} s");
}

fn main() {
    let chosen: Vec<String> = std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    for (name, value_separation_bytes) in [("apart", 512), ("tree", 0)] {
        if chosen.is_empty() || chosen.iter().any(|chosen| chosen == name) {
            measure(name, value_separation_bytes);
        }
    }
}
