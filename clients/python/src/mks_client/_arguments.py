"""Checks what callers pass, and converts it to the forms that the Rust client takes."""

import math
import operator
import sys
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from datetime import datetime, timedelta
from typing import Literal, NamedTuple, SupportsIndex, TypeAlias, TypeVar
from uuid import UUID

from ._records import Context, Record, Written

T = TypeVar("T")

Data: TypeAlias = str | bytes
"""Bytes, or text that is stored as UTF-8."""
Key: TypeAlias = Data | tuple[Data, Data]
"""A partition key, or a partition key and a sort key."""
Duration: TypeAlias = float | timedelta
"""Seconds, or a timedelta."""
Durability: TypeAlias = Literal["os", "sync"]
"""Whether a write survives only the crash of a process, or also a power cut."""

NEVER = math.inf
"""As a `ttl`: the value does not expire, even if its keyspace has a default lifetime."""


class Write(NamedTuple):
    """The options of one write."""

    ttl_ms: int | None = None
    expires_ms: int | None = None
    keep_ttl: bool = False
    context: bytes | None = None
    condition: Literal["absent", "present"] | int | None = None
    """A number is a revision."""
    request_id: bytes | None = None


class TransactItem(NamedTuple):
    """What a transaction does with one key."""

    keyspace: str
    key: Key
    action: Literal["put", "delete", "apply", "get", ""]
    operand: Data
    """The value of a put, or the operation."""
    write: Write
    question: Data | None = None


class Bounds(NamedTuple):
    """The sort keys of a range."""

    prefix: Data | None
    start: Data | None
    end: Data | None


class Selection(NamedTuple):
    """What ranges, scans and watches have in common."""

    values: bool
    filter: tuple[str, bytes] | None
    token: bytes
    limit: int | None = None
    segment: int = 0
    segments: int = 0


def to_bytes(data: Data, name: str) -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"{name} must be str or bytes, not {type(data).__name__}")


def checked(value: T, kind: type[T], name: str) -> T:
    """Refuses an argument of another type, which would otherwise fail later with a message that does not name it."""
    if not isinstance(value, kind):
        raise TypeError(f"{name} must be {kind.__name__}, not {type(value).__name__}")
    return value


def to_keyspace(name: str | None) -> str:
    """Nodes read an empty name as `default`. It usually comes from a variable that was not set."""
    if name is None:
        return "default"
    if not checked(name, str, "keyspace"):
        raise ValueError('the name of the keyspace is empty; pass a name, such as "default"')
    return name


def to_plugin(plugin: str | None, name: str) -> str | None:
    """Nodes read an empty name as no validator, or as the default filter."""
    if plugin is not None and not checked(plugin, str, name):
        raise ValueError(f"{name} is empty; pass the name of a plugin, or None")
    return plugin


def to_region(name: str | None) -> str | None:
    if name is not None and not checked(name, str, "region"):
        raise ValueError("the name of the region is empty; pass a name, or None")
    return name


def several_keys(keys: Iterable[Key]) -> list[Key]:
    """Refuses one key where a list is expected. Each of its characters or parts would count as a key."""
    if isinstance(keys, str | bytes):
        raise TypeError("keys must be a list of keys, not one key")
    if isinstance(keys, tuple) and len(keys) == 2 and not any(isinstance(part, tuple) for part in keys):
        raise TypeError("a tuple (a, b) is one key with a sort key; pass [(a, b)] for that key, or [a, b] for two keys")
    return list(keys)


def to_pair(item: tuple[Key, Data]) -> tuple[Key, Data]:
    """Refuses a text, a dict or a set as an item. One with two elements would unpack into a key and a value."""
    if isinstance(item, str | bytes | Mapping | AbstractSet):
        raise TypeError("items must be a dict or a list of (key, value), not one pair, or a list of keys or dicts")
    return item


def to_durability(durability: Durability | None) -> Durability | None:
    if durability not in (None, "os", "sync"):
        raise ValueError(f'durability must be "os" or "sync", not {durability!r}')
    return durability


def _unsigned(number: int, name: str, bits: int) -> int:
    if isinstance(number, bool) or not isinstance(number, SupportsIndex):
        raise TypeError(f"{name} must be int, not {type(number).__name__}")
    if not 0 <= (number := operator.index(number)) < 1 << bits:
        raise ValueError(f"{name} must be between 0 and {(1 << bits) - 1}, not {number}")
    return number


def to_count(count: int | None, name: str) -> int | None:
    return None if count is None else _unsigned(count, name, 32)


def to_segment(segment: int, segments: int) -> tuple[int, int]:
    return _unsigned(segment, "segment", 32), _unsigned(segments, "segments", 32)


def to_limit(limit: int | None) -> int | None:
    if limit is not None and checked(limit, int, "limit") < 0:
        raise ValueError(f"limit must not be negative, but is {limit}; pass None for no limit")
    return limit and min(limit, sys.maxsize)


def to_seconds(duration: Duration, name: str) -> float:
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, bool) or not isinstance(duration, int | float):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {type(duration).__name__}")
    return duration


def positive_seconds(duration: Duration, name: str) -> float:
    seconds = to_seconds(duration, name)
    if not seconds > 0:
        raise ValueError(f"{name} must be above zero, not {duration!r}")
    return seconds


def ttl_ms(ttl: Duration | None) -> int | None:
    """Nodes take zero as "never expires". So a lifetime of zero is refused, and a short one is rounded up."""
    if ttl is None:
        return None
    seconds = positive_seconds(ttl, "ttl")
    return 0 if seconds == NEVER else _unsigned(math.ceil(seconds * 1000), "ttl in milliseconds", 64)


def expires_ms(expires: datetime | None) -> int | None:
    if expires is None:
        return None
    if checked(expires, datetime, "expires").utcoffset() is None:
        raise ValueError("expires has no time zone; pass a datetime such as datetime.now(timezone.utc)")
    return max(1, round(expires.timestamp() * 1000))


def to_condition(
    if_absent: bool, if_present: bool, if_revision: int | None
) -> Literal["absent", "present"] | int | None:
    if if_absent + if_present + (if_revision is not None) > 1:
        raise ValueError("a write takes only one of if_absent, if_present and if_revision")
    if if_absent or if_revision == 0:
        return "absent"
    if if_present:
        return "present"
    return None if if_revision is None else _unsigned(if_revision, "if_revision", 64)


def to_context(context: Context | None) -> bytes | None:
    if context is None:
        return None
    return context.context if isinstance(context, Record | Written) else checked(context, bytes, "context")


def to_request_id(request_id: UUID | None) -> bytes | None:
    return None if request_id is None else checked(request_id, UUID, "request_id").bytes
