//! The errors of commands, with their text, JSON form and exit code.

use super::terminal::{readable, shortened};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mks_backup::ErrorKind;
use mks_client::{Attempt, Error, LockLost};
use mks_proto::v1::{ErrorDetail, Severity};
use mks_server::Expelled;
use serde_json::{Value, json};
use std::io;
use tonic::Code;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The arguments are invalid in a way that clap can't detect.
    #[error("{0}")]
    Usage(String),
    /// The key is absent.
    #[error("not found")]
    NotFound,
    /// No node served the request.
    #[error("{}{}{}", .0, remedy(.0), current_text(.0))]
    Request(Error),
    /// The command timed out while the work continues in the cluster.
    #[error("{0}")]
    Unfinished(String),
    /// The cluster no longer accepts the node that was started.
    #[error(transparent)]
    Expelled(Expelled),
    /// `mks doctor` found problems. Holds the highest severity among them.
    #[error("the cluster has problems")]
    Unhealthy(Severity),
    /// `mks lock` did not get its lock. Holds a description of the holder.
    #[error("the command was not run, because the lock is held by {0}")]
    LockHeld(String),
    /// `mks lock` lost its lock. The text says what has become of the command.
    #[error("the lock was lost, because {0}. {1}")]
    LockLost(LockLost, String),
    /// This signal has ended `mks bench`, or `mks lock` before it had started its command.
    #[error("the command was not run, because signal {0} arrived")]
    Signalled(i32),
    /// `mks lock` could not start this program.
    #[error("can't run {0}: {1}")]
    NotStarted(String, io::Error),
    /// The command of `mks lock` failed with this exit code, or `mks backup verify` has printed damage.
    #[error("the command exited with code {0}")]
    Exited(u8),
    /// A backup repository can't be used.
    #[error(transparent)]
    Repository(#[from] mks_backup::Error),
    /// A backup or a restore has done all that it could, but lacks something. The text says what state it left.
    #[error("{0}")]
    Incomplete(String),
    /// A failure has left work half done. The text says what state that is, and how to go on.
    #[error("{0}. {1}")]
    Interrupted(Box<Self>, String),
    /// Something failed on this machine.
    #[error("{0:#}")]
    Local(#[from] anyhow::Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Address(text) => Self::Usage(text),
            error => Self::Request(error),
        }
    }
}

impl From<mks_bench::Error> for Failure {
    fn from(error: mks_bench::Error) -> Self {
        match error {
            mks_bench::Error::Usage(text) => Self::Usage(text),
            mks_bench::Error::Signalled(signal) => Self::Signalled(signal),
            mks_bench::Error::Request(error) => error.into(),
            mks_bench::Error::Local(error) => Self::Local(error),
        }
    }
}

/// A hint to append to a client error, or an empty string.
fn remedy(error: &Error) -> &'static str {
    match error {
        Error::Unreachable(attempts) if attempts.iter().any(Attempt::has_found_node) => "",
        Error::Unreachable(_) => {
            "\nStart a node, or name other addresses with --addr HOST:PORT[,HOST:PORT] or MKS_ADDR"
        }
        _ => "",
    }
}

/// After a failed condition: lines with the key's current revision and value. Otherwise an empty string.
fn current_text(error: &Error) -> String {
    let Some(current) = error.current() else { return String::new() };
    let value = match error.detail().is_some_and(|detail| detail.value_omitted) {
        true => String::new(),
        false => format!("\ncurrent value: {}", shortened(readable(&current.value))),
    };
    format!("\ncurrent revision: {}{value}", current.revision)
}

impl Failure {
    /// The failure for a request that a node rejected.
    #[must_use]
    pub fn refused(detail: ErrorDetail) -> Self {
        Self::Request(Error::Refused(Box::new(detail)))
    }

    /// Whether a node has refused the request, so that it can't take effect later.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Request(Error::Refused(detail)) if !is_quorum_missed(detail))
    }

    /// The help of `mks` lists the exit codes.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => 2,
            Self::NotFound => 3,
            Self::Request(Error::Silent { .. }) | Self::Unfinished(_) => 4,
            Self::Request(Error::Unreachable(_) | Error::Lost { .. }) => 5,
            Self::Request(Error::Refused(detail)) if is_quorum_missed(detail) => 4,
            Self::Request(error) if error.is_condition_failed() => 6,
            Self::LockHeld(_) => 6,
            Self::LockLost(..) => 10,
            Self::Incomplete(_) => 11,
            Self::Signalled(signal) => u8::try_from(128 + signal).unwrap_or(1),
            Self::NotStarted(_, error) if error.kind() == io::ErrorKind::NotFound => 127,
            Self::NotStarted(..) => 126,
            Self::Exited(code) => *code,
            Self::Expelled(_) => 7,
            Self::Unhealthy(Severity::Critical) => 9,
            Self::Unhealthy(_) => 8,
            Self::Interrupted(cause, _) => cause.exit_code(),
            Self::Repository(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::MissingKey) => 2,
            Self::Request(_) | Self::Repository(_) | Self::Local(_) => 1,
        }
    }

    pub(crate) fn json(&self) -> Value {
        let reason = match self {
            Self::Usage(_) | Self::Request(Error::Address(_)) => "USAGE",
            Self::NotFound => "NOT_FOUND",
            Self::Unfinished(_) => "UNFINISHED",
            Self::Incomplete(_) => "INCOMPLETE",
            Self::Expelled(_) => "EXPELLED",
            Self::Unhealthy(_) => "UNHEALTHY",
            Self::LockHeld(_) => "LOCK_HELD",
            Self::LockLost(..) => "LOCK_LOST",
            Self::Local(_) | Self::NotStarted(..) | Self::Exited(_) | Self::Signalled(_) => "LOCAL",
            Self::Request(Error::Silent { .. }) => "SILENT",
            Self::Request(error @ Error::Unreachable(_)) if error.reason() == "BUSY" => "BUSY",
            Self::Request(Error::Unreachable(_)) => "UNREACHABLE",
            Self::Request(Error::Lost { .. }) => "CONNECTION_LOST",
            Self::Request(Error::Refused(detail)) => return detail_json(detail),
            Self::Repository(error) => repository_reason(error.kind()),
            Self::Interrupted(cause, _) => {
                let mut json = cause.json();
                json["message"] = self.to_string().into();
                return json;
            }
        };
        json!({ "reason": reason, "message": self.to_string() })
    }
}

const fn repository_reason(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Invalid | ErrorKind::MissingKey => "USAGE",
        ErrorKind::WrongKey => "WRONG_BACKUP_KEY",
        ErrorKind::NoRepository | ErrorKind::NoBackup => "NO_BACKUP",
        ErrorKind::Exists => "BACKUP_EXISTS",
        ErrorKind::InUse => "BACKUP_IN_USE",
        ErrorKind::Damaged => "BACKUP_DAMAGED",
        _ => "BACKUP_FAILED",
    }
}

/// Converts the fields of an error that scripts need to JSON.
pub(crate) fn detail_json(detail: &ErrorDetail) -> Value {
    let ErrorDetail { reason, message, acks, needed, owners, hints, .. } = detail;
    let mut json = json!({
        "reason": reason, "message": message, "acks": acks, "needed": needed, "owners": owners, "hints": hints,
    });
    if reason == "CONDITION_FAILED" {
        json["current"] = detail.current.as_ref().map_or(Value::Null, |current| {
            let value = (!detail.value_omitted).then_some(&current.value);
            json!({
                "revision": current.revision.to_string(),
                "value": value.and_then(|value| std::str::from_utf8(value).ok()),
                "value_base64": value.map(|value| STANDARD.encode(value)),
                "value_omitted": detail.value_omitted,
                "expires_ms": Some(current.expires_ms).filter(|at| *at != 0),
            })
        });
    }
    if let Some(item) = detail.item {
        json["item"] = item.into();
    }
    json
}

fn is_quorum_missed(detail: &ErrorDetail) -> bool {
    matches!(detail.reason.as_str(), "TIMEOUT" | "QUORUM_LOST" | "NO_LEADER" | "UNCONFIRMED" | "OUTCOME_UNKNOWN")
        || detail.code == Code::DeadlineExceeded as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(reason: &str, code: Code) -> Failure {
        Failure::refused(ErrorDetail { code: code as u32, reason: reason.into(), ..ErrorDetail::default() })
    }

    #[test]
    fn every_kind_of_failure_has_its_exit_code() {
        assert_eq!(refused("UNKNOWN_KEYSPACE", Code::NotFound).exit_code(), 1);
        assert_eq!(refused("TOO_LARGE", Code::InvalidArgument).exit_code(), 1);
        assert_eq!(refused("NO_LEADER", Code::Unavailable).exit_code(), 4);
        assert_eq!(refused("TIMEOUT", Code::DeadlineExceeded).exit_code(), 4);
        assert_eq!(refused("QUORUM_LOST", Code::Unavailable).exit_code(), 4);
        assert_eq!(refused("OUTCOME_UNKNOWN", Code::Aborted).exit_code(), 4);
        assert_eq!(refused("CONDITION_FAILED", Code::FailedPrecondition).exit_code(), 6);
        assert_eq!(Failure::NotFound.exit_code(), 3);
        assert_eq!(Failure::Unfinished(String::new()).exit_code(), 4);
        assert_eq!(Failure::Request(Error::Unreachable(Vec::new())).exit_code(), 5);
        assert_eq!(Failure::from(Error::Address(String::new())).exit_code(), 2);
        assert_eq!(Failure::Local(anyhow::anyhow!("x")).exit_code(), 1);
    }

    #[test]
    fn a_rejected_request_reports_how_many_owners_answered() {
        let detail = ErrorDetail { reason: "TIMEOUT".into(), message: "1 of 2".into(), acks: 1, ..Default::default() };
        let failure = Failure::refused(detail);
        assert_eq!((failure.to_string(), &failure.json()["acks"]), ("1 of 2 [TIMEOUT]".to_owned(), &json!(1)));
    }

    #[test]
    fn an_unreachable_cluster_suggests_the_addr_option() {
        let failure = Failure::from(Error::Unreachable(Vec::new()));
        assert!(failure.to_string().contains("--addr") && failure.json()["reason"] == "UNREACHABLE", "{failure}");
    }

    #[test]
    fn a_busy_node_is_not_called_unreachable() {
        let detail = Some(Box::new(ErrorDetail { reason: "BUSY".into(), ..ErrorDetail::default() }));
        let attempts = vec![Attempt { address: "a:1".into(), reason: "it is busy".into(), detail }];
        assert_eq!(Failure::from(Error::Unreachable(attempts)).json()["reason"], "BUSY");
    }

    #[test]
    fn the_error_does_not_suggest_starting_a_node_that_is_running() {
        let attempt = |reason: &str, detail| Attempt { address: "a:1".into(), reason: reason.into(), detail };
        let dead = attempt("connection refused", None);
        for running in [attempt("it is busy", Some(Box::default())), attempt("no answer within 22000 ms", None)] {
            let failure = Failure::from(Error::Unreachable(vec![dead.clone(), running]));
            assert!(!failure.to_string().contains("Start a node"), "{failure}");
        }
    }
}
