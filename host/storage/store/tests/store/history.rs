//! A deterministic sequence of batches for crash tests. Every process computes the same batch `n`, so a test can check
//! that a store holds exactly a prefix of the sequence.

use bytes::Bytes;
use mks_logic::port::{Batch, Change, Durability, Store, Table};
use mks_store::conformance::{self, Contents};
use mks_store::{Engine, Options};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// Number of distinct keys that the batches overwrite repeatedly.
const KEYS: u64 = 300;

const LAST: &[u8] = b"last";

fn mix(n: u64) -> u64 {
    let n = (n ^ (n >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    (n ^ (n >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53)
}

fn key(n: u64) -> Bytes {
    format!("key-{:04}", n % KEYS).into()
}

/// Returns batch `n` of the fixed test sequence, counted from 1. It has small and large puts, a delete, sometimes range
/// deletes, and a put that stores `n` itself.
pub(crate) fn batch(n: u64) -> Batch {
    let table = Table::Records;
    let mut batch = Vec::new();
    for part in 0..4 {
        let random = mix(n * 8 + part);
        let length = if random.is_multiple_of(11) { 9_000 } else { random % 500 };
        batch.push(Change::Put { table, key: key(random), value: vec![n as u8; length as usize].into() });
    }
    batch.push(Change::Delete { table, key: key(mix(n * 8 + 5)) });
    if n.is_multiple_of(13) {
        let start = mix(n) % KEYS;
        batch.push(Change::DeleteRange { table, start: key(start), end: key((start + 20).min(KEYS - 1)) });
    }
    let entry = n.to_be_bytes();
    batch.push(Change::Put { table: Table::Log, key: Bytes::copy_from_slice(&entry), value: vec![7; 200].into() });
    if n.is_multiple_of(50) {
        batch.push(Change::DeleteRange {
            table: Table::Log,
            start: vec![0].into(),
            end: Bytes::copy_from_slice(&entry),
        });
    }
    batch.push(Change::Put { table: Table::Meta, key: LAST.into(), value: Bytes::copy_from_slice(&n.to_le_bytes()) });
    batch
}

/// Returns `layout` for a store in `directory`.
pub(crate) fn placed(layout: &Options, directory: &Path) -> Options {
    Options { directory: directory.to_owned(), ..layout.clone() }
}

/// How long a writer runs before a crash. A store with separated values gets time to begin its first compaction.
pub(crate) fn run_time(options: &Options, ms: u64) -> Duration {
    let compacts = options.engine == Engine::Fjall && options.value_separation_bytes > 0;
    Duration::from_millis(if compacts { 230 + 2 * ms } else { ms })
}

/// The number of the last batch that the store holds.
pub(crate) fn last(store: &dyn Store) -> u64 {
    let value = store.get(Table::Meta, LAST).expect("the store can be read");
    value.map_or(0, |value| u64::from_le_bytes(value[..].try_into().unwrap()))
}

/// The expected contents of a store after the first `batches` test batches. The model can advance, but not go back.
#[derive(Default)]
pub(crate) struct Model {
    batches: u64,
    contents: Contents,
}

impl Model {
    /// Asserts that `store` holds the first `m` batches and nothing else, where `m` is at least `acked`.
    pub(crate) fn check(&mut self, store: &dyn Store, acked: u64) {
        let last = last(store);
        assert!(last >= acked, "batch {acked} was acknowledged, the store ends with batch {last}");
        while self.batches < last {
            self.batches += 1;
            conformance::apply_to_model(&mut self.contents, &batch(self.batches));
        }
        let found = conformance::contents(store);
        if found != self.contents {
            let differs = found.iter().find(|(key, value)| self.contents.get(*key) != Some(*value));
            let missing = self.contents.keys().find(|key| !found.contains_key(*key));
            let (engine, differs) = (store.stats().engine, differs.map(|(key, _)| key));
            panic!("{engine}: not the first {last} batches: {differs:?} differs, {missing:?} is missing");
        }
    }
}

/// A handle to a child process that writes numbered test batches to a store, continuing after the last stored one. The
/// process prints the number of each acknowledged batch.
pub(crate) struct Writer {
    child: Child,
    acks: Receiver<u64>,
    acked: u64,
}

impl Writer {
    pub(crate) fn start(options: &Options, durability: Durability) -> Self {
        let shadow = options.shadow.as_ref().map(|shadow| shadow.engine.engine);
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--ignored", "--exact", "history::child_writes", "--nocapture"])
            .env("MKS_STORE_TEST_ENGINE", options.engine.name())
            .env("MKS_STORE_TEST_SEPARATION", options.value_separation_bytes.to_string())
            .env("MKS_STORE_TEST_SHADOW", shadow.map_or("", Engine::name))
            .env("MKS_STORE_TEST_DIRECTORY", &options.directory)
            .env("MKS_STORE_TEST_DURABILITY", if durability == Durability::Sync { "sync" } else { "os" })
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (send, acks) = channel();
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                // The writer process prints `ack N` once the store has acknowledged batch N. Search the whole line,
                // because the test harness prints the test's name at the start of the first line.
                if let Some(n) = line.split("ack ").nth(1).and_then(|n| n.parse().ok()) {
                    let _ = send.send(n);
                }
            }
        });
        Self { child, acks, acked: 0 }
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Waits for the next acknowledged batch. Returns false if the process exits first, or after 180 s.
    pub(crate) fn wait_for_ack(&mut self) -> bool {
        match self.acks.recv_timeout(Duration::from_secs(180)) {
            Ok(n) => {
                self.acked = n;
                true
            }
            Err(_) => false,
        }
    }

    /// Kills the process with SIGKILL. Returns the number of the last acknowledged batch, or 0 if there is none.
    pub(crate) fn kill(mut self) -> u64 {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        self.child.wait().unwrap();
        self.acks.iter().fold(self.acked, |acked, n| acked.max(n))
    }
}

#[test]
#[ignore = "runs in a process of its own, started by other tests"]
fn child_writes() {
    let var = |name: &str| std::env::var(name).unwrap();
    let engine = crate::engine(&var("MKS_STORE_TEST_ENGINE")).unwrap();
    let durability = if var("MKS_STORE_TEST_DURABILITY") == "sync" { Durability::Sync } else { Durability::Os };
    let directory = var("MKS_STORE_TEST_DIRECTORY");
    let options: Options = match var("MKS_STORE_TEST_SHADOW").as_str() {
        "" => crate::small(engine, Path::new(&directory)),
        shadow => crate::shadow::shadowed((engine, crate::engine(shadow).unwrap()), Path::new(&directory)),
    };
    let value_separation_bytes = var("MKS_STORE_TEST_SEPARATION").parse().unwrap();
    let store = mks_store::open(&Options { value_separation_bytes, ..options }).unwrap();
    let mut n = last(&*store);
    loop {
        n += 1;
        if engine == Engine::Fjall && value_separation_bytes > 0 {
            // Keep moving values between blob files, so that a crash interrupts that too.
            store.compact();
        }
        store.apply(batch(n), durability).unwrap();
        let mut out = std::io::stdout().lock();
        writeln!(out, "ack {n}").and_then(|()| out.flush()).unwrap();
    }
}
