//! Python clients need only the protos, or only HTTP.

use crate::security::{initialized, start, succeeds};
use mks_tests_cluster::{Cluster, python_modules, python_venv, run, skipped};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

const PACKAGES: [&str; 5] = ["grpcio", "grpcio-tools", "grpcio-reflection", "googleapis-common-protos", "requests"];

/// A Python interpreter with the packages that clients need. The error says what this machine lacks.
pub(super) fn interpreter() -> &'static Result<PathBuf, String> {
    static PYTHON: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    PYTHON.get_or_init(|| python_venv(&Path::new(env!("CARGO_TARGET_TMPDIR")).join("python-clients"), &PACKAGES))
}

/// Runs one of the scripts in `python/`, and asserts that it prints "fine".
fn python(test: &str, cluster: &Cluster, script: &str, arguments: &[&str]) {
    prints(test, cluster, &Path::new(env!("CARGO_MANIFEST_DIR")).join("python").join(script), arguments, "fine");
}

/// Runs a Python program with the modules generated from the protos, and asserts that it prints `expected`.
fn prints(test: &str, cluster: &Cluster, program: &Path, arguments: &[&str], expected: &str) {
    let python = match interpreter() {
        Ok(python) => python,
        Err(reason) => return skipped(test, reason),
    };
    let python_path = python_modules(python, &cluster.path("generated"));
    let command = [&*python_path, &python.to_string_lossy(), &program.to_string_lossy()];
    let client = run("env", &[&command, arguments].concat(), b"");
    assert_eq!(client.status, 0, "{client:?}");
    assert!(client.text().contains(expected), "{client:?}");
}

pub(super) fn addresses(cluster: &Cluster) -> [String; 3] {
    [1, 2, 3].map(|id| cluster.node(id).client_address().to_string())
}

#[test]
fn a_python_client_generated_from_the_protos_works() {
    let cluster = Cluster::of(3);
    let addresses = addresses(&cluster);
    let test = "a_python_client_generated_from_the_protos_works";
    python(test, &cluster, "client.py", &addresses.each_ref().map(String::as_str));
}

#[test]
fn a_python_client_may_be_given_all_nodes_at_once() {
    let cluster = Cluster::of(3);
    let addresses = addresses(&cluster);
    let test = "a_python_client_may_be_given_all_nodes_at_once";
    python(test, &cluster, "several_addresses.py", &addresses.each_ref().map(String::as_str));
}

#[test]
fn python_clients_get_the_reason_when_a_request_is_too_large() {
    let cluster = Cluster::of(1);
    let node = cluster.node(1);
    let test = "python_clients_get_the_reason_when_a_request_is_too_large";
    python(test, &cluster, "sizes.py", &[&node.client_address().to_string(), &node.url("")]);
}

#[test]
fn a_python_client_needs_a_token_or_a_certificate() {
    let mut cluster = initialized(3);
    start(&mut cluster);
    let (token, certs) = (succeeds(&cluster, "admin token create admin 2>/dev/null"), cluster.path("secure/admin"));
    python("python_with_tls", &cluster, "secure.py", &[&cluster.addresses(), certs.to_str().unwrap(), &token]);
}

fn manual() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/clients")
}

/// The first code block of this kind in `docs/clients/python.md`.
fn block(kind: &str) -> String {
    let page = std::fs::read_to_string(manual().join("python.md")).unwrap();
    page.split_once(&format!("```{kind}\n")).unwrap().1.split_once("```").unwrap().0.to_owned()
}

/// Runs a program that takes the arguments of the example.
fn example_prints(test: &str, cluster: &Cluster, source: &str, expected: &str) {
    let (program, config) = (cluster.path("notes.py"), manual().join("retry-all.json"));
    std::fs::write(&program, source).unwrap();
    prints(test, cluster, &program, &[&cluster.addresses(), &config.to_string_lossy()], expected);
}

#[test]
fn the_python_example_of_the_manual_prints_what_its_page_shows() {
    example_prints("the_python_example_of_the_manual", &Cluster::of(3), &block("python"), &block("text"));
}

#[test]
fn the_watch_of_the_python_example_leaves_a_frozen_node() {
    let cluster = Cluster::of(3);
    let example = block("python");
    let (definitions, _) = example.split_once("for day in").unwrap();
    // Several watches, so that the frozen node has one also where calls are spread over the nodes.
    let steps = format!(
        "import os, signal, uuid
assert uuid.UUID(bytes=request_id()).version == 7
watches = [watch(b'') for _ in range(3)]
for one in watches:
    put(b'before')
    next(message for message in one if message.live)
os.kill({pid}, signal.SIGSTOP)
kv_pb2_grpc.KvStub(grpc.insecure_channel('{writer}')).Put(kv.PutRequest(key=NOTES, value=b'after'), timeout=20)
for one in watches:
    next(message for message in one if any(not change.item.sort_key for change in message.changes))
os.kill({pid}, signal.SIGCONT)
print('fine')",
        pid = cluster.node(1).pid(),
        writer = cluster.node(2).client_address()
    );
    example_prints("the_watch_of_the_python_example", &cluster, &format!("{definitions}{steps}\n"), "fine");
}
