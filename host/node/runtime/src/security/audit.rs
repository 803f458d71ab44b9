//! The audit log: JSON lines of logins, refusals, changes and data access. It has no values and no secrets.
//!
//! A request only adds its line to a queue. If the queue is full or the write fails, the line is dropped and counted.

mod file;

use super::Security;
use super::recent::LruMap;
use super::settings::Settings;
use file::Rotating;
use mks_logic::model::id::NodeId;
use mks_os::clock::wall_ms;
use parking_lot::Mutex;
use serde::Serialize;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;

const QUEUE_LINES: usize = 8_192;
/// The maximum number of audit log lines per minute for identical logins or refusals (same user, address, method and
/// outcome). Without this limit, a flood of requests could make log rotation delete other lines.
const REPEATS_MAX: u32 = 60;
const MINUTE_MS: u64 = 60_000;
const FLUSH_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Event {
    Login,
    Refused,
    WouldRefuse,
    Change,
    Data,
}

/// The caller and the operation that one line of the audit log describes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct AuditedCall {
    pub(super) user: Option<String>,
    pub(super) credential: Option<String>,
    pub(super) address: IpAddr,
    pub(super) method: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) operation: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) keyspace: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Line {
    pub(super) event: Event,
    #[serde(flatten)]
    pub(super) source: AuditedCall,
    /// The result of the audited call: `OK`, or the error's reason code.
    pub(super) outcome: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key_hash: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) detail: Option<String>,
}

impl Line {
    pub(super) fn new(event: Event, source: AuditedCall, outcome: &str) -> Self {
        Self { event, source, outcome: outcome.to_owned(), key_hash: None, detail: None }
    }
}

#[derive(Debug, Serialize)]
struct Record {
    #[serde(serialize_with = "rfc3339")]
    time: u64,
    node: u64,
    #[serde(flatten)]
    line: Line,
    /// How many repetitions of this audit event the rate limit suppressed before this line.
    #[serde(skip_serializing_if = "Option::is_none")]
    suppressed: Option<u32>,
    /// The number of audit log lines that were dropped before this line, whatever their event type.
    #[serde(skip_serializing_if = "Option::is_none")]
    dropped: Option<u64>,
}

fn rfc3339<S: serde::Serializer>(ms: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{}.{:03}Z", mks_proto::moment(*ms).replace(' ', "T"), ms % 1_000))
}

enum Job {
    Write(Box<Record>),
    /// Flushes the audit log. The audit thread writes all earlier lines, and then drops `_done` to signal completion.
    Flush {
        _done: oneshot::Sender<()>,
    },
}

#[derive(Clone, Debug)]
enum Target {
    Stdout,
    File(file::Settings),
}

/// Counts the repetitions of an audit event within one minute.
#[derive(Debug, Default)]
struct Repeats {
    minute: u64,
    count: u32,
}

pub(super) struct Audit {
    node: NodeId,
    target: Option<Target>,
    /// The queue to the thread that writes the audit log. The thread is started when the first line is logged.
    queue: OnceLock<SyncSender<Job>>,
    repeats: Mutex<LruMap<(AuditedCall, String), Repeats>>,
    pub(super) dropped: Arc<AtomicU64>,
}

impl Security {
    pub(super) fn record(&self, line: Line) {
        let audit = &self.settings.audit;
        if audit.to.is_some() || !audit.data.is_empty() || self.state().access.revision > 0 {
            self.audit.add(line, wall_ms());
        }
    }
}

impl Audit {
    pub(super) fn new(node: NodeId, Settings { audit, data_dir, .. }: &Settings) -> Self {
        let file = |path| file::Settings { path, bytes_max: audit.file_bytes_max, files_max: audit.files_max };
        let target = match audit.to.as_deref() {
            Some("off") => None,
            Some("stdout") => Some(Target::Stdout),
            Some(path) => Some(Target::File(file(path.into()))),
            None => Some(Target::File(file(data_dir.join("audit.jsonl")))),
        };
        Self { node, target, queue: OnceLock::new(), repeats: Mutex::default(), dropped: Arc::default() }
    }

    fn add(&self, line: Line, now_ms: u64) {
        let Some(target) = &self.target else { return };
        let Some(suppressed) = self.admit(&line, now_ms) else { return };
        let suppressed = (suppressed > 0).then_some(suppressed);
        let record = Record { time: now_ms, node: self.node.0, line, suppressed, dropped: None };
        if self.queue.get_or_init(|| self.start(target.clone())).try_send(Job::Write(Box::new(record))).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Rate-limits repeated lines of the audit log. Returns `None` if this line must be suppressed. Otherwise returns
    /// the number of repetitions that were suppressed before this line.
    fn admit(&self, line: &Line, now_ms: u64) -> Option<u32> {
        if matches!(line.event, Event::Change | Event::Data) {
            return Some(0);
        }
        let mut all = self.repeats.lock();
        let repeats = all.touch((AuditedCall { keyspace: None, ..line.source.clone() }, line.outcome.clone()), now_ms);
        let minute = now_ms / MINUTE_MS;
        if repeats.minute != minute {
            return Some(std::mem::replace(repeats, Repeats { minute, count: 1 }).count.saturating_sub(REPEATS_MAX));
        }
        repeats.count += 1;
        (repeats.count <= REPEATS_MAX).then_some(0)
    }

    fn start(&self, target: Target) -> SyncSender<Job> {
        let (queue, jobs) = sync_channel(QUEUE_LINES);
        let dropped = Arc::clone(&self.dropped);
        let run = move || match target {
            Target::Stdout => write_all(jobs, &dropped, |line| io::stdout().write_all(line)),
            Target::File(settings) => {
                let mut file = Rotating::new(settings);
                write_all(jobs, &dropped, |line| file.append(line));
            }
        };
        if let Err(error) = std::thread::Builder::new().name("mks-audit".into()).spawn(run) {
            tracing::error!(%error, "can't start the audit log; all its lines are dropped");
        }
        queue
    }

    pub(super) async fn flush(&self) {
        let (_done, written) = oneshot::channel();
        if self.queue.get().is_some_and(|queue| queue.try_send(Job::Flush { _done }).is_ok()) {
            drop(tokio::time::timeout(FLUSH_WAIT, written).await);
        }
    }
}

fn write_all(jobs: Receiver<Job>, dropped: &AtomicU64, mut write: impl FnMut(&[u8]) -> io::Result<()>) {
    let mut reported = 0;
    for job in jobs {
        let Job::Write(mut record) = job else { continue };
        let lost = dropped.load(Ordering::Relaxed);
        record.dropped = (lost > reported).then(|| lost - reported);
        let line = serde_json::to_string(&record).map_err(io::Error::from);
        match line.and_then(|line| write((line + "\n").as_bytes())) {
            Ok(()) => reported = lost,
            Err(error) => {
                dropped.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%error, "can't write the audit log; lines are dropped, and requests are still served");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(event: Event) -> Line {
        let (address, keyspace) = ([10, 0, 0, 1].into(), Some("a\n\"b".to_owned()));
        Line::new(
            event,
            AuditedCall { user: None, credential: None, address, method: "m", operation: None, keyspace },
            "OK",
        )
    }

    #[test]
    fn suppressed_repetitions_and_dropped_lines_are_counted_in_the_log() {
        let (audit, (queue, jobs)) = (Audit::new(NodeId(1), &Settings::default()), sync_channel(62));
        audit.queue.get_or_init(|| queue);
        (0..100).for_each(|_| audit.add(line(Event::Refused), 1));
        audit.add(line(Event::Refused), MINUTE_MS + 5);
        (0..4).for_each(|_| audit.add(line(Event::Change), MINUTE_MS));
        let dropped = Arc::clone(&audit.dropped);
        drop(audit);
        let mut lines: Vec<serde_json::Value> = Vec::new();
        write_all(jobs, &dropped, |line| {
            assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
            lines.push(serde_json::from_slice(line)?);
            Ok(())
        });
        assert_eq!(lines.len(), 62);
        assert_eq!(lines[0]["dropped"], 3);
        assert_eq!(lines[60]["suppressed"], 40);
        assert_eq!(lines[60]["time"], "1970-01-01T00:01:00.005Z");
    }
}
