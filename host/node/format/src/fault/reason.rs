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
                match error {
                    OpError::Item { error, .. } => Self::from(&**error),
                    $($($error => Self::$name,)?)+
                }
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
    /// The key is absent. This is a normal result, not a failure.
    NotFound = "NOT_FOUND", NotFound, NOT_FOUND, No,
        "No action is needed.";
    /// The request is malformed, its options conflict, or the keyspace does not support it.
    Invalid = "INVALID", InvalidArgument, BAD_REQUEST, No,
        "Correct the request as the message describes.",
        from(OpError::Inspector { error: InspectError::Refused(_) } | OpError::Invalid(_));
    /// A key, value, batch or message exceeds its size limit.
    TooLarge = "TOO_LARGE", ResourceExhausted, PAYLOAD_TOO_LARGE, No,
        "Send less at once, or raise the limit on all nodes.", from(OpError::TooLarge { .. });
    /// No keyspace has that name.
    UnknownKeyspace = "UNKNOWN_KEYSPACE", FailedPrecondition, NOT_FOUND, No,
        "Correct the name, or create the keyspace.", from(OpError::UnknownKeyspace(_));
    /// Too few owners of the key answered in time.
    Timeout = "TIMEOUT", DeadlineExceeded, GATEWAY_TIMEOUT, SameId,
        "Start the owners that are down.",
        from(OpError::Timeout { .. } | OpError::EarlierAttempt { .. } | OpError::BehindSession);
    /// So many owners of the key refused the request that no quorum was possible.
    QuorumLost = "QUORUM_LOST", DeadlineExceeded, GATEWAY_TIMEOUT, SameId,
        "Fix the cause given in the message.", from(OpError::QuorumLost { .. } | OpError::NotPacked(_));
    /// This node can't reach any owner of the key.
    NoOwner = "NO_OWNER", Unavailable, SERVICE_UNAVAILABLE, Elsewhere,
        "Try another node. If all nodes return this error, start the owners.",
        from(OpError::NoOwner | OpError::NoAdmittedOwner);
    /// The node is overloaded or stopping, has too many connections, or holds too many unread responses.
    Busy = "BUSY", ResourceExhausted, SERVICE_UNAVAILABLE, Yes,
        "Send fewer requests at once, and read the pending responses.",
        from(OpError::Busy { .. } | OpError::Locked | OpError::Inspector { error: InspectError::NoSpace(_) });
    /// The cluster is new, and not all of its initial nodes have joined yet.
    Forming = "FORMING", Unavailable, SERVICE_UNAVAILABLE, Yes,
        "Start the other nodes.", from(OpError::Forming { .. });
    /// The keyspace is closed while it is being restored from a backup.
    Restoring = "RESTORING", Unavailable, SERVICE_UNAVAILABLE, Yes,
        "Wait until `mks restore --status` no longer lists the keyspace.", from(OpError::Restoring { .. });
    /// The keyspace may have lost acknowledged writes, so it refuses backups and requests that need the latest value.
    DataLost = "DATA_LOST", FailedPrecondition, CONFLICT, No,
        "Restore the keyspace, or run `mks keyspace accept-loss`.", from(OpError::DataLost { .. });
    /// The node has just started and can't write yet.
    NotAdmitted = "NOT_ADMITTED", Unavailable, SERVICE_UNAVAILABLE, Yes,
        "If the error persists, `/ready` shows what the node is waiting for.", from(OpError::NotAdmitted);
    /// A request with this request id is still running.
    UnderWay = "UNDER_WAY", Aborted, CONFLICT, SameId,
        "Send it again later to get the outcome.", from(OpError::InProgress);
    /// The node refuses writes, because its clock differs too much from the clocks of the other nodes.
    ClockOff = "CLOCK_OFF", Unavailable, SERVICE_UNAVAILABLE, Elsewhere,
        "Correct the clock of the node (NTP).", from(OpError::ClockOff { .. });
    /// The time in the request id of a write is too far from the clock of the node.
    ClientClock = "CLIENT_CLOCK", FailedPrecondition, BAD_REQUEST, No,
        "Correct the clock of the client (NTP), and write with a new request id.", from(OpError::ClientClock { .. });
    /// The causal context belongs to another key or cluster, or the keyspace does not use contexts.
    BadContext = "BAD_CONTEXT", InvalidArgument, BAD_REQUEST, No,
        "Send the context from a read of the same key, or send no context.";
    /// A token is damaged, or belongs to another range, scan, watch or cluster.
    BadToken = "BAD_TOKEN", InvalidArgument, BAD_REQUEST, No,
        "Repeat the request without the token, or with the latest token from the same range, scan, watch or session.";
    /// Too many nodes run a release that does not support the request.
    NotUpgraded = "NOT_UPGRADED", FailedPrecondition, NOT_IMPLEMENTED, No,
        "Upgrade the nodes that the message names.", from(OpError::NotUpgraded { .. });
    /// A delete in a causal keyspace needs the context of a read.
    ContextNeeded = "CONTEXT_NEEDED", FailedPrecondition, PRECONDITION_REQUIRED, No,
        "Read the key, and send the delete with the context that the read returned.", from(OpError::ContextNeeded);
    /// The keyspace lets its resolver decide on deletes, and the resolver chose to keep the value.
    DeleteOverruled = "DELETE_OVERRULED", FailedPrecondition, CONFLICT, No,
        "Run `mks keyspace alter NAME --deletes erase`, and delete the key again.";
    /// The key has reached the limit on the number or total size of its siblings.
    TooManySiblings = "TOO_MANY_SIBLINGS", ResourceExhausted, CONFLICT, No,
        "Read the key, and write with the context that the read returned.", from(OpError::TooManySiblings { .. });
    /// The owner that coordinates a write in a causal keyspace could not store the write itself.
    OwnerRefused = "OWNER_REFUSED", Unavailable, SERVICE_UNAVAILABLE, Yes,
        "Fix the cause given in the message.", from(OpError::NoDot { .. });
    /// The condition of a write does not hold, so nothing was written. This is a normal result, not a failure.
    ConditionFailed = "CONDITION_FAILED", FailedPrecondition, PRECONDITION_FAILED, No,
        "The error contains the current value and revision. Use them to decide whether to write again.",
        from(OpError::ConditionFailed { .. } | OpError::ConditionFailedBefore);
    /// The owners can't tell whether an earlier attempt was applied, because the retry is late or the key has changed.
    OutcomeUnknown = "OUTCOME_UNKNOWN", Aborted, CONFLICT, No,
        "Read the key, then write with a new request id if needed.", from(OpError::Forgotten | OpError::Overtaken);
    /// The data type of the keyspace rejected the operation or the query.
    OperationRefused = "OPERATION_REFUSED", InvalidArgument, BAD_REQUEST, No,
        "Correct the request as the message describes.", from(OpError::Type { error: TypeError::Refused(_) });
    /// The data type of the keyspace failed, took too long, or is not on this node. This attempt wrote nothing.
    DataTypeFailed = "DATA_TYPE_FAILED", Internal, INTERNAL_SERVER_ERROR, No,
        "`mks plugin list` shows whether the data type is on all nodes, and how often it failed.",
        from(OpError::Type { error: TypeError::Unknown(_) | TypeError::NoSpace(_) | TypeError::Failed(_) });
    /// The keyspace's resolver failed, and without it the node can't tell whether the key has a value.
    ResolverFailed = "RESOLVER_FAILED", Internal, INTERNAL_SERVER_ERROR, No,
        "`mks plugin logs NAME` shows its failures.", from(OpError::NoVerdict { is_quarantined: false, .. });
    /// The validator of the keyspace rejected the value. This attempt wrote nothing.
    ValueRefused = "VALUE_REFUSED", InvalidArgument, UNPROCESSABLE_ENTITY, No,
        "Correct the request as the message describes.",
        from(OpError::ValueRefused { .. } | OpError::Type { error: TypeError::Invalid(_) });
    /// The validator of the keyspace or the filter of the request failed, took too long, or is not on this node.
    InspectorFailed = "INSPECTOR_FAILED", Internal, INTERNAL_SERVER_ERROR, No,
        "`mks plugin logs NAME` shows its failures.",
        from(OpError::Inspector { error: InspectError::Failed(_) } | OpError::Type { error: TypeError::Validator(_) });
    /// A keyspace with that name already exists, or a different plugin already has that name and version.
    Exists = "EXISTS", AlreadyExists, CONFLICT, No,
        "Choose another name, or a new version of the plugin.";
    /// A keyspace of that name was dropped, and the name can't be reused until all members have applied the drop.
    NameHeld = "NAME_HELD", FailedPrecondition, CONFLICT, No,
        "Start the members that the message names, or choose another name.";
    /// No resolver or data type has that name.
    UnknownResolver = "UNKNOWN_RESOLVER", FailedPrecondition, NOT_FOUND, No,
        "Correct the name, or install the plugin.";
    /// The cluster's configuration can't change, because no majority of the voters is up.
    NoLeader = "NO_LEADER", Unavailable, SERVICE_UNAVAILABLE, Yes,
        "Start the nodes that are down.";
    /// The configuration change was not confirmed in time, but may still take effect.
    Unconfirmed = "UNCONFIRMED", DeadlineExceeded, GATEWAY_TIMEOUT, CheckFirst,
        "`mks epoch` shows whether it has happened.";
    /// No member has that id.
    UnknownNode = "UNKNOWN_NODE", NotFound, NOT_FOUND, No,
        "`mks node list` shows the ids.";
    /// The configuration has changed since the plan was made.
    StalePlan = "STALE_PLAN", Aborted, CONFLICT, No,
        "Make a new plan.";
    /// The change is not allowed in the node's current state (joining, up, leaving or dead).
    WrongMemberState = "STANDING", FailedPrecondition, CONFLICT, No,
        "`mks node list` shows the state of each node.";
    /// The node can't be declared dead, because it still answers gossip.
    NodeAlive = "NODE_ALIVE", FailedPrecondition, CONFLICT, No,
        "Remove it with `mks node leave`, which first moves its data.";
    /// No plugin has that name.
    UnknownPlugin = "UNKNOWN_PLUGIN", NotFound, NOT_FOUND, No,
        "`mks plugin list` shows the names.";
    /// The uploaded file is not a plugin that the nodes can run.
    BadPlugin = "BAD_PLUGIN", InvalidArgument, BAD_REQUEST, No,
        "Fix the problems that `mks plugin check` reports.";
    /// The plugin violates a law, such as commutativity, so replicas would not converge.
    Lawless = "LAWLESS", InvalidArgument, BAD_REQUEST, No,
        "Fix the problems that `mks plugin check` reports.";
    /// The plugin is still in use, by a keyspace or as the filter of recent reads.
    PluginUsed = "PLUGIN_USED", FailedPrecondition, CONFLICT, No,
        "Move the keyspace or the readers to another plugin first.";
    /// Some members do not have the plugin yet.
    NotArmed = "NOT_ARMED", FailedPrecondition, CONFLICT, No,
        "Wait until `mks plugin list` shows it on all members.";
    /// The new version of the data type can't read values that the keyspace already stores. Nothing was changed.
    UnreadableValues = "UNREADABLE_VALUES", FailedPrecondition, CONFLICT, No,
        "Make the new version able to read the old values, or create a new keyspace for it.";
    /// The resolver was not changed, because the owners did not finish the repair that must run first.
    Unrepaired = "UNREPAIRED", FailedPrecondition, CONFLICT, No,
        "Fix the cause given in the message, and repeat the change.";
    /// The plugin of the keyspace failed too often, and is stopped on all nodes. This attempt wrote nothing.
    Quarantined = "QUARANTINED", FailedPrecondition, CONFLICT, No,
        "Correct the plugin, or release it with `mks plugin alter NAME --release`.",
        from(
            OpError::Type { error: TypeError::Quarantined(_) }
                | OpError::NoVerdict { is_quarantined: true, .. }
                | OpError::Inspector { error: InspectError::Quarantined(_) }
        );
    /// A compaction needs more disk space or memory than the node has free.
    NoSpace = "NO_SPACE", ResourceExhausted, INSUFFICIENT_STORAGE, No,
        "Free disk space or memory as the message describes, and compact again.";
    /// The port accepts this request only over TLS.
    TlsRequired = "TLS_REQUIRED", Unauthenticated, BAD_REQUEST, No,
        "Use `https://`, or give the client the CA certificate.";
    /// The credential is missing, wrong, expired or revoked.
    Unauthenticated = "UNAUTHENTICATED", Unauthenticated, UNAUTHORIZED, No,
        "Run `mks login`, or use a valid token or certificate.";
    /// The user lacks the required right. Such a user gets this error even if the keyspace does not exist.
    Forbidden = "FORBIDDEN", PermissionDenied, FORBIDDEN, No,
        "`mks whoami` shows the grants; `mks role grant` adds one.";
    /// The user has exceeded a rate limit on this node, or has had too many failed logins.
    RateLimited = "RATE_LIMITED", ResourceExhausted, TOO_MANY_REQUESTS, Yes,
        "Send less, or raise the limit with `mks user alter`.";
    /// This node or another one has hit a bug or a disk failure.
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
        let contract = include_str!("../../../../../proto/mks/v1/kv.proto");
        for reason in Reason::ALL {
            assert!(contract.contains(&format!("//   {} ", reason.word())), "kv.proto does not name {}", reason.word());
        }
    }

    #[test]
    fn the_errors_page_matches_the_table_of_reasons() {
        let page = include_str!("../../../../../docs/errors.md");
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
