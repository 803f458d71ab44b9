"""The runtime of the blocking client."""

import math
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

import grpc

from .runtime import ENDED, HEALTH, KV, Ended, Failure, Flag, Mutex, Runtime, Stream, failure_of, finish, now
from .settings import Settings

# If requests follow each other within this many seconds, grpcio's thread is kept alive for `_THREAD_KEPT_FOR`.
_GAP_MAX = 0.1
_THREAD_KEPT_FOR = 1.0
# A fork waits at most twice this many seconds for the background calls of a client.
_FORK_WAIT_MAX = 0.25
_FORK_PAUSE = 0.001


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


_runtimes: "weakref.WeakKeyDictionary[Threads, None]" = weakref.WeakKeyDictionary()


def _before_fork() -> None:
    # `keyrefs` copies in one step, so other threads need no lock.
    for reference in _runtimes.keyrefs():
        if (runtime := reference()) and not runtime.is_inherited:
            runtime.settle()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork)


class Threads(Runtime):
    """Blocks the calling thread."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings, grpc)
        self._began = -math.inf
        self._keepers: dict[str, tuple[float, Any]] = {}
        # The background calls, with their paths.
        self._running: dict[Any, str] = {}
        # The thread of grpcio that has last ended a call to each address.
        self._pollers: dict[str, threading.Thread] = {}
        _runtimes[self] = None

    def settle(self) -> None:
        """Lets grpcio's threads end. While one runs, gRPC skips its preparation for a fork, and the child may crash."""
        for address in list(self._keepers):
            _, watch = self._keepers.pop(address, (0, None))
            if watch is not None and not isinstance(watch, Failure):
                self._track(address, HEALTH + "Watch", watch, lambda _: None)
                watch.cancel()
        if not self._wait_until_idle():
            # A cancelled probe counts against its node, so it first gets the time for an answer.
            for call, path in self._running.copy().items():
                if not path.startswith(KV):
                    call.cancel()
            self._wait_until_idle()
        # An open watch of the caller keeps its thread, and must not delay every further fork.
        self._pollers.clear()

    def _wait_until_idle(self) -> bool:
        end = time.monotonic() + _FORK_WAIT_MAX
        while self._running or any(thread.is_alive() for thread in self._pollers.copy().values()):
            if time.monotonic() > end:
                return False
            time.sleep(_FORK_PAUSE)
        return True

    def _track(self, address: str, path: str, call: Any, on_done: Callable[[Any], None]) -> None:
        def ended(call: Any) -> None:
            # For a call that has already ended, grpcio runs this in the caller's thread.
            if threading.get_ident() != caller:
                self._pollers[address] = threading.current_thread()
            self._running.pop(call, None)
            on_done(call)

        caller = threading.get_ident()
        self._running[call] = path
        call.add_done_callback(ended)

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
        """grpcio's thread for futures ends with the last call of its channel, and a new one doubles the CPU of a call.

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
        self._pollers.pop(address, None)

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

        # A thread of grpcio waits for a future.
        call = self._start_unary(address, path, request, timeout, as_future=True)
        if isinstance(call, Failure):
            ended(call, {})
            return lambda: None
        self._track(address, path, call, on_done)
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
