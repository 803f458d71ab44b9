"""Ranges, scans and watches. Each answer has a token, with which any node continues after a failure."""

from abc import ABC, abstractmethod
from collections import deque
from dataclasses import dataclass
from typing import Generic, TypeAlias, TypeVar

from . import errors
from ._calls import Call, Repeat, Scope
from ._proto import kv
from ._records import Record, record_of
from ._transport.nodes import Search
from ._transport.runtime import KV, Failure, Stream

T = TypeVar("T")
_Self = TypeVar("_Self", bound="AsyncCursor[object]")
T_co = TypeVar("T_co", covariant=True)

PAGE_ITEMS_MAX = 1000
# For at least this many seconds the client tries to continue a stream that has begun.
_RESUME_TIMEOUT_MIN = 60.0
# A stream that breaks after each message must not become a busy loop.
_REOPEN_PAUSE = 0.05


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


@dataclass(frozen=True, slots=True)
class _Position:
    """The token that continues behind all items that were queued before it."""

    token: bytes


class AsyncCursor(ABC, Generic[T_co]):
    """An iterator that fetches its items as needed. After an error, iterating again continues where it stopped."""

    def __init__(self, token: bytes) -> None:
        self._token = token
        self._queue: deque[T_co | _Position] = deque()
        self._is_complete = False
        self._is_closed = False
        self._has_limit = False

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
        self._is_closed = True

    @abstractmethod
    async def _fetch(self) -> None:
        """Queues the items of the next answer."""

    def __aiter__(self: _Self) -> _Self:
        return self

    async def __anext__(self) -> T_co:
        while not self._is_closed and (self._queue or not self._is_complete):
            if not self._queue:
                await self._fetch()
            elif isinstance(item := self._queue.popleft(), _Position):
                self._token = item.token
            else:
                if self._has_limit and self._is_complete and isinstance(end := self._queue[0], _Position):
                    self._token = end.token
                return item
        self.close()
        raise StopAsyncIteration

    async def __aenter__(self: _Self) -> _Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Range(AsyncCursor[Record]):
    def __init__(self, scope: Scope, request: kv.RangeRequest, limit: int | None) -> None:
        super().__init__(request.next)
        self._scope, self._request, self._left = scope, request, limit
        self._has_limit = limit is not None
        self._is_complete = limit == 0

    async def _fetch(self) -> None:
        request = self._request
        if self._left is not None:
            request.limit = min(self._left, PAGE_ITEMS_MAX)
        async with self._scope.turn(request.options):
            call = Call(self._scope, KV + "Range", request, request.options, Repeat.READ, request.key)
            page = kv.RangeResponse.FromString(await call.send())
        request.next = page.next
        if self._left is not None:
            self._left -= len(page.items)
        self._queue.extend([*(record_of(item, item.record) for item in page.items), _Position(page.next)])
        self._is_complete = not page.next or self._left == 0


class _Resuming(AsyncCursor[T]):
    """A cursor over a stream that is opened again when it breaks."""

    def __init__(self, scope: Scope, token: bytes) -> None:
        super().__init__(token)
        self._scope = scope
        self._timeout = scope.timeout
        self._stream: Stream | None = None
        self._address = ""

    def close(self) -> None:
        super().close()
        if stream := self._stream:
            stream.cancel()

    def _drop_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream:
            stream.cancel()

    async def _receive(self, method: str, request: kv.ScanRequest | kv.WatchRequest) -> bytes | None:
        """The next message, or None if the cursor was closed. `request` must have the latest token."""
        nodes, search = self._scope.nodes, None
        while not self._is_closed:
            if self._stream is None:
                search = search or Search(nodes, self._timeout)
                self._address = await search.next()
                if isinstance(request, kv.ScanRequest):
                    request.options.region = self._scope.region or nodes.home.name
                self._stream = nodes.runtime.stream(self._address, KV + method, request.SerializeToString())
                continue
            message = await self._stream.read()
            if not isinstance(message, Failure):
                self._timeout = max(self._timeout, _RESUME_TIMEOUT_MIN)
                return message
            self._stream = None
            if self._is_closed:
                break
            error = nodes.error(self._address, message, None, is_write=False)
            if not (error.is_transient or isinstance(error, errors.Unsupported)):
                raise error
            if search is None:
                nodes.leave(self._address)
                search = Search(nodes, self._timeout)
            search.failed(self._address, error)
            await nodes.runtime.sleep(_REOPEN_PAUSE)
        self._drop_stream()
        return None


class Scan(_Resuming[Record]):
    def __init__(self, scope: Scope, request: kv.ScanRequest) -> None:
        super().__init__(scope, request.next)
        self._request = request
        self._has_limit = request.HasField("limit")
        self._is_complete = self._is_at_limit()

    def _is_at_limit(self) -> bool:
        return self._has_limit and self._request.limit == 0

    async def _fetch(self) -> None:
        request = self._request
        if self._scope.session:
            request.options.session = self._scope.session.token
        if (message := await self._receive("Scan", request)) is None:
            return
        part = kv.ScanResponse.FromString(message)
        request.next = part.next
        if self._has_limit:
            request.limit = max(0, request.limit - len(part.items))
        self._queue.extend([*(record_of(item, item.record) for item in part.items), _Position(part.next)])
        self._is_complete = not part.next or self._is_at_limit()


class Watch(_Resuming[Event]):
    def __init__(self, scope: Scope, request: kv.WatchRequest) -> None:
        super().__init__(scope, request.token)
        self._request = request
        self._is_live = False

    async def _fetch(self) -> None:
        if (message := await self._receive("Watch", self._request)) is None:
            return
        notice = kv.WatchResponse.FromString(message)
        if notice.reset:
            self._queue.append(Reset(notice.partition))
        for change in notice.changes:
            record = record_of(change.item, change.item.record)
            self._queue.append(Change(record, notice.partition, change.written, change.excluded))
        if notice.token:
            self._request.token = notice.token
            self._queue.append(_Position(notice.token))
        # Without a token, a stream that is opened again would start at a later point.
        if notice.live and self._request.token and not self._is_live:
            self._is_live = True
            self._queue.append(Live())
