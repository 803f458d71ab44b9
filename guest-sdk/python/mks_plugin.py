"""The types that a plugin in Python gets and returns.

This module needs no WebAssembly, so ordinary tests can import a plugin and call its functions.
"""

from dataclasses import dataclass
from typing import NamedTuple


class Dot(NamedTuple):
    """The unique id of a write. The counter rises within one incarnation (start) of a node."""

    node: int
    incarnation: int
    counter: int


@dataclass(frozen=True)
class Version:
    """One of the concurrent versions of a key."""

    value: bytes
    written: int = 0
    """The time of the write: 48 bits of Unix milliseconds, then a 16-bit counter."""
    tombstone: bool = False
    """Whether the version is a delete. Its value is then empty."""
    dot: Dot = Dot(0, 0, 0)


Verdict = bytes | list[Version]
"""The result of a resolver: a merged value, or the versions to keep."""


@dataclass(frozen=True)
class Context:
    """The unique id and the time of an operation on a data type."""

    dot: Dot
    now: int
    """48 bits of Unix milliseconds, then a 16-bit counter. It is later than all that this node knows of the key."""


@dataclass(frozen=True)
class Effect:
    """The result of an operation: the whole new state, and a reply for the client."""

    state: bytes
    reply: bytes | None = None


@dataclass(frozen=True)
class Row:
    """One value that an inspector gets, with its partition key and its sort key."""

    value: bytes
    key: bytes = b""
    sort: bytes = b""


@dataclass(frozen=True)
class Keep:
    """A validator allows the put. A filter sends the value."""


@dataclass(frozen=True)
class Reject:
    """A validator refuses the put, and the client gets the reason. A filter leaves the value out."""

    reason: str


@dataclass(frozen=True)
class Replace:
    """A filter sends this value instead. For a validator, this is a failure."""

    value: bytes


Finding = Keep | Reject | Replace
"""An inspector's decision about one row."""
