//! Non-blocking logging to stderr. A blocked or closed stderr never stalls or terminates the node.
//!
//! A thread that logs only appends its line to a queue, and one thread writes the queue (`sink`). A line that repeats
//! an earlier one is counted instead of written (`repeats`).

mod filter;
mod form;
mod repeats;
mod sink;

use filter::filter_of;
use form::LineFormat;
use mks_settings::LogFormat;
use sink::Sink;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::panic::{self, PanicHookInfo};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use tracing::Level;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Registry, fmt, reload};

/// How long the exiting process waits for the last lines to be written to stderr.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The logger of this process. Dropping it flushes the queued lines.
#[expect(missing_debug_implementations, reason = "it has a closure")]
pub struct Log {
    sink: Arc<Sink>,
    /// Changes the log level at run time.
    pub set_level: SetLevel,
}

/// Applies a new value of `log.level`.
pub type SetLevel = Arc<dyn Fn(&str) -> anyhow::Result<()> + Send + Sync>;

/// Sends this process's log lines and panics to stderr.
///
/// # Errors
/// If the level is invalid, the process already has a logger, or the thread can't be spawned.
pub fn start(config: &mks_settings::Log) -> anyhow::Result<Log> {
    let form = match config.format {
        LogFormat::Text => LineFormat::Text,
        LogFormat::Json => LineFormat::Json,
    };
    let sink = Arc::new(Sink::new(form, Box::new(Instant::now)));
    let (filter, handle) = reload::Layer::new(filter_of(&config.level)?);
    let log = Registry::default().with(filter);
    let lines = fmt::layer().with_writer(sink::MakeLineWriter(Arc::clone(&sink)));
    let started = match form {
        LineFormat::Text => log.with(lines.with_ansi(io::stderr().is_terminal())).try_init(),
        LineFormat::Json => log.with(lines.json().flatten_event(true)).try_init(),
    };
    started.map_err(|error| anyhow::anyhow!("can't start the log: {error}"))?;
    // Use a separate descriptor, so that a blocked write does not hold the lock of `std::io::stderr`.
    let stderr = io::stderr().as_fd().try_clone_to_owned()?;
    let writer = Arc::clone(&sink);
    thread::Builder::new().name("mks-log".into()).spawn(move || writer.write_to(stderr.into()))?;
    let panics = Arc::clone(&sink);
    panic::set_hook(Box::new(move |panic| panics.log(Level::ERROR, &describe(panic))));
    Ok(Log { sink, set_level: Arc::new(move |level| Ok(handle.reload(filter_of(level)?)?)) })
}

impl Drop for Log {
    fn drop(&mut self) {
        if !thread::panicking() {
            drop(panic::take_hook());
        }
        self.sink.close(FLUSH_TIMEOUT);
    }
}

/// Formats a panic like the default hook: thread, location and message, and a backtrace if `RUST_BACKTRACE` is set.
fn describe(panic: &PanicHookInfo<'_>) -> String {
    let thread = thread::current();
    let text = format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured { format!("{text}\n{backtrace}") } else { text }
}
