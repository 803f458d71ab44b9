"""Turns the errors and the log of the Rust client into exceptions and log records."""

import logging
from uuid import UUID

from . import _core, errors
from ._records import printable

log = logging.getLogger("mks_client")

# The errors that the Rust client finds itself, by their kind or their reason.
_OF_CLIENT = {
    "unreachable": errors.Unreachable,
    "no answer": errors.NoAnswer,
    "unsupported": errors.Unsupported,
    "CLOSED": errors.Closed,
    "LOCK_LOST": errors.LockLost,
}
# The nodes' own messages advise flags of `mks`.
_ADVICE = {
    "TLS_REQUIRED": "the node requires TLS, and nothing was changed; pass tls=Tls(CA_FILE) to the client",
    "CONTEXT_NEEDED": "a delete in a causal keyspace needs a context, and nothing was changed; "
    "pass context=client.get(key)",
}


def error_of(failure: _core.Failure) -> errors.Error:
    kind, reason, message, facts = failure.args
    message = f"{_ADVICE[reason]} [{reason}]" if reason in _ADVICE else printable(message.replace("\n  ", " | "))
    if of_client := _OF_CLIENT.get(kind) or _OF_CLIENT.get(reason):
        error = of_client(message)
    else:
        error = errors.class_of(reason)(message)
        error.reason = reason
    error.acks, error.needed, error.owners = facts["quorum"]
    # A reason that this release does not know promises nothing.
    error.may_have_happened = facts["may_have_happened"] or (facts["is_write"] and type(error) is errors.Error)
    error.item = facts["item"]
    error.request_id = UUID(bytes=facts["request_id"]) if facts["request_id"] else None
    if isinstance(error, errors.ClientClock):
        error.clock_ms = facts["clock_ms"]
    if isinstance(error, errors.ConditionFailed):
        error.current, error.value_omitted = facts["current"], facts["value_omitted"]
    return error


def log_attempts() -> None:
    for line in _core.log_lines():
        log.debug("%s", printable(line))
