//! Why a request has no answer, and what became of the change that it asked for.

use mks_proto::v1::ErrorDetail;
use std::fmt;
use std::time::Duration;
use tonic::{Code, Status};

/// A node that is cut off from the majority gives this reason. Others may not be.
pub(crate) const NO_LEADER: &str = "NO_LEADER";
/// Begins the reason of an attempt whose request was sent and not answered.
pub(crate) const SILENCE: &str = "no answer within";

/// A node that did not serve a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The node's address.
    pub address: String,
    /// Why it did not serve the request.
    pub reason: String,
    /// What the node said, if it answered.
    pub detail: Option<Box<ErrorDetail>>,
}

impl Attempt {
    /// Whether a node runs at the address: it refused the request, or took it and did not answer in time.
    #[must_use]
    pub fn has_found_node(&self) -> bool {
        self.detail.is_some() || self.reason.starts_with(SILENCE)
    }
}

/// Why a request has no answer.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The client was given a text that is no address of a node.
    #[error("{0}")]
    Address(String),
    /// A node refused the request, or too few replicas answered it in time.
    #[error("{}", Refusal(.0))]
    Refused(Box<ErrorDetail>),
    /// No address led to a node that serves. Nothing was done.
    #[error("no node could serve the request:{}", Attempts(.0))]
    Unreachable(Vec<Attempt>),
    /// The connection broke after a change was sent.
    #[error("lost the connection to {address} before it answered ({reason}); {}", .change.outcome())]
    Lost {
        /// The node's address.
        address: String,
        /// How the connection broke.
        reason: String,
        /// What the request was to change.
        change: Change,
    },
    /// The node was sent a change, and gave no answer within its deadline.
    #[error("{address} did not answer within {ms} ms; {}", .change.outcome(), ms = .waited.as_millis())]
    Silent {
        /// The node's address.
        address: String,
        /// How long the client waited.
        waited: Duration,
        /// What the request was to change.
        change: Change,
    },
}

impl Error {
    /// For a write or another change: true if it may have happened, false if nothing was done.
    #[must_use]
    pub fn may_have_happened(&self) -> bool {
        match self {
            Self::Address(_) | Self::Unreachable(_) => false,
            Self::Lost { .. } | Self::Silent { .. } => true,
            // An error without a reason may come from a proxy that had passed the request on.
            Self::Refused(detail) => {
                is_unfinished(detail) || matches!(self.reason(), "" | "INTERNAL" | "UNCONFIRMED" | "TOO_MANY_SIBLINGS")
            }
        }
    }

    /// Whether the same request may succeed later. Before a write is sent again, see [`Self::may_have_happened`].
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Address(_) => false,
            Self::Unreachable(_) | Self::Lost { .. } | Self::Silent { .. } => true,
            Self::Refused(detail) => is_elsewhere(detail) || is_unfinished(detail) || self.is_rate_limited(),
        }
    }

    /// Whether the user is above a rate limit. Nothing was done, and the request will succeed after a pause.
    #[must_use]
    pub fn is_rate_limited(&self) -> bool {
        self.reason() == "RATE_LIMITED"
    }

    /// What a node said. If several nodes could not serve the request, this is what the first of them said. `None` when
    /// no node answered.
    #[must_use]
    pub fn detail(&self) -> Option<&ErrorDetail> {
        match self {
            Self::Refused(detail) => Some(detail),
            Self::Unreachable(attempts) => attempts.iter().find_map(|attempt| attempt.detail.as_deref()),
            _ => None,
        }
    }

    /// The stable word with which a node named the error, such as `TIMEOUT`; see `docs/errors.md`. Empty when no node
    /// answered.
    #[must_use]
    pub fn reason(&self) -> &str {
        self.detail().map_or("", |detail| &detail.reason)
    }

    /// The gRPC code with which a node refused the request. `None` when no node answered.
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        self.detail().map(|detail| i32::try_from(detail.code).map_or(Code::Unknown, Code::from_i32))
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Refused(Box::new(detail_of(&status)))
    }
}

/// What a request was to change, when its answer is missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// Values of keys.
    Data,
    /// The configuration of the cluster.
    Configuration,
}

impl Change {
    /// What may have happened, and what to do.
    const fn outcome(self) -> &'static str {
        match self {
            Self::Data => {
                "the write may have happened. With a request id, it is safe to send it again to the same node; \
                 without one, that creates a new version"
            }
            Self::Configuration => "the change may have happened. Check `mks epoch` before you send it again",
        }
    }
}

struct Attempts<'a>(&'a [Attempt]);

impl fmt::Display for Attempts<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|Attempt { address, reason, .. }| write!(f, "\n  {address}: {reason}"))
    }
}

struct Refusal<'a>(&'a ErrorDetail);

impl fmt::Display for Refusal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ErrorDetail { reason, message, .. } = self.0;
        if reason.is_empty() { f.write_str(message) } else { write!(f, "{message} [{reason}]") }
    }
}

/// What a node said. Statuses without details come from proxies, old nodes and tonic itself.
pub(crate) fn detail_of(status: &Status) -> ErrorDetail {
    mks_proto::detail_of(status).unwrap_or_else(|| ErrorDetail {
        code: status.code() as u32,
        message: format!("{} ({:?})", status.message(), status.code()),
        ..ErrorDetail::default()
    })
}

/// Reasons with which a node says that it did nothing, so that another one may be asked.
pub(crate) fn is_elsewhere(detail: &ErrorDetail) -> bool {
    let reason = detail.reason.as_str();
    matches!(reason, "FORMING" | "NOT_ADMITTED" | "NO_OWNER" | "CLOCK_OFF" | "BUSY" | "OWNER_REFUSED" | NO_LEADER)
}

/// Reasons after which a write may be on some owners, and may be sent again with its request id.
pub(crate) fn is_unfinished(detail: &ErrorDetail) -> bool {
    matches!(detail.reason.as_str(), "TIMEOUT" | "QUORUM_LOST" | "UNDER_WAY")
}

/// Whether the key is absent. A keyspace that does not exist has the same gRPC code, and is an error.
pub(crate) fn is_absence(detail: &ErrorDetail) -> bool {
    detail.code == Code::NotFound as u32 && detail.reason != "UNKNOWN_KEYSPACE"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_shows_the_message_and_the_reason() {
        let detail =
            ErrorDetail { reason: "TIMEOUT".into(), message: "1 of the 2 owners".into(), ..Default::default() };
        assert_eq!(Error::Refused(Box::new(detail)).to_string(), "1 of the 2 owners [TIMEOUT]");
    }

    #[test]
    fn an_error_has_the_reason_and_the_code_that_a_node_gave() {
        let detail = ErrorDetail { code: Code::Unavailable as u32, reason: "FORMING".into(), ..Default::default() };
        let dead = Attempt { address: "a:1".into(), reason: "connection refused".into(), detail: None };
        let forming = Attempt { detail: Some(Box::new(detail)), ..dead.clone() };
        let error = Error::Unreachable(vec![dead.clone(), forming]);
        assert_eq!((error.reason(), error.code()), ("FORMING", Some(Code::Unavailable)));
        let error = Error::Unreachable(vec![dead]);
        assert_eq!((error.reason(), error.code()), ("", None));
    }
}
