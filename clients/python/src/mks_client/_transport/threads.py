"""The runtime of the blocking client."""

import math
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any

import grpc

from .runtime import ENDED, HEALTH, KV, Ended, Failure, Flag, Mutex, Runtime, Stream, failure_of, finish, now
from .settings import Settings

# If requests follow each other within this many seconds, grpcio's thread is kept alive for `_THREAD_KEPT_FOR`.
_GAP_MAX = 0.1
_THREAD_KEPT_FOR = 1.0


class _ThreadStream:
    def __init__(self, call: Any) -> None:
        self._call = call

    async def read(self) -> bytes | Failure:
        try:
            return self._call if isinstance(self._call, Failure) else next(self._call, ENDED)
        except grpc.RpcError as error:
            return failure_of(error)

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
        self._began = -math.inf
        self._keepers: dict[str, tuple[float, object]] = {}

    def _start_unary(self, address: str, path: str, request: bytes, timeout: float, *, as_future: bool) -> Any:
        try:
            if as_future and path.startswith(KV):
                self._keep_thread(address)
            return self._start("unary_unary", address, path, request, timeout, as_future)
        except grpc.RpcError as error:
            return failure_of(error)
        except (KeyboardInterrupt, SystemExit):
            # An interrupt inside grpcio can leave the channel's mutex taken. Every later call on it would hang.
            self.disconnect(address)
            raise

    def _keep_thread(self, address: str) -> None:
        """grpcio's thread for futures ends with the last call of its channel, and a new one doubles the CPU of a read.

        A watch of the node's health is a call that lasts, and costs next to nothing. It ends by its timeout.
        """
        previous, self._began = self._began, now()
        until, _ = self._keepers.get(address, (-math.inf, None))
        if until < self._began < previous + _GAP_MAX:
            watch = self._start("unary_stream", address, HEALTH + "Watch", b"", _THREAD_KEPT_FOR)
            self._keepers[address] = (self._began + _THREAD_KEPT_FOR, watch)

    def disconnect(self, address: str) -> None:
        super().disconnect(address)
        self._keepers.pop(address, None)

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
                ended(failure_of(call), {})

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
