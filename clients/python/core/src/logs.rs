//! Passes the client's log to the Python logger `mks_client`.
//!
//! Lines wait in a buffer until a call ends, because the thread that writes them must not wait for the GIL.

use log::{LevelFilter, Log, Metadata, Record};
use parking_lot::Mutex;
use pyo3::prelude::*;

const NAME: &str = "mks_client";
const LINES_MAX: usize = 1_000;

/// Nothing waits for this mutex, because a fork may have left it locked.
static LINES: Lines = Lines(Mutex::new(Vec::new()));

struct Lines(Mutex<Vec<String>>);

impl Log for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == NAME
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata())
            && let line = record.args().to_string()
            && let Some(mut lines) = self.0.try_lock().filter(|lines| lines.len() < LINES_MAX)
        {
            lines.push(line);
        }
    }

    fn flush(&self) {}
}

pub(crate) fn install() {
    if log::set_logger(&LINES).is_ok() {
        log::set_max_level(LevelFilter::Debug);
    }
}

/// Takes the lines so far.
#[pyfunction]
pub(crate) fn log_lines() -> Vec<String> {
    LINES.0.try_lock().map(|mut lines| std::mem::take(&mut *lines)).unwrap_or_default()
}
