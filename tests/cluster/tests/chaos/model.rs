//! Clients for each kind of keyspace, which check every answer.
//!
//! Each key has one writer. So a read must return its last acknowledged write, or one whose outcome is unknown.

use mks_client::v1::{ApplyRequest, DeleteRequest, PutRequest, ViewRequest, WriteOptions};
use mks_client::{Client, Error, delete_request, get_request, key, put_request};
use mks_tests_cluster::texts;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

/// The keyspaces, with their flags for `mks keyspace create`.
pub(super) const KEYSPACES: [(&str, &str); 5] = [
    ("plain", "--n 3"),
    ("strong", "--linearizable"),
    ("siblings", "--resolver keep-siblings"),
    ("ruled", "--resolver highest-field --param field=/n --deletes erase"),
    (COUNTERS, "--datatype pn-counter"),
];
const COUNTERS: &str = "counters";
const KEYS: u64 = 8;
const DELETE_EVERY: u64 = 5;
const PAUSE: Duration = Duration::from_millis(100);

/// What a client knows of one key. `None` is a delete, and each value of a counter is an addition of one.
#[derive(Debug, Default)]
struct Model {
    name: String,
    acknowledged: Option<String>,
    acknowledged_count: usize,
    unknown: Vec<Option<String>>,
}

impl Model {
    fn new(number: u64) -> Self {
        Self { name: format!("key-{number}"), ..Self::default() }
    }

    fn allows(&self, values: &[String]) -> bool {
        let is_written = |value: Option<&String>| {
            self.acknowledged.as_ref() == value || self.unknown.iter().any(|unknown| unknown.as_ref() == value)
        };
        if values.is_empty() { is_written(None) } else { values.iter().map(Some).all(is_written) }
    }

    fn allows_total(&self, total: usize) -> bool {
        (self.acknowledged_count..=self.acknowledged_count + self.unknown.len()).contains(&total)
    }

    fn record<T>(&mut self, value: Option<String>, outcome: Result<T, Error>) -> Result<(), Error> {
        match &outcome {
            Ok(_) => (self.acknowledged, self.acknowledged_count) = (value, self.acknowledged_count + 1),
            Err(error) if error.may_have_happened() => self.unknown.push(value),
            Err(_) => {}
        }
        outcome.map(drop)
    }

    async fn read_and_write(&mut self, client: &Client, keyspace: &str, number: u64) -> Result<(), Error> {
        let key = key(keyspace, self.name.clone());
        let found = client.get(get_request(key.clone())).await?;
        let values = texts(found.version.into_iter().chain(found.siblings).collect());
        assert!(self.allows(&values), "{keyspace}: a read returns {values:?} after {self:?}");
        let options = Some(WriteOptions { context: found.context, ..WriteOptions::default() });
        if !number.is_multiple_of(DELETE_EVERY) {
            let value = format!("{{\"n\":{number}}}");
            let outcome = client.put(PutRequest { options, ..put_request(key, value.clone()) }).await;
            return self.record(Some(value), outcome);
        }
        let outcome = self.record(None, client.delete(DeleteRequest { options, ..delete_request(key) }).await);
        // A delete with an unknown outcome would excuse each later loss of this key. A key that still fails must stay.
        if outcome.is_ok() && self.unknown.contains(&None) {
            *self = Self::new(number);
        }
        outcome
    }

    async fn view_and_add(&mut self, client: &Client) -> Result<(), Error> {
        let key = Some(key(COUNTERS, self.name.clone()));
        let found = client.view(ViewRequest { key: key.clone(), ..ViewRequest::default() }).await?;
        let total = found.map_or(0, |found| String::from_utf8_lossy(&found.answer).parse().unwrap());
        assert!(self.allows_total(total), "{COUNTERS}: a read returns {total} after {self:?}");
        let outcome = client.apply(ApplyRequest { key, operation: "add 1".into(), ..ApplyRequest::default() }).await;
        self.record(None, outcome)
    }
}

/// One client for each keyspace, with the number of its passes through all keys in which no request has failed.
pub(super) struct Workload(Vec<(JoinHandle<()>, Arc<AtomicU64>)>);

impl Workload {
    pub(super) fn start(client: &Client) -> Self {
        let spawn = |(keyspace, _): (&'static str, &str)| {
            let passes = Arc::default();
            (tokio::spawn(work(client.clone(), keyspace, Arc::clone(&passes))), passes)
        };
        Self(KEYSPACES.map(spawn).into())
    }

    pub(super) fn passes(&self) -> Vec<u64> {
        assert!(self.0.iter().all(|(task, _)| !task.is_finished()), "a client has got a wrong answer; see above");
        self.0.iter().map(|(_, passes)| passes.load(Ordering::Relaxed)).collect()
    }

    /// Whether each client has begun and ended a pass without a failure, since it had the passes `before`.
    pub(super) fn has_succeeded_since(&self, before: &[u64]) -> bool {
        self.passes().iter().zip(before).all(|(now, before)| *now > before + 1)
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.0.iter().for_each(|(task, _)| task.abort());
    }
}

async fn work(client: Client, keyspace: &'static str, passes: Arc<AtomicU64>) {
    let (mut models, mut number) = (Vec::from_iter((0..KEYS).map(Model::new)), KEYS);
    loop {
        let mut has_failed = false;
        for model in &mut models {
            number += 1;
            let outcome = match keyspace {
                COUNTERS => model.view_and_add(&client).await,
                _ => model.read_and_write(&client, keyspace, number).await,
            };
            if let Err(error) = outcome
                && !std::mem::replace(&mut has_failed, true)
            {
                println!("  {keyspace}: {error}");
            }
            tokio::time::sleep(PAUSE).await;
        }
        passes.fetch_add(u64::from(!has_failed), Ordering::Relaxed);
    }
}

#[test]
fn the_model_refuses_a_lost_write_an_old_value_and_a_doubled_addition() {
    let mut model = Model::new(0);
    for value in ["old", "new"] {
        model.record(Some(value.into()), Ok(())).unwrap();
    }
    model.unknown.push(Some("late".into()));
    let allowed = [&["new"][..], &["late", "new"], &[], &["old"], &["old", "new"]]
        .map(|values| model.allows(&Vec::from_iter(values.iter().map(ToString::to_string))));
    assert_eq!(allowed, [true, true, false, false, false]);
    assert_eq!([1, 2, 3, 4].map(|total| model.allows_total(total)), [false, true, true, false]);
}
