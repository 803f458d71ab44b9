"""A lock with a lifetime and a fencing token, stored as one key of a linearizable keyspace.

The holder puts the key if it is absent, and renews and deletes it on condition of the revision that it wrote last.
`mks lock` and the Rust client do the same, so all three exclude each other.
"""

import math
import os
import secrets
import socket
import threading
from dataclasses import replace
from types import TracebackType

from . import _writes, errors
from ._arguments import Duration, to_seconds, ttl_ms
from ._calls import Scope
from ._nodes import Backoff, log
from ._proto import kv
from ._records import printable
from ._runtime import now

_TTL_MIN = 2
_TTL_MAX = 365 * 86_400
# A lock counts as lost this many seconds before its lifetime ends. Nodes expire it by their own clocks.
_CLOCK_MARGIN = 1
_RENEWALS_PER_LIFETIME = 3
# A renewal must have time to leave a frozen node, so one attempt gets only this share of the lifetime.
_ATTEMPTS_PER_LIFETIME = 5
# The next owner of a key takes over from a frozen one after a second. A shorter attempt could never succeed then.
_ATTEMPT_TIMEOUT_MIN = 1.5


class _Lease:
    """One acquisition of a lock."""

    def __init__(self, scope: Scope, key: kv.Key, ttl: float) -> None:
        self._key, self._ttl, self._usable = key, ttl, ttl - _CLOCK_MARGIN
        attempt_timeout = min(scope.attempt_timeout, max(self._usable / _ATTEMPTS_PER_LIFETIME, _ATTEMPT_TIMEOUT_MIN))
        # A renewal must not wait for the requests of the holder's session, and always needs the majority.
        self._scope = Scope(scope.nodes, scope.keyspace, scope.timeout, attempt_timeout)
        self._value = f"process {os.getpid()} on {socket.gethostname()} (id {secrets.token_hex(8)})".encode()
        self._revision = 0
        # When the latest acknowledged write was sent. Its lifetime began after that.
        self._sent = -math.inf
        self._valid_until = -math.inf
        self._guard = threading.Lock()
        self.ended = scope.nodes.runtime.flag()
        self.fencing_token = 0
        self.holder = "another client"
        self.loss = "it was not renewed in time"

    @property
    def remaining(self) -> float:
        with self._guard:
            return max(0.0, self._valid_until - now())

    def _until_renewal(self) -> float:
        return self._sent + self._usable / _RENEWALS_PER_LIFETIME - now()

    async def acquire(self) -> bool:
        if not await self._write(self._scope):
            return False
        self.fencing_token = self._revision
        # After a slow answer, little or nothing of the lifetime may be left.
        if self._until_renewal() < 0 and not await self._write(self._scope):
            return False
        self._valid_until = self._sent + self._usable
        self._scope.nodes.runtime.spawn(self._renew())
        return True

    async def _write(self, scope: Scope) -> bool:
        """Writes the value with a new lifetime. Returns false if the key belongs to another client, or has expired."""
        while True:
            sent, options = now(), scope.write_options(ttl_ms=ttl_ms(self._ttl))
            try:
                written = await _writes.put(scope, self._key, self._value, options, _writes.unchanged(self._revision))
            except errors.ConditionFailed as failed:
                if self._revision and await self._is_own(failed):
                    continue
                self.holder = printable(b"".join(failed.current.values)[:200].decode(errors="replace")) or self.holder
                return False
            self._revision, self._sent = written.revision, sent
            return True

    async def _is_own(self, failed: errors.ConditionFailed) -> bool:
        """Whether the key still has this lease's value, as after a renewal that took effect without an answer."""
        current = await _writes.current_after(self._scope, self._key, failed)
        if current.values != [self._value]:
            return False
        self._revision = current.revision
        return True

    async def _renew(self) -> None:
        backoff, pause = Backoff(), self._until_renewal()
        try:
            while not await self.ended.wait(max(0, pause)) and (remaining := self.remaining) > 0:
                try:
                    if not await self._write(replace(self._scope, timeout=remaining)):
                        self.loss = "its key has expired, or another client has deleted or overwritten it"
                        return
                except errors.Error as error:
                    self.loss, pause = f"it was not renewed in time: {error}", backoff.next()
                    continue
                with self._guard:
                    # A lock that was seen as lost stays lost.
                    if now() < self._valid_until:
                        self._valid_until = self._sent + self._usable
                backoff, pause = Backoff(), self._until_renewal()
        finally:
            self._end()

    def _end(self) -> None:
        with self._guard:
            self._valid_until = -math.inf
        self.ended.set()

    async def release(self) -> None:
        """Deletes the key if it still has this lease's value. A renewal that is still on its way then fails."""
        self._end()
        while True:
            condition = _writes.unchanged(self._revision)
            try:
                await _writes.delete(self._scope, self._key, self._scope.write_options(), condition)
            except errors.ConditionFailed as failed:
                if await self._is_own(failed):
                    continue
            return


class AsyncLock:
    """A lock that is renewed in the background while it is held. Use it with `async with`."""

    def __init__(self, scope: Scope, key: kv.Key, ttl: Duration, wait: Duration | None) -> None:
        self._scope, self._key, self._ttl = scope, key, to_seconds(ttl, "ttl")
        self._wait = math.inf if wait is None else to_seconds(wait, "wait")
        self._lease: _Lease | None = None
        if not _TTL_MIN <= self._ttl <= _TTL_MAX:
            raise ValueError(f"the ttl of a lock must be between {_TTL_MIN} seconds and 365 days, not {ttl!r}")

    @property
    def fencing_token(self) -> int:
        """A number above that of every earlier holder. Pass it with each change to the protected resource."""
        if self._lease is None:
            raise RuntimeError("the lock is not acquired, so it has no fencing token")
        return self._lease.fencing_token

    @property
    def remaining(self) -> float:
        """The seconds for which the lock stays valid without a further renewal. Zero if it is not held."""
        return self._lease.remaining if self._lease else 0.0

    @property
    def held(self) -> bool:
        """Whether this client may still rely on the lock. A lost lock never becomes valid again."""
        return self.remaining > 0

    async def acquire(self) -> None:
        """Waits for the lock. Raises `LockHeld` if the time `wait` is over.

        While it waits for another holder, the client tolerates an unavailable cluster for the time `ttl`.
        """
        if self._lease:
            raise RuntimeError("this lock object is already acquired; release it, or create one for each holder")
        end, answered, backoff = now() + self._wait, -math.inf, Backoff()
        while True:
            lease = _Lease(self._scope, self._key, self._ttl)
            try:
                if await lease.acquire():
                    self._lease = lease
                    return
            except errors.Error as error:
                if not (error.is_transient or error.may_have_happened) or now() > min(answered + self._ttl, end):
                    raise
            else:
                answered = now()
                if answered >= end:
                    raise errors.LockHeld(f"the lock {self._key.partition_key!r} is held by {lease.holder}; try later")
            await self._scope.nodes.runtime.sleep(max(0, min(backoff.next(), end - now())))

    async def release(self) -> None:
        """Frees the lock, unless another client holds it by now. After an error it is free within its lifetime."""
        lease, self._lease = self._lease, None
        if lease:
            await lease.release()

    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is lost or released, at most for `timeout`. Returns false if it is still held."""
        end, lease = math.inf if timeout is None else now() + to_seconds(timeout, "timeout"), self._lease
        while lease and (remaining := lease.remaining) > 0:
            if now() >= end:
                return False
            await lease.ended.wait(max(0, min(remaining, end - now())))
        return True

    async def __aenter__(self) -> "AsyncLock":
        await self.acquire()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        loss = self._lease.loss if self._lease and not self.held else None
        try:
            await self.release()
        except errors.Error as failed:
            # The work is done, so an exception would mislead the caller.
            log.warning("the lock %r was not released, and is free within its ttl: %s", self._key.partition_key, failed)
        if loss and error is None:
            raise errors.LockLost(f"the lock {self._key.partition_key!r} was lost before its block ended, as {loss}")
