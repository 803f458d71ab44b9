//! Records the output of `mks --json` with a release, and compares it with the output of the current binary.

use mks_tests_cluster::{Node, mks_at};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::fs;
use std::ops::Index;
use std::path::Path;

/// Fields whose values differ between reads, between nodes, or over time.
const VOLATILE: [&str; 6] = ["age_ms", "context", "epoch", "here", "node", "usage"];

/// A command with its exit code and its output.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Answer {
    pub(super) command: Vec<String>,
    status: i64,
    /// Null if the command printed no JSON.
    json: Value,
}

impl Index<&str> for Answer {
    type Output = Value;

    fn index(&self, field: &str) -> &Value {
        &self.json[field]
    }
}

/// Runs a command on a node. `get` and `view` use R = 1, so that they read the node's own store.
pub(super) fn answer_of(node: &Node, command: &[String]) -> Answer {
    let own: &[&str] = if matches!(command[0].as_str(), "get" | "view") { &["--r", "1"] } else { &[] };
    let words: Vec<&str> = ["--json"].into_iter().chain(command.iter().map(String::as_str)).collect();
    let output = mks_at(&node.client_address().to_string(), &[&words, own].concat());
    let json = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
    // Exit code 3 means an absent key. Any other failure fails the test.
    assert!(matches!(output.status, 0 | 3), "{command:?}: {output:?}");
    Answer { command: command.to_vec(), status: output.status.into(), json }
}

impl Answer {
    /// Asserts that no field is missing or changed in `now`. New fields are allowed.
    pub(super) fn assert_same(&self, now: &Self, place: &str) {
        assert_eq!(self.status, now.status, "{place}: {:?}: was {self:?}, is {now:?}", self.command);
        assert_kept(&self.json, &now.json, &format!("{place}: {:?}", self.command));
    }

    pub(super) fn is_same(&self, now: &Self) -> bool {
        self.status == now.status && lost(&self.json, &now.json, "").is_none()
    }
}

/// Asserts that no field of `old` is missing or changed in `new`. New fields are allowed.
#[track_caller]
pub(super) fn assert_kept(old: &Value, new: &Value, what: &str) {
    if let Some(lost) = lost(old, new, "") {
        panic!("{what} has lost {lost}: was {old}, is {new}");
    }
}

fn has_corrected_type(keyspace: &serde_json::Map<String, Value>) -> bool {
    matches!(
        keyspace.get("data_type").and_then(Value::as_str),
        Some("or-set" | "lww-map" | "json" | "g-counter" | "pn-counter")
    )
}

/// The path of the first field of `old` that is missing or different in `new`.
fn lost(old: &Value, new: &Value, path: &str) -> Option<String> {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => old.iter().find_map(|(name, value)| {
            let path = format!("{path}.{name}");
            match new.get(name) {
                None => Some(path),
                Some(_) if VOLATILE.contains(&name.as_str()) => None,
                // In a linearizable keyspace, the timestamp is a ballot, which a read can raise. The revision stays.
                Some(_) if name.starts_with("written") && old.contains_key("revision") => None,
                // These data types get a corrected build at level 8 or 9.
                Some(_) if name == "resolver_hash" && has_corrected_type(old) => None,
                Some(now) => lost(value, now, &path),
            }
        }),
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            old.iter().zip(new).enumerate().find_map(|(i, (old, new))| lost(old, new, &format!("{path}[{i}]")))
        }
        _ => (old != new).then(|| format!("{path} = {old}")),
    }
}

/// Reads the number of pending hints and the recorded answers from a file.
pub(super) fn read(path: &Path) -> (u64, Vec<Answer>) {
    let text = fs::read_to_string(path).unwrap();
    let mut lines = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("a line of JSON"));
    let hints = lines.next().expect("a first line")["hints"].as_u64().expect("a number of hints");
    let answer = |line: Value| Answer {
        command: line["command"].as_array().unwrap().iter().map(|word| word.as_str().unwrap().to_owned()).collect(),
        status: line["status"].as_i64().unwrap(),
        json: line["answer"].clone(),
    };
    (hints, lines.map(answer).collect())
}

pub(super) fn write(path: &Path, hints: u64, answers: &[Answer]) {
    let mut text = format!("{}\n", json!({ "hints": hints }));
    for Answer { command, status, json } in answers {
        writeln!(text, "{}", json!({ "command": command, "status": status, "answer": json })).unwrap();
    }
    fs::write(path, text).unwrap();
}

#[test]
fn added_fields_are_allowed_and_missing_or_changed_fields_are_reported() {
    let old = json!({ "a": [{ "b": 1 }], "context": "x" });
    assert_eq!(lost(&old, &json!({ "a": [{ "b": 1, "c": 2 }], "context": "y", "d": 3 }), ""), None);
    assert_eq!(lost(&old, &json!({ "a": [{ "c": 1 }], "context": "x" }), ""), Some(".a[0].b".into()));
    assert_eq!(lost(&old, &json!({ "a": [{ "b": 2 }], "context": "x" }), ""), Some(".a[0].b = 1".into()));
}
