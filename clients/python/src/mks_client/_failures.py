"""Turns the errors and the log of the Rust client into exceptions and log records."""

import logging
from uuid import UUID

from . import errors
from ._records import Record, printable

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


def error_of(
    kind: str,
    reason: str,
    message: str,
    *,
    may_have_happened: bool,
    request_id: bytes,
    quorum: tuple[int, int, int],
    clock_ms: int,
    current: Record,
    value_omitted: bool,
) -> errors.Error:
    message = f"{_ADVICE[reason]} [{reason}]" if reason in _ADVICE else printable(message.replace("\n  ", " | "))
    if of_client := _OF_CLIENT.get(kind) or _OF_CLIENT.get(reason):
        error = of_client(message)
    else:
        error = errors.class_of(reason)(message)
        error.reason = reason
    error.acks, error.needed, error.owners = quorum
    error.may_have_happened = may_have_happened
    error.request_id = UUID(bytes=request_id) if request_id else None
    if isinstance(error, errors.ClientClock):
        error.clock_ms = clock_ms
    if isinstance(error, errors.ConditionFailed):
        error.current, error.value_omitted = current, value_omitted
    return error


def log_attempts(lines: list[str]) -> None:
    if log.isEnabledFor(logging.DEBUG):
        for line in lines:
            log.debug("%s", printable(line))
