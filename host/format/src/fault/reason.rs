//! Defines all error reasons in one table. The gRPC API, the HTTP API and `docs/errors.md` use this table.

use hyper::StatusCode;
use mks_logic::port::{InspectError, TypeError};
use mks_logic::protocol::error::OpError;
use tonic::Code;

/// Whether a client may send a request again after an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retry {
    /// A retry would fail too, until the client or an operator changes something.
    No,
    /// The request had no effect. A retry may succeed after a moment, or immediately through another node.
    Yes,
    /// The request had no effect. Another node may be able to serve it.
    Elsewhere,
    /// A write may have happened. A retry with the same request id is applied only once.
    SameId,
    /// The failed request may still take effect. The client should check the outcome before retrying.
    CheckFirst,
}

impl Retry {
    /// The text in the *Retry* column of `docs/errors.md`.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::No => "no",
            Self::Yes => "yes",
            Self::Elsewhere => "other node",
            Self::SameId => "same id",
            Self::CheckFirst => "look first",
        }
    }
}

macro_rules! reasons {
    ($(
        #[doc = $meaning:literal]
        $name:ident = $word:literal, $code:ident, $status:ident, $retry:ident, $remedy:literal $(, from($error:pat))?;
    )+) => {
        /// Why a request failed. Clients depend on the names, gRPC codes and HTTP statuses, so none of them may change.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Reason {
            $(#[doc = $meaning] $name,)+
        }

        impl Reason {
            /// All error reasons, in declaration order.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// The stable, machine-readable name, such as `NOT_FOUND`.
            #[must_use]
            pub const fn word(self) -> &'static str {
                match self { $(Self::$name => $word,)+ }
            }

            /// The canonical gRPC code.
            #[must_use]
            pub const fn code(self) -> Code {
                match self { $(Self::$name => Code::$code,)+ }
            }

            /// The HTTP status.
            #[must_use]
            pub const fn status(self) -> StatusCode {
                match self { $(Self::$name => StatusCode::$status,)+ }
            }

            /// Whether a client may retry a request that failed for this reason.
            #[must_use]
            pub const fn retry(self) -> Retry {
                match self { $(Self::$name => Retry::$retry,)+ }
            }

            /// The human-readable description of the error.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$name => $meaning.trim_ascii(),)+ }
            }

            /// What the client or an operator can do about the error.
            #[must_use]
            pub const fn remedy(self) -> &'static str {
                match self { $(Self::$name => $remedy,)+ }
            }
        }

        impl From<&OpError> for Reason {
            fn from(error: &OpError) -> Self {
                match error { $($($error => Self::$name,)?)+ }
            }
        }
    };
}

// Each row of this table defines one error reason. A row lists the description, name, gRPC code, HTTP status, retry
// advice and remedy. It ends with the `OpError` variants that map to the reason.
//
// The gRPC codes follow three rules:
// - Use UNAVAILABLE only if nothing was done, because clients and proxies retry such calls automatically.
// - Use DEADLINE_EXCEEDED if a write may have happened.
// - Never use NOT_FOUND for an unknown keyspace, because the client would mistake the error for an absent key.
reasons! {
    /// The key is absent. This is an answer, not a fault.
    NotFound = "NOT_FOUND", NotFound, NOT_FOUND, No,
        "None is needed.";
    /// The request contradicts itself or the keyspace.
    Invalid = "INVALID", InvalidArgument, BAD_REQUEST, No,
        "Correct what the message names.", from(OpError::Inspector { error: InspectError::Refused(_) } | OpError::Invalid(_));
    /// A key, value, batch or message is above its limit.
    TooLarge = "TOO_LARGE", ResourceExhausted, PAYLOAD_TOO_LARGE, No,
        "Send less at once, or raise the limit on all nodes.", from(OpError::TooLarge { .. });
    /// No keyspace has that name.
    UnknownKeyspace = "UNKNOWN_KEYSPACE", FailedPrecondition, NOT_FOUND, No,
        "Correct the name, or create the keyspace.", from(OpError::UnknownKeyspace(_));
    /// Too few owners of the key answered in time.
    Timeout = "TIMEOUT", DeadlineExceeded, GATEWAY_TIMEOUT, SameId,
        "Start the owners that are down.",
        from(OpError::Timeout { .. } | OpError::EarlierAttempt { .. } | OpError::BehindSession);
    /// Too many owners of the key refused.
    QuorumLost = "QUORUM_LOST", DeadlineExceeded, GATEWAY_TIMEOUT, SameId,
        "Remove the cause that the message names.", from(OpError::QuorumLost { .. } | OpError::NotPacked(_));
    /// This node reaches no owner of the key.
    NoOwner = "NO_OWNER", Unavailable, SERVICE_UNAVAILABLE, Elsewhere,
        "If all nodes say so, start the owners.", from(OpError::NoOwner | OpError::NoAdmittedOwner);
    /// The node has too much to do or too many connections, holds too many unread answers, or stops.
    Busy = "BUSY", ResourceExhausted, SERVICE_UNAVAILABLE, Yes,
        "Send fewer requests at once, and read the answers.",
        from(OpError::Busy { .. } | OpError::Inspector { error: InspectError::NoSpace(_) });
    /// The cluster waits for its first nodes.
    Forming = "FORMING", Unavailable, SERVICE_UNAVAILABLE, Yes,
        "Start the other nodes.", from(OpError::Forming { .. });
    /// A restore is filling the keyspace.
    Restoring = "RESTORING", Unavailable, SERVICE_UNAVAILABLE, Yes,
        "Wait until `mks restore --status` no longer lists the keyspace.", from(OpError::Restoring { .. });
    /// The keyspace has lost copies, so it refuses backups, and requests that need the latest value.
    DataLost = "DATA_LOST", FailedPrecondition, CONFLICT, No,
        "Restore the keyspace, or run `mks keyspace accept-loss`.", from(OpError::DataLost { .. });
    /// The node has just started and can't write yet.
    NotAdmitted = "NOT_ADMITTED", Unavailable, SERVICE_UNAVAILABLE, Yes,
        "If it lasts, `/ready` says what the node waits for.", from(OpError::NotAdmitted);
    /// A request with this request id is still running.
    UnderWay = "UNDER_WAY", Aborted, CONFLICT, SameId,
        "Send it again later to get the outcome.", from(OpError::InProgress);
    /// The node's clock is too far off for a write.
    ClockOff = "CLOCK_OFF", Unavailable, SERVICE_UNAVAILABLE, Elsewhere,
        "Correct the clock of the node (NTP).", from(OpError::ClockOff { .. });
    /// The context is of another key or cluster, or the keyspace takes none.
    BadContext = "BAD_CONTEXT", InvalidArgument, BAD_REQUEST, No,
        "Send the context of a read of the same key, or none.";
    /// A token is damaged, or belongs to another range, scan, watch or cluster.
    BadToken = "BAD_TOKEN", InvalidArgument, BAD_REQUEST, No,
        "Repeat the request without the token, or with the last one of the same range, scan, watch or session.";
    /// Too many nodes run a release that does not know the request.
    NotUpgraded = "NOT_UPGRADED", FailedPrecondition, NOT_IMPLEMENTED, No,
        "Upgrade the nodes that the message names.", from(OpError::NotUpgraded { .. });
    /// A delete in a causal keyspace needs the context of a read.
    ContextNeeded = "CONTEXT_NEEDED", FailedPrecondition, PRECONDITION_REQUIRED, No,
        "Read the key, and send the delete with the context of that answer.", from(OpError::ContextNeeded);
    /// The keyspace leaves deletes to its resolver, which has kept the value.
    DeleteOverruled = "DELETE_OVERRULED", FailedPrecondition, CONFLICT, No,
        "Run `mks keyspace alter NAME --deletes erase`, and delete the key again.";
    /// The key has the most siblings that a key may have.
    TooManySiblings = "TOO_MANY_SIBLINGS", ResourceExhausted, CONFLICT, No,
        "Read the key, and write with the context of that answer.", from(OpError::TooManySiblings { .. });
    /// In a causal keyspace: the owner that coordinates the write can't store it.
    OwnerRefused = "OWNER_REFUSED", Unavailable, SERVICE_UNAVAILABLE, Yes,
        "Remove the cause that the message names.", from(OpError::NoDot { .. });
    /// The condition of a write does not hold, so nothing was written. This is an answer, not a fault.
    ConditionFailed = "CONDITION_FAILED", FailedPrecondition, PRECONDITION_FAILED, No,
        "Decide again with the current value and revision, which the error has.", from(OpError::ConditionFailed { .. });
    /// A client or a node repeated a write too late to learn the outcome of its earlier attempt.
    OutcomeUnknown = "OUTCOME_UNKNOWN", Aborted, CONFLICT, No,
        "Read the key, then write with a new request id if needed.", from(OpError::Forgotten);
    /// The data type of the keyspace refuses the operation or the question.
    OperationRefused = "OPERATION_REFUSED", InvalidArgument, BAD_REQUEST, No,
        "Correct what the message names.", from(OpError::Type { error: TypeError::Refused(_) });
    /// The data type of the keyspace failed, took too long, or is not on this node. This attempt wrote nothing.
    DataTypeFailed = "DATA_TYPE_FAILED", Internal, INTERNAL_SERVER_ERROR, No,
        "`mks plugin list` shows whether the data type is on all nodes, and how often it failed.",
        from(OpError::Type { error: TypeError::Unknown(_) | TypeError::NoSpace(_) | TypeError::Failed(_) });
    /// Only the resolver of the keyspace can tell whether the key has a value, and it has failed.
    ResolverFailed = "RESOLVER_FAILED", Internal, INTERNAL_SERVER_ERROR, No,
        "`mks plugin logs NAME` shows its failures.", from(OpError::NoVerdict { is_quarantined: false, .. });
    /// The validator of the keyspace refuses the value. This attempt wrote nothing.
    ValueRefused = "VALUE_REFUSED", InvalidArgument, UNPROCESSABLE_ENTITY, No,
        "Correct what the message names.", from(OpError::ValueRefused { .. } | OpError::Type { error: TypeError::Invalid(_) });
    /// The validator of the keyspace or the filter of the request failed, took too long, or is not on this node.
    InspectorFailed = "INSPECTOR_FAILED", Internal, INTERNAL_SERVER_ERROR, No,
        "`mks plugin logs NAME` shows its failures.",
        from(OpError::Inspector { error: InspectError::Failed(_) } | OpError::Type { error: TypeError::Validator(_) });
    /// A keyspace of that name exists, or a plugin of that name and version with other content.
    Exists = "EXISTS", AlreadyExists, CONFLICT, No,
        "Choose another name, or a new version of the plugin.";
    /// A keyspace of that name was dropped, and some members have not applied the drop.
    NameHeld = "NAME_HELD", FailedPrecondition, CONFLICT, No,
        "Start the members that the message names, or choose another name.";
    /// No resolver, or no data type, has that name.
    UnknownResolver = "UNKNOWN_RESOLVER", FailedPrecondition, NOT_FOUND, No,
        "Correct the name, or install the plugin.";
    /// No majority of the voters is up, so the configuration can't change.
    NoLeader = "NO_LEADER", Unavailable, SERVICE_UNAVAILABLE, Yes,
        "Start the nodes that are down.";
    /// The change was not confirmed in time.
    Unconfirmed = "UNCONFIRMED", DeadlineExceeded, GATEWAY_TIMEOUT, CheckFirst,
        "`mks epoch` shows whether it has happened.";
    /// No member has that id.
    UnknownNode = "UNKNOWN_NODE", NotFound, NOT_FOUND, No,
        "`mks node list` shows the ids.";
    /// The configuration has changed since the plan was made.
    StalePlan = "STALE_PLAN", Aborted, CONFLICT, No,
        "Make a new plan.";
    /// The node is joining, up, leaving or dead, and the change does not fit that.
    WrongMemberState = "STANDING", FailedPrecondition, CONFLICT, No,
        "`mks node list` shows the state of each node.";
    /// A node that was declared dead answers gossip.
    NodeAlive = "NODE_ALIVE", FailedPrecondition, CONFLICT, No,
        "Remove it with `mks node leave`, which first moves its data.";
    /// No plugin has that name.
    UnknownPlugin = "UNKNOWN_PLUGIN", NotFound, NOT_FOUND, No,
        "`mks plugin list` shows the names.";
    /// The uploaded file is not a plugin that nodes take.
    BadPlugin = "BAD_PLUGIN", InvalidArgument, BAD_REQUEST, No,
        "Correct what `mks plugin check` finds.";
    /// The plugin breaks a law, so that owners would not agree.
    Lawless = "LAWLESS", InvalidArgument, BAD_REQUEST, No,
        "Correct what `mks plugin check` finds.";
    /// A keyspace uses the plugin, or reads use it as their filter.
    PluginUsed = "PLUGIN_USED", FailedPrecondition, CONFLICT, No,
        "Move the keyspace or the readers to another plugin first.";
    /// Some members do not have the plugin yet.
    NotArmed = "NOT_ARMED", FailedPrecondition, CONFLICT, No,
        "Wait until `mks plugin list` shows it on all members.";
    /// The other version of the data type can't read stored values of the keyspace. Nothing was changed.
    UnreadableValues = "UNREADABLE_VALUES", FailedPrecondition, CONFLICT, No,
        "Let the new version read the values of the old one, or create a new keyspace for it.";
    /// The owners have not finished the repair that comes before a change of resolver. The resolver stays.
    Unrepaired = "UNREPAIRED", FailedPrecondition, CONFLICT, No,
        "Remove the cause that the message names, and repeat the change.";
    /// The plugin of the keyspace failed too often and is stopped. This attempt wrote nothing.
    Quarantined = "QUARANTINED", FailedPrecondition, CONFLICT, No,
        "Correct the plugin, or release it with `mks plugin alter NAME --release`.",
        from(
            OpError::Type { error: TypeError::Quarantined(_) }
                | OpError::NoVerdict { is_quarantined: true, .. }
                | OpError::Inspector { error: InspectError::Quarantined(_) }
        );
    /// A compaction needs more disk space or memory than the node has free.
    NoSpace = "NO_SPACE", ResourceExhausted, INSUFFICIENT_STORAGE, No,
        "Free what the message names, and compact again.";
    /// The port takes this request only over TLS.
    TlsRequired = "TLS_REQUIRED", Unauthenticated, BAD_REQUEST, No,
        "Use `https://`, or give the client the CA certificate.";
    /// The credential is missing, wrong, expired or revoked.
    Unauthenticated = "UNAUTHENTICATED", Unauthenticated, UNAUTHORIZED, No,
        "Run `mks login`, or use a valid token or certificate.";
    /// The user lacks the right. This is also the answer if the keyspace does not exist.
    Forbidden = "FORBIDDEN", PermissionDenied, FORBIDDEN, No,
        "`mks whoami` shows the grants; `mks role grant` adds one.";
    /// The user is above a rate limit of this node, or has failed to log in too often.
    RateLimited = "RATE_LIMITED", ResourceExhausted, TOO_MANY_REQUESTS, Yes,
        "Send less, or raise the limit with `mks user alter`.";
    /// A bug, here or in another node, or a failure of a disk.
    Internal = "INTERNAL", Internal, INTERNAL_SERVER_ERROR, CheckFirst,
        "Look at the log of the node.";
}

impl Reason {
    /// Whether the client's input caused the error. The metric of malformed inputs counts such errors.
    #[must_use]
    pub const fn blames_input(self) -> bool {
        matches!(self.status().as_u16(), 400 | 404 | 413) && !matches!(self, Self::NotFound)
    }

    /// Whether the same request may succeed a moment later, through the same node.
    #[must_use]
    pub const fn is_transient(self) -> bool {
        matches!(self.retry(), Retry::Yes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The name of a code in the gRPC specification, such as `NOT_FOUND`.
    fn canonical(code: Code) -> String {
        let name = format!("{code:?}");
        name.chars().enumerate().fold(String::new(), |mut all, (i, letter)| {
            if i > 0 && letter.is_ascii_uppercase() {
                all.push('_');
            }
            all.push(letter.to_ascii_uppercase());
            all
        })
    }

    #[test]
    fn unavailable_is_used_only_if_nothing_was_done() {
        for reason in Reason::ALL {
            let untouched = matches!(reason.retry(), Retry::Yes | Retry::Elsewhere);
            match reason.code() {
                Code::Unavailable => assert!(untouched, "{reason:?}"),
                Code::DeadlineExceeded => assert!(!untouched, "{reason:?}"),
                _ => {}
            }
        }
    }

    #[test]
    fn kv_proto_lists_every_reason() {
        let contract = include_str!("../../../../proto/mks/v1/kv.proto");
        for reason in Reason::ALL {
            assert!(contract.contains(&format!("//   {} ", reason.word())), "kv.proto does not name {}", reason.word());
        }
    }

    #[test]
    fn the_errors_page_matches_the_table_of_reasons() {
        let page = include_str!("../../../../docs/errors.md");
        let section = page.split("\n## Reasons\n").nth(1).expect("the page has a section for reasons");
        let first_table = section.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| !line.is_empty());
        let mut written: Vec<&str> = first_table.skip(2).collect();
        let mut rows: Vec<String> = Reason::ALL.iter().map(|reason| row(*reason)).collect();
        written.sort_unstable();
        rows.sort_unstable();
        for row in &rows {
            assert!(written.contains(&&**row), "docs/errors.md lacks this line:\n{row}");
        }
        assert_eq!(written, rows, "docs/errors.md has lines that are not in the table");
    }

    fn row(reason: Reason) -> String {
        let (word, code, status) = (reason.word(), canonical(reason.code()), reason.status().as_u16());
        let (retry, meaning, remedy) = (reason.retry().word(), reason.meaning(), reason.remedy());
        format!("| `{word}` | {code} | {status} | {retry} | {meaning} | {remedy} |")
    }
}
