"""Pipelines the small requests of the asyncio client over `Kv.Session`, which costs several times less than calls.

A caller gets the bytes or the failure that a call would have given. So the rules for retries don't know about streams.
"""

import asyncio
import contextlib
import itertools
import math
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

import grpc

from .._proto import envelope, kv
from .runtime import CANCELLED, KV, SILENT, Ended, Failure, detail_of, finish
from .speed import BULK_BYTES, BULK_FOR

_FIELDS = {
    KV + "Get": "get",
    KV + "Put": "put",
    KV + "PutIf": "put_if",
    KV + "PutKeepingTtl": "put_keeping_ttl",
    KV + "Touch": "touch",
    KV + "Delete": "delete",
    KV + "DeleteIf": "delete_if",
    KV + "Apply": "apply",
    KV + "ApplyAndView": "apply_and_view",
    KV + "ApplyIf": "apply_if",
    KV + "ApplyKeepingTtl": "apply_keeping_ttl",
    KV + "View": "view",
    KV + "Range": "range",
}
# A larger request would delay the others.
_REQUEST_BYTES_MAX = 16 << 10
_OPERATIONS_PER_MESSAGE = 64
# A message costs grpcio as much CPU as several requests cost this package. So with `_LINGER_FROM` requests in flight,
# the next message waits until it has as many as are in flight, at most for `_LINGER` seconds after the previous one.
_LINGER = 0.001
_LINGER_FROM = 8
# An upper bound on what a stream adds to a request.
_ENVELOPE_BYTES = 20
# Proxies limit the duration and the size of a call, and a plain write on a stream that they cut has an unknown outcome.
# So a stream takes requests only for this many seconds and bytes. Its successor opens after half of either.
_STREAM_SECONDS = 10.0
_STREAM_BYTES = 768 << 10
STREAM_TIMEOUT = _STREAM_SECONDS + 65
"""Ends a stream whose node never does. Its last request has timed out before."""
# A stream pays only if requests follow each other within this many seconds.
_GAP_MAX = 1.0
# A stream keeps its connection open, even if the client is dropped. So a client for a few requests gets none.
_REQUESTS_BEFORE_STREAM = 16
# A timer that is this late shows that the event loop was blocked. Results that have arrived get this time to be read.
_BLOCKED = 0.1
# The seconds for which a stream that has ended waits for its real status, and the interval at which it polls.
_STATUS_WAIT = 0.25
_STATUS_POLL = 0.002

_Request, _Response = envelope("SessionRequest"), envelope("SessionResponse")


def _unsent(why: str) -> Failure:
    return Failure(grpc.StatusCode.UNAVAILABLE, why, is_unsent=True)


_NOT_TAKEN = _unsent("the stream took no request in time")


def _answer(result: Any, field: str) -> bytes | Failure:
    kind = result.WhichOneof("result")
    if kind == "not_found":
        if field == "get":
            return kv.GetResponse(context=result.context, session=result.session).SerializeToString()
        return Failure(grpc.StatusCode.NOT_FOUND, "", kv.ErrorDetail(reason="NOT_FOUND", message="the key is absent"))
    if kind == "error":
        return Failure(grpc.StatusCode.UNKNOWN, "", kv.ErrorDetail.FromString(result.error))
    if kind is None:
        return Failure(grpc.StatusCode.UNKNOWN, "the result is of a kind that this client does not know")
    answer: bytes = getattr(result, kind)
    return answer


class _Operation:
    __slots__ = ("field", "request", "send_by", "deadline", "ended")

    def __init__(self, field: str, request: bytes, deadline: float, ended: Ended) -> None:
        self.field, self.request, self.deadline, self.ended = field, request, deadline, ended
        self.send_by = math.inf


class _Stream:
    """One call of `Kv.Session`. It takes requests from the node's welcome until it is retired."""

    def __init__(self, call: Any, on_bulk: Callable[[], None]) -> None:
        self._call, self._on_bulk, self._loop = call, on_bulk, asyncio.get_running_loop()
        self._ids = itertools.count()
        self._queued: dict[int, _Operation] = {}
        self._sent: dict[int, _Operation] = {}
        self._has_work = asyncio.Event()
        self._status: str | None = None
        self._is_stopping = False
        call.add_done_callback(self._note_status)
        self._window = 0
        self._is_retired = False
        self.opened = self._loop.time()
        self.bytes = 0
        # One timer serves all deadlines. In uvloop, a timer that is due at once can't tell its time.
        self._due = self.opened + _STREAM_SECONDS
        self._timer = self._loop.call_at(self._due, self._expire)

    def is_open(self, time: float) -> bool:
        is_recent = self.bytes < _STREAM_BYTES and time < self.opened + _STREAM_SECONDS
        return self._window > 0 and is_recent and not self._is_retired

    def begin(self, operation: _Operation) -> Callable[[], object]:
        if len(self._queued) + len(self._sent) >= self._window:
            # A write that gets its place just before its deadline would end with an unknown outcome.
            operation.send_by = (self._loop.time() + operation.deadline) / 2
        number = next(self._ids)
        self._queued[number] = operation
        self.bytes += len(operation.request) + _ENVELOPE_BYTES
        self._has_work.set()
        if operation.deadline < self._due:
            self._expire_at(operation.deadline)
        return partial(self._cancel, number)

    def _cancel(self, number: int) -> None:
        if self._queued.pop(number, None) or self._sent.pop(number, None):
            self._has_work.set()

    def retire(self) -> None:
        """Ends the stream after the results of the requests that it has taken."""
        self._is_retired = True
        self._has_work.set()
        if not self._window:
            self._call.cancel()

    def _expire_at(self, time: float, *, may_wait: bool = True) -> None:
        self._timer.cancel()
        self._timer, self._due = self._loop.call_at(time, self._expire, may_wait), time

    def _expire(self, may_wait: bool = True) -> None:
        time = self._loop.time()
        if may_wait and time > self._due + _BLOCKED:
            self._expire_at(time + _BLOCKED, may_wait=False)
            return
        for operations, failure in ((self._queued, _NOT_TAKEN), (self._sent, SILENT)):
            for number in [number for number, one in operations.items() if one.deadline <= time]:
                operations.pop(number).ended(failure, {})
                # Behind a load balancer, another stream may lead to another node.
                self.retire()
        deadlines = [one.deadline for one in (*self._queued.values(), *self._sent.values())]
        if time < self.opened + _STREAM_SECONDS:
            deadlines.append(self.opened + _STREAM_SECONDS)
        else:
            self.retire()
        if deadlines:
            self._expire_at(min(deadlines))

    async def run(self) -> None:
        writer, failure = asyncio.create_task(self._write()), CANCELLED
        try:
            why = await self._read()
            # Any other status is about the stream, and does not tell what became of an operation.
            failure = Failure(grpc.StatusCode.UNAVAILABLE, why, is_unsent=self._is_stopping)
        finally:
            self._is_retired = True
            # The garbage collector also ends this coroutine, if a program has closed its loop but not its client.
            if not self._loop.is_closed():
                for running in (writer, self._timer, self._call):
                    running.cancel()
                for operations, outcome in ((self._sent, failure), (self._queued, _unsent(failure.message))):
                    for number in list(operations):
                        operations.pop(number).ended(outcome, {})

    async def _read(self) -> str:
        """Hands out results, and returns why the stream has ended."""
        with contextlib.suppress(grpc.RpcError):
            # Unlike `read`, the iterator also delivers the messages that are left after a failed write.
            async for message in self._call:
                self._receive(_Response.FromString(message))
        self._is_retired = True
        deadline = self._loop.time() + _STATUS_WAIT
        # grpcio runs no callback when the real status replaces its INTERNAL.
        while self._status is None and self._loop.time() < deadline:
            await asyncio.sleep(_STATUS_POLL)
            self._note_status(self._call)
        return self._status or await self._call.details()

    def _note_status(self, call: Any) -> None:
        """A write that meets the end of the stream makes grpcio report INTERNAL, before or after the real status."""
        if self._status is None and finish(call.code()) != grpc.StatusCode.INTERNAL:
            self._status = finish(call.details()) or "the stream has ended"
            detail = detail_of(finish(call.trailing_metadata()))
            self._is_stopping = detail is not None and detail.cause == kv.ERROR_CAUSE_STOPPING

    def _receive(self, response: Any) -> None:
        self._window = self._window or response.welcome.window
        for result in response.results:
            if operation := self._sent.pop(result.id, None):
                answer = _answer(result, operation.field)
                if isinstance(answer, bytes) and len(answer) > BULK_BYTES:
                    self._on_bulk()
                operation.ended(answer, {})
        if self._queued:
            self._has_work.set()

    async def _write(self) -> None:
        # The reader reports why the stream has ended.
        with contextlib.suppress(grpc.RpcError, grpc.aio.BaseError, asyncio.InvalidStateError):
            while self._queued or not self._is_retired:
                count = min(len(self._queued), self._window - len(self._sent), _OPERATIONS_PER_MESSAGE)
                if count > 0 and not self._call.done():
                    if message := self._take_message(count):
                        await self._call.write(message)
                        await self._linger()
                else:
                    self._has_work.clear()
                    await self._has_work.wait()
            await self._call.done_writing()

    async def _linger(self) -> None:
        """Lets the next message fill while many requests are in flight. Small messages would cause small answers."""
        if len(self._sent) < _LINGER_FROM:
            return
        is_over = False

        def end() -> None:
            nonlocal is_over
            is_over = True
            self._has_work.set()

        timer = self._loop.call_later(_LINGER, end)
        while not is_over and len(self._queued) < min(len(self._sent), _OPERATIONS_PER_MESSAGE):
            self._has_work.clear()
            await self._has_work.wait()
        timer.cancel()

    def _take_message(self, count: int) -> Any:
        message = _Request()
        add, time = message.operations.add, self._loop.time()
        for number in list(itertools.islice(self._queued, count)):
            operation = self._queued.pop(number)
            if time > operation.send_by:
                operation.ended(_NOT_TAKEN, {})
            else:
                self._sent[number] = operation
                setattr(add(id=number), operation.field, operation.request)
        return message.SerializeToString()


class Pipeline:
    """The streams to one node. No request waits for one to open, so a proxy that passes none costs only speed."""

    def __init__(self, connect: Callable[[], Any], spawn: Callable[[Coroutine[Any, Any, None]], None]) -> None:
        self._connect, self._spawn, self._time = connect, spawn, asyncio.get_running_loop().time
        self._current: _Stream | None = None
        self._newest: _Stream | None = None
        self._used = self._bulk_until = -math.inf
        self._requests = 0

    def carries_bulk(self) -> None:
        """Notes a large answer. Further ones would delay all results behind them, also the renewal of a lock."""
        self._bulk_until = self._time() + BULK_FOR

    def begin(self, path: str, request: bytes, timeout: float, ended: Ended) -> Callable[[], object] | None:
        """Like `Runtime.begin`. Returns None if the request needs a call of its own."""
        field, time = _FIELDS.get(path), self._time()
        if field is None or len(request) > _REQUEST_BYTES_MAX or time < self._bulk_until:
            return None
        stream = self._stream(time)
        return stream.begin(_Operation(field, request, time + timeout, ended)) if stream else None

    def _stream(self, time: float) -> _Stream | None:
        newest, gap, self._used = self._newest, time - self._used, time
        if newest and newest is not self._current and newest.is_open(time):
            if self._current:
                self._current.retire()
            self._current = newest
        is_due = not newest or time > newest.opened + _STREAM_SECONDS / 2 or newest.bytes > _STREAM_BYTES / 2
        self._requests += 1
        if is_due and gap < _GAP_MAX and self._requests > _REQUESTS_BEFORE_STREAM:
            self._newest = _Stream(self._connect(), self.carries_bulk)
            self._spawn(self._newest.run())
        return self._current if self._current and self._current.is_open(time) else None
