"""All that differs between the blocking and the asyncio client: calls, waits and background work.

The logic of the client is written once, as coroutines that await only a `Runtime`. The methods of `Threads` block
instead of suspending. So with them a coroutine ends in its first step, and `finish` runs it without an event loop.
"""

import asyncio
import contextlib
import os
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

import grpc
import grpc.aio
from google.protobuf import any_pb2, empty_pb2, unknown_fields
from google.protobuf.message import DecodeError

from ._proto import kv
from ._settings import Settings

T = TypeVar("T")

# The number of the field `details` in google.rpc.Status.
_STATUS_DETAILS = 3


def now() -> float:
    """Monotonic seconds. On Linux they include the time that the machine was suspended, as a lock's lifetime does."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()


def finish(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that awaits only `Threads`."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise RuntimeError("a coroutine of the blocking client was suspended; this is a bug in mks_client")


@dataclass(frozen=True)
class Failure:
    """The status of a failed call. `detail` is None if it comes from gRPC or a proxy, and not from a node."""

    code: grpc.StatusCode
    message: str
    detail: kv.ErrorDetail | None = None


_ENDED = Failure(grpc.StatusCode.UNAVAILABLE, "the stream ended before its last message")
_CANCELLED = Failure(grpc.StatusCode.CANCELLED, "the client was closed")


def _failure(error: Any) -> Failure:
    """Decodes an error of either gRPC API. Reading google.rpc.Status as unknown fields saves a dependency."""
    trailers = dict(iter(error.trailing_metadata() or ()))
    detail = None
    with contextlib.suppress(DecodeError):
        status = empty_pb2.Empty.FromString(trailers.get("grpc-status-details-bin", b""))
        parts: Any = unknown_fields.UnknownFieldSet(status)
        for part in parts:
            if part.field_number == _STATUS_DETAILS and isinstance(part.data, bytes):
                packed = any_pb2.Any.FromString(part.data)
                if packed.type_url.endswith("/mks.v1.ErrorDetail"):
                    detail = kv.ErrorDetail.FromString(packed.value)
    return Failure(error.code(), error.details() or error.code().name, detail)


Ended = Callable[[bytes | Failure, dict[str, str]], None]
"""Takes the answer to a call, and the headers of a success."""


class Stream(Protocol):
    """The answers of a streaming call."""

    async def read(self) -> bytes | Failure: ...
    def cancel(self) -> None: ...


class Flag(Protocol):
    """An event that stays set."""

    def set(self) -> None: ...
    async def wait(self, timeout: float) -> bool: ...


class Mutex(Protocol):
    async def acquire(self) -> object: ...
    def release(self) -> None: ...


class Runtime(ABC):
    """The connections of a client. Each is opened on first use."""

    def __init__(self, settings: Settings, api: Any) -> None:
        self.settings = settings
        self.is_closed = False
        self._api = api
        self._channels: dict[str, Any] = {}
        self._guard = threading.Lock()
        self._process: int | None = None

    @property
    def is_inherited(self) -> bool:
        """Whether another process has opened the first connection, and then forked."""
        return self._process not in (None, os.getpid())

    @property
    def can_begin(self) -> bool:
        """Whether calls can run in the background."""
        return True

    def _channel(self, address: str) -> Any:
        with self._guard:
            if self.is_closed:
                raise ValueError("the client is closed")
            if address not in self._channels:
                self._process = self._process or os.getpid()
                # Without the scheme, a host such as `unix` would be read as one.
                target, credentials, options = f"dns:///{address}", self.settings.credentials, self.settings.options
                self._channels[address] = (
                    self._api.secure_channel(target, credentials, options)
                    if credentials
                    else self._api.insecure_channel(target, options)
                )
            return self._channels[address]

    def _start(
        self, kind: str, address: str, path: str, request: bytes, timeout: float | None, as_future: bool = False
    ) -> Any:
        """Makes a call of the gRPC kind `kind`. Returns a `Failure` if another thread has closed the client."""
        try:
            method = getattr(self._channel(address), kind)(path)
            return (method.future if as_future else method)(request, timeout=timeout, metadata=self.settings.metadata)
        except ValueError:
            if self.is_closed:
                return _CANCELLED
            raise

    def _take_channels(self) -> list[Any]:
        with self._guard:
            self.is_closed = True
            channels, self._channels = self._channels, {}
        return list(channels.values())

    @abstractmethod
    async def call(self, address: str, path: str, request: bytes, timeout: float) -> bytes | Failure: ...
    @abstractmethod
    def begin(self, address: str, path: str, request: bytes, timeout: float, ended: Ended) -> Callable[[], object]:
        """Starts a call in the background, and returns what cancels it. Another thread may call `ended`."""

    @abstractmethod
    def stream(self, address: str, path: str, request: bytes) -> Stream: ...
    @abstractmethod
    async def sleep(self, seconds: float) -> None: ...
    @abstractmethod
    def spawn(self, work: Coroutine[Any, Any, None]) -> None: ...
    @abstractmethod
    def flag(self) -> Flag: ...
    @abstractmethod
    def mutex(self) -> Mutex: ...
    @abstractmethod
    async def close(self) -> None: ...


class _ThreadStream:
    def __init__(self, call: Any) -> None:
        self._call = call

    async def read(self) -> bytes | Failure:
        try:
            return self._call if isinstance(self._call, Failure) else next(self._call, _ENDED)
        except grpc.RpcError as error:
            return _failure(error)

    def cancel(self) -> None:
        if not isinstance(self._call, Failure):
            self._call.cancel()


class _ThreadFlag:
    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, timeout: float) -> bool:
        return self._event.wait(timeout)


class _ThreadMutex:
    def __init__(self) -> None:
        self._lock = threading.Lock()

    async def acquire(self) -> bool:
        return self._lock.acquire()

    def release(self) -> None:
        self._lock.release()


class Threads(Runtime):
    """Blocks the calling thread."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings, grpc)

    def _start_unary(self, address: str, path: str, request: bytes, timeout: float, *, as_future: bool) -> Any:
        try:
            return self._start("unary_unary", address, path, request, timeout, as_future)
        except grpc.RpcError as error:
            return _failure(error)
        except (KeyboardInterrupt, SystemExit):
            # An interrupt inside grpcio can leave the channel's mutex taken. Every later call on it would hang.
            with self._guard:
                self._channels.pop(address, None)
            raise

    async def call(self, address: str, path: str, request: bytes, timeout: float) -> bytes | Failure:
        answer: bytes | Failure = self._start_unary(address, path, request, timeout, as_future=False)
        return answer

    @property
    def can_begin(self) -> bool:
        # Python 3.12 starts no thread after the main one has ended, as in an `atexit` handler.
        return sys.version_info[:2] != (3, 12) or threading.main_thread().is_alive()

    def begin(self, address: str, path: str, request: bytes, timeout: float, ended: Ended) -> Callable[[], object]:
        def on_done(call: Any) -> None:
            if call.code() == grpc.StatusCode.OK:
                ended(call.result(), dict(call.initial_metadata() or ()))
            else:
                ended(_failure(call), {})

        # A thread of grpcio waits for a future. Unlike a thread of ours, grpcio stops it during a fork.
        call = self._start_unary(address, path, request, timeout, as_future=True)
        if isinstance(call, Failure):
            ended(call, {})
            return lambda: None
        call.add_done_callback(on_done)
        return lambda: call.cancel()

    def stream(self, address: str, path: str, request: bytes) -> Stream:
        return _ThreadStream(self._start("unary_stream", address, path, request, None))

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        threading.Thread(target=finish, args=(work,), name="mks-client", daemon=True).start()

    def flag(self) -> Flag:
        return _ThreadFlag()

    def mutex(self) -> Mutex:
        return _ThreadMutex()

    async def close(self) -> None:
        for channel in self._take_channels():
            channel.close()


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
            return _failure(error)
        except asyncio.CancelledError:
            return _CANCELLED
        return message if isinstance(message, bytes) else _ENDED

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
            return _failure(error)
        return answer

    def begin(self, address: str, path: str, request: bytes, timeout: float, ended: Ended) -> Callable[[], object]:
        async def wait() -> tuple[bytes | Failure, dict[str, str]]:
            try:
                return await call, dict(iter(await call.initial_metadata() or ()))
            except grpc.RpcError as error:
                return _failure(error), {}

        call = self._start("unary_unary", address, path, request, timeout)
        if isinstance(call, Failure):
            ended(call, {})
            return lambda: None
        task = self._keep(asyncio.create_task(wait()))
        task.add_done_callback(lambda done: ended(_CANCELLED, {}) if done.cancelled() else ended(*done.result()))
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
