//! Records a history of client operations on a causal keyspace, and checks that no sibling is lost or resurrected.
//!
//! A value stays until a write that has seen it supersedes it. So every value that a read does not return must be
//! *accounted for*. That needs a chain of writes, each of which has seen the previous one, ending in a returned value
//! or a delete.
//!
//! Like [`crate::history`], the checker uses only what clients observe: unique values, times, and the values that a
//! writer had read. It knows nothing about dots.

use crate::client::texts;
use crate::cluster::Cluster;
use crate::progress::{Failure, Progress, RequestEnd};
use bytes::Bytes;
use mks_client::{Client, Error, get_request, key, put_request};
use mks_proto::v1::{DeleteRequest, GetRequest, PutRequest, ReadOptions, WriteOptions};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;
use tokio::task::JoinHandle;

/// Limit on the requests of one worker.
const OPERATIONS_MAX: usize = 100_000;
/// A worker that has seen this number of siblings stops writing without a context, because a key may have only 64.
const SIBLINGS_ENOUGH: usize = 8;

/// A put or a delete, as its client observed it.
#[derive(Clone, Debug)]
pub struct CausalWrite {
    pub begun: Instant,
    pub ended: Instant,
    /// The value, which is unique among all writes; `None` for a delete.
    pub value: Option<String>,
    /// The values that the write's context covers, and that the write therefore supersedes.
    pub seen: BTreeSet<String>,
    /// If false, the write may have taken effect or may do so later.
    pub acknowledged: bool,
}

/// A successful read.
#[derive(Clone, Debug)]
pub struct CausalRead {
    pub begun: Instant,
    pub ended: Instant,
    /// All siblings, in the order of the response.
    pub shown: Vec<String>,
}

/// All operations on one key, in no particular order.
#[derive(Clone, Debug, Default)]
pub struct CausalKeyHistory {
    pub writes: Vec<CausalWrite>,
    pub reads: Vec<CausalRead>,
}

/// All operations of a workload on a causal keyspace.
#[derive(Clone, Debug, Default)]
pub struct CausalHistory {
    pub by_key: BTreeMap<String, CausalKeyHistory>,
    pub failures: Vec<Failure>,
}

/// The siblings that one owner stores, by key. Absent keys have no entry.
pub type Siblings = BTreeMap<String, BTreeSet<String>>;

impl CausalKeyHistory {
    /// Returns `shown`, and all values that a shown value or a delete supersedes, directly or through other writes.
    /// Only writes that began before `by` count.
    fn accounted<'a>(&'a self, shown: &BTreeSet<&'a str>, by: Option<Instant>) -> BTreeSet<&'a str> {
        let began = |write: &&CausalWrite| by.is_none_or(|by| write.begun < by);
        let mut accounted = shown.clone();
        let took_effect = |write: &CausalWrite, accounted: &BTreeSet<&str>| match &write.value {
            Some(value) => accounted.contains(value.as_str()),
            None => true,
        };
        let (mut left, mut before): (Vec<_>, usize) = (self.writes.iter().filter(began).collect(), usize::MAX);
        while left.len() < before {
            before = left.len();
            left.retain(|write| {
                let took_effect = took_effect(write, &accounted);
                if took_effect {
                    accounted.extend(write.seen.iter().map(String::as_str));
                }
                !took_effect
            });
        }
        accounted
    }

    /// Checks that the key may hold exactly the siblings `shown`. All writes in `certain` have taken effect. Other
    /// writes may have taken effect if they began before `by`.
    fn allows(&self, shown: &[String], certain: &[&CausalWrite], by: Option<Instant>) -> Result<(), String> {
        let distinct: BTreeSet<&str> = shown.iter().map(String::as_str).collect();
        if distinct.len() < shown.len() {
            return Err("a value appears twice".to_owned());
        }
        for value in &distinct {
            match self.writes.iter().find(|write| write.value.as_deref() == Some(value)) {
                None => return Err(format!("{value:?} was never written")),
                Some(write) if by.is_some_and(|by| write.begun > by) => {
                    return Err(format!("{write:?} is visible before it began"));
                }
                Some(_) => {}
            }
            if let Some(write) = certain.iter().find(|write| write.seen.contains(*value)) {
                return Err(format!("{value:?} is back after {write:?} superseded it"));
            }
        }
        let accounted = self.accounted(&distinct, by);
        let is_lost = |write: &&&CausalWrite| write.value.as_ref().is_some_and(|v| !accounted.contains(v.as_str()));
        match certain.iter().find(is_lost) {
            Some(write) => Err(format!("{write:?} is missing, but was not superseded")),
            None => Ok(()),
        }
    }

    /// Checks that each quorum read returns all writes that were acknowledged before it began, or what superseded them.
    fn check(&self) -> Result<(), String> {
        for read in &self.reads {
            let over = |write: &&CausalWrite| write.acknowledged && write.ended < read.begun;
            let certain: Vec<_> = self.writes.iter().filter(over).collect();
            self.allows(&read.shown, &certain, Some(read.ended)).map_err(|why| format!("{read:?}: {why}"))?;
        }
        Ok(())
    }

    /// Checks the final siblings. Every write that was acknowledged, or that any client saw, must have taken effect.
    fn check_end(&self, shown: &BTreeSet<String>) -> Result<(), String> {
        let read = self.reads.iter().flat_map(|read| &read.shown);
        // Includes the values in the context of any write.
        let known: BTreeSet<&String> =
            read.chain(self.writes.iter().flat_map(|write| &write.seen)).chain(shown).collect();
        let happened = |write: &&CausalWrite| {
            write.acknowledged || write.value.as_ref().is_some_and(|value| known.contains(value))
        };
        let certain: Vec<_> = self.writes.iter().filter(happened).collect();
        let shown: Vec<String> = shown.iter().cloned().collect();
        self.allows(&shown, &certain, None).map_err(|why| format!("at the end {shown:?}: {why}"))
    }
}

impl CausalHistory {
    /// Checks every read. The reads must have used R + W > N.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(&self) -> Result<(), String> {
        self.by_key.iter().try_for_each(|(name, operations)| operations.check().map_err(|why| format!("{name}: {why}")))
    }

    /// Checks the final state: all owners agree, every write is present or superseded, and no superseded value is back.
    ///
    /// # Errors
    /// The first violation.
    pub fn check_end(&self, owners: &[Siblings]) -> Result<(), String> {
        let nothing = BTreeSet::new();
        for (name, operations) in &self.by_key {
            let held: Vec<_> = owners.iter().map(|owner| owner.get(name).unwrap_or(&nothing)).collect();
            if held.iter().any(|other| *other != held[0]) {
                return Err(format!("{name}: owners hold {held:?}"));
            }
            operations.check_end(held[0]).map_err(|why| format!("{name}: {why}"))?;
        }
        Ok(())
    }

    fn merge(&mut self, other: Self) {
        for (name, operations) in other.by_key {
            let own = self.by_key.entry(name).or_default();
            own.writes.extend(operations.writes);
            own.reads.extend(operations.reads);
        }
        self.failures.extend(other.failures);
    }

    /// Checks the history, waits until the nodes behind `clients` converge, and checks their final state. Each of these
    /// nodes must own every key.
    ///
    /// # Panics
    /// If the nodes don't converge, or a check fails.
    pub async fn assert_converged(&self, cluster: &Cluster, clients: &[Client], keyspace: &str) {
        self.check().unwrap_or_else(|why| panic!("{why}"));
        let all = async || {
            let mut held = Vec::new();
            for client in clients {
                held.push(siblings(client, keyspace, self.by_key.keys()).await?);
            }
            Ok::<_, Error>(held)
        };
        cluster
            .eventually("all owners hold the same siblings", async |_| {
                all().await.is_ok_and(|held| held.iter().all(|other| *other == held[0]))
            })
            .await;
        let held = all().await.unwrap_or_else(|failure| panic!("{failure:?}"));
        self.check_end(&held).unwrap_or_else(|why| panic!("{why}"));
    }
}

/// Reads the siblings of these keys from the node's own store, with R = 1.
async fn siblings(
    client: &Client,
    keyspace: &str,
    names: impl IntoIterator<Item = &String>,
) -> Result<Siblings, Error> {
    let mut held = Siblings::new();
    for name in names {
        let options = ReadOptions { r: Some(1), ..ReadOptions::default() };
        let request = GetRequest { options: Some(options), ..get_request(key(keyspace, name.clone())) };
        let shown = texts(client.get_siblings(request).await?.versions);
        if !shown.is_empty() {
            held.insert(name.clone(), shown.into_iter().collect());
        }
    }
    Ok(held)
}

/// Workers that concurrently read, write and delete the same few keys of a causal keyspace. A write uses the worker's
/// last context of the key, which may be stale, or sometimes no context.
#[derive(Debug)]
pub struct CausalWorkload {
    progress: Arc<Progress>,
    workers: Vec<JoinHandle<CausalHistory>>,
}

impl Deref for CausalWorkload {
    type Target = Progress;

    fn deref(&self) -> &Progress {
        &self.progress
    }
}

impl CausalWorkload {
    /// Starts `workers` for each client, on `keys` keys. Needs a multi-threaded runtime.
    #[must_use]
    pub fn start(clients: &[Client], keyspace: &str, workers: usize, keys: u64) -> Self {
        let count = workers * clients.len();
        let progress = Arc::new(Progress::new(count));
        let spawn = |number: usize| {
            let at = number % clients.len();
            let worker = Worker {
                client: clients[at].clone(),
                at,
                keyspace: keyspace.to_owned(),
                number,
                puts: 0,
                known: BTreeMap::new(),
                history: CausalHistory::default(),
            };
            tokio::spawn(worker.work(keys, Arc::clone(&progress)))
        };
        let workers = (0..count).map(spawn).collect();
        Self { progress, workers }
    }

    /// Waits for the requests in flight, and merges the histories of all workers.
    ///
    /// # Panics
    /// If a worker panicked.
    pub async fn stop(self) -> CausalHistory {
        self.progress.stop();
        let mut history = CausalHistory::default();
        for worker in self.workers {
            history.merge(worker.await.expect("a worker does not panic"));
        }
        history
    }
}

/// The values of a key that a worker has seen, and the context that covers them.
#[derive(Clone, Debug, Default)]
struct Known {
    seen: BTreeSet<String>,
    context: Bytes,
}

struct Worker {
    client: Client,
    at: usize,
    keyspace: String,
    number: usize,
    /// The number of puts so far, which makes each value unique.
    puts: u64,
    known: BTreeMap<String, Known>,
    history: CausalHistory,
}

impl Worker {
    async fn work(mut self, keys: u64, progress: Arc<Progress>) -> CausalHistory {
        let mut rng = (self.number as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        for _ in (0..OPERATIONS_MAX).take_while(|_| !progress.is_stopped()) {
            rng ^= rng << 13;
            rng ^= rng >> 7;
            rng ^= rng << 17;
            let name = format!("cart-{}", (rng >> 32) % keys);
            let known = self.known.get(&name).cloned().unwrap_or_default();
            let begun = Instant::now();
            let done = match rng % 20 {
                // A delete needs a context, so a worker deletes only keys that it has read or written.
                0..9 => self.read(name, begun).await,
                9..12 if !known.context.is_empty() => self.write(name, known, false, begun).await,
                12..14 if known.seen.len() < SIBLINGS_ENOUGH => self.write(name, Known::default(), true, begun).await,
                _ => self.write(name, known, true, begun).await,
            };
            let end = done.unwrap_or_else(|error| {
                let failure = Failure { begun, ended: Instant::now(), client: self.at, error: format!("{error:?}") };
                self.history.failures.push(failure);
                RequestEnd::Failed
            });
            progress.request_ended(self.number, end).await;
        }
        self.history
    }

    async fn read(&mut self, name: String, begun: Instant) -> Result<RequestEnd, Error> {
        let request = get_request(key(&self.keyspace, name.clone()));
        let mks_client::Siblings { versions, context } = self.client.get_siblings(request).await?;
        let shown = texts(versions);
        self.known.insert(name.clone(), Known { seen: shown.iter().cloned().collect(), context });
        let read = CausalRead { begun, ended: Instant::now(), shown };
        self.history.by_key.entry(name).or_default().reads.push(read);
        Ok(RequestEnd::Read)
    }

    /// Puts a new value, or deletes the key, with the context in `known`.
    async fn write(&mut self, name: String, known: Known, puts: bool, begun: Instant) -> Result<RequestEnd, Error> {
        self.puts += u64::from(puts);
        let value = puts.then(|| format!("{}-{}", self.number, self.puts));
        let Known { mut seen, context } = known;
        let options = WriteOptions { context, ..WriteOptions::default() };
        let key = key(&self.keyspace, name.clone());
        let done = match value.clone() {
            Some(value) => self.client.put(PutRequest { options: Some(options), ..put_request(key, value) }).await,
            None => self.client.delete(DeleteRequest { key: Some(key), options: Some(options) }).await,
        };
        let (ended, acknowledged) = (Instant::now(), done.is_ok());
        let write = CausalWrite { begun, ended, value: value.clone(), seen: seen.clone(), acknowledged };
        self.history.by_key.entry(name.clone()).or_default().writes.push(write);
        let context = done?.context;
        seen.extend(value);
        self.known.insert(name, Known { seen, context });
        Ok(RequestEnd::Written)
    }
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

    fn write(begun: u64, ended: u64, value: Option<&str>, seen: &[&str], acknowledged: bool) -> CausalWrite {
        let (value, seen) = (value.map(ToOwned::to_owned), seen.iter().map(|value| (*value).to_owned()).collect());
        CausalWrite { begun: at(begun), ended: at(ended), value, seen, acknowledged }
    }

    fn put(second: u64, value: &str, seen: &[&str]) -> CausalWrite {
        write(second, second + 1, Some(value), seen, true)
    }

    fn delete(second: u64, seen: &[&str]) -> CausalWrite {
        write(second, second + 1, None, seen, true)
    }

    fn unacknowledged(mut write: CausalWrite) -> CausalWrite {
        write.acknowledged = false;
        write
    }

    fn read(begun: u64, ended: u64, shown: &[&str]) -> CausalRead {
        let shown = shown.iter().map(|value| (*value).to_owned()).collect();
        CausalRead { begun: at(begun), ended: at(ended), shown }
    }

    fn history(writes: &[CausalWrite], reads: &[CausalRead]) -> CausalHistory {
        let operations = CausalKeyHistory { writes: writes.to_vec(), reads: reads.to_vec() };
        CausalHistory { by_key: [("k".to_owned(), operations)].into(), failures: Vec::new() }
    }

    fn holds(shown: &[&str]) -> Siblings {
        [("k".to_owned(), shown.iter().map(|value| (*value).to_owned()).collect())].into()
    }

    fn ends(writes: &[CausalWrite], shown: &[&str]) -> bool {
        history(writes, &[]).check_end(&[holds(shown), holds(shown)]).is_ok()
    }

    fn reads(writes: &[CausalWrite], begun: u64, ended: u64, shown: &[&str]) -> bool {
        history(writes, &[read(begun, ended, shown)]).check().is_ok()
    }

    #[test]
    fn siblings_stay_until_a_write_that_saw_them_supersedes_them() {
        let writes = [put(0, "a", &[]), put(0, "b", &[]), put(4, "c", &["a"]), delete(8, &["b"])];
        assert!(reads(&writes, 2, 3, &["a", "b"]) && reads(&writes, 6, 7, &["c", "b"]) && ends(&writes, &["c"]));
        assert!(reads(&writes, 4, 5, &["a", "b"]) && reads(&writes, 4, 5, &["b", "c"]), "during the third put");
        assert!(reads(&writes, 0, 1, &[]) && reads(&writes, 0, 1, &["b"]), "during the first two puts");
    }

    #[test]
    fn a_lost_write_is_detected() {
        let writes = [put(0, "a", &[]), put(0, "b", &[]), put(4, "c", &["a"])];
        assert!(!ends(&writes, &["c"]) && !ends(&writes, &["b"]) && !ends(&writes, &[]));
        assert!(!reads(&writes, 2, 3, &["a"]) && !reads(&writes, 6, 7, &["b"]) && !reads(&writes, 6, 7, &[]));
    }

    #[test]
    fn an_unacknowledged_write_supersedes_a_value_only_if_it_took_effect() {
        let unacknowledged = unacknowledged(put(4, "c", &["a"]));
        let writes = [put(0, "a", &[]), unacknowledged.clone(), put(8, "d", &["c"])];
        assert!(ends(&writes[..2], &["a"]) && ends(&writes[..2], &["c"]), "the put may or may not have taken effect");
        assert!(!ends(&writes[..2], &[]) && !reads(&writes[..2], 6, 7, &[]));
        assert!(ends(&writes, &["d"]), "the put took effect, because a later writer saw it");
        assert!(!ends(&writes, &["a", "d"]));
        let seen = history(&writes[..2], &[read(6, 7, &["c"])]);
        assert!(seen.check_end(&[holds(&["a"])]).is_err(), "a value was read and then lost");
    }

    #[test]
    fn a_resurrected_sibling_is_detected() {
        let writes = [put(0, "a", &[]), put(0, "b", &[]), delete(4, &["a"])];
        assert!(ends(&writes, &["b"]) && !ends(&writes, &["a", "b"]));
        assert!(reads(&writes, 6, 7, &["b"]) && !reads(&writes, 6, 7, &["a", "b"]));
        let perhaps = [put(0, "a", &[]), unacknowledged(delete(4, &["a"]))];
        assert!(ends(&perhaps, &["a"]) && ends(&perhaps, &[]), "the delete may or may not have taken effect");
    }

    #[test]
    fn unwritten_future_and_duplicate_values_are_detected() {
        let writes = [put(4, "a", &[])];
        assert!(!ends(&writes, &["a", "x"]) && !reads(&writes, 1, 2, &["a"]) && !reads(&writes, 6, 7, &["a", "a"]));
    }

    #[test]
    fn diverged_owners_are_detected() {
        let history = history(&[put(0, "a", &[]), put(0, "b", &["a"])], &[]);
        assert!(history.check_end(&[holds(&["b"]), holds(&["b"])]).is_ok());
        assert!(history.check_end(&[holds(&["b"]), holds(&["a"])]).is_err());
        assert!(history.check_end(&[holds(&["b"]), Siblings::new()]).is_err());
    }
}
