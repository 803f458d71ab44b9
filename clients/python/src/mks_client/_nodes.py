"""Chooses the node for each attempt of a request.

A paused machine still accepts connections, and may run a request much later. So a node that has not answered recently
must pass a health check before it gets a request. Until then, the client can safely try another node.
"""

import logging
import math
import random
from collections import deque

import grpc

from . import errors
from ._failures import error_of
from ._proto import kv
from ._records import printable
from ._runtime import Failure, Runtime, now

_HEALTH_CHECK = "/grpc.health.v1.Health/Check"
# A node gets a request without a health check for this many seconds after its last answer.
_TRUSTED_FOR = 1.0
# The seconds for a health check. They double with each round over all nodes, so that a slow link works too.
_FIRST_CHECK_TIMEOUT = 1.0
# An attempt with less time than this would only turn a clear error into an unknown outcome.
_ATTEMPT_MIN = 0.1
_PAUSE_MIN = 0.02
_PAUSE_MAX = 0.5
# The codes with which gRPC reports a broken or silent connection.
_BROKEN = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.INTERNAL,
    grpc.StatusCode.UNKNOWN,
}
# How gRPC's message begins if a call found no connection, and so was never sent.
_UNSENT = "failed to connect to all addresses"

log = logging.getLogger("mks_client")


class Backoff:
    """Random pauses that double."""

    def __init__(self) -> None:
        self._pause = _PAUSE_MIN

    def next(self) -> float:
        pause, self._pause = self._pause, min(2 * self._pause, _PAUSE_MAX)
        return random.uniform(pause / 2, pause)


class Nodes:
    """The nodes of a client. It stays with one node until that fails, and starts at random to spread the load."""

    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        self.addresses = runtime.settings.addresses
        self.current = random.choice(self.addresses)
        self.has_connected = False
        self._answered: dict[str, float] = {}

    def in_order(self, first: str) -> list[str]:
        at = self.addresses.index(first)
        return self.addresses[at:] + self.addresses[:at]

    def is_trusted(self, address: str) -> bool:
        return now() - self._answered.get(address, -math.inf) < _TRUSTED_FOR

    def answered(self, address: str) -> None:
        self._answered[address], self.has_connected = now(), True

    def leave(self, address: str) -> None:
        self._answered.pop(address, None)
        if self.current == address:
            self.current = self.addresses[(self.addresses.index(address) + 1) % len(self.addresses)]

    def error(self, address: str, failure: Failure, key: kv.Key | None, *, is_write: bool) -> errors.Error:
        """The exception for a failed attempt."""
        if failure.detail is not None:
            self.answered(address)
            return error_of(failure.detail, key, is_write=is_write)
        message = printable(f"{address}: {failure.message}")
        if self.runtime.is_inherited:
            message += " (this client was used before a fork; create a new one in each process)"
        if failure.code == grpc.StatusCode.UNIMPLEMENTED:
            return errors.Unsupported(f"{address} does not serve this call; check the port, or upgrade the node")
        if failure.code == grpc.StatusCode.UNAVAILABLE and failure.message.startswith(_UNSENT):
            return errors.Unreachable(message)
        if failure.code not in _BROKEN:
            return error_of(kv.ErrorDetail(message=message), key, is_write=is_write)
        if not is_write:
            return errors.Unreachable(message)
        return errors.NoAnswer(f"no answer from {message}; the write may have happened. Read the key to find out")


class Search:
    """Goes round the nodes for one request, until its time is over."""

    def __init__(self, nodes: Nodes, timeout: float) -> None:
        self._nodes = nodes
        self._end = now() + timeout
        self._attempt_min = min(_ATTEMPT_MIN, timeout / 2)
        self._round = deque(nodes.in_order(nodes.current))
        self._check_timeout = _FIRST_CHECK_TIMEOUT
        self._backoff = Backoff()
        self._was_silent = False
        self._failures: dict[str, errors.Error] = {}
        self._refusal: errors.Error | None = None

    @property
    def remaining(self) -> float:
        return self._end - now()

    async def next(self) -> str:
        """The address for the next attempt. Raises the most telling error so far if there is no further attempt."""
        nodes = self._nodes
        while not nodes.runtime.is_closed:
            if self.remaining < self._attempt_min:
                raise self._error()
            if not self._round:
                await self._next_round()
                continue
            address = self._round.popleft()
            if nodes.is_trusted(address) or await self._passes_check(address):
                if self.remaining >= self._attempt_min and not nodes.runtime.is_closed:
                    return address
        raise errors.Closed("the client is closed; create a new one")

    def failed(self, address: str, error: errors.Error) -> None:
        """Notes an attempt after which another one may succeed."""
        log.debug("an attempt through %s failed with %s: %s", address, type(error).__name__, error)
        self._failures[address] = error
        if error.reason:
            self._refusal = error
        # A client above its rate limit must slow down, and not try every node. A restore closes all nodes alike.
        if isinstance(error, errors.RateLimited | errors.Restoring):
            self._round.clear()
        else:
            self._nodes.leave(address)

    async def _passes_check(self, address: str) -> bool:
        # The other nodes of this round must get their share of a short timeout.
        timeout = min(self._check_timeout, self.remaining / (2 if self._round else 1))
        answer = await self._nodes.runtime.call(address, _HEALTH_CHECK, b"", timeout)
        if isinstance(answer, Failure) and answer.detail is None and answer.code in _BROKEN:
            self._was_silent |= answer.code == grpc.StatusCode.DEADLINE_EXCEEDED
            self.failed(address, self._nodes.error(address, answer, None, is_write=False))
            return False
        self._nodes.answered(address)
        return True

    async def _next_round(self) -> None:
        # If no connection has ever worked, the likely cause is a wrong address or certificate. Waiting won't help.
        is_misconfigured = not self._nodes.has_connected and not self._was_silent
        if is_misconfigured or self._is_unsupported():
            raise self._error()
        await self._nodes.runtime.sleep(max(0, min(self._backoff.next(), self.remaining)))
        self._round.extend(self._nodes.in_order(self._nodes.current))
        self._check_timeout = min(2 * self._check_timeout, 4 * _FIRST_CHECK_TIMEOUT)

    def _is_unsupported(self) -> bool:
        return all(isinstance(self._failures.get(address), errors.Unsupported) for address in self._nodes.addresses)

    def _error(self) -> errors.Error:
        if self._refusal:
            return self._refusal
        causes = "; ".join(map(str, self._failures.values())) or "the timeout is too short"
        kind = errors.Unsupported if self._is_unsupported() else errors.Unreachable
        return kind(f"no node could serve the request, and nothing was changed: {causes}")
