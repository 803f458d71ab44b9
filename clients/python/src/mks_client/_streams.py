"""Ranges, scans and watches. Each answer has a token, with which any node continues after a failure."""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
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


@dataclass(slots=True)
class _Position(Generic[T_co]):
    """Where a cursor is. One assignment moves it, so an exception from a signal handler can't leave it half moved."""

    pages: int
    """The number of pages so far."""
    items: Iterator[T_co]
    """The items that come before the token moves on."""
    token: bytes
    later: Sequence[T_co] = ()
    """The items that come after that."""
    is_complete: bool = False
    is_live: bool = False


class AsyncCursor(ABC, Generic[T_co]):
    """An iterator that fetches its items as needed. After an error, iterating again continues where it stopped."""

    def __init__(self, listing: "_core.Listing[Any]", run: Run, selection: Selection) -> None:
        self._listing, self._run = listing, run
        self._token, self._has_limit = selection.token, selection.limit is not None
        self._at: _Position[T_co] = _Position(0, iter(()), selection.token, is_complete=selection.limit == 0)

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
        self._at = _Position(0, iter(()), self._token, is_complete=True)
        self._listing.close()

    @abstractmethod
    def _after(self, at: _Position[Any], page: Any) -> _Position[T_co]:
        """The position at the beginning of the next page."""

    async def _advance(self) -> bool:
        """Goes on after the last of the items. Returns false at the end."""
        at = self._at
        self._token = at.token
        if at.later:
            following = replace(at, items=iter(at.later), later=())
        elif at.is_complete:
            self.close()
            return False
        else:
            await self._run(self._listing.fetch(at.pages))
            following = self._after(at, page) if self._at is at and (page := self._listing.page()) else at
        # Another thread or task may have moved or closed the cursor meanwhile.
        if self._at is at:
            self._at = following
        return True

    def __aiter__(self: _Self) -> _Self:
        return self

    async def __anext__(self) -> T_co:
        while True:
            for item in self._at.items:
                return item
            if not await self._advance():
                raise StopAsyncIteration

    async def __aenter__(self: _Self) -> _Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Records(AsyncCursor[Record]):
    """A range or a scan."""

    def _after(self, at: _Position[Record], page: "_core._Page") -> _Position[Record]:
        records, token, is_complete = page
        later = [records.pop()] if records and self._has_limit and is_complete else []
        return _Position(at.pages + 1, iter(records), token, later, is_complete)


class Watch(AsyncCursor[Event]):
    def _after(self, at: _Position[Event], page: "_core._Notice") -> _Position[Event]:
        partition, reset, records, details, token, live = page
        events: list[Event] = [Reset(partition)] if reset else []
        events += (Change(record, partition, *more) for record, more in zip(records, details, strict=True))
        token = token or at.token
        # Without a token, a stream that is opened again would start at a later point.
        is_live = at.is_live or (live and bool(token))
        later = [Live()] if is_live and not at.is_live else []
        return _Position(at.pages + 1, iter(events), token, later, is_live=is_live)
