"""A lock with a lifetime and a fencing token. The Rust client renews it, as it does for `mks lock`."""

import math
from types import TracebackType
from typing import Literal, TypeVar

from . import _core, errors
from ._arguments import Duration, Key, to_seconds
from ._failures import log
from ._records import printable
from ._waits import Run

T = TypeVar("T")

_TTL_MIN = 2
_TTL_MAX = 365 * 86_400
# The Rust client releases a lock that is dropped. A Python program holds it until it calls `release`.
_held: set[_core.Lease] = set()


class AsyncLock:
    """A lock that is renewed in the background while it is held. Use it with `async with`."""

    def __init__(self, scope: _core.Scope, run: Run, key: Key, ttl: Duration, wait: Duration | None) -> None:
        self._scope, self._run, self._key, self._ttl = scope, run, key, to_seconds(ttl, "ttl")
        self._wait = math.inf if wait is None else to_seconds(wait, "wait")
        self._lease: _core.Lease | None = None
        self._fencing_token = 0
        self._is_loss_known = False
        if not _TTL_MIN <= self._ttl <= _TTL_MAX:
            raise ValueError(f"the ttl of a lock must be between {_TTL_MIN} seconds and 365 days, not {ttl!r}")

    @property
    def fencing_token(self) -> int:
        """A number above that of every earlier holder. Pass it with each change to the protected resource."""
        if self._lease is None:
            raise RuntimeError("the lock is not acquired, so it has no fencing token")
        return self._fencing_token

    @property
    def remaining(self) -> float:
        """The seconds for which the lock stays valid without a further renewal. Zero if it is not held."""
        if (lease := self._lease) is None:
            return 0.0
        remaining = lease.remaining
        self._is_loss_known |= remaining == 0
        return remaining

    @property
    def held(self) -> bool:
        """Whether this process may still rely on the lock. A lost lock never becomes valid again."""
        return self.remaining > 0

    async def acquire(self) -> Literal[True]:
        """Waits for the lock, and returns true. Raises `LockHeld` if the time `wait` is over.

        While it waits for another holder, the client tolerates an unavailable cluster for the time `ttl`. A wait that
        is cancelled or interrupted releases what it may have acquired.
        """
        if self._lease:
            raise RuntimeError("this lock object is already acquired; release it, or create one for each holder")
        lease = self._scope.lease(self._key)
        fencing_token, value = await self._leaving_nothing(lease, lease.acquire(self._ttl, self._wait))
        if not fencing_token:
            holder = printable(value[:200].decode(errors="replace")) or "another client"
            raise errors.LockHeld(f"the lock {self._key!r} is held by {holder}; try later")
        self._lease, self._fencing_token, self._is_loss_known = lease, fencing_token, False
        _held.add(lease)
        return True

    async def _leaving_nothing(self, lease: _core.Lease, call: "_core.Call[T]") -> T:
        """If the call fails or is interrupted, waits for the removal of what it may have written."""
        try:
            return await self._run(call)
        except BaseException as error:
            removal = lease.abandon()
            # A coroutine that is being closed can't wait.
            if not isinstance(error, GeneratorExit):
                await self._run(removal)
            raise

    async def release(self) -> None:
        """Frees the lock, unless another client holds it by now. In a forked child, this does nothing.

        Raises `LockLost` if the lock was lost, unless `held`, `remaining` or `wait_lost` has already shown that. After
        any other error, the lock is free within its lifetime.
        """
        try:
            await self._release()
        except errors.LockLost:
            if not self._is_loss_known:
                raise

    async def _release(self) -> None:
        lease, self._lease = self._lease, None
        if lease is None:
            return
        _held.discard(lease)
        try:
            await self._leaving_nothing(lease, lease.release())
        except errors.LockLost as lost:
            lost.args = (str(lost).replace("the lock", f"the lock {self._key!r}", 1),)
            raise

    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is lost or released, at most for `timeout`. Returns false if it is still held."""
        limit = math.inf if timeout is None else to_seconds(timeout, "timeout")
        if (lease := self._lease) is None:
            return True
        await self._run(lease.wait_lost(limit))
        return lease is not self._lease or not self.held

    async def __aenter__(self) -> "AsyncLock":
        await self.acquire()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            await self._release()
        except errors.LockLost as lost:
            if error is None:
                raise
            log.warning("%s", lost)
        except errors.Error as failed:
            # The work is done, so an exception would mislead the caller.
            log.warning("the lock %r was not released, and is free within its ttl: %s", self._key, failed)
