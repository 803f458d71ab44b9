"""All that differs between the blocking and the asyncio client: calls, waits and background work.

The logic of the client is written once, as coroutines that await only a `Runtime`. The methods of `Threads` block
instead of suspending. So with them a coroutine ends in its first step, and `finish` runs it without an event loop.
"""

import contextlib
import logging
import os
import threading
import time
import weakref
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol, TypeVar

import grpc
import grpc.aio
from google.protobuf import any_pb2, empty_pb2, unknown_fields
from google.protobuf.message import DecodeError

from .._arguments import wall_time
from .._proto import kv
from .settings import Settings

T = TypeVar("T")

KV = "/mks.v1.Kv/"
ADMIN = "/mks.v1.Admin/"
HEALTH = "/grpc.health.v1.Health/"
# The number of the field `details` in google.rpc.Status.
_STATUS_DETAILS = 3
# How gRPC's message begins if a call found no connection.
_UNSENT = "failed to connect to all addresses"
# The codes with which gRPC reports a broken or silent connection.
_BROKEN = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.INTERNAL,
    grpc.StatusCode.UNKNOWN,
}

log = logging.getLogger("mks_client")

now: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic
)
"""Monotonic seconds. On Linux they include the time that the machine was suspended, as a lock's lifetime does."""


def finish(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends, such as one that awaits only `Threads`."""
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
    is_unsent: bool = False
    """Whether the request has certainly not begun on the node."""

    @property
    def is_broken(self) -> bool:
        return self.detail is None and self.code in _BROKEN

    @property
    def cause(self) -> "kv.ErrorCause":
        return kv.ERROR_CAUSE_UNSPECIFIED if self.detail is None else self.detail.cause

    @property
    def is_unknown_method(self) -> bool:
        if self.detail is None:
            return self.code == grpc.StatusCode.UNIMPLEMENTED
        return self.cause == kv.ERROR_CAUSE_UNKNOWN_CALL

    @property
    def is_denied(self) -> bool:
        """Whether a node or a proxy does not offer the method to this client."""
        return self.code in (grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.PERMISSION_DENIED)


ENDED = Failure(grpc.StatusCode.UNAVAILABLE, "the stream ended before its last message")
SILENT = Failure(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
CANCELLED = Failure(grpc.StatusCode.CANCELLED, "the client was closed")


def detail_of(metadata: Any) -> kv.ErrorDetail | None:
    """Finds a node's detail in the trailers of a call. Reading them as unknown fields saves a dependency."""
    trailers = dict(iter(metadata or ()))
    detail = None
    with contextlib.suppress(DecodeError):
        status = empty_pb2.Empty.FromString(trailers.get("grpc-status-details-bin", b""))
        parts: Any = unknown_fields.UnknownFieldSet(status)
        for part in parts:
            if part.field_number == _STATUS_DETAILS and isinstance(part.data, bytes):
                packed = any_pb2.Any.FromString(part.data)
                if packed.type_url.endswith("/mks.v1.ErrorDetail"):
                    detail = kv.ErrorDetail.FromString(packed.value)
    return detail


def failure_of(error: Any) -> Failure:
    """Decodes an error of either gRPC API."""
    code, message, detail = error.code(), error.details() or error.code().name, detail_of(error.trailing_metadata())
    return Failure(code, message, detail, code == grpc.StatusCode.UNAVAILABLE and message.startswith(_UNSENT))


Ended = Callable[[bytes | Failure, dict[str, str]], None]
"""Takes the answer to a call, and the headers of a success."""


class Stream(Protocol):
    """The answers of a streaming call."""

    async def read(self) -> bytes | Failure: ...
    def cancel(self) -> None: ...


class Flag(Protocol):
    """An event that stays set."""

    def set(self) -> None: ...
    def wait(self, timeout: float) -> Awaitable[bool]: ...


class Mutex(Protocol):
    async def acquire(self) -> object: ...
    def release(self) -> None: ...


# The asyncio runtimes that have connections. Their polling thread makes gRPC skip its preparation for a fork.
_polling: "weakref.WeakKeyDictionary[Runtime, None]" = weakref.WeakKeyDictionary()


def _warn_of_unsafe_fork() -> None:
    """Runs in the parent, because gRPC's threads may crash the child before any Python code runs there."""
    # `keyrefs` copies in one step, so other threads need no lock.
    if any(reference() for reference in _polling.keyrefs()):
        log.warning(
            "this process forks beside a connected AsyncClient, so gRPC may crash or hang the child; "
            "fork before that client's first request, or use the start method `spawn` of multiprocessing"
        )


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_warn_of_unsafe_fork)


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

    def enter(self) -> None:  # noqa: B027
        """Raises an error if the calling thread must not use the connections."""

    def _channel(self, address: str) -> Any:
        with self._guard:
            if self.is_closed:
                raise ValueError("the client is closed")
            if address not in self._channels:
                self._process = self._process or os.getpid()
                if self._api is grpc.aio:
                    _polling[self] = None
                # Without the scheme, a host such as `unix` would be read as one.
                target, credentials, options = f"dns:///{address}", self.settings.credentials, self.settings.options
                self._channels[address] = (
                    self._api.secure_channel(target, credentials, options)
                    if credentials
                    else self._api.insecure_channel(target, options)
                )
            return self._channels[address]

    def _start(
        self, kind: str, address: str, path: str, request: bytes | None, timeout: float | None, as_future: bool = False
    ) -> Any:
        """Makes a call of the gRPC kind `kind`. Returns a `Failure` if another thread has closed the client."""
        try:
            method = getattr(self._channel(address), kind)(path)
            if timeout is not None:
                # grpcio adds the timeout to `time.time()`, and compares the sum with the real time.
                timeout += wall_time() - time.time()
            return (method.future if as_future else method)(request, timeout=timeout, metadata=self.settings.metadata)
        except ValueError:
            if self.is_closed:
                return CANCELLED
            raise

    def disconnect(self, address: str) -> None:
        """Gives up a connection. It closes after its running calls."""
        with self._guard:
            self._channels.pop(address, None)

    def _take_channels(self) -> list[Any]:
        with self._guard:
            self.is_closed = True
            _polling.pop(self, None)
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
