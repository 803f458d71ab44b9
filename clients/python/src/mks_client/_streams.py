"""Ranges, scans and watches. Each answer has a token, with which any node continues after a failure."""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Generic, TypeAlias, TypeVar

from . import _core
from ._arguments import Selection
from ._records import Record
from ._waits import Run

_Self = TypeVar("_Self", bound="AsyncCursor[object]")
T_co = TypeVar("T_co", covariant=True)


@dataclass(frozen=True, slots=True)
class Change:
    """The current state of a key that changed. It may stand for several writes, and may arrive twice."""

    record: Record
    """False if the key was deleted, or is `excluded`."""
    partition: int
    """The partition of the key, which a `Reset` may name later."""
    written: int
    """The timestamp of the key's latest write or delete. Zero: the key was deleted at an unknown time."""
    excluded: bool = False
    """True if the key has a value that the watch's filter leaves out. The key may never have matched."""


@dataclass(frozen=True, slots=True)
class Reset:
    """Forget the keys of this partition, because deletes may have been missed. All keys that exist follow."""

    partition: int


@dataclass(frozen=True, slots=True)
class Live:
    """The watch has caught up, and reports every write that begins from now on. It arrives once."""


Event: TypeAlias = Change | Reset | Live


class AsyncCursor(ABC, Generic[T_co]):
    """An iterator that fetches its items as needed. After an error, iterating again continues where it stopped."""

    def __init__(self, listing: "_core.Listing[Any]", run: Run, selection: Selection) -> None:
        self._listing, self._run = listing, run
        self._token = self._next_token = selection.token
        self._items: Iterator[T_co] = iter(())
        """The items that come before the token moves on."""
        self._later: list[T_co] = []
        """The items that come after that."""
        self._has_limit = selection.limit is not None
        self._is_complete = selection.limit == 0

    @property
    def token(self) -> bytes:
        """Pass this as `token` to continue in another iterator or process. Some items may then come again.

        The token moves on when the next item is asked for, so it never covers an item that is still being handled.
        Only with a `limit` does it move on with the last item, so that it then names the next page.
        It is empty before the first page is done, and at the end of a range or a scan.
        """
        return self._token

    def close(self) -> None:
        """Ends the iteration, also if another thread or task waits in it."""
        self._is_complete, self._next_token, self._items, self._later = True, self._token, iter(()), []
        self._listing.close()

    @abstractmethod
    def _queue(self, page: Any) -> None:
        """Takes in the next answer."""

    def __aiter__(self: _Self) -> _Self:
        return self

    async def __anext__(self) -> T_co:
        while True:
            for item in self._items:
                return item
            self._token = self._next_token
            if later := self._later:
                return later.pop()
            if self._is_complete:
                self.close()
                raise StopAsyncIteration
            await self._run(self._listing.fetch())
            if (page := self._listing.take()) and not self._is_complete:
                self._queue(page)

    async def __aenter__(self: _Self) -> _Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Records(AsyncCursor[Record]):
    """A range or a scan."""

    def _queue(self, page: "_core._Page") -> None:
        records, self._next_token, self._is_complete = page
        if records and self._has_limit and self._is_complete:
            self._later = [records.pop()]
        self._items = iter(records)


class Watch(AsyncCursor[Event]):
    _is_live = False

    def _queue(self, page: "_core._Notice") -> None:
        partition, reset, records, details, token, live = page
        events: list[Event] = [Reset(partition)] if reset else []
        events += (Change(record, partition, *more) for record, more in zip(records, details, strict=True))
        self._items, self._next_token = iter(events), token or self._next_token
        # Without a token, a stream that is opened again would start at a later point.
        if live and self._next_token and not self._is_live:
            self._is_live, self._later = True, [Live()]
