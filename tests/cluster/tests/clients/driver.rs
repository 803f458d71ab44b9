//! The suite's side of the line protocol: starts drivers, sends them requests, and matches their answers.

use super::rust;
use mks_tests_cluster::{WAIT_MAX, skipped};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, PipeReader, PipeWriter, Write as _, pipe};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak, mpsc};

/// The requests without an answer, by their ids.
type Waiting = Mutex<HashMap<u64, mpsc::Sender<Value>>>;

/// A client library behind the line protocol.
pub(super) struct Driver {
    pub(super) name: &'static str,
    requests: Mutex<PipeWriter>,
    /// The thread that reads the answers owns this table. So all waits end when the driver exits.
    waiting: Weak<Waiting>,
    next_number: AtomicU64,
    process: Option<Child>,
}

impl Driver {
    /// Starts the driver in `MKS_CLIENT_DRIVER`, or else those of all libraries in this repository.
    pub(super) fn all() -> Vec<Self> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        if let Some(command) = variable("MKS_CLIENT_DRIVER") {
            return vec![Self::program("custom", &["sh", "-c", &command])];
        }
        let mut drivers = vec![Self::rust("rust")];
        match variable("MKS_PYTHON_CLIENT").zip(variable("MKS_TYPESCRIPT_PROJECT")) {
            Some((python, project)) => drivers.extend([
                Self::program("python", &[&python, "tests/clients/driver.py", "blocking"]),
                Self::program("asyncio", &[&python, "tests/clients/driver.py", "asyncio"]),
                Self::program("typescript", &["node", &format!("{project}/tests/driver.js")]),
            ]),
            None => skipped("the suite for Python and TypeScript", "`./dev test --lane clients` installs them"),
        }
        drivers
    }

    /// Starts the driver of the Rust client, as a thread.
    pub(super) fn rust(name: &'static str) -> Self {
        Self::start(name, |input, output| {
            std::thread::spawn(move || rust::serve(input, output));
            None
        })
    }

    fn program(name: &'static str, words: &[&str]) -> Self {
        Self::start(name, |input, output| {
            let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
            let mut command = Command::new(words[0]);
            command.args(&words[1..]).current_dir(root).env_remove("LD_LIBRARY_PATH").stdin(input).stdout(output);
            Some(command.spawn().unwrap_or_else(|error| panic!("{words:?} can't be started: {error}")))
        })
    }

    fn start(name: &'static str, spawn: impl FnOnce(PipeReader, PipeWriter) -> Option<Child>) -> Self {
        let (input, requests) = pipe().unwrap();
        let (answers, output) = pipe().unwrap();
        let table = Arc::<Waiting>::default();
        let waiting = Arc::downgrade(&table);
        std::thread::spawn(move || {
            for line in BufReader::new(answers).lines().map(Result::unwrap) {
                let answer: Value = serde_json::from_str(&line).unwrap_or_default();
                let waiter = answer["id"].as_u64().and_then(|id| table.lock().remove(&id));
                let waiter = waiter.unwrap_or_else(|| panic!("{name} printed {line:?}, which answers no request"));
                drop(waiter.send(answer));
            }
        });
        Self { name, requests: requests.into(), waiting, next_number: 1.into(), process: spawn(input, output) }
    }

    /// A new text by which the relays recognize a request.
    pub(super) fn mark(&self) -> String {
        format!("[{} {}]", self.name, self.next_number.fetch_add(1, Ordering::Relaxed))
    }

    /// A new key, which is a mark.
    pub(super) fn key_in(&self, keyspace: &str) -> Key {
        Key { keyspace: keyspace.to_owned(), name: self.mark() }
    }

    /// Sends a request, and does not wait for its answer.
    pub(super) fn send(&self, mut request: Value) -> Pending {
        let id = self.next_number.fetch_add(1, Ordering::Relaxed);
        request["id"] = id.into();
        let (sender, answer) = mpsc::channel();
        // If the driver has exited, the wait for the answer reports that.
        if let Some(waiting) = self.waiting.upgrade() {
            waiting.lock().insert(id, sender);
            drop(self.requests.lock().write_all(format!("{request}\n").as_bytes()));
        }
        Pending { request: format!("{}: {request}", self.name), answer }
    }

    /// The result of a request that must succeed.
    #[track_caller]
    pub(super) fn ok(&self, request: Value) -> Value {
        self.send(request).ok()
    }

    /// The reason of a request that must fail without any effect.
    #[track_caller]
    pub(super) fn refusal(&self, request: Value) -> Value {
        let error = self.send(request).error();
        assert_eq!(error["may_have_happened"], false, "{}: {error}", self.name);
        error["reason"].clone()
    }

    /// The values of a key: none, one, or its siblings in sorted order.
    #[track_caller]
    pub(super) fn values(&self, key: &Key) -> Vec<String> {
        let mut values: Vec<String> = serde_json::from_value(self.ok(key.op("get"))["values"].take()).unwrap();
        values.sort();
        values
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            // An error means that the process has already exited.
            drop(process.kill());
            drop(process.wait());
        }
    }
}

/// A request that was sent.
#[must_use]
pub(super) struct Pending {
    request: String,
    answer: mpsc::Receiver<Value>,
}

impl Pending {
    /// Waits for the result or the error.
    #[track_caller]
    pub(super) fn wait(&self) -> Result<Value, Value> {
        match self.answer.recv_timeout(WAIT_MAX) {
            Ok(mut answer) if answer["error"].is_null() => Ok(answer["ok"].take()),
            Ok(mut answer) => Err(answer["error"].take()),
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("{} got no answer within {WAIT_MAX:?}", self.request),
            Err(mpsc::RecvTimeoutError::Disconnected) => panic!("{}: the driver has exited", self.request),
        }
    }

    #[track_caller]
    pub(super) fn ok(self) -> Value {
        match self.wait() {
            Ok(result) => result,
            Err(error) => panic!("{} failed: {error}", self.request),
        }
    }

    #[track_caller]
    pub(super) fn error(self) -> Value {
        match self.wait() {
            Ok(result) => panic!("{} should fail, but returned {result}", self.request),
            Err(error) => error,
        }
    }
}

/// A partition key, which builds the requests for it.
pub(super) struct Key {
    pub(super) keyspace: String,
    pub(super) name: String,
}

impl Key {
    pub(super) fn op(&self, op: &str) -> Value {
        self.op_with(op, json!({}))
    }

    pub(super) fn op_with(&self, op: &str, mut fields: Value) -> Value {
        fields["op"] = op.into();
        fields["keyspace"] = self.keyspace.as_str().into();
        fields["key"] = self.name.as_str().into();
        fields
    }

    pub(super) fn put(&self, value: &str) -> Value {
        self.op_with("put", json!({"value": value}))
    }

    /// Draws the next id from a counter.
    pub(super) fn draw(&self) -> Value {
        self.op_with("add_and_get", json!({"amount": "1"}))
    }
}

/// Reads a number of 64 bits, which the protocol sends as text.
#[track_caller]
pub(super) fn number(text: &Value) -> u64 {
    text.as_str().and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("{text} is no number in a string"))
}
