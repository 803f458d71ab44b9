//! Prints the output of commands, as human-readable text or as JSON. Results go to stdout, and everything else to
//! stderr.

use super::failure::Failure;
use super::terminal::harmless;
use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;
use serde_json::json;
use std::io::{IsTerminal as _, Write};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// How long a failed command waits to write its error to stderr. The reader of stderr may be paused, and a node that
/// can't start must still exit.
const REASON_WAIT: Duration = Duration::from_secs(2);

/// Prints results in the format that the user chose.
#[derive(Debug)]
pub(crate) struct Output {
    json: bool,
}

impl Output {
    #[must_use]
    pub(crate) const fn new(json: bool) -> Self {
        Self { json }
    }

    #[must_use]
    pub(crate) const fn is_json(&self) -> bool {
        self.json
    }

    /// Prints one result, as a line of JSON or as `text` formats it.
    ///
    /// # Errors
    /// When stdout can't be written.
    pub(crate) fn result<T: Serialize>(&self, value: &T, text: impl FnOnce(&T) -> String) -> Result<(), Failure> {
        let mut line = if self.json { serde_json::to_string(value).map_err(anyhow::Error::from)? } else { text(value) };
        if !line.is_empty() && !line.ends_with('\n') {
            line.push('\n');
        }
        self.raw(line.as_bytes())
    }

    /// Writes bytes to stdout unchanged, except that control characters are escaped on a terminal.
    pub(crate) fn raw(&self, bytes: &[u8]) -> Result<(), Failure> {
        let mut stdout = Stdout::new();
        stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| Failure::Local(error.into()))
    }

    /// Prints a remark on stderr.
    pub(crate) fn remark(&self, text: &str) {
        remark(text);
    }

    /// Prints a question, and returns the line that the user types, without the spaces around it.
    pub(crate) fn ask(&self, question: &str) -> Result<String, Failure> {
        self.remark(question);
        let mut typed = String::new();
        std::io::stdin().read_line(&mut typed).map_err(anyhow::Error::from)?;
        Ok(typed.trim().to_owned())
    }

    /// Prints a question, and fails unless the user types `word`.
    pub(crate) fn ask_for(&self, word: &str, question: &str) -> Result<(), Failure> {
        match self.ask(question)? {
            typed if typed == word => Ok(()),
            typed => Err(Failure::Usage(format!("{typed:?} is not {word:?}; nothing was changed"))),
        }
    }

    /// Prints a command's error on stderr.
    pub(crate) fn failure(&self, failure: &Failure) {
        let text = if self.json { json!({ "error": failure.json() }).to_string() } else { format!("mks: {failure}") };
        let (done, written) = mpsc::channel::<()>();
        let write = move || {
            // If stderr has no reader, the exit code still reports the failure.
            remark(&text);
            drop(done);
        };
        if thread::Builder::new().spawn(write).is_ok() {
            // Returns when the thread drops `done`, or after the timeout.
            let _ = written.recv_timeout(REASON_WAIT);
        }
    }
}

/// Prints a remark on stderr.
pub(crate) fn remark(text: &str) {
    // The command continues if stderr can't be written.
    drop(writeln!(std::io::stderr(), "{}", harmless(text.as_bytes())));
}

/// Standard output. On a terminal, each write is escaped with [`harmless`], so it must end on a character boundary.
#[derive(Debug)]
pub(crate) struct Stdout {
    is_terminal: bool,
}

impl Stdout {
    pub(crate) fn new() -> Self {
        Self { is_terminal: std::io::stdout().is_terminal() }
    }
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if self.is_terminal {
            return std::io::stdout().write_all(harmless(bytes).as_bytes()).map(|()| bytes.len());
        }
        std::io::stdout().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        std::io::stdout().flush()
    }
}

/// An empty table in the common style.
#[must_use]
pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(header.iter().copied());
    table
}

/// Shows on a terminal for how long some work has run, if that work has no steps to count.
#[must_use]
pub(crate) fn spinner(what: &str) -> ProgressBar {
    let bar = progress(what, None);
    if let Ok(style) = ProgressStyle::with_template("{msg} {spinner} {elapsed_precise}") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(250));
    bar
}

/// A progress bar on stderr, which is hidden unless stderr is a terminal. `steps` is `None` if the total is unknown.
#[must_use]
pub(crate) fn progress(what: &str, steps: Option<u64>) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let template = match steps {
        Some(_) => "{msg} {wide_bar} {human_pos}/{human_len} {per_sec} {eta} left",
        None => "{msg} {spinner} {human_pos} {per_sec} {elapsed}",
    };
    let bar = ProgressBar::with_draw_target(steps, ProgressDrawTarget::stderr_with_hz(4));
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.with_message(what.to_owned())
}
