//! Non-blocking logging to stderr. A blocked or closed stderr never stalls or terminates the node.
//!
//! A thread that logs only appends its line to a queue, and one thread writes the queue (`sink`). A line that repeats
//! an earlier one is counted instead of written (`repeats`).

mod form;
mod repeats;
mod sink;

use crate::boot::config::{self, LogFormat};
use crate::cluster::epoch_log::OPENRAFT_DIRECTIVES;
use form::LineFormat;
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
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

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
pub fn start(config: &config::Log) -> anyhow::Result<Log> {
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

fn filter_of(level: &str) -> anyhow::Result<EnvFilter> {
    Ok(EnvFilter::builder().parse(directives(level))?)
}

/// This module of fjall reports two expected events as faults: a declined merge of busy files, and a merge that a
/// shutdown aborts. Its callers, the store and fjall's workers, log the real failures.
const FJALL_DIRECTIVES: &str = "lsm_tree::compaction::worker=off";

/// Expands `log.level` to filter directives. A plain level applies to the crates of mks; libraries log only warnings
/// and errors.
fn directives(level: &str) -> String {
    if level.contains([',', '=']) {
        return level.split(',').map(with_present_module).map(with_present_path).collect::<Vec<_>>().join(",");
    }
    format!("warn,{OPENRAFT_DIRECTIVES},{FJALL_DIRECTIVES},mks={level},mks_store={level},mks_sandbox={level}")
}

/// Modules that old log filters name without their parent, grouped by parent. For example, `gossip` is now
/// `cluster::gossip`.
const MOVED_MODULES: [(&str, &[&str]); 9] = [
    ("os", &["clock", "priority", "memory", "lifecycle"]),
    ("format", &["size", "keys", "fault", "warning", "cursor", "token", "items"]),
    ("cluster", &["epoch_log", "plugins", "gossip"]),
    ("observe", &["trace", "metrics"]),
    ("service", &["pace", "handle", "stream", "status"]),
    ("service::stream", &["scan", "watch"]),
    ("runtime", &["event", "peer", "disk", "pump"]),
    ("api", &["grpc", "http"]),
    ("boot", &["config", "adapters", "log"]),
];

/// Rewrites a log filter directive that uses a module path of an earlier release, such as `mks::gossip=debug`, to the
/// current path.
fn with_present_module(directive: &str) -> String {
    let Some(path) = directive.trim().strip_prefix("mks::") else { return directive.to_owned() };
    let (module, rest) = path.split_at(path.find([':', '=', '[']).unwrap_or(path.len()));
    match MOVED_MODULES.iter().find(|(_, modules)| modules.contains(&module)) {
        Some((folder, _)) => format!("mks::{folder}::{}{rest}", module.replace("pump", "event_loop")),
        None => directive.to_owned(),
    }
}

/// Single modules that log and have moved: the parent, and the earlier and the present path below it.
const MOVED_PATHS: [(&str, &str, &str); 14] = [
    ("mks::cluster::epoch_log::", "admission", "tasks::admission"),
    ("mks::cluster::epoch_log::", "contact", "tasks::contact"),
    ("mks::cluster::epoch_log::", "level", "tasks::level"),
    ("mks::cluster::epoch_log::", "reconcile", "tasks::reconcile"),
    ("mks_sandbox::", "cache", "loader::cache"),
    ("mks_sandbox::", "engine", "runtime::engine"),
    ("mks_sandbox::", "storage_engine", "storage::engine_plugin"),
    ("mks_sandbox::", "value_adapter", "storage::value_adapter"),
    ("mks_store::", "beacons", "engine::beacons"),
    ("mks_store::", "component", "engines::component"),
    ("mks_store::", "fjall", "engines::fjall"),
    ("mks_store::", "reclaim", "engine::reclaim"),
    ("mks_store::", "shadow::follow", "shadow::worker"),
    ("mks_store::", "swap", "migration"),
];

/// Rewrites a directive that names one of [`MOVED_PATHS`].
fn with_present_path(directive: String) -> String {
    let moved = MOVED_PATHS.iter().find_map(|(parent, earlier, present)| {
        let rest = directive.trim().strip_prefix(parent)?.strip_prefix(earlier)?;
        Some(format!("{parent}{present}{rest}"))
    });
    moved.unwrap_or(directive)
}

/// Formats a panic like the default hook: thread, location and message, and a backtrace if `RUST_BACKTRACE` is set.
fn describe(panic: &PanicHookInfo<'_>) -> String {
    let thread = thread::current();
    let text = format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured { format!("{text}\n{backtrace}") } else { text }
}

#[cfg(test)]
mod tests {
    use super::directives;

    #[test]
    fn a_filter_with_the_module_paths_of_an_earlier_release_selects_the_same_code() {
        let earlier = "info,mks::epoch_log::storage=debug,mks::pump=warn,mks::boot=trace,h2=off";
        let present =
            "info,mks::cluster::epoch_log::storage=debug,mks::runtime::event_loop=warn,mks::boot=trace,h2=off";
        assert_eq!([directives(earlier), directives(present)], [present, present]);
        assert_eq!(directives("mks_store::fjall::journal=debug"), "mks_store::engines::fjall::journal=debug");
    }

    #[test]
    fn a_filter_selects_a_task_of_the_epoch_log_by_each_path_that_it_has_had() {
        for parent in ["epoch_log", "cluster::epoch_log", "cluster::epoch_log::tasks"] {
            let filter = directives(&format!("mks::{parent}::level=debug"));
            assert_eq!(filter, "mks::cluster::epoch_log::tasks::level=debug");
        }
    }
}
