"""Chooses the node for each attempt of a request.

A paused machine still accepts connections, and may run a request much later. So a node that has not answered recently
must pass a health check before it gets a request. Until then, the client can safely try another node.

Health checks are also the probes by which nodes are ranked. Requests start them, so an idle client sends none.
"""

import logging
import math
import random
from collections import OrderedDict, deque

import grpc

from .. import errors
from .._proto import kv
from .._records import printable
from .failures import error_of
from .runtime import Failure, Flag, Runtime, now
from .speed import DOWN_AFTER, PROBE_TIMEOUT, HedgeBudget, ProbeAnswer, Speed, State, best_first

_HEALTH_CHECK = "/grpc.health.v1.Health/Check"
# The encoded answer to a health check with the status SERVING.
_SERVING = b"\x08\x01"
_PEER_DELAY_HEADER = "mks-peer-delay-us"
# The seconds between probes of the best node. All other nodes together get about as many probes.
_PROBE_PERIOD = 0.25
# Requests share a ranking for this many seconds, unless its best node is in doubt.
_RANKED_FOR = 0.05
# A request that waits for a probe ranks the nodes again after at least this many seconds.
_RANK_AGAIN_AFTER = 0.002
# The number of request ids whose nodes the client remembers, as a node does by default.
_RECEIVERS_MAX = 65_536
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


def _is_broken(failure: Failure) -> bool:
    return failure.detail is None and failure.code in _BROKEN


class Nodes:
    """The nodes of a client. It uses its home node unless that is slow. The home is random, to spread the load."""

    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        self.addresses = runtime.settings.addresses
        self.has_connected = False
        self.speeds = {address: Speed() for address in self.addresses}
        self.hedges = HedgeBudget()
        self.receivers: OrderedDict[bytes, str] = OrderedDict()
        """The node that got each request id which the caller may send again."""
        self._home = random.choice(self.addresses)
        self._answered: dict[str, float] = {}
        self._probed: dict[str, Flag] = {}
        self._ranking, self._ranked_until = self.addresses, -math.inf

    @property
    def current(self) -> str:
        return self._best_first(now())[0]

    def _best_first(self, time: float) -> list[str]:
        at = self.addresses.index(self._home)
        return best_first({one: self.speeds[one].estimate(time) for one in self.addresses[at:] + self.addresses[:at]})

    async def ranked(self, timeout: float) -> list[str]:
        """All addresses, the best one first. If that may have frozen, waits until it answers or loses its place."""
        began, ranking = now(), self._ranking
        if len(ranking) == 1 or (began < self._ranked_until and not self.speeds[ranking[0]].is_in_doubt(began)):
            return ranking
        if not self.runtime.can_begin:
            return self._best_first(began)
        while True:
            time = now()
            best, *others = ranking = self._best_first(time)
            is_in_doubt = self.speeds[best].is_in_doubt(time) and self.speeds[best].estimate(time).state < State.DOWN
            self.probe(best, 0 if is_in_doubt else _PROBE_PERIOD)
            for other in others:
                self.probe(other, _PROBE_PERIOD * len(ranking))
            if not is_in_doubt or time - began > min(timeout, DOWN_AFTER) or self.runtime.is_closed:
                self._ranking, self._ranked_until = ranking, time + _RANKED_FOR
                return ranking
            probed = self._probed.get(best) or self.runtime.flag()
            await probed.wait(max(_RANK_AGAIN_AFTER, (time - began) / 8))

    def probe(self, address: str, period: float) -> None:
        """Starts a probe in the background, unless one is running or has ended within `period`."""
        began, speed = now(), self.speeds[address]
        if not speed.begin_probe(began, period):
            return
        probed = self._probed[address] = self.runtime.flag()

        def ended(answer: bytes | Failure, headers: dict[str, str]) -> None:
            if isinstance(answer, Failure) and _is_broken(answer):
                self._distrust(address)
                speed.end_probe(began, now(), None)
            else:
                self.answered(address)
                delay_us = headers.get(_PEER_DELAY_HEADER, "")
                peer_delay = float(delay_us) / 1e6 if delay_us.isdecimal() else 0.0
                speed.end_probe(began, now(), ProbeAnswer(answer == _SERVING, peer_delay))
            self._ranked_until = -math.inf
            probed.set()

        self.runtime.begin(address, _HEALTH_CHECK, b"", PROBE_TIMEOUT, ended)

    def sent(self, address: str, request: bytes) -> None:
        """Notes a call, which counts against its node for as long as that is silent."""
        speed, time = self.speeds[address], now()
        speed.sent(time)
        speed.carries(time, request)

    def is_trusted(self, address: str) -> bool:
        return now() - self._answered.get(address, -math.inf) < _TRUSTED_FOR

    def answered(self, address: str, answer: bytes = b"") -> None:
        self._answered[address], self.has_connected = now(), True
        self.speeds[address].answered()
        self.speeds[address].carries(now(), answer)

    def _distrust(self, address: str) -> None:
        self._answered.pop(address, None)

    def leave(self, address: str) -> None:
        self._distrust(address)
        self.speeds[address].failed(now())
        self._ranked_until = -math.inf
        if self._home == address:
            self._home = self.addresses[(self.addresses.index(address) + 1) % len(self.addresses)]

    def remember(self, request_id: bytes, address: str) -> None:
        self.receivers[request_id] = address
        if len(self.receivers) > _RECEIVERS_MAX:
            self.receivers.popitem(last=False)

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
    """Goes round the nodes for one request, until its time is over. It begins with `first`, or the best node."""

    def __init__(self, nodes: Nodes, timeout: float, first: str | None = None) -> None:
        self._nodes, self._first = nodes, first
        self._end = now() + timeout
        self._attempt_min = min(_ATTEMPT_MIN, timeout / 2)
        self._round: deque[str] = deque()
        self._has_begun = False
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

    @property
    def second(self) -> str | None:
        """The address that follows in this round."""
        return self._round[0] if self._round else None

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
        if isinstance(answer, Failure) and _is_broken(answer):
            self._was_silent |= answer.code == grpc.StatusCode.DEADLINE_EXCEEDED
            self.failed(address, self._nodes.error(address, answer, None, is_write=False))
            return False
        self._nodes.answered(address)
        return True

    async def _next_round(self) -> None:
        if self._has_begun:
            await self._pause()
        self._has_begun = True
        self._round.extend(await self._nodes.ranked(self.remaining / 4))
        if self._first:
            self._round.remove(self._first)
            self._round.appendleft(self._first)

    async def _pause(self) -> None:
        # If no connection has ever worked, the likely cause is a wrong address or certificate. Waiting won't help.
        is_misconfigured = not self._nodes.has_connected and not self._was_silent
        if is_misconfigured or self._is_unsupported():
            raise self._error()
        await self._nodes.runtime.sleep(max(0, min(self._backoff.next(), self.remaining)))
        self._check_timeout = min(2 * self._check_timeout, 4 * _FIRST_CHECK_TIMEOUT)

    def _is_unsupported(self) -> bool:
        return all(isinstance(self._failures.get(address), errors.Unsupported) for address in self._nodes.addresses)

    def _error(self) -> errors.Error:
        if self._refusal:
            return self._refusal
        causes = "; ".join(map(str, self._failures.values())) or "the timeout is too short"
        kind = errors.Unsupported if self._is_unsupported() else errors.Unreachable
        return kind(f"no node could serve the request, and nothing was changed: {causes}")
