//! Client errors, and their classification: whether a retry can succeed, and whether a change may have happened.

use bytes::Bytes;
use mks_proto::v1::{ErrorCause, ErrorDetail, Version};
use std::fmt;
use std::time::Duration;
use tonic::{Code, Status};

/// The error reason of a node that is cut off from the majority. Other nodes may still have a leader.
pub(crate) const NO_LEADER: &str = "NO_LEADER";
/// The error reason of a write whose condition does not hold.
pub(crate) const CONDITION_FAILED: &str = "CONDITION_FAILED";
/// The error reason of a first attempt whose request id has a wrong time.
pub(crate) const CLIENT_CLOCK: &str = "CLIENT_CLOCK";
/// The error reason of a request that needs a higher level than the cluster has.
pub(crate) const NOT_UPGRADED: &str = "NOT_UPGRADED";
/// The error reason of a retry that can't tell whether an earlier attempt took effect.
pub(crate) const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";
/// The error reason of a release that found its lock lost. The client creates this error, not a node.
pub(crate) const LOCK_LOST: &str = "LOCK_LOST";
/// The error reason of a call of a client that was closed. The client creates this error, not a node.
pub(crate) const CLOSED: &str = "CLOSED";
/// Prefix of [`Attempt::reason`] if the server does not implement the call.
pub(crate) const UNSUPPORTED_PREFIX: &str = "this port does not know the call";
/// Prefix of [`Attempt::reason`] if the request was sent and timed out.
pub(crate) const TIMEOUT_PREFIX: &str = "no answer within";

/// A failed attempt to send a request to one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The node's address.
    pub address: String,
    /// Why the node did not serve the request.
    pub reason: String,
    /// The node's error, if the node answered.
    pub detail: Option<Box<ErrorDetail>>,
}

impl Attempt {
    /// Whether a node runs at the address: it rejected the request, or accepted it and did not answer in time.
    #[must_use]
    pub fn has_found_node(&self) -> bool {
        self.detail.is_some() || self.reason.starts_with(TIMEOUT_PREFIX)
    }

    /// Logs this attempt at the level `debug`, and returns it.
    pub(crate) fn logged(self) -> Self {
        log_failure(&self.address, &self.reason);
        self
    }
}

pub(crate) fn log_failure(address: &str, reason: &dyn fmt::Display) {
    log::debug!(target: "mks_client", "an attempt through {address} failed: {reason}");
}

/// Why a request failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A node address is missing or invalid.
    #[error("{0}")]
    Address(String),
    /// A node refused the request, or too few replicas answered it in time.
    #[error("{}", DisplayRefusal(.0))]
    Refused(Box<ErrorDetail>),
    /// No node could be reached or was able to serve the request. Nothing was changed.
    #[error("no node could serve the request:{}", DisplayAttempts(.0))]
    Unreachable(Vec<Attempt>),
    /// The connection broke after a change was sent.
    #[error("lost the connection to {address} before it answered ({reason}); {}", .change.outcome())]
    Lost {
        /// The node's address.
        address: String,
        /// How the connection broke.
        reason: String,
        /// What the request may have changed.
        change: Change,
        /// Empty if the request had none.
        request_id: Bytes,
    },
    /// A change was sent to a node, and the node did not answer within the deadline.
    #[error("{address} did not answer within {ms} ms; {}", .change.outcome(), ms = .waited.as_millis())]
    Silent {
        /// The node's address.
        address: String,
        /// How long the client waited.
        waited: Duration,
        /// What the request may have changed.
        change: Change,
        /// Empty if the request had none.
        request_id: Bytes,
    },
}

impl Error {
    /// For a write or another change: true if it may have happened, false if nothing was done.
    #[must_use]
    pub fn may_have_happened(&self) -> bool {
        match self {
            Self::Address(_) | Self::Unreachable(_) => false,
            Self::Lost { .. } | Self::Silent { .. } => true,
            Self::Refused(detail) => may_have_happened(detail),
        }
    }

    /// Whether a retry of the request may succeed. Before retrying a write, check [`Self::may_have_happened`].
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Address(_) => false,
            Self::Unreachable(_) | Self::Lost { .. } | Self::Silent { .. } => true,
            Self::Refused(detail) if detail.reason == "RESTORING" => true,
            Self::Refused(detail) => allows_failover(detail) || is_unfinished(detail) || self.is_rate_limited(),
        }
    }

    /// The request id of a write that [may have happened](Self::may_have_happened). Send the write again with this id
    /// and with `retried`, and it takes effect at most once.
    #[must_use]
    pub fn request_id(&self) -> Option<&Bytes> {
        match self {
            Self::Refused(detail) => Some(&detail.request_id),
            Self::Lost { request_id, .. } | Self::Silent { request_id, .. } => Some(request_id),
            Self::Address(_) | Self::Unreachable(_) => None,
        }
        .filter(|id| !id.is_empty())
    }

    pub(crate) fn with_request_id(mut self, id: &[u8]) -> Self {
        match &mut self {
            Self::Refused(detail) if may_have_happened(detail) => detail.request_id = Bytes::copy_from_slice(id),
            Self::Lost { request_id, .. } | Self::Silent { request_id, .. } => *request_id = Bytes::copy_from_slice(id),
            _ => {}
        }
        self
    }

    /// Whether no address serves this call: the nodes run an earlier release, or the ports are not their client ports.
    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        match self {
            Self::Refused(detail) => detail.cause() == ErrorCause::UnknownCall,
            Self::Unreachable(tries) => {
                !tries.is_empty() && tries.iter().all(|attempt| attempt.reason.starts_with(UNSUPPORTED_PREFIX))
            }
            _ => false,
        }
    }

    /// Whether a node or a proxy does not offer the call to this client.
    pub(crate) fn is_denied(&self) -> bool {
        self.is_unsupported() || self.code() == Some(Code::PermissionDenied)
    }

    /// Whether the user is above a rate limit. Nothing was done, and the request will succeed after a pause.
    #[must_use]
    pub fn is_rate_limited(&self) -> bool {
        self.reason() == "RATE_LIMITED"
    }

    /// Whether the condition of a write did not hold. Nothing was written, and [`Self::current`] shows the key's state.
    #[must_use]
    pub fn is_condition_failed(&self) -> bool {
        self.reason() == CONDITION_FAILED
    }

    /// Whether [`Lock::release`](crate::Lock::release) found the lock lost. Another client may have held it meanwhile.
    #[must_use]
    pub fn is_lock_lost(&self) -> bool {
        self.reason() == LOCK_LOST
    }

    /// After a failed condition: the key's version, or `None` if the key is absent. The version lacks its value if
    /// [`ErrorDetail::value_omitted`] is set.
    #[must_use]
    pub fn current(&self) -> Option<&Version> {
        self.detail()?.current.as_ref()
    }

    /// For a transaction: the position of the item that was refused, from 0 on.
    #[must_use]
    pub fn item(&self) -> Option<usize> {
        usize::try_from(self.detail()?.item?).ok()
    }

    /// The error that a node returned. If several nodes returned one, this is the first. `None` if no node answered.
    #[must_use]
    pub fn detail(&self) -> Option<&ErrorDetail> {
        match self {
            Self::Refused(detail) => Some(detail),
            Self::Unreachable(attempts) => attempts.iter().find_map(|attempt| attempt.detail.as_deref()),
            _ => None,
        }
    }

    /// The stable name of the node's error, such as `TIMEOUT`; `docs/errors.md` lists all names. Empty if no node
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

impl From<ErrorDetail> for Error {
    fn from(detail: ErrorDetail) -> Self {
        Self::Refused(Box::new(detail))
    }
}

/// What a request without a response may have changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// Values of keys.
    Data,
    /// The configuration of the cluster.
    Configuration,
}

impl Change {
    /// The part of an error message that explains what may have happened and what to do.
    const fn outcome(self) -> &'static str {
        match self {
            Self::Data => {
                "the write may have happened. Send it again with the same request id, or read the key to find out"
            }
            Self::Configuration => "the change may have happened. Check `mks epoch` before you send it again",
        }
    }
}

struct DisplayAttempts<'a>(&'a [Attempt]);

impl fmt::Display for DisplayAttempts<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|Attempt { address, reason, .. }| write!(f, "\n  {address}: {reason}"))
    }
}

struct DisplayRefusal<'a>(&'a ErrorDetail);

impl fmt::Display for DisplayRefusal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ErrorDetail { reason, message, .. } = self.0;
        if reason.is_empty() { f.write_str(message) } else { write!(f, "{message} [{reason}]") }
    }
}

/// Extracts the error details from `status`. Proxies and tonic send none, so details are then built from the code and
/// message.
pub(crate) fn detail_of(status: &Status) -> ErrorDetail {
    mks_proto::detail_of(status).unwrap_or_else(|| ErrorDetail {
        code: status.code() as u32,
        message: format!("{} ({:?})", status.message(), status.code()),
        ..ErrorDetail::default()
    })
}

/// An error that the client creates in the form of a node's error.
pub(crate) fn refusal(code: Code, reason: &str, message: &str) -> Status {
    let detail =
        ErrorDetail { code: code as u32, reason: reason.into(), message: message.into(), ..Default::default() };
    mks_proto::status_of(&detail)
}

/// Whether the error guarantees that the node did nothing, so the client may try another node.
pub(crate) fn allows_failover(detail: &ErrorDetail) -> bool {
    let reason = detail.reason.as_str();
    matches!(reason, "FORMING" | "NOT_ADMITTED" | "NO_OWNER" | "CLOCK_OFF" | "BUSY" | "OWNER_REFUSED" | NO_LEADER)
}

/// Whether the write may be stored on some replicas. The client can retry it with the same request id.
pub(crate) fn is_unfinished(detail: &ErrorDetail) -> bool {
    matches!(detail.reason.as_str(), "TIMEOUT" | "QUORUM_LOST" | "UNDER_WAY")
}

/// Whether a change may have taken effect in spite of this error.
pub(crate) fn may_have_happened(detail: &ErrorDetail) -> bool {
    // An error without a reason may come from a proxy that had already forwarded the request.
    is_unfinished(detail)
        || matches!(detail.reason.as_str(), "" | "INTERNAL" | "UNCONFIRMED" | "TOO_MANY_SIBLINGS" | OUTCOME_UNKNOWN)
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
