//! The error type that the gRPC and HTTP APIs return to clients.

mod reason;

pub use reason::{Reason, Retry};

use crate::version::version_message;
use bytes::Bytes;
use mks_logic::cluster::Refusal;
use mks_logic::protocol::error::OpError;
use mks_proto::v1::{ErrorCause, ErrorDetail, Version};
use tonic::Status;

/// An error for a client: why the request failed, and how many replicas acknowledged it anyway.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Fault {
    /// The machine-readable cause of the request's failure.
    pub reason: Reason,
    /// A human-readable description of the error. It names the problem, the offending value, and what to do next.
    pub message: String,
    /// The number of owners that acknowledged the request.
    pub acks: u8,
    /// The number of acknowledgements that the quorum requires.
    pub needed: u8,
    /// The number of owners of the key.
    pub owners: u8,
    /// For a "not found" error from a read, the causal context token. Empty for other errors.
    pub context: Bytes,
    /// For a "not found" error from a read, the client's updated session token. Empty for other errors.
    pub session: Bytes,
    /// The number of fallback nodes that stored the write as a hint (hinted handoff).
    pub hints: u8,
    /// For a failed condition, the key's current version. `None` if the key is absent, and for other errors.
    pub current: Option<Box<Version>>,
    /// Whether the value was left out of `current`.
    pub value_omitted: bool,
    /// The special case of the reason.
    pub cause: ErrorCause,
    /// For a client whose clock is wrong: the node's, in Unix milliseconds. Zero for other errors.
    pub clock_ms: u64,
    /// The position of the item of a transaction that has caused the error.
    pub item: Option<u8>,
}

impl Fault {
    /// The refusal of a request that could not end in time. Its text never varies, so HTTP/2 sends it only once.
    #[must_use]
    pub fn overloaded() -> Self {
        Self::new(Reason::Busy, "this node is overloaded. This attempt changed nothing; try again later")
    }

    /// The refusal of a node that stops. Clients don't take it for an overload.
    #[must_use]
    pub fn stopping() -> Self {
        Self::new(Reason::Busy, "this node is stopping. This attempt changed nothing; ask another node")
            .with_cause(ErrorCause::Stopping)
    }

    /// Creates an error for a request that no replica has acknowledged.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self {
            reason,
            message: message.into(),
            acks: 0,
            needed: 0,
            owners: 0,
            hints: 0,
            context: Bytes::new(),
            session: Bytes::new(),
            current: None,
            value_omitted: false,
            cause: ErrorCause::Other,
            clock_ms: 0,
            item: None,
        }
    }

    #[must_use]
    pub fn with_cause(self, cause: ErrorCause) -> Self {
        Self { cause, ..self }
    }

    /// The error of a transaction whose item at `position` has this one.
    #[must_use]
    pub fn of_item(self, position: u8) -> Self {
        Self { message: format!("item {position} of the transaction: {}", self.message), item: Some(position), ..self }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(Reason::Invalid, message)
    }

    /// The error for a request on a connection beyond the connection limit.
    pub fn too_many_connections() -> Self {
        Self::new(
            Reason::Busy,
            "this node has too many open connections. This attempt changed nothing; try again, or ask another node",
        )
    }

    /// An internal error for a reply of the wrong kind, such as a write acknowledgement in reply to a read.
    #[must_use]
    pub fn wrong_answer() -> Self {
        Self::new(Reason::Internal, "the answer does not match the request; this is a bug of my-key-store")
    }
}

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Self {
        let reason = match &refusal {
            Refusal::Order(_) => Reason::Forming,
            Refusal::IdTaken { .. } | Refusal::Superseded { .. } | Refusal::RolledBack { .. } | Refusal::Invalid(_) => {
                Reason::Invalid
            }
            Refusal::NodeUnknown { .. } | Refusal::Removed { .. } => Reason::UnknownNode,
            Refusal::Stale { .. } => Reason::StalePlan,
            Refusal::KeyspaceExists(_) => Reason::Exists,
            Refusal::NameHeld { .. } => Reason::NameHeld,
            Refusal::KeyspaceUnknown(_) => Reason::UnknownKeyspace,
            Refusal::PluginUnknown(_) => Reason::UnknownPlugin,
            Refusal::PluginExists { .. } => Reason::Exists,
            Refusal::PluginUsed { .. } => Reason::PluginUsed,
            Refusal::PluginNotArmed { .. } => Reason::NotArmed,
            Refusal::PluginQuarantined { .. } => Reason::Quarantined,
            Refusal::Forbidden => Reason::Forbidden,
        };
        Self::new(reason, refusal.to_string())
    }
}

impl From<&OpError> for Fault {
    fn from(error: &OpError) -> Self {
        if let OpError::Item { position, error } = error {
            return Self::from(&**error).of_item(*position);
        }
        let mut fault = Self::new(Reason::from(error), error.to_string());
        fault.value_omitted = *error == OpError::ConditionFailedBefore;
        if let OpError::Timeout { hints, .. } | OpError::QuorumLost { hints, .. } = error {
            fault.hints = *hints;
        }
        if let OpError::Timeout { acks, needed, owners, .. }
        | OpError::QuorumLost { acks, needed, owners, .. }
        | OpError::TooManySiblings { acks, needed, owners, .. } = error
        {
            fault.acks = *acks;
            fault.needed = *needed;
            fault.owners = *owners;
        }
        if let OpError::ClientClock { now_ms } = error {
            fault.clock_ms = *now_ms;
        }
        if let OpError::ConditionFailed { current: Some(current) } = error {
            fault.value_omitted = current.value.is_none();
            fault.current = Some(Box::new(version_message((**current).clone())));
        }
        fault
    }
}

impl From<OpError> for Fault {
    fn from(error: OpError) -> Self {
        Self::from(&error)
    }
}

impl From<Fault> for ErrorDetail {
    fn from(fault: Fault) -> Self {
        Self {
            code: fault.reason.code() as u32,
            reason: fault.reason.word().into(),
            message: fault.message,
            acks: fault.acks.into(),
            needed: fault.needed.into(),
            owners: fault.owners.into(),
            context: fault.context,
            session: fault.session,
            hints: fault.hints.into(),
            current: fault.current.map(|current| *current),
            value_omitted: fault.value_omitted,
            cause: fault.cause.into(),
            clock_ms: fault.clock_ms,
            item: fault.item.map(u32::from),
            ..Self::default()
        }
    }
}

impl From<Fault> for Status {
    fn from(fault: Fault) -> Self {
        mks_proto::status_of(&fault.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::protocol::error::MissedQuorum;
    use tonic::Code;

    #[test]
    fn a_lost_quorum_reports_how_many_owners_acknowledged() {
        let refused = "2 disks are full".to_owned();
        let error = OpError::QuorumLost {
            write: true,
            acks: 1,
            needed: 2,
            owners: 3,
            hints: 1,
            missed: MissedQuorum::Owners,
            refused,
        };
        let status = Status::from(Fault::from(&error));
        assert_eq!(status.code(), Code::DeadlineExceeded);
        let detail = mks_proto::detail_of(&status).unwrap();
        assert_eq!((detail.acks, detail.needed, detail.owners, detail.hints), (1, 2, 3, 1));
        assert_eq!(detail.reason, "QUORUM_LOST");
        assert_eq!(detail.message, error.to_string());
    }

    #[test]
    fn the_refusal_of_a_retry_does_not_deny_earlier_attempts() {
        for error in [
            OpError::Forming { joined: 0, expected: 0 },
            OpError::NotAdmitted,
            OpError::Busy { operations: 9 },
            OpError::TooManySiblings { max: 64, acks: 0, needed: 2, owners: 3, causal: true },
            OpError::Type { error: mks_logic::port::TypeError::Quarantined("counter".into()) },
            OpError::NoDot { refused: "its disk is full".into() },
            OpError::NoOwner,
            OpError::NoAdmittedOwner,
            OpError::ClockOff { offset_ms: 900 },
            OpError::ClientClock { now_ms: 900 },
            OpError::Overtaken,
            OpError::NotUpgraded { nodes: Vec::new() },
            OpError::Restoring { keyspace: "carts".into(), backup: "monday".into() },
            OpError::DataLost { keyspace: "locks".into() },
        ] {
            let text = Fault::from(error).message.to_lowercase();
            assert!(text.contains("this attempt changed nothing") && !text.contains("nothing was"), "{text}");
        }
    }

    #[test]
    fn an_inspector_that_is_not_ready_makes_the_node_busy() {
        let error = mks_logic::port::InspectError::NoSpace("it is being compiled".into());
        let fault = Fault::from(OpError::Inspector { error });
        assert_eq!(fault.reason, Reason::Busy);
        assert!(fault.message.contains("it is being compiled"), "{fault}");
    }
}
