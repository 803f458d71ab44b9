"""The runtime of the asyncio client."""

import asyncio
import contextlib
import heapq
import math
from collections.abc import Awaitable, Callable, Coroutine
from functools import cached_property, partial
from typing import Any, TypeVar

import grpc
import grpc.aio

from .pipeline import STREAM_TIMEOUT, Pipeline
from .runtime import CANCELLED, ENDED, KV, Ended, Failure, Flag, Mutex, Runtime, Stream, failure_of
from .settings import Settings
from .speed import BULK_BYTES

T = TypeVar("T")

_CLOSE_TIMEOUT = 1.0


class _TaskStream:
    """Reads in a task of its own. gRPC cancels a whole call if its reader is cancelled, as by `asyncio.wait_for`."""

    def __init__(self, call: Any) -> None:
        self._call = call
        self._reading: asyncio.Task[bytes | Failure] | None = None
        self._loop = asyncio.get_running_loop()

    def __del__(self) -> None:
        # gRPC's own tasks keep a call alive. The garbage collector may run in any thread, or after the loop has closed.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._call.cancel)

    async def read(self) -> bytes | Failure:
        self._reading = self._reading or asyncio.create_task(self._next(self._call))
        message = await asyncio.shield(self._reading)
        self._reading = None
        return message

    @staticmethod
    async def _next(call: Any) -> bytes | Failure:
        """Has no reference to the stream, so that a waiting read does not keep an abandoned stream alive."""
        try:
            message = await call.read()
        except grpc.RpcError as error:
            return failure_of(error)
        except asyncio.CancelledError:
            return CANCELLED
        return message if isinstance(message, bytes) else ENDED

    def cancel(self) -> None:
        self._call.cancel()


def _resolve(future: "asyncio.Future[T]", result: T, _headers: object = None) -> None:
    if not future.done():
        future.set_result(result)


class _Timeouts:
    """Ends waits with one timer. Nearly all end sooner, and a timer of asyncio for each would slow every read."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._heap: list[tuple[float, int, asyncio.Future[bool]]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf

    def waiter(self, timeout: float) -> "asyncio.Future[bool]":
        """A future that becomes false after `timeout`."""
        waiter, due = self._loop.create_future(), self._loop.time() + timeout
        heapq.heappush(self._heap, (due, id(waiter), waiter))
        if due < self._due:
            self._expire_at(due)
        return waiter

    def _expire_at(self, due: float) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer, self._due = self._loop.call_at(due, self._expire), due

    def _expire(self) -> None:
        heap, time, self._due = self._heap, max(self._loop.time(), self._due), math.inf
        while heap and (heap[0][0] <= time or heap[0][2].done()):
            _resolve(heapq.heappop(heap)[2], False)
        if heap:
            self._expire_at(heap[0][0])


class _TaskFlag:
    """Does without `asyncio.wait_for`, which can swallow a cancellation before Python 3.12."""

    def __init__(self, timeouts: _Timeouts) -> None:
        self._timeouts, self._is_set = timeouts, False
        self._waiters: list[asyncio.Future[bool]] = []

    def set(self) -> None:
        self._is_set = True
        for waiter in self._waiters:
            _resolve(waiter, True)

    def wait(self, timeout: float) -> Awaitable[bool]:
        if self._is_set:
            # This yields too, so that a caller that waits in a loop blocks no other task.
            return asyncio.sleep(0, True)
        if self._waiters and self._waiters[-1].done():
            self._waiters = [waiter for waiter in self._waiters if not waiter.done()]
        waiter = self._timeouts.waiter(timeout)
        self._waiters.append(waiter)
        return waiter


class Tasks(Runtime):
    """Suspends the calling asyncio task."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings, grpc.aio)
        # An event loop keeps only weak references to its tasks.
        self._tasks: set[asyncio.Task[Any]] = set()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pipelines: dict[str, Pipeline] = {}

    def enter(self) -> None:
        self._own_loop()

    def _own_loop(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.get_running_loop()
        self._loop = self._loop or loop
        if self._loop is not loop:
            raise RuntimeError("this client belongs to another event loop; create one AsyncClient in each loop")
        return loop

    def _pipelined(
        self, address: str, path: str, request: bytes, timeout: float, ended: Ended
    ) -> Callable[[], object] | None:
        if self.is_closed or not self.settings.may_pipeline:
            return None
        if address not in self._pipelines:
            connect = partial(self._start, "stream_stream", address, KV + "Session", None, STREAM_TIMEOUT)
            self._pipelines[address] = Pipeline(connect, self.spawn)
        return self._pipelines[address].begin(path, request, timeout, ended)

    async def _answer(self, address: str, call: Any) -> bytes | Failure:
        try:
            answer: bytes = await call
        except grpc.RpcError as error:
            return failure_of(error)
        if len(answer) > BULK_BYTES and address in self._pipelines:
            self._pipelines[address].carries_bulk()
        return answer

    async def call(self, address: str, path: str, request: bytes, timeout: float) -> bytes | Failure:
        answer: asyncio.Future[bytes | Failure] = asyncio.Future(loop=self._loop)
        if cancel := self._pipelined(address, path, request, timeout, partial(_resolve, answer)):
            try:
                return await answer
            finally:
                cancel()
        call = self._start("unary_unary", address, path, request, timeout)
        return call if isinstance(call, Failure) else await self._answer(address, call)

    def begin(self, address: str, path: str, request: bytes, timeout: float, ended: Ended) -> Callable[[], object]:
        cancel = self._pipelined(address, path, request, timeout, ended)
        return cancel or self._begin_call(address, path, request, timeout, ended)

    def _begin_call(
        self, address: str, path: str, request: bytes, timeout: float, ended: Ended
    ) -> Callable[[], object]:
        async def wait() -> tuple[bytes | Failure, dict[str, str]]:
            answer = await self._answer(address, call)
            return answer, {} if isinstance(answer, Failure) else dict(iter(await call.initial_metadata() or ()))

        call = self._start("unary_unary", address, path, request, timeout)
        if isinstance(call, Failure):
            ended(call, {})
            return lambda: None
        task = self._keep(asyncio.create_task(wait()))
        task.add_done_callback(lambda done: ended(CANCELLED, {}) if done.cancelled() else ended(*done.result()))
        return lambda: call.cancel()

    def stream(self, address: str, path: str, request: bytes) -> Stream:
        return _TaskStream(self._start("unary_stream", address, path, request, None))

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._keep(asyncio.create_task(work))

    def _keep(self, task: asyncio.Task[T]) -> asyncio.Task[T]:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    @cached_property
    def _timeouts(self) -> _Timeouts:
        return _Timeouts(self._own_loop())

    def flag(self) -> Flag:
        return _TaskFlag(self._timeouts)

    def mutex(self) -> Mutex:
        return asyncio.Lock()

    def disconnect(self, address: str) -> None:
        async def close() -> None:
            try:
                await channel.close(grace=STREAM_TIMEOUT)
            finally:
                await channel.close()

        self._pipelines.pop(address, None)
        if channel := self._channels.pop(address, None):
            self.spawn(close())

    async def close(self) -> None:
        channels, tasks = self._take_channels(), list(self._tasks)
        self._pipelines.clear()
        for task in tasks:
            task.cancel()
        for channel in channels:
            await channel.close()
        # The program may close its loop next, which would leave these tasks pending.
        if tasks and self._loop is asyncio.get_running_loop():
            await asyncio.wait(tasks, timeout=_CLOSE_TIMEOUT)
