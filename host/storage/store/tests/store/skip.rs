//! Reports tests that this machine can't run.

use std::io::Write as _;

/// Reports that the running test is skipped. `./dev test` lists it, and CI fails unless `tests/skips.txt` names it.
pub(crate) fn skipped(reason: &str) {
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test of a store"));
    // Write to stderr directly, to bypass the test runner's output capture.
    drop(std::io::stderr().write_all(line.as_bytes()));
}
