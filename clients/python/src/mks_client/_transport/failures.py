"""Converts the error details of nodes to exceptions."""

from .. import errors
from .._proto import kv
from .._records import printable, record_of


def overruled() -> errors.Error:
    """The error for a delete that a node of 0.4.0 has answered with OK and the mark `overruled`."""
    message = "the keyspace's resolver has overruled the delete, so the value stays"
    return error_of(kv.ErrorDetail(reason=errors.DeleteOverruled.reason, message=message), None, is_write=True)


def error_of(detail: kv.ErrorDetail, key: kv.Key | None, *, is_write: bool) -> errors.Error:
    kind = errors.class_of(detail.reason)
    message = detail.message
    if kind is errors.TlsRequired:
        # The node's own message advises flags of `mks`.
        message = "the node requires TLS, and nothing was changed; pass tls=Tls(CA_FILE) to the client"
    elif kind is errors.ContextNeeded:
        message = "a delete in a causal keyspace needs a context, and nothing was changed; pass context=client.get(key)"
    error = kind(printable(f"{message} [{detail.reason}]" if detail.reason else message))
    error.reason, error.acks, error.needed, error.owners = detail.reason, detail.acks, detail.needed, detail.owners
    # An unknown reason promises nothing, and neither does a proxy that may have forwarded the request.
    error.may_have_happened = is_write and (kind.may_have_happened or kind is errors.Error)
    if isinstance(error, errors.ClientClock):
        error.clock_ms = detail.clock_ms
    if isinstance(error, errors.ConditionFailed):
        found = kv.GetResponse(version=detail.current if detail.HasField("current") else None)
        error.current, error.value_omitted = record_of(key or kv.Key(), found), detail.value_omitted
    return error
