//! Runs external programs with a time limit: the `mks` command line, curl and Python.

use crate::node::{Node, mks_binary};
use serde_json::Value;
use std::ffi::OsStr;
use std::io::Write as _;
use std::process::{Command, Stdio};

/// Seconds until a hanging program is killed. coreutils' `timeout` then exits with 124.
const COMMAND_SECONDS: &str = "180";
/// The time limit for slow commands. Installing packages downloads some megabytes, and the first build of a plugin
/// compiles a standard library.
pub(crate) const INSTALL_SECONDS: &str = "1200";

/// The exit status and the output of a finished program.
#[derive(Clone, Debug)]
pub struct Output {
    /// The exit code of a program, or the HTTP status for curl (0: no response).
    pub status: i32,
    /// Standard output, or the response body for curl.
    pub stdout: Vec<u8>,
    pub stderr: String,
}

impl Output {
    /// Standard output as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }
}

/// Runs a program with `input` as its standard input, and kills it after `COMMAND_SECONDS`.
///
/// # Panics
/// If the program can't be started.
#[must_use]
pub fn run(program: impl AsRef<OsStr>, arguments: &[&str], input: &[u8]) -> Output {
    run_for(COMMAND_SECONDS, program.as_ref(), arguments, input)
}

pub(crate) fn run_for(seconds: &str, program: &OsStr, arguments: &[&str], input: &[u8]) -> Output {
    let mut command = Command::new("timeout");
    command.arg("--kill-after=5").arg(seconds).arg(program).args(arguments);
    // The developer's own `MKS_` variables must not affect the test.
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("MKS_")) {
        command.env_remove(name);
    }
    // `./dev test` sets this variable for RocksDB in the test binaries only.
    command.env_remove("LD_LIBRARY_PATH");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("coreutils' timeout can be run");
    let mut stdin = child.stdin.take().expect("stdin is piped");
    // A program may exit without reading its input, so a broken pipe is not an error.
    drop(stdin.write_all(input));
    drop(stdin);
    let output = child.wait_with_output().expect("a child can be waited for");
    Output {
        status: output.status.code().unwrap_or(-1),
        stdout: output.stdout,
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Runs the `mks` command line.
#[must_use]
pub fn mks(arguments: &[&str]) -> Output {
    run(mks_binary(), arguments, b"")
}

/// Runs `mks --addr ADDRESSES ARGUMENTS`.
#[must_use]
pub fn mks_at(addresses: &str, arguments: &[&str]) -> Output {
    mks(&[&["--addr", addresses], arguments].concat())
}

/// Runs `mks --addr ADDRESSES --json ARGUMENTS`, asserts that it succeeds, and parses the output.
#[must_use]
pub fn mks_json(addresses: &str, arguments: &[&str]) -> Value {
    let output = mks_at(addresses, &[&["--json"], arguments].concat());
    assert_eq!(output.status, 0, "{arguments:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{arguments:?}: {error}: {output:?}"))
}

/// Runs `mks repair` on a node and returns its statistics. Asserts that the exit code agrees with them.
#[must_use]
pub fn mks_repair(node: &Node) -> Value {
    let output = mks_at(&node.client_address().to_string(), &["--json", "repair"]);
    let done: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    let ended = done["failed"] == 0 && done["plugin_drift"] == 0;
    assert_eq!(output.status, if ended { 0 } else { 4 }, "{output:?}");
    done
}

/// Runs an `mks` command that compiles or installs something first.
#[must_use]
pub fn mks_slow(arguments: &[&str]) -> Output {
    run_slow(mks_binary(), arguments)
}

/// Runs a program that may take minutes.
#[must_use]
pub fn run_slow(program: impl AsRef<OsStr>, arguments: &[&str]) -> Output {
    run_for(INSTALL_SECONDS, program.as_ref(), arguments, b"")
}

/// Sends an HTTP request with curl. The arguments are passed to curl.
#[must_use]
pub fn curl(arguments: &[&str]) -> Output {
    let common = ["--silent", "--show-error", "--max-time", "60", "--write-out", "\n%{http_code}"];
    let mut output = run("curl", &[&common, arguments].concat(), b"");
    let end = output.stdout.iter().rposition(|&byte| byte == b'\n').unwrap_or(0);
    let status = String::from_utf8_lossy(&output.stdout[end..]).trim().parse();
    output.status = status.unwrap_or(0);
    output.stdout.truncate(end);
    output
}

/// Reports that a test can't run here, and why. `./dev test` lists it, and CI fails unless `tests/skips.txt` names it.
pub fn skipped(test: &str, reason: &str) {
    // A single write that bypasses the output capture of the test runner, so that lines of parallel tests don't mix.
    drop(std::io::stderr().write_all(format!("SKIPPED {test}: {reason}\n").as_bytes()));
}
