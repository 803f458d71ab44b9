//! Records a history of client operations, and checks it against the guarantees of last write wins.
//!
//! The checker uses only what clients observe: values, times and the timestamps in responses. It shares no code with
//! the simulator's checker, so that one bug can't affect both.

use crate::client::text_and_timestamp;
use crate::cluster::Cluster;
use crate::progress::{Failure, Progress, RequestEnd};
use mks_client::{Client, Error, delete_request, get_request, key, put_request};
use mks_proto::v1::{GetRequest, ReadOptions};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;
use tokio::task::JoinHandle;

/// Limit on the requests of one worker.
const OPERATIONS_MAX: usize = 100_000;

/// A put or a delete, as its client observed it.
#[derive(Clone, Debug)]
pub struct Write {
    pub begun: Instant,
    pub ended: Instant,
    /// The value, which is unique among all writes; `None` for a delete.
    pub value: Option<String>,
    /// The timestamp in the acknowledgement. `None`: the write failed, and may have taken effect or may do so later.
    pub timestamp: Option<u64>,
}

/// A successful read.
#[derive(Clone, Debug)]
pub struct Read {
    pub begun: Instant,
    pub ended: Instant,
    /// The value and its timestamp; `None` if the key was absent.
    pub found: Option<(String, u64)>,
}

/// All operations on one key, in no particular order.
#[derive(Clone, Debug, Default)]
pub struct KeyHistory {
    pub writes: Vec<Write>,
    pub reads: Vec<Read>,
}

/// All operations of a workload.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub by_key: BTreeMap<String, KeyHistory>,
    pub failures: Vec<Failure>,
}

impl KeyHistory {
    /// The latest acknowledged write among those that ended before `moment`.
    fn latest(&self, moment: Option<Instant>) -> Option<&Write> {
        let over = |write: &&Write| moment.is_none_or(|moment| write.ended < moment);
        self.writes.iter().filter(|write| write.timestamp.is_some()).filter(over).max_by_key(|write| write.timestamp)
    }

    /// Checks that the timestamps of acknowledged writes follow their real-time order.
    fn order(&self) -> Result<(), String> {
        let mut by_begin: Vec<&Write> = self.writes.iter().filter(|write| write.timestamp.is_some()).collect();
        let mut by_end = by_begin.clone();
        by_begin.sort_by_key(|write| write.begun);
        by_end.sort_by_key(|write| write.ended);
        let (mut over, mut highest) = (by_end.into_iter().peekable(), None);
        for write in by_begin {
            while let Some(earlier) = over.next_if(|earlier| earlier.ended < write.begun) {
                highest = highest.max(earlier.timestamp);
            }
            if highest >= write.timestamp {
                return Err(format!("{write:?} began after the acknowledged timestamp {highest:?}"));
            }
        }
        Ok(())
    }

    /// Checks that the key may hold `found` after all writes that ended before `moment`; `None`: after all writes.
    fn allows(&self, found: Option<(&str, u64)>, moment: Option<Instant>) -> Result<(), String> {
        let latest = self.latest(moment);
        match found {
            Some((value, timestamp)) => {
                let Some(write) = self.writes.iter().find(|write| write.value.as_deref() == Some(value)) else {
                    return Err(format!("{value:?} was never written"));
                };
                // An earlier attempt of the same write may be visible for a while, with an earlier timestamp.
                if write.timestamp.is_some_and(|own| own < timestamp) {
                    return Err(format!("{write:?} was read with timestamp {timestamp}"));
                }
                match latest {
                    Some(latest) if latest.timestamp > Some(timestamp) => {
                        Err(format!("{latest:?} was lost to {write:?}"))
                    }
                    _ => Ok(()),
                }
            }
            // An absent key was never written, or was deleted. The delete need not have been acknowledged.
            None => match latest {
                Some(Write { value: Some(_), .. }) if !self.might_be_deleted(latest) => {
                    Err(format!("{latest:?} is missing, but was not deleted"))
                }
                _ => Ok(()),
            },
        }
    }

    /// Whether any delete may be ordered after `write`.
    fn might_be_deleted(&self, write: Option<&Write>) -> bool {
        let timestamp = write.and_then(|write| write.timestamp);
        self.writes.iter().any(|other| other.value.is_none() && other.timestamp.is_none_or(|own| Some(own) > timestamp))
    }
}

impl History {
    /// Checks the order of timestamps, and every read. The reads must have used R + W > N.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(&self) -> Result<(), String> {
        for (name, operations) in &self.by_key {
            operations.order().map_err(|why| format!("{name}: {why}"))?;
            for read in &operations.reads {
                let found = read.found.as_ref().map(|(value, timestamp)| (value.as_str(), *timestamp));
                operations.allows(found, Some(read.begun)).map_err(|why| format!("{name}: {read:?}: {why}"))?;
                let is_future =
                    |write: &&Write| write.begun > read.ended && write.value.as_deref() == found.map(|f| f.0);
                if let (Some(_), Some(write)) = (found, operations.writes.iter().find(is_future)) {
                    return Err(format!("{name}: {read:?} saw {write:?} before the write began"));
                }
            }
        }
        Ok(())
    }

    /// Checks the final state: all owners agree, each key has its last acknowledged write or a later one, and no
    /// deleted value is back.
    ///
    /// # Errors
    /// The first violation.
    pub fn check_end(&self, owners: &[Holdings]) -> Result<(), String> {
        for (name, operations) in &self.by_key {
            let held: Vec<_> = owners.iter().map(|owner| owner.get(name)).collect();
            if held.iter().any(|other| *other != held[0]) {
                return Err(format!("{name}: owners hold {held:?}"));
            }
            let found = held[0].map(|(value, timestamp)| (value.as_str(), *timestamp));
            operations.allows(found, None).map_err(|why| format!("{name}: at the end {found:?}: {why}"))?;
        }
        Ok(())
    }

    /// The number of acknowledged writes.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        self.by_key.values().flat_map(|operations| &operations.writes).filter(|write| write.timestamp.is_some()).count()
    }

    fn merge(&mut self, other: Self) {
        for (name, operations) in other.by_key {
            let own = self.by_key.entry(name).or_default();
            own.writes.extend(operations.writes);
            own.reads.extend(operations.reads);
        }
        self.failures.extend(other.failures);
    }
}

impl History {
    /// Checks the history, waits until the nodes behind `clients` converge, and checks their final state. Each of these
    /// nodes must own every key.
    ///
    /// # Panics
    /// If the nodes don't converge, or a check fails.
    pub async fn assert_converged(&self, cluster: &Cluster, clients: &[Client]) {
        self.check().unwrap_or_else(|why| panic!("{why}"));
        let all = async || {
            let mut held = Vec::new();
            for client in clients {
                held.push(holdings(client, self.by_key.keys()).await?);
            }
            Ok::<_, Error>(held)
        };
        cluster
            .eventually("all owners converge", async |_| {
                all().await.is_ok_and(|held| held.iter().all(|other| *other == held[0]))
            })
            .await;
        let held = all().await.unwrap_or_else(|failure| panic!("{failure:?}"));
        self.check_end(&held).unwrap_or_else(|why| panic!("{why}"));
    }
}

/// The values and timestamps that one owner stores, by key.
pub type Holdings = BTreeMap<String, (String, u64)>;

/// Reads these keys from the node's own store, with R = 1.
async fn holdings(client: &Client, names: impl IntoIterator<Item = &String>) -> Result<Holdings, Error> {
    let mut held = Holdings::new();
    for name in names {
        let options = ReadOptions { r: Some(1), ..ReadOptions::default() };
        let request = GetRequest { options: Some(options), ..get_request(key("", name.clone())) };
        if let Some(found) = client.get(request).await.map(text_and_timestamp)? {
            held.insert(name.clone(), found);
        }
    }
    Ok(held)
}

/// Workers that concurrently put, delete and get the same few keys, through all nodes. Requests have the deadline of
/// their client.
#[derive(Debug)]
pub struct LwwWorkload {
    progress: Arc<Progress>,
    workers: Vec<JoinHandle<History>>,
}

impl Deref for LwwWorkload {
    type Target = Progress;

    fn deref(&self) -> &Progress {
        &self.progress
    }
}

impl LwwWorkload {
    /// Starts `workers` for each client, on `keys` keys. Needs a multi-threaded runtime.
    #[must_use]
    pub fn start(clients: &[Client], workers: usize, keys: u64) -> Self {
        let count = workers * clients.len();
        let progress = Arc::new(Progress::new(count));
        let spawn = |worker: usize| {
            let at = worker % clients.len();
            tokio::spawn(work(clients[at].clone(), at, worker, keys, Arc::clone(&progress)))
        };
        let workers = (0..count).map(spawn).collect();
        Self { progress, workers }
    }

    /// Waits for the requests in flight, and merges the histories of all workers.
    ///
    /// # Panics
    /// If a worker panicked.
    pub async fn stop(self) -> History {
        self.progress.stop();
        let mut history = History::default();
        for worker in self.workers {
            history.merge(worker.await.expect("a worker does not panic"));
        }
        history
    }
}

async fn work(client: Client, at: usize, worker: usize, keys: u64, progress: Arc<Progress>) -> History {
    let mut history = History::default();
    let mut rng = (worker as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    for number in (0..OPERATIONS_MAX).take_while(|_| !progress.is_stopped()) {
        rng ^= rng << 13;
        rng ^= rng >> 7;
        rng ^= rng << 17;
        let name = format!("contested-{}", (rng >> 32) % keys);
        let operations = history.by_key.entry(name.clone()).or_default();
        let begun = Instant::now();
        let result = if rng % 10 < 4 {
            client.get(get_request(key("", name))).await.map(|found| {
                operations.reads.push(Read { begun, ended: Instant::now(), found: text_and_timestamp(found) });
                RequestEnd::Read
            })
        } else {
            let value = (rng % 10 > 5).then(|| format!("{worker}-{number}"));
            let written = write(&client, &name, value.clone()).await;
            let timestamp = written.as_ref().ok().copied();
            operations.writes.push(Write { begun, ended: Instant::now(), value, timestamp });
            written.map(|_| RequestEnd::Written)
        };
        let end = result.unwrap_or_else(|error| {
            history.failures.push(Failure { begun, ended: Instant::now(), client: at, error: format!("{error:?}") });
            RequestEnd::Failed
        });
        progress.request_ended(worker, end).await;
    }
    history
}

/// Puts `value`, or deletes the key if it is `None`. Returns the timestamp.
async fn write(client: &Client, name: &str, value: Option<String>) -> Result<u64, Error> {
    let key = key("", name.to_owned());
    let written = match value {
        Some(value) => client.put(put_request(key, value)).await?,
        None => client.delete(delete_request(key)).await?,
    };
    Ok(written.written)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// The instant `second` seconds after a fixed origin.
    fn at(second: u64) -> Instant {
        static ZERO: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);
        *ZERO + Duration::from_secs(second)
    }

    fn write(begun: u64, ended: u64, value: Option<&str>, timestamp: Option<u64>) -> Write {
        Write { begun: at(begun), ended: at(ended), value: value.map(ToOwned::to_owned), timestamp }
    }

    fn history(writes: Vec<Write>, reads: Vec<Read>) -> History {
        History { by_key: [("k".to_owned(), KeyHistory { writes, reads })].into(), failures: Vec::new() }
    }

    fn read(begun: u64, ended: u64, found: Option<(&str, u64)>) -> Read {
        Read {
            begun: at(begun),
            ended: at(ended),
            found: found.map(|(value, timestamp)| (value.to_owned(), timestamp)),
        }
    }

    fn end(history: &History, found: Option<(&str, u64)>) -> Result<(), String> {
        let held: Holdings =
            found.map(|(value, timestamp)| ("k".to_owned(), (value.to_owned(), timestamp))).into_iter().collect();
        history.check_end(&[held.clone(), held])
    }

    #[test]
    fn a_valid_last_write_wins_history_is_accepted() {
        let unacknowledged = write(2, 9, Some("unheard"), None);
        let operations = vec![write(0, 1, Some("a"), Some(1)), write(2, 3, Some("b"), Some(5)), unacknowledged];
        let reads = vec![
            read(0, 1, None),
            read(1, 2, Some(("a", 1))),
            read(2, 3, Some(("b", 5))),
            read(4, 5, Some(("unheard", 6))),
        ];
        let history = history(operations, reads);
        assert_eq!(history.check(), Ok(()));
        assert_eq!(end(&history, Some(("b", 5))), Ok(()));
        assert_eq!(end(&history, Some(("unheard", 7))), Ok(()));
    }

    #[test]
    fn a_lost_acknowledged_write_is_detected() {
        let writes = || vec![write(0, 1, Some("a"), Some(1)), write(2, 3, Some("b"), Some(5))];
        let lost = history(writes(), vec![read(4, 5, Some(("a", 1)))]);
        assert!(lost.check().is_err(), "a stale read");
        assert!(
            end(&lost, Some(("a", 1))).is_err() && end(&lost, None).is_err() && end(&lost, Some(("c", 9))).is_err()
        );
        assert!(history(writes(), vec![read(0, 1, Some(("b", 5)))]).check().is_err(), "a read of a future write");
        assert!(end(&lost, Some(("b", 6))).is_err(), "a later timestamp than the acknowledged one");
    }

    #[test]
    fn a_resurrected_value_is_detected() {
        let writes = vec![write(0, 1, Some("a"), Some(1)), write(2, 3, None, Some(5))];
        let history = history(writes, vec![]);
        assert_eq!(end(&history, None), Ok(()));
        assert!(end(&history, Some(("a", 1))).is_err());
    }

    #[test]
    fn misordered_timestamps_and_diverged_owners_are_detected() {
        let early = history(vec![write(0, 1, Some("a"), Some(5)), write(2, 3, Some("b"), Some(4))], vec![]);
        assert!(early.check().is_err());
        let fine = history(vec![write(0, 2, Some("a"), Some(5)), write(1, 3, Some("b"), Some(4))], vec![]);
        assert_eq!(fine.check(), Ok(()), "the writes were concurrent");
        let held: Holdings = [("k".to_owned(), ("a".to_owned(), 5))].into();
        assert!(fine.check_end(&[held, Holdings::new()]).is_err());
    }
}
