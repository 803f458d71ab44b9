//! Formats log lines as text or JSON.

use serde_json::json;
use std::time::Duration;
use tracing::Level;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

/// The `tracing` target (module name) shown in the log lines that the logger writes about itself.
const TARGET: &str = "mks_server::log";

/// The format of log lines, as set by [`mks_settings::LogFormat`]. Each line begins with its timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LineFormat {
    /// Plain text, such as `2026-12-24T18:00:00.000000Z  INFO mks_server: the node is up node=1`.
    Text,
    /// One JSON object per line, such as:
    /// `{"timestamp":"2026-12-24T18:00:00.000000Z","level":"INFO","message":"the node is up","node":"1"}`
    Json,
}

impl LineFormat {
    /// Strips the timestamp from a log line. The logger compares the remaining text to detect repeated messages.
    pub(super) fn without_time(self, line: &[u8]) -> &[u8] {
        let end = match self {
            Self::Text => b' ',
            Self::Json => b',',
        };
        line.iter().position(|byte| *byte == end).map_or(line, |at| &line[at..])
    }

    /// Formats `message` as a log line that is timestamped with the current time.
    pub(super) fn line(self, level: Level, message: &str) -> Vec<u8> {
        let mut time = String::new();
        // Writing to a string can't fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut time));
        let line = match self {
            Self::Text => format!("{time} {level:>5} {TARGET}: {message}\n"),
            Self::Json => {
                let level = level.as_str();
                format!("{}\n", json!({ "timestamp": time, "level": level, "message": message, "target": TARGET }))
            }
        };
        line.into_bytes()
    }

    /// Appends the number of repetitions to a log line, such as "(repeated 3 times in the last 10 s)".
    pub(super) fn repeated(self, mut line: Vec<u8>, times: u64, time: Duration) -> Vec<u8> {
        let seconds = time.as_secs().max(1);
        while line.last().is_some_and(u8::is_ascii_whitespace) {
            line.pop();
        }
        match self {
            Self::Text => {
                let time = if seconds < 120 { format!("{seconds} s") } else { format!("{} min", seconds / 60) };
                let times = if times == 1 { "once".to_owned() } else { format!("{times} times") };
                line.extend(format!(" (repeated {times} in the last {time})\n").into_bytes());
            }
            Self::Json => {
                if line.last() == Some(&b'}') {
                    line.pop();
                }
                line.extend(format!(",\"repeated\":{times},\"repeated_s\":{seconds}}}\n").into_bytes());
            }
        }
        line
    }
}
