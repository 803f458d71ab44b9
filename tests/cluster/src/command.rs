//! Programs that people use: the `mks` command line, curl, python.

use crate::node::{Node, mks_binary};
use serde_json::Value;
use std::ffi::OsStr;
use std::io::Write as _;
use std::process::{Command, Stdio};

/// Seconds until a program that hangs is killed; coreutils' `timeout` then says 124.
const COMMAND_SECONDS: &str = "60";
/// Installing packages may download some megabytes, and a first build of a plugin compiles a standard library.
pub(crate) const INSTALL_SECONDS: &str = "600";

/// What a program left behind.
#[derive(Clone, Debug)]
pub struct Output {
    /// Exit code of a program, or the HTTP status of curl (0: no answer).
    pub status: i32,
    /// Standard output, or the body.
    pub stdout: Vec<u8>,
    /// Standard error.
    pub stderr: String,
}

impl Output {
    /// Standard output as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }
}

/// Runs a program with some standard input, bounded in time.
///
/// # Panics
/// When it can't be run at all.
#[must_use]
pub fn run(program: impl AsRef<OsStr>, arguments: &[&str], input: &[u8]) -> Output {
    run_for(COMMAND_SECONDS, program.as_ref(), arguments, input)
}

pub(crate) fn run_for(seconds: &str, program: &OsStr, arguments: &[&str], input: &[u8]) -> Output {
    let mut command = Command::new("timeout");
    command.arg("--kill-after=5").arg(seconds).arg(program).args(arguments);
    // Settings of the person who runs the tests must not leak in.
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("MKS_")) {
        command.env_remove(name);
    }
    // `./dev test` sets it for RocksDB in the test binaries only.
    command.env_remove("LD_LIBRARY_PATH");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("coreutils' timeout can be run");
    let mut stdin = child.stdin.take().expect("it was asked for");
    // A program that ends without reading its input breaks the pipe, which is its right.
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

/// The same with `--json`, for commands that must succeed.
#[must_use]
pub fn mks_json(addresses: &str, arguments: &[&str]) -> Value {
    let output = mks_at(addresses, &[&["--json"], arguments].concat());
    assert_eq!(output.status, 0, "{arguments:?}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{arguments:?}: {error}: {output:?}"))
}

/// Compares what a node holds with the other owners (`mks repair`). Returns the figures; the exit code must agree.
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
pub fn mks_patiently(arguments: &[&str]) -> Output {
    run_patiently(mks_binary(), arguments)
}

/// Runs a program that may take minutes.
#[must_use]
pub fn run_patiently(program: impl AsRef<OsStr>, arguments: &[&str]) -> Output {
    run_for(INSTALL_SECONDS, program.as_ref(), arguments, b"")
}

/// Asks over HTTP with curl; the arguments are curl's own.
#[must_use]
pub fn curl(arguments: &[&str]) -> Output {
    let common = ["--silent", "--show-error", "--max-time", "20", "--write-out", "\n%{http_code}"];
    let mut output = run("curl", &[&common, arguments].concat(), b"");
    let end = output.stdout.iter().rposition(|&byte| byte == b'\n').unwrap_or(0);
    let status = String::from_utf8_lossy(&output.stdout[end..]).trim().parse();
    output.status = status.unwrap_or(0);
    output.stdout.truncate(end);
    output
}

/// Reports that a test can't run here, and why. `./dev test` lists it, and CI fails unless `tests/skips.txt` names it.
pub fn skipped(test: &str, reason: &str) {
    // One write, past the capture of the test runner: lines of parallel tests must not mix.
    drop(std::io::stderr().write_all(format!("SKIPPED {test}: {reason}\n").as_bytes()));
}
