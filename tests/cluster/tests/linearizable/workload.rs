//! Clients that compete for a few keys with all kinds of requests, and record what they see.

use super::checker::{Call, Condition, OMITTED, Request, Response, Version, is_linearizable};
use mks_client::v1::condition::When;
use mks_client::v1::{self, DeleteIfRequest, Key, PutIfRequest, WriteOptions};
use mks_client::{Client, Error, delete_request, get_request, key, put_request};
use mks_tests_cluster::WAIT_MAX;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// All clients work on two of these keys at a time, and move on together. So they compete, each key lives through all
/// faults, and its history stays short: the checker's time and memory grow with the square of the length.
const KEYS: u64 = 24;
/// A new key replaces one that has this number of calls.
const CALLS_PER_KEY_MAX: usize = 400;
/// A new key replaces one that has this number of writes with unknown outcomes. Each of them can double the number of
/// orders that the checker tries.
const UNKNOWN_PER_KEY_MAX: usize = 10;
/// The clients move on by one key after this number of responses.
const RESPONSES_PER_KEY: u64 = 16;
/// The longest pause of a client between two requests, in milliseconds.
const PAUSE_MS_MAX: u64 = 40;
/// Long enough for another owner to take over from a silent one.
const DEADLINE: Duration = Duration::from_millis(1_500);
/// One in this number of writes has a deadline of a few milliseconds, which often ends in the middle of its round.
const HURRIED: u64 = 24;
/// Each kind of request must have each of its outcomes at least this often.
const EACH_KIND_MIN: usize = 10;
const KINDS: [&str; 8] = ["get", "get of nothing", "put", "delete", "put if", "swap", "delete if", "refused"];

#[derive(Default)]
struct Shared {
    /// Orders the beginnings and ends of all calls.
    clock: AtomicU64,
    /// The number of calls with a known outcome.
    responses: AtomicU64,
    is_over: AtomicBool,
    history: Mutex<History>,
}

/// Running clients.
pub(crate) struct Workload {
    keyspace: &'static str,
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

impl Workload {
    pub(super) fn new(keyspace: &'static str) -> Self {
        Self { keyspace, shared: Arc::default(), clients: JoinSet::new() }
    }

    /// Starts one more client.
    pub(super) fn add(&mut self, client: Client) {
        let (client, shared) = (client.with_deadline(DEADLINE), Arc::clone(&self.shared));
        self.clients.spawn(work(client, self.clients.len(), self.keyspace, shared));
    }

    /// Waits for `time`, and then until the cluster has answered requests for a quarter of the keys.
    pub(super) async fn run_for(&self, time: Duration) {
        tokio::time::sleep(time).await;
        let (goal, begun) = (self.shared.responses.load(SeqCst) + KEYS / 4 * RESPONSES_PER_KEY, Instant::now());
        while self.shared.responses.load(SeqCst) < goal {
            assert!(begun.elapsed() < WAIT_MAX, "the cluster has stopped answering");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Stops the clients when all kinds of calls have occurred. Then reads each key through `reader`, so that a lost
    /// write shows in the history.
    pub(super) async fn stop(self, reader: &Client) -> History {
        let begun = Instant::now();
        loop {
            let counts = self.shared.history.lock().unwrap().counts();
            let is_frequent = |kind: &&str| counts.get(kind).is_some_and(|count| *count >= EACH_KIND_MIN);
            if KINDS.iter().all(is_frequent) && counts.contains_key("unknown") {
                break;
            }
            assert!(begun.elapsed() < WAIT_MAX, "some kinds of calls are too rare: {counts:?}");
            self.run_for(Duration::ZERO).await;
        }
        self.shared.is_over.store(true, SeqCst);
        self.clients.join_all().await;
        let mut history = std::mem::take(&mut *self.shared.history.lock().unwrap());
        for (number, calls) in &mut history.0 {
            let begun = self.shared.clock.fetch_add(2, SeqCst);
            let response = send(reader, key(self.keyspace, number.to_string()), Request::Get, None).await.unwrap();
            calls.push(Call { client: 0, begun, ended: begun + 1, request: Request::Get, response });
            calls.sort_by_key(|call| call.begun);
        }
        history
    }
}

/// Sends requests until the workload is over. Records the calls that may have had an effect or a result.
async fn work(client: Client, id: usize, keyspace: &str, shared: Arc<Shared>) {
    let mut revisions = BTreeMap::new();
    let random = |below: u64| RandomState::new().hash_one(id) % below;
    while !shared.is_over.load(SeqCst) {
        let slot = (shared.responses.load(SeqCst) / RESPONSES_PER_KEY + random(2)) % KEYS;
        let number = shared.history.lock().unwrap().key_in_use(slot);
        let key = key(keyspace, number.to_string());
        // A second request follows at once, so that a condition on a revision has a chance to hold.
        for _ in 0..2 {
            let begun = shared.clock.fetch_add(1, SeqCst);
            let unchanged = revisions.get(&number).map_or(Condition::Absent, |revision| Condition::Revision(*revision));
            let request = match random(16) {
                0..4 => Request::Get,
                4..6 => Request::Write(Some(begun), None),
                6 => Request::Write(None, None),
                7..9 => Request::Write(Some(begun), Some(Condition::Absent)),
                9 => Request::Write(Some(begun), Some(Condition::Present)),
                10..14 => Request::Write(Some(begun), Some(unchanged)),
                14 if unchanged != Condition::Absent => Request::Write(None, Some(unchanged)),
                _ => Request::Write(None, Some(Condition::Present)),
            };
            let deadline_ms = (random(HURRIED) == 0).then(|| 1 + random(5));
            let response = match send(&client, key.clone(), request, deadline_ms).await {
                Ok(response) => response,
                Err(error) if request != Request::Get && error.may_have_happened() => Response::Unknown,
                Err(error) => {
                    assert!(error.code() != Some(tonic::Code::InvalidArgument), "{request:?}: {error}");
                    break;
                }
            };
            let ended = shared.clock.fetch_add(1, SeqCst);
            let call = Call { client: id, begun, ended, request, response };
            shared.history.lock().unwrap().0.entry(number).or_default().push(call);
            match response {
                Response::Unknown => break,
                Response::Found(None) | Response::Refused(None) => revisions.remove(&number),
                Response::Found(Some((_, revision)))
                | Response::Refused(Some((_, revision)))
                | Response::Written(revision) => revisions.insert(number, revision),
            };
            shared.responses.fetch_add(1, SeqCst);
        }
        tokio::time::sleep(Duration::from_millis(PAUSE_MS_MAX / 2 + random(PAUSE_MS_MAX / 2))).await;
    }
}

async fn send(client: &Client, key: Key, request: Request, deadline_ms: Option<u64>) -> Result<Response, Error> {
    let version = |found: &v1::Version| -> Version {
        (str::from_utf8(&found.value).unwrap().parse().expect("a value that a client wrote"), found.revision)
    };
    let Request::Write(value, condition) = request else {
        return Ok(Response::Found(client.get(get_request(key)).await?.version.as_ref().map(version)));
    };
    let condition = condition.map(|condition| v1::Condition {
        when: Some(match condition {
            Condition::Absent => When::Absent(true),
            Condition::Present => When::Present(true),
            Condition::Revision(revision) => When::Revision(revision),
        }),
    });
    let options = Some(WriteOptions { deadline_ms, ..WriteOptions::default() });
    let written = if let Some(value) = value {
        let put = v1::PutRequest { options, ..put_request(key, value.to_string()) };
        match condition {
            None => client.put(put).await,
            Some(_) => client.put_if(PutIfRequest { put: Some(put), condition }).await,
        }
    } else {
        let delete = v1::DeleteRequest { options, ..delete_request(key) };
        match condition {
            None => client.delete(delete).await,
            Some(_) => client.delete_if(DeleteIfRequest { delete: Some(delete), condition }).await,
        }
    };
    match written {
        Ok(written) => Ok(Response::Written(written.revision)),
        Err(Error::Refused(detail)) if detail.reason == "CONDITION_FAILED" => {
            let shown = |current: &v1::Version| {
                if detail.value_omitted { (OMITTED, current.revision) } else { version(current) }
            };
            Ok(Response::Refused(detail.current.as_ref().map(shown)))
        }
        Err(error) => Err(error),
    }
}

/// The calls of each key, in the order in which they began.
#[derive(Default)]
pub(super) struct History(BTreeMap<u64, Vec<Call>>);

impl History {
    /// The first of the keys `slot`, `slot + KEYS` and so on whose history is still quick to check.
    fn key_in_use(&self, slot: u64) -> u64 {
        let is_full = |calls: &Vec<Call>| {
            let unknown = calls.iter().filter(|call| call.response == Response::Unknown).count();
            calls.len() >= CALLS_PER_KEY_MAX || unknown >= UNKNOWN_PER_KEY_MAX
        };
        (slot..).step_by(KEYS as usize).find(|number| !self.0.get(number).is_some_and(is_full)).unwrap()
    }

    fn counts(&self) -> BTreeMap<&'static str, usize> {
        let mut counts = BTreeMap::new();
        self.0.values().flatten().for_each(|call| *counts.entry(kind(call)).or_default() += 1);
        counts
    }

    /// Asserts that the checker accepts every key, and that it rejects a spoiled copy.
    pub(super) fn assert_linearizable(&self) {
        let begun = Instant::now();
        for (number, calls) in &self.0 {
            let lines = || calls.iter().map(|call| format!("{call:?}")).collect::<Vec<_>>().join("\n");
            assert!(is_linearizable(calls), "key {number} is not linearizable:\n{}", lines());
        }
        let spoiled = self.0.values().find_map(|calls| with_stale_read(calls)).expect("a read follows two puts");
        assert!(!is_linearizable(&spoiled), "the checker accepts a stale read");
        println!("checked in {:.1?}: {:?}", begun.elapsed(), self.counts());
    }
}

fn kind(call: &Call) -> &'static str {
    match (call.request, call.response) {
        (_, Response::Unknown) => "unknown",
        (_, Response::Refused(_)) => "refused",
        (Request::Get, Response::Found(None)) => "get of nothing",
        (Request::Get, _) => "get",
        (Request::Write(Some(_), None), _) => "put",
        (Request::Write(None, None), _) => "delete",
        (Request::Write(Some(_), Some(Condition::Revision(_))), _) => "swap",
        (Request::Write(Some(_), Some(_)), _) => "put if",
        (Request::Write(None, Some(_)), _) => "delete if",
    }
}

/// A copy of the calls in which one read returns a value that another put had replaced before the read began.
fn with_stale_read(calls: &[Call]) -> Option<Vec<Call>> {
    let put_after = |time: u64| {
        calls.iter().filter(|call| call.begun >= time).find_map(|call| match (call.request, call.response) {
            (Request::Write(Some(value), _), Response::Written(revision)) => Some((call.ended, (value, revision))),
            _ => None,
        })
    };
    let (stored, stale) = put_after(0)?;
    let (replaced, _) = put_after(stored)?;
    let mut spoiled = calls.to_vec();
    let read = spoiled.iter_mut().find(|call| call.begun > replaced && call.request == Request::Get)?;
    read.response = Response::Found(Some(stale));
    Some(spoiled)
}
