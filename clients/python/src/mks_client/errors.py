"""The exceptions of the client. Each reason that a node can give for a read or a write has a class of that name.

Wrong arguments raise `TypeError` or `ValueError` instead, before anything is sent.
"""

from ._base_errors import Conflict as Conflict
from ._base_errors import Error as Error
from ._records import Record, Written

# Errors that the client finds.


class Unreachable(Error):
    """No node could be reached in time. Nothing was changed."""

    retry = "yes"


class NoAnswer(Error):
    """The request was sent, and then its connection broke or its node was silent."""

    retry, may_have_happened = "same id", True


class Unsupported(Error):
    """No address serves this call. The nodes run an earlier release, or the ports are not their client ports."""


class Closed(Error):
    """The client was closed."""


class BatchIncomplete(Error):
    """Some items of `put_many` or `delete_many` failed. The others were written."""

    results: list[Written | Error]
    """The result of each item, in the order of the items."""


class LockHeld(Error):
    """Another client holds the lock, and the time to wait for it is over."""

    retry = "yes"


class LockLost(Error):
    """The lock was lost before its release. Another client may have held it meanwhile."""


# Errors that nodes report.


class NotFound(Error):
    """The key is absent. Reads do not raise this: they return an empty `Record`, or None."""

    reason = "NOT_FOUND"


class Invalid(Error):
    """The request contradicts itself or the keyspace."""

    reason = "INVALID"


class TooLarge(Error):
    """A key, value, batch or message is above its limit."""

    reason = "TOO_LARGE"


class UnknownKeyspace(Error):
    """No keyspace has that name."""

    reason = "UNKNOWN_KEYSPACE"


class Timeout(Error):
    """Too few owners of the key answered in time."""

    reason = "TIMEOUT"
    retry = "same id"
    may_have_happened = True


class QuorumLost(Error):
    """Too many owners of the key refused."""

    reason = "QUORUM_LOST"
    retry = "same id"
    may_have_happened = True


class NoOwner(Error):
    """This node reaches no owner of the key."""

    reason = "NO_OWNER"
    retry = "other node"


class Busy(Error):
    """The node has too much to do, holds too many answers that clients have not read, or stops."""

    reason = "BUSY"
    retry = "yes"


class Forming(Error):
    """The cluster waits for its first nodes."""

    reason = "FORMING"
    retry = "yes"


class Restoring(Error):
    """A restore is filling the keyspace."""

    reason = "RESTORING"
    retry = "yes"


class DataLost(Error):
    """The keyspace has lost copies, so it refuses backups and linearizable requests."""

    reason = "DATA_LOST"


class NotAdmitted(Error):
    """The node has just started and can't write yet."""

    reason = "NOT_ADMITTED"
    retry = "yes"


class UnderWay(Error):
    """A request with this request id is still running."""

    reason = "UNDER_WAY"
    retry = "same id"
    may_have_happened = True


class ClockOff(Error):
    """The node's clock is too far off for a write."""

    reason = "CLOCK_OFF"
    retry = "other node"


class ClientClock(Error):
    """The time in the request id is too far from the node's. The client corrects the ids that it makes itself."""

    reason = "CLIENT_CLOCK"
    clock_ms: int = 0
    """The node's time, in Unix milliseconds."""


class BadContext(Error):
    """The context is of another key or cluster, or the keyspace takes none."""

    reason = "BAD_CONTEXT"


class BadToken(Error):
    """A token is damaged, or belongs to another range, scan, watch or cluster."""

    reason = "BAD_TOKEN"


class NotUpgraded(Error):
    """Too many nodes run a release that does not know the request."""

    reason = "NOT_UPGRADED"


class ContextNeeded(Error):
    """A delete in a causal keyspace needs the context of a read."""

    reason = "CONTEXT_NEEDED"


class DeleteOverruled(Error):
    """The keyspace leaves deletes to its resolver, which has kept the value."""

    reason = "DELETE_OVERRULED"


class TooManySiblings(Error):
    """The key has reached the limit on the number or total size of its siblings."""

    reason = "TOO_MANY_SIBLINGS"
    may_have_happened = True


class OwnerRefused(Error):
    """In a causal keyspace: the owner that coordinates the write can't store it."""

    reason = "OWNER_REFUSED"
    retry = "yes"


class ConditionFailed(Error):
    """The condition of a write does not hold, so nothing was written."""

    reason = "CONDITION_FAILED"
    current: Record
    """The key as the node found it. It is false if the key is absent."""
    value_omitted: bool = False
    """True if `current` has an empty value instead of the real one. Read the key to get the value."""


class OutcomeUnknown(Error):
    """A retry can't tell whether an earlier attempt took effect, and has changed nothing itself."""

    reason = "OUTCOME_UNKNOWN"
    may_have_happened = True


class OperationRefused(Error):
    """The data type of the keyspace refuses the operation or the question."""

    reason = "OPERATION_REFUSED"


class DataTypeFailed(Error):
    """The data type of the keyspace failed, took too long, or is not on this node. This attempt wrote nothing."""

    reason = "DATA_TYPE_FAILED"


class ResolverFailed(Error):
    """Only the resolver of the keyspace can tell whether the key has a value, and it has failed."""

    reason = "RESOLVER_FAILED"


class ValueRefused(Error):
    """The validator of the keyspace refuses the value. The message has the validator's reason."""

    reason = "VALUE_REFUSED"


class InspectorFailed(Error):
    """A validator or a filter failed, took too long, or is not on this node. This attempt wrote nothing."""

    reason = "INSPECTOR_FAILED"


class Unrepaired(Error):
    """The owners have not finished the repair that comes before a change of resolver. The resolver stays."""

    reason = "UNREPAIRED"


class UnreadableValues(Error):
    """The other version of the data type can't read stored values of the keyspace. Nothing was changed."""

    reason = "UNREADABLE_VALUES"


class Quarantined(Error):
    """A plugin of the keyspace, or the filter, is stopped. This attempt wrote nothing."""

    reason = "QUARANTINED"


class TlsRequired(Error):
    """The port takes this request only over TLS."""

    reason = "TLS_REQUIRED"


class Unauthenticated(Error):
    """The credential is missing, wrong, expired or revoked."""

    reason = "UNAUTHENTICATED"


class Forbidden(Error):
    """The user lacks the right. This is also the answer if the keyspace does not exist."""

    reason = "FORBIDDEN"


class RateLimited(Error):
    """The user is above a rate limit of this node, or has failed to log in too often."""

    reason = "RATE_LIMITED"
    retry = "yes"


class Internal(Error):
    """A bug, here or in another node, or a failure of a disk."""

    reason = "INTERNAL"
    retry = "look first"
    may_have_happened = True


# Errors that nodes report when a keyspace is created, altered or dropped.


class Exists(Error):
    """A keyspace of that name exists. With `if_not_exists`: it has other settings."""

    reason = "EXISTS"


class NameHeld(Error):
    """A keyspace of that name was dropped, and some members have not applied the drop."""

    reason = "NAME_HELD"


class UnknownResolver(Error):
    """No resolver or data type has that name."""

    reason = "UNKNOWN_RESOLVER"


class UnknownPlugin(Error):
    """No validator or filter has that name."""

    reason = "UNKNOWN_PLUGIN"


class BadPlugin(Error):
    """The schema can't be used. The message says why."""

    reason = "BAD_PLUGIN"


class NotArmed(Error):
    """Some members do not have the keyspace's plugin yet."""

    reason = "NOT_ARMED"


class NoLeader(Error):
    """No majority of the voters is up, so keyspaces can't change."""

    reason = "NO_LEADER"
    retry = "yes"


class Unconfirmed(Error):
    """The change was not confirmed in time. `list_keyspaces` shows whether it has happened."""

    reason = "UNCONFIRMED"
    retry = "look first"
    may_have_happened = True


_BY_REASON = {kind.reason: kind for kind in Error.__subclasses__() if kind.reason}


def class_of(reason: str) -> type[Error]:
    """The exception class for a node's reason."""
    return _BY_REASON.get(reason, Error)
