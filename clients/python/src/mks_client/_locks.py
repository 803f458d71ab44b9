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
from typing import Literal
from uuid import UUID

from . import _writes, errors
from ._arguments import Duration, to_seconds, ttl_ms
from ._calls import Scope, get
from ._proto import kv
from ._records import printable
from ._transport.nodes import Backoff
from ._transport.runtime import Flag, log, now

# The margin with the default clock limit, and with nodes that report none. A lower limit does not shorten it, because
# a holder also needs time to stop.
_MARGIN_MIN = 1
# The shortest part of a lifetime before the margin. A holder needs this time to renew its lock.
_USABLE_MIN = 1
_TTL_MIN = _MARGIN_MIN + _USABLE_MIN
_TTL_MAX = 365 * 86_400
_RENEWALS_PER_LIFETIME = 3
# A renewal must have time to leave a frozen node, so one attempt gets only this share of the lifetime.
_ATTEMPTS_PER_LIFETIME = 5
# The next owner of a key takes over from a frozen one after a second. A shorter attempt could never succeed then.
_ATTEMPT_TIMEOUT_MIN = 1.5
# Timers stand still during a suspend, so a long wait reads the clock this often.
_CLOCK_CHECK_PERIOD = 0.5
# An interrupted caller waits this long for its lock to be removed. The removal then continues in the background.
_ABANDON_WAIT = 3
_REPLACED = "its key has expired, or another client has deleted or overwritten it"


class _Lease:
    """One acquisition of a lock. In a forked child it counts as ended, and sends no request."""

    def __init__(self, scope: Scope, key: kv.Key, ttl: float) -> None:
        self._holder_scope, self._key, self._ttl = scope, key, ttl
        self._runtime, self._process = scope.nodes.runtime, os.getpid()
        self._value = f"process {self._process} on {socket.gethostname()} (id {secrets.token_hex(8)})".encode()
        # The highest `limits.clock_offset_max_ms` that a node has reported.
        self._clock_offset_max_ms = 0
        self._revision = 0
        # The request id of a write that may have changed the key since `_revision`, or still may.
        self._unanswered: UUID | None = None
        # When the latest acknowledged write was sent. Its lifetime began after that.
        self._sent = -math.inf
        self._valid_until = -math.inf
        self._guard = threading.Lock()
        self._ended = self._runtime.flag()
        self._loss = "it was not renewed in time"
        self.fencing_token = 0
        self.holder = "another client"
        self.is_loss_known = False
        """Whether the lock has shown its loss to the holder."""

    @property
    def _is_inherited(self) -> bool:
        return os.getpid() != self._process

    @property
    def _margin(self) -> float:
        """The lock counts as lost this many seconds before its lifetime ends. Nodes expire it by their own clocks."""
        return max(_MARGIN_MIN, 2 * self._clock_offset_max_ms / 1000)

    @property
    def _usable(self) -> float:
        return self._ttl - self._margin

    @property
    def _scope(self) -> Scope:
        scope, share = self._holder_scope, max(self._usable / _ATTEMPTS_PER_LIFETIME, _ATTEMPT_TIMEOUT_MIN)
        # A renewal must not wait for the requests of the holder's session, and always needs the majority.
        return Scope(scope.nodes, scope.keyspace, scope.timeout, min(scope.attempt_timeout, share), renews_ids=False)

    @property
    def remaining(self) -> float:
        # The parent's thread may have held the guard during the fork.
        if self._is_inherited:
            return 0.0
        with self._guard:
            return max(0.0, self._valid_until - now())

    def _renewal_due(self) -> float:
        return self._sent + self._usable / _RENEWALS_PER_LIFETIME

    async def wait_ended(self, end: float) -> bool:
        """Waits until the lease is lost or released, at most until `end`. Returns false if it is still held."""
        while (remaining := self.remaining) > 0:
            if now() >= end:
                return False
            await self._ended.wait(max(0, min(remaining, end - now(), _CLOCK_CHECK_PERIOD)))
        return True

    async def acquire(self) -> bool:
        if not await self._write(self._scope):
            return False
        if self._usable < _USABLE_MIN:
            raise errors.Invalid(
                f"the lock {self._key.partition_key!r} was not acquired, because its ttl of {self._ttl:g} seconds is "
                f"too short for this cluster. A holder must stop {self._margin:g} seconds before the lifetime ends, as "
                f"limits.clock_offset_max_ms is {self._clock_offset_max_ms}. "
                f"Use at least {self._margin + _USABLE_MIN:g} seconds"
            )
        self.fencing_token = self._revision
        # After a slow answer, little or nothing of the lifetime may be left.
        if now() > self._renewal_due() and not await self._write(self._scope):
            return False
        self._valid_until = self._sent + self._usable
        self._runtime.spawn(self._renew())
        return True

    async def _write(self, scope: Scope) -> bool:
        """Writes the value with a new lifetime. Returns false if the key belongs to another client, or has expired."""
        while True:
            sent, options = now(), scope.write_options(ttl_ms=ttl_ms(self._ttl))
            earlier, self._unanswered = self._unanswered, UUID(bytes=options.request_id)
            try:
                written = await self._put(scope, options)
            except errors.Error as error:
                if not error.may_have_happened:
                    self._unanswered = earlier
                if not isinstance(error, errors.ConditionFailed):
                    raise
                if earlier and (revision := await self._own_revision(error)):
                    self._revision = revision
                    continue
                self.holder = printable(b"".join(error.current.values)[:200].decode(errors="replace")) or self.holder
                return False
            self._clock_offset_max_ms = max(self._clock_offset_max_ms, written.clock_offset_max_ms)
            # A release in another thread relies on this order.
            self._revision, self._sent, self._unanswered = written.revision, sent, None
            return True

    async def _put(self, scope: Scope, options: kv.WriteOptions) -> kv.WriteResponse:
        return await _writes.send_put(scope, self._key, self._value, options, _writes.unchanged(self._revision))

    async def _own_revision(self, failed: errors.ConditionFailed | None = None) -> int:
        """The key's revision if it has this lease's value, as after a write that took effect without an answer."""
        scope, key = self._scope, self._key
        current = await (_writes.current_after(scope, key, failed) if failed else get(scope, key))
        return current.revision if current.values == [self._value] else 0

    async def _renew(self) -> None:
        backoff, due = Backoff(), self._renewal_due()
        try:
            while not await self.wait_ended(due):
                try:
                    if not await self._write(replace(self._scope, timeout=self.remaining)):
                        self._loss = _REPLACED
                        return
                except errors.Error as error:
                    self._loss, due = f"it was not renewed in time: {error}", now() + backoff.next()
                    continue
                with self._guard:
                    # A lock that was seen as lost stays lost.
                    if now() < self._valid_until:
                        self._valid_until = self._sent + self._usable
                backoff, due = Backoff(), self._renewal_due()
        finally:
            self._end()

    def _end(self) -> None:
        if not self._is_inherited:
            with self._guard:
                self._valid_until = -math.inf
            self._ended.set()

    def stop(self) -> str | None:
        """Ends the renewals. Returns why the lock was lost before, if it was."""
        loss = None if self.remaining > 0 or self._is_inherited else self._loss
        self._end()
        return loss

    async def release(self) -> str | None:
        """Deletes the key if it still has this lease's value. Returns why the lock was lost, if the delete shows that.

        A retried delete gets the outcome of its first attempt, so it does not mistake its own effect for a loss.
        """
        revision = self._revision
        while revision and not self._is_inherited:
            try:
                await _writes.delete(self._scope, self._key, self._scope.write_options(), _writes.unchanged(revision))
                break
            except errors.ConditionFailed as failed:
                may_be_renewed = self._unanswered is not None or self._revision > revision
                revision = await self._own_revision(failed) if may_be_renewed else 0
            # A slow delete may find that the key has expired after the holder had finished.
            if not revision and now() < self._sent + self._usable:
                return _REPLACED
        return None

    async def abandon(self) -> None:
        """Removes what an interrupted acquisition or release may have left. No further interruption stops that."""
        self._end()
        if (self._revision or self._unanswered) and not self._is_inherited:
            done = self._runtime.flag()
            self._runtime.spawn(self._remove(done))
            await done.wait(_ABANDON_WAIT)

    async def _remove(self, done: Flag) -> None:
        try:
            if not self._revision:
                self._revision = await self._resolve_first_write()
            await self.release()
        except errors.Error as error:
            _warn_not_released(self._key, error)
        finally:
            done.set()

    async def _resolve_first_write(self) -> int:
        """The revision of the first write, or zero if that has not taken effect.

        A read could overtake that write. After a retry with its id, the write can no longer take effect.
        """
        try:
            options = self._scope.write_options(self._unanswered, ttl_ms(self._ttl))
            return (await self._put(self._scope, options)).revision
        except errors.ConditionFailed:
            return 0
        except errors.Error:
            return await self._own_revision()


def _warn_not_released(key: kv.Key, error: errors.Error) -> None:
    log.warning("the lock %r was not released, and is free within its ttl: %s", key.partition_key, error)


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
        if (lease := self._lease) is None:
            return 0.0
        remaining = lease.remaining
        lease.is_loss_known |= remaining == 0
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
        end, answered, backoff = now() + self._wait, -math.inf, Backoff()
        while True:
            lease = _Lease(self._scope, self._key, self._ttl)
            try:
                if await self._try_acquire(lease):
                    return True
            except errors.Error as error:
                if not (error.is_transient or error.may_have_happened) or now() > min(answered + self._ttl, end):
                    raise
            else:
                answered = now()
                if answered >= end:
                    raise errors.LockHeld(f"the lock {self._key.partition_key!r} is held by {lease.holder}; try later")
            await self._scope.nodes.runtime.sleep(max(0, min(backoff.next(), end - now())))

    async def _try_acquire(self, lease: _Lease) -> bool:
        try:
            if not await lease.acquire():
                return False
            self._lease = lease
        except GeneratorExit:
            # A coroutine that is being closed can't wait.
            raise
        except BaseException:
            await lease.abandon()
            raise
        return True

    async def release(self) -> None:
        """Frees the lock, unless another client holds it by now. In a forked child, this does nothing.

        Raises `LockLost` if the lock was lost, unless `held`, `remaining` or `wait_lost` has already shown that. After
        any other error, the lock is free within its lifetime.
        """
        is_loss_known = self._lease is not None and self._lease.is_loss_known
        lost, failed = await self._release()
        if lost and not is_loss_known:
            raise lost
        if failed:
            raise failed

    async def _release(self) -> tuple[errors.LockLost | None, errors.Error | None]:
        """Returns the loss of the lock, and the error of a delete that was not confirmed."""
        lease, self._lease = self._lease, None
        if lease is None:
            return None, None
        loss, failed = None, None
        try:
            loss = lease.stop()
            loss = await lease.release() or loss
        except errors.Error as error:
            failed = error
        except GeneratorExit:
            raise
        except BaseException:
            await lease.abandon()
            raise
        message = (
            f"the lock {self._key.partition_key!r} was lost before its release, as {loss}. Another client may have "
            "held it meanwhile, so check the work that it protected"
        )
        return errors.LockLost(message) if loss else None, failed

    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is lost or released, at most for `timeout`. Returns false if it is still held."""
        end, lease = math.inf if timeout is None else now() + to_seconds(timeout, "timeout"), self._lease
        if lease:
            if not await lease.wait_ended(end):
                return False
            lease.is_loss_known = True
        return True

    async def __aenter__(self) -> "AsyncLock":
        await self.acquire()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        lost, failed = await self._release()
        if failed:
            # The work is done, so an exception would mislead the caller.
            _warn_not_released(self._key, failed)
        if lost and error is None:
            raise lost
        if lost:
            log.warning("%s", lost)
