//! The possible values of each metric label. The series for all values are created at startup, so `/metrics` shows a
//! zero instead of omitting a series.

use mks_logic::port::{InspectError, TypeError};
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;

pub(super) type Labels<const N: usize> = [(&'static str, &'static str); N];

pub(super) fn each<T: Copy, M, const N: usize>(all: [T; N], make: impl FnMut(T) -> M) -> [M; N] {
    all.map(make)
}

macro_rules! label {
    (
        $(#[$doc:meta])* $name:ident, $label:literal, $count:literal,
        { $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)* }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            /// All values that this metric label can have, in declaration order.
            pub const ALL: [Self; $count] = [$(Self::$variant,)*];

            /// The label's value as it appears in `/metrics`.
            #[must_use]
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)*
                }
            }

            pub(super) const fn labels(self) -> Labels<1> {
                [($label, self.word())]
            }
        }
    };
}

label!(
    /// The metric label for the result of a client operation.
    Outcome, "outcome", 12, {
        Ok = "ok",
        /// A read found no value for the key.
        NotFound = "not_found",
        /// The request was invalid, or the data type rejected it.
        Invalid = "invalid",
        /// The request exceeded a size limit.
        TooLarge = "too_large",
        /// The node was overloaded.
        Busy = "busy",
        /// Not enough owners answered in time.
        Timeout = "timeout",
        /// Too many replicas refused the request for a quorum to be possible.
        QuorumLost = "quorum_lost",
        /// The cluster is still forming, no replica is reachable, or this node is not yet allowed to write.
        Unavailable = "unavailable",
        /// A request with the same request id is still in progress.
        UnderWay = "under_way",
        /// The key has reached the limit of siblings.
        TooManySiblings = "too_many_siblings",
        /// The keyspace's data type plugin failed.
        TypeFailed = "type_failed",
        /// The condition of a write did not hold.
        ConditionFailed = "condition_failed",
    }
);

label!(
    /// The metric label for the port on which the node received network input.
    Surface, "surface", 4, {
        /// The gRPC port for clients.
        Grpc = "grpc",
        /// The HTTP port for clients.
        Http = "http",
        /// The TCP port for other nodes.
        Peer = "peer",
        /// The UDP port for gossip between nodes.
        Gossip = "gossip",
    }
);

impl Outcome {
    /// Whether the operation failed. A missing key and a failed condition are normal results.
    pub(super) const fn is_error(self) -> bool {
        !matches!(self, Self::Ok | Self::NotFound | Self::ConditionFailed)
    }

    /// Maps the reply of an operation to its `outcome` label.
    #[must_use]
    pub fn of(reply: &Reply) -> Self {
        match reply {
            Ok(Answer::Found { versions, .. }) if versions.is_empty() => Self::NotFound,
            Ok(Answer::Viewed { answer: None, .. }) => Self::NotFound,
            Ok(_) => Self::Ok,
            Err(OpError::Item { error, .. }) => Self::of(&Err(OpError::clone(error))),
            Err(OpError::Invalid(_) | OpError::UnknownKeyspace(_) | OpError::ContextNeeded) => Self::Invalid,
            Err(OpError::TooLarge { .. }) => Self::TooLarge,
            Err(OpError::Busy { .. } | OpError::Locked | OpError::Inspector { error: InspectError::NoSpace(_) }) => {
                Self::Busy
            }
            Err(
                OpError::Timeout { .. }
                | OpError::EarlierAttempt { .. }
                | OpError::BehindSession
                | OpError::Forgotten
                | OpError::Overtaken,
            ) => Self::Timeout,
            Err(OpError::ConditionFailed { .. } | OpError::ConditionFailedBefore) => Self::ConditionFailed,
            Err(OpError::QuorumLost { .. } | OpError::NotPacked(_)) => Self::QuorumLost,
            Err(
                OpError::Forming { .. }
                | OpError::NotAdmitted
                | OpError::NoOwner
                | OpError::NoAdmittedOwner
                | OpError::Restoring { .. }
                | OpError::DataLost { .. }
                | OpError::NotUpgraded { .. }
                | OpError::ClockOff { .. }
                | OpError::ClientClock { .. }
                | OpError::NoDot { .. },
            ) => Self::Unavailable,
            Err(OpError::InProgress) => Self::UnderWay,
            Err(OpError::Type { error: TypeError::Refused(_) }) => Self::Invalid,
            Err(OpError::ValueRefused { .. } | OpError::Inspector { error: InspectError::Refused(_) }) => Self::Invalid,
            Err(OpError::Type { .. } | OpError::Inspector { .. } | OpError::NoVerdict { .. }) => Self::TypeFailed,
            Err(OpError::TooManySiblings { .. }) => Self::TooManySiblings,
        }
    }
}
