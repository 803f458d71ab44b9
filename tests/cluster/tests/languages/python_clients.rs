//! Python programs without `clients/python` need only the protos, or only HTTP.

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
    let python = match interpreter() {
        Ok(python) => python,
        Err(reason) => return skipped(test, reason),
    };
    let python_path = python_modules(python, &cluster.path("generated"));
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("python").join(script);
    let command = [&*python_path, &python.to_string_lossy(), &program.to_string_lossy()];
    let client = run("env", &[&command, arguments].concat(), b"");
    assert_eq!(client.status, 0, "{client:?}");
    assert!(client.text().contains("fine"), "{client:?}");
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

#[test]
fn the_retry_files_of_the_manual_repeat_the_calls_that_they_promise() {
    let cluster = Cluster::of(1);
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/clients");
    python("the_retry_files_of_the_manual", &cluster, "retry_files.py", &[&cluster.addresses(), manual]);
}
