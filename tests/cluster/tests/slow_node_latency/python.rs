//! Sends requests through the Python client, which runs in `python/relay.py`.

use super::load::{Outcome, Request, Route, route};
use mks_tests_cluster::{python_venv, run_slow};
use parking_lot::Mutex;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::oneshot;

const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/python");
const RELAY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/python/relay.py");

/// An interpreter that has the client of this repository.
pub(super) struct Python(PathBuf);

impl Python {
    pub(super) fn install() -> Self {
        let python = python_venv(&Path::new(env!("CARGO_TARGET_TMPDIR")).join("python-relay"), &[]).unwrap();
        // The environment may be from an earlier run, and the client may have changed since.
        let installed = run_slow(&python, &["-m", "pip", "install", "--quiet", PACKAGE]);
        assert_eq!(installed.status, 0, "{installed:?}");
        Self(python)
    }

    /// Starts a client of these nodes. It exits when the route is dropped.
    pub(super) fn route(&self, addresses: &str) -> Route {
        let mut command = Command::new(&self.0);
        command.args([RELAY, addresses]).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let requests = child.stdin.take().unwrap();
        let mut answers = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(answers.next().as_deref(), Some("ready"));

        let waiting = Arc::new(Mutex::new(BTreeMap::<u64, oneshot::Sender<Outcome>>::new()));
        let answered = Arc::clone(&waiting);
        std::thread::spawn(move || {
            for line in answers {
                let (id, error): (u64, Option<String>) = serde_json::from_str(&line).unwrap();
                // The load may have given up on the request.
                drop(answered.lock().remove(&id).unwrap().send(error.map_or(Ok(()), Err)));
            }
            child.wait().unwrap();
        });
        let next_id = AtomicU64::new(0);
        route(move |Request { kind, partition_key, sort_key, value, .. }| {
            let id = next_id.fetch_add(1, Ordering::Relaxed);
            let (sender, answer) = oneshot::channel();
            waiting.lock().insert(id, sender);
            let line = format!("{}\n", json!([id, kind.name(), kind.keyspace(), partition_key, sort_key, value]));
            (&requests).write_all(line.as_bytes()).expect("the Python client is running");
            async { answer.await.unwrap() }
        })
    }
}
