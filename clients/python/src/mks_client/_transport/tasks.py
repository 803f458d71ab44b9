"""The runtime of the asyncio client."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

import grpc
import grpc.aio

from .runtime import CANCELLED, ENDED, Ended, Failure, Flag, Mutex, Runtime, Stream, failure_of
from .settings import Settings

T = TypeVar("T")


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


class _TaskFlag:
    """Does without `asyncio.wait_for`, which can swallow a cancellation before Python 3.12."""

    def __init__(self) -> None:
        self._set: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def set(self) -> None:
        if not self._set.done():
            self._set.set_result(None)

    async def wait(self, timeout: float) -> bool:
        await asyncio.wait([self._set], timeout=timeout)
        return self._set.done()


class Tasks(Runtime):
    """Suspends the calling asyncio task."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings, grpc.aio)
        # An event loop keeps only weak references to its tasks.
        self._tasks: set[asyncio.Task[Any]] = set()
        self._loop: asyncio.AbstractEventLoop | None = None

    def _channel(self, address: str) -> Any:
        self._loop = self._loop or asyncio.get_running_loop()
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("this client belongs to another event loop; create one AsyncClient in each loop")
        return super()._channel(address)

    async def call(self, address: str, path: str, request: bytes, timeout: float) -> bytes | Failure:
        try:
            answer: bytes = await self._start("unary_unary", address, path, request, timeout)
        except grpc.RpcError as error:
            return failure_of(error)
        return answer

    def begin(self, address: str, path: str, request: bytes, timeout: float, ended: Ended) -> Callable[[], object]:
        async def wait() -> tuple[bytes | Failure, dict[str, str]]:
            try:
                return await call, dict(iter(await call.initial_metadata() or ()))
            except grpc.RpcError as error:
                return failure_of(error), {}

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

    def flag(self) -> Flag:
        return _TaskFlag()

    def mutex(self) -> Mutex:
        return asyncio.Lock()

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        for channel in self._take_channels():
            await channel.close()
