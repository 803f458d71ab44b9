"""The ways to wait for a call of the Rust client: in a thread, in an asyncio task, or in a greenlet of gevent.

The package's methods are written once, as coroutines that await only a `Run`. `blocking` never suspends. So with it a
coroutine ends in its first step, and `finish` runs it without an event loop.
"""

import contextlib
import sys
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Protocol, TypeVar, cast

from . import _core
from ._failures import error_of, log_attempts

T = TypeVar("T")


class Run(Protocol):
    def __call__(self, call: "_core.Call[T]", /) -> Awaitable[T]: ...


def finish(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise RuntimeError("a coroutine of the blocking client was suspended; this is a bug in mks_client")


class _Calls:
    """The running calls of one event loop, each with its future."""

    def __init__(self) -> None:
        self.inbox = _core.Inbox()
        self.futures: dict[int, Any] = {}

    def send(self, call: "_core.Call[object]", future: object, soon: Callable[[Callable[[], None]], object]) -> int:
        number, is_first = self.inbox.stage(call)
        # A lone call leaves at once. Others leave together, at the end of this turn of the loop.
        if not self.futures:
            self.inbox.flush()
        elif is_first:
            soon(self.inbox.flush)
        self.futures[number] = future
        return number

    def drain(self) -> None:
        self.deliver(self.inbox.drain())

    def deliver(self, outcomes: list[tuple[int, bool, Any]]) -> None:
        for number, has_succeeded, outcome in outcomes:
            if (future := self.futures.get(number)) is not None and not future.done():
                if has_succeeded:
                    future.set_result(outcome)
                else:
                    future.set_exception(error_of(outcome) if isinstance(outcome, _core.Failure) else outcome)
        log_attempts()


class _AsyncioCalls(_Calls):
    def __init__(self, loop: Any) -> None:
        super().__init__()
        try:
            loop.add_reader(self.inbox.fileno(), self.drain)
        except (AttributeError, NotImplementedError):
            # The event loop of Windows can't watch a socket.
            threading.Thread(target=self._relay, args=(weakref.ref(loop),), name="mks-relay", daemon=True).start()

    def _relay(self, loop_reference: "weakref.ref[Any]") -> None:
        while True:
            has_outcomes = self.inbox.wait()
            if (loop := loop_reference()) is None or loop.is_closed():
                return
            if has_outcomes:
                with contextlib.suppress(RuntimeError):
                    loop.call_soon_threadsafe(self.deliver, self.inbox.drain())
            del loop


class _GeventCalls(_Calls):
    def __init__(self, hub: Any) -> None:
        super().__init__()
        self._loop = hub.loop
        self._watcher = hub.loop.io(self.inbox.fileno(), 1)
        # gevent never frees the hub of a thread that has ended. It only takes its loop away.
        for reference in _calls.keyrefs():
            if getattr(other := reference(), "loop", self._loop) is None:
                _calls.pop(other, None)

    def drain(self) -> None:
        if self.inbox.is_inherited:
            self._watcher.stop()
        else:
            super().drain()

    def wait(self, call: "_core.Call[T]") -> T:
        from gevent.event import AsyncResult

        future: AsyncResult[T] = AsyncResult()
        # An active watcher would keep gevent from noticing that a program has nothing left to do.
        if not self.futures:
            self._watcher.start(self.drain)
        number = self.send(call, future, self._loop.run_callback)
        try:
            return cast("T", future.get())
        except BaseException:
            self.inbox.cancel(number)
            raise
        finally:
            del self.futures[number]
            if not self.futures:
                self._watcher.stop()


C = TypeVar("C", bound=_Calls)
_calls: "weakref.WeakKeyDictionary[Any, Any]" = weakref.WeakKeyDictionary()


def _calls_of(loop: Any, create: Callable[[Any], C]) -> C:
    calls: C | None = _calls.get(loop)
    if calls is None or calls.inbox.is_inherited:
        calls = _calls[loop] = create(loop)
    return calls


async def with_asyncio(call: "_core.Call[T]") -> T:
    # A program that gets here has imported asyncio. Others save the time for that.
    loop = sys.modules["asyncio"].get_running_loop()
    calls, future = _calls_of(loop, _AsyncioCalls), loop.create_future()
    number = calls.send(call, future, loop.call_soon)
    try:
        result: T = await future
        return result
    except BaseException:
        calls.inbox.cancel(number)
        raise
    finally:
        del calls.futures[number]


async def blocking(call: "_core.Call[T]") -> T:
    # gunicorn patches a worker after it has loaded the application, so this is checked for each call.
    if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_module_patched("socket") and sys.platform != "win32":
        return _calls_of(sys.modules["gevent"].get_hub(), _GeventCalls).wait(call)
    try:
        return call.wait()
    except _core.Failure as failure:
        error = error_of(failure)
    finally:
        log_attempts()
    raise error
