//! A load of puts, deletes and gets on a fixed set of keys. It knows which values each key may have.

use mks_client::{Client, delete_request, get_request, key, put_request};
use mks_proto::v1::Key;
use mks_tests_cluster::{WAIT_MAX, text};
use std::mem::take;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

const WORKERS: usize = 16;

/// The only writer of its keys.
struct Worker {
    keys: Vec<Key>,
    /// For each key, its last acknowledged write and the later ones without an answer. `None` is a delete.
    possible: Vec<Vec<Option<u64>>>,
    random: u64,
}

/// The value of a write. Most have less than 1 KiB, and some span several pages.
fn value(write: u64) -> String {
    format!("{write:016x}").repeat(1 + (write % if write.is_multiple_of(31) { 1_000 } else { 60 }) as usize)
}

impl Worker {
    fn draw(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }

    async fn run(&mut self, client: &Client, acks: mpsc::UnboundedSender<()>) {
        loop {
            // The last keys are seldom written, so that the cleaning has to move them.
            let among = 1 + self.draw() as usize % self.keys.len();
            let index = self.draw() as usize % among;
            let write = Some(self.draw()).filter(|write| write % 5 > 0);
            if self.draw().is_multiple_of(4) {
                self.check(client, index).await;
            }
            self.possible[index].push(write);
            let answer = match write {
                Some(write) => client.put(put_request(self.keys[index].clone(), value(write))).await,
                None => client.delete(delete_request(self.keys[index].clone())).await,
            };
            if answer.is_ok() {
                self.possible[index] = vec![write];
                acks.send(()).unwrap();
            } else {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
    }

    /// Asserts that a key has one of its possible values. Returns false if the get fails.
    async fn check(&self, client: &Client, index: usize) -> bool {
        let (key, possible) = (&self.keys[index], &self.possible[index]);
        let Ok(found) = client.get(get_request(key.clone())).await.map(text) else { return false };
        assert!(possible.iter().any(|write| write.map(value) == found), "{key:?}: {found:?} is none of {possible:x?}");
        true
    }
}

pub(crate) struct Overwrites(Vec<Worker>);

impl Overwrites {
    pub(crate) fn new(keyspaces: &[&str], keys_per_worker: usize) -> Self {
        let worker = |(number, keyspace): (usize, &&str)| Worker {
            keys: (0..keys_per_worker).map(|index| key(keyspace, format!("{number}-{index}"))).collect(),
            possible: vec![vec![None]; keys_per_worker],
            random: (1 + number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15),
        };
        Self(keyspaces.iter().cycle().take(WORKERS).enumerate().map(worker).collect())
    }

    /// Runs until `writes` are acknowledged. Then calls `at_end`, while each worker has a request in flight.
    pub(crate) async fn run(&mut self, client: &Client, writes: u64, at_end: impl FnOnce()) {
        let (acks, mut acknowledged) = mpsc::unbounded_channel();
        let (stop, stopped) = watch::channel(());
        let mut tasks = JoinSet::new();
        for mut worker in take(&mut self.0) {
            let (client, acks, mut stopped) = (client.clone(), acks.clone(), stopped.clone());
            tasks.spawn(async move {
                tokio::select! {
                    () = worker.run(&client, acks) => {}
                    _ = stopped.changed() => {}
                }
                worker
            });
        }
        for _ in 0..writes {
            tokio::time::timeout(WAIT_MAX, acknowledged.recv()).await.expect("writes succeed");
        }
        at_end();
        drop(stop);
        self.0 = tasks.join_all().await;
    }

    /// Asserts that each key shows its last acknowledged write, or a later one.
    pub(crate) async fn check(&mut self, client: &Client) {
        let check = |worker: Worker| {
            let client = client.clone();
            async move {
                for (index, key) in worker.keys.iter().enumerate() {
                    assert!(worker.check(&client, index).await, "{key:?} can't be read");
                }
                worker
            }
        };
        self.0 = take(&mut self.0).into_iter().map(check).collect::<JoinSet<_>>().join_all().await;
    }
}
