"""The results of reads and writes. The Rust client fills most of their fields by name, in `core/src/results.rs`."""

from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from typing import Any, TypeAlias

from ._base_errors import Conflict

UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
MILLISECOND = timedelta(milliseconds=1)
LATEST_MS = (datetime.max.replace(tzinfo=timezone.utc) - UNIX_EPOCH) // MILLISECOND


@dataclass(frozen=True, slots=True)
class Version:
    """What one write stored."""

    value: bytes
    written: int
    """The timestamp of the write: Unix milliseconds * 65536 + a counter."""
    expires: datetime | None = None
    revision: int = 0


@dataclass(frozen=True, slots=True)
class Hits:
    """The value of a counter, and the end of its window."""

    count: int
    expires: datetime | None
    """None if the counter is absent, or does not expire."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A document as a read found it."""

    value: Any
    """None if the key is absent."""
    revision: int
    """In a linearizable keyspace: the revision, for `if_revision`. Zero if the key is absent."""
    expires: datetime | None


@dataclass(frozen=True, slots=True)
class Record:
    """A key as a read found it. The record is false if the key is absent."""

    key: bytes
    """The partition key."""
    sort_key: bytes = b""
    versions: tuple[Version, ...] = ()
    """Empty if the key is absent. Several versions are siblings."""
    context: bytes = field(default=b"", repr=False)
    """In a causal keyspace: a write with this context replaces these versions."""

    def __bool__(self) -> bool:
        return bool(self.versions)

    @property
    def values(self) -> list[bytes]:
        """The values of all siblings."""
        return [version.value for version in self.versions]

    @property
    def value(self) -> bytes | None:
        """The value, or None if the key is absent. Raises `Conflict` if the key has siblings."""
        if len(self.versions) > 1:
            raise Conflict(
                f"the key {self.key!r} has {len(self.versions)} siblings, so it has no single value. "
                "Read them from `values`, or pass `merge` to `update`"
            )
        return self.versions[0].value if self.versions else None

    @property
    def text(self) -> str | None:
        """The value as UTF-8 text, or None if the key is absent. Raises `Conflict` if the key has siblings."""
        value = self.value
        return None if value is None else value.decode()

    @property
    def revision(self) -> int:
        """In a linearizable keyspace: the revision, for `if_revision`. Zero if the key is absent."""
        return self.versions[0].revision if self.versions else 0

    @property
    def expires(self) -> datetime | None:
        """When the last version expires. None if the key is absent, or does not expire."""
        times = [version.expires for version in self.versions if version.expires]
        return max(times) if times and len(times) == len(self.versions) else None


@dataclass(frozen=True, slots=True)
class Written:
    """An acknowledged write."""

    written: int
    """The timestamp of the write: Unix milliseconds * 65536 + a counter."""
    acks: int
    """The number of owners that acknowledged the write."""
    hints: int = 0
    """For a sloppy write: the number of fallback nodes that acknowledged it."""
    revision: int = 0
    """In a linearizable keyspace: the key's revision after the write."""
    context: bytes = field(default=b"", repr=False)
    """In a causal keyspace: the context for the next write of the key."""
    reply: bytes | None = None
    """What a data type answered to an operation. A retry may get no reply."""
    overruled: bool = False
    """Always false: an overruled delete raises `DeleteOverruled`."""


@dataclass(frozen=True, slots=True)
class ItemResult:
    """The key of one item, as a transaction has left it."""

    revision: int
    """For `if_revision`. Zero if the key is absent and was not written."""
    value: bytes | None = None
    """For a `Get`: the value. None if the key is absent."""
    reply: bytes | None = None
    """For an `Apply`: what the data type answered to the operation."""
    answer: bytes | None = None
    """The answer to the item's `question`. None if the key is absent."""
    expires: datetime | None = None
    written: int = 0
    """The timestamp of the key's version: Unix milliseconds * 65536 + a counter."""

    @property
    def text(self) -> str | None:
        """`value` as UTF-8 text."""
        return None if self.value is None else self.value.decode()


@dataclass(frozen=True, slots=True)
class Committed:
    """A transaction that has taken effect."""

    results: tuple[ItemResult, ...] | None
    """The result of each item, in their order. None if a retry has learned only that the transaction has committed,
    or if the node lacks the memory for large results. A transaction without a write always has results."""


Context: TypeAlias = Record | Written | bytes
"""The read or write that a new write is based on, or its `context`."""


def printable(text: str) -> str:
    """Escapes control characters. A message can quote what users wrote, and ends up in terminals and logs."""
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else ascii(character)[1:-1] for character in text)
