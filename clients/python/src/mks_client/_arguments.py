"""Checks what callers pass, and converts it to the forms of the gRPC API."""

import math
import os
import time
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from datetime import datetime, timedelta
from typing import Literal, TypeAlias, TypeVar
from uuid import UUID

from ._proto import kv

T = TypeVar("T")

Data: TypeAlias = str | bytes
"""Bytes, or text that is stored as UTF-8."""
Key: TypeAlias = Data | tuple[Data, Data]
"""A partition key, or a partition key and a sort key."""
Duration: TypeAlias = float | timedelta
"""Seconds, or a timedelta."""
Durability: TypeAlias = Literal["os", "sync"]
"""Whether a write survives only the crash of a process, or also a power cut."""

_BYTES = (bytes, bytearray, memoryview)
_DURABILITIES = {"os": kv.DURABILITY_OS, "sync": kv.DURABILITY_SYNC}

NEVER = math.inf
"""As a `ttl`: the value does not expire, even if its keyspace has a default lifetime."""


def wall_time() -> float:
    """Unix seconds by the machine's clock, also while a test has replaced `time.time`, as freezegun does."""
    return time.clock_gettime(time.CLOCK_REALTIME) if hasattr(time, "CLOCK_REALTIME") else time.time()


def to_bytes(data: Data, name: str) -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, _BYTES):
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


def several_keys(keys: Iterable[Key]) -> Iterable[Key]:
    """Refuses one key where a list is expected. Each of its characters or parts would count as a key."""
    if isinstance(keys, str | bytes):
        raise TypeError("keys must be a list of keys, not one key")
    if isinstance(keys, tuple) and len(keys) == 2 and not any(isinstance(part, tuple) for part in keys):
        raise TypeError("a tuple (a, b) is one key with a sort key; pass [(a, b)] for that key, or [a, b] for two keys")
    return keys


def to_pair(item: tuple[Key, Data]) -> tuple[Key, Data]:
    """Refuses a text, a dict or a set as an item. One with two elements would unpack into a key and a value."""
    if isinstance(item, str | bytes | Mapping | AbstractSet):
        raise TypeError("items must be a dict or a list of (key, value), not one pair, or a list of keys or dicts")
    return item


def to_durability(durability: Durability | None) -> "kv.Durability | None":
    if durability is not None and durability not in _DURABILITIES:
        raise ValueError(f'durability must be "os" or "sync", not {durability!r}')
    return _DURABILITIES.get(durability or "")


def to_limit(limit: int | None) -> int | None:
    if limit is not None and checked(limit, int, "limit") < 0:
        raise ValueError(f"limit must not be negative, but is {limit}; pass None for no limit")
    return limit


def optional_bytes(data: Data | None, name: str) -> bytes | None:
    return None if data is None else to_bytes(data, name)


def to_key(keyspace: str, key: Key) -> kv.Key:
    if not isinstance(key, tuple):
        return kv.Key(keyspace=keyspace, partition_key=to_bytes(key, "a key"))
    partition, sort = key if len(key) == 2 else (key, b"")
    return kv.Key(keyspace=keyspace, partition_key=to_bytes(partition, "a key"), sort_key=to_bytes(sort, "a sort key"))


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
    return 0 if seconds == NEVER else math.ceil(seconds * 1000)


def expires_ms(expires: datetime | None) -> int | None:
    if expires is None:
        return None
    if checked(expires, datetime, "expires").utcoffset() is None:
        raise ValueError("expires has no time zone; pass a datetime such as datetime.now(timezone.utc)")
    return max(1, round(expires.timestamp() * 1000))


def to_condition(if_absent: bool, if_present: bool, if_revision: int | None) -> kv.Condition | None:
    if if_absent + if_present + (if_revision is not None) > 1:
        raise ValueError("a write takes only one of if_absent, if_present and if_revision")
    if if_absent or if_revision == 0:
        return kv.Condition(absent=True)
    if if_present:
        return kv.Condition(present=True)
    return None if if_revision is None else kv.Condition(revision=if_revision)


def new_request_id() -> UUID:
    """Returns a UUIDv7 (RFC 9562). Its creation time tells a node whether it could have seen the request before."""
    return UUID(bytes=_uuid7(0.0, os.urandom(10)))


def new_request_id_bytes(clock_offset: float = 0.0) -> bytes:
    """An id for the library's own first attempt. Its ending tells a node that a caller's resend is not the first."""
    return _uuid7(clock_offset, os.urandom(7) + b"mks")


def _uuid7(clock_offset: float, rest: bytes) -> bytes:
    made = bytearray(int((wall_time() + clock_offset) * 1000).to_bytes(6, "big") + rest)
    made[6] = 0x70 | made[6] & 0x0F
    made[8] = 0x80 | made[8] & 0x3F
    return bytes(made)


def offset_of(clock_ms: int) -> float:
    """The seconds by which another clock, which shows this time now, is ahead."""
    return clock_ms / 1000 - wall_time()


def age_of(request_id: bytes, clock_offset: float = 0.0) -> float:
    """The seconds since a UUIDv7 was made."""
    return wall_time() + clock_offset - int.from_bytes(request_id[:6], "big") / 1000
