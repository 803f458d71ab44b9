"""Chooses the node for each attempt of a request.

A paused machine still accepts connections, and may run a request much later. So a node that has not answered recently
must pass a health check before it gets a request. Until then, the client can safely try another node.

Health checks are also the probes by which nodes are ranked. Requests start them, so an idle client sends none.
"""

import math
import random
from collections import OrderedDict, defaultdict

import grpc

from .. import errors
from .._proto import kv
from .._records import printable
from .discovery import Discovery
from .failures import error_of
from .routes import Route
from .runtime import ADMIN, HEALTH, Failure, Flag, Runtime, log, now
from .speed import DOWN_AFTER, PROBE_TIMEOUT, HedgeBudget, Place, ProbeAnswer, Speed, State, places
from .windows import Windows

# The window for the writes of one key. A linearizable key remembers 256 writes. Fewer than twice this many can overtake
# a write that is stuck, so its retry is still recognized.
_WRITES_MAX = 120
_HEALTH_CHECK = HEALTH + "Check"
# The encoded answer to a health check with the status SERVING.
_SERVING = b"\x08\x01"
_PEER_DELAY_HEADER = "mks-peer-delay-us"
# The seconds between probes of the best node. All other nodes together get about as many probes.
PROBE_PERIOD = 0.25
# Requests share a ranking for this many seconds, unless its best node is suspected to be frozen.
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


class Backoff:
    """Random pauses that double."""

    def __init__(self) -> None:
        self._pause = _PAUSE_MIN

    def next(self) -> float:
        pause, self._pause = self._pause, min(2 * self._pause, _PAUSE_MAX)
        return random.uniform(pause / 2, pause)


def _best_first(nodes: dict[str, Place], route: Route) -> list[str]:
    """Equal nodes keep the client's order, and not the ring's. So requests share fewer and fuller messages."""
    preferred = {address: at * route.is_ordered for at, address in enumerate(route.addresses)}
    return sorted(nodes, key=lambda one: (nodes[one].slowness, preferred.get(one, math.inf), nodes[one].is_far))


class Nodes:
    """The nodes of a client. One address comes first among equals. It is random, to spread the load."""

    def __init__(self, runtime: Runtime, *, route: bool, region: str = "", fallback_region: str = "") -> None:
        self.runtime = runtime
        self.addresses = runtime.settings.addresses
        """The addresses that the caller has given."""
        self.given = Route(tuple(self.addresses))
        self.discovery = Discovery(runtime, is_on=route, region=region, fallback_region=fallback_region)
        self.home = self.discovery.home
        self.must_locate = route and (region != "" or len(self.addresses) > 1)
        """Whether an address may lead to another region, and the client has not asked for the regions yet."""
        self._located: Flag | None = None
        self.has_connected = False
        self.speeds: defaultdict[str, Speed] = defaultdict(Speed)
        self.hedges = HedgeBudget()
        self.writes = Windows(runtime, _WRITES_MAX)
        self.losers = Windows(runtime, 1)
        """The updates that have lost their first attempt."""
        self.lookups = Windows(runtime, 1)
        """The lookups of a keyspace's data type. The first one serves the others."""
        self.clock_offset = 0.0
        """The seconds by which the nodes' clocks are ahead, if a node has refused a request id for its time."""
        self.last_seen = 0
        """The highest timestamp of the writes that nodes have acknowledged."""
        self.receivers: OrderedDict[bytes, str] = OrderedDict()
        """The node that got each request id which the caller may send again."""
        self.named_regions: OrderedDict[bytes, str] = OrderedDict()
        """The region that was named with each request id which the caller may send again."""
        self._first_address = random.choice(self.addresses)
        self._answered: dict[str, float] = {}
        self._probed: dict[str, Flag] = {}
        self._places = self._compare(now())
        self._rankings: dict[Route, list[str]] = {}
        self._ranked_at = -math.inf

    @property
    def current(self) -> str:
        return next(iter(_best_first(self._compare(now()), self.given)), self._first_address)

    def is_reachable(self, address: str, time: float) -> bool:
        return self.speeds[address].estimate(time).state < State.DOWN and self.discovery.is_confirmed(address, time)

    def _best_reachable(self) -> str | None:
        time = now()
        return next((one for one in _best_first(self._compare(time), self.given) if self.is_reachable(one, time)), None)

    def _compare(self, time: float) -> dict[str, Place]:
        at = self.addresses.index(self._first_address)
        addresses = self.addresses[at:] + self.addresses[:at] + self.discovery.found
        estimates = {one: self.speeds[one].estimate(time) for one in addresses if self.home.allows(one)}
        return places(estimates) if estimates else {}

    async def locate(self, address: str, timeout: float) -> None:
        """Asks whether the cluster has regions, once for all requests. After a failure, a refresh will show that."""
        located, is_first = self._located or self.runtime.flag(), self._located is None
        self._located = located
        try:
            if not is_first:
                await located.wait(timeout)
            elif isinstance(answer := await self.runtime.call(address, ADMIN + "Members", b"", timeout), bytes):
                self.discovery.begin_with(address, answer)
        finally:
            self._ranked_at, self.must_locate = -math.inf, False
            located.set()

    def _refresh(self, time: float) -> None:
        if self.has_connected:
            self.discovery.advance(time, self._best_reachable)
        self._places, self._rankings, self._ranked_at = self._compare(time), {}, time
        for gone in set(self.speeds).difference(self._places):
            for table in (self.speeds, self._answered, self._probed):
                table.pop(gone, None)
        if len(self._places) > 1:
            for address in self._places:
                self.probe(address, PROBE_PERIOD * len(self._places))

    def _ranking(self, route: Route, time: float, age_max: float) -> list[str]:
        if not self.runtime.can_begin:
            return _best_first(self._compare(time), route)
        if time - self._ranked_at >= age_max or not self._places:
            self._refresh(time)
        if (ranking := self._rankings.get(route)) is None:
            ranking = self._rankings[route] = _best_first(self._places, route)
            if len(ranking) > 1:
                self.probe(ranking[0], PROBE_PERIOD)
        return ranking

    def ready(self, route: Route, time: float) -> list[str] | None:
        """The latest ranking, if it still holds and its best node needs no check."""
        ranking = self._rankings.get(route)
        if not ranking or time - self._ranked_at >= _RANKED_FOR or not self.is_trusted(ranking[0], time):
            return None
        return None if len(ranking) > 1 and self.speeds[ranking[0]].is_suspected(time) else ranking

    async def ranked(self, route: Route, timeout: float) -> list[str]:
        """All addresses, the best one first. If that may have frozen, waits until it answers or loses its place."""
        began = now()
        ranking = self._ranking(route, began, _RANKED_FOR)
        if len(ranking) <= 1 or not self.speeds[ranking[0]].is_suspected(began) or not self.runtime.can_begin:
            return ranking
        while True:
            time = now()
            ranking = self._ranking(route, time, _RANK_AGAIN_AFTER / 2)
            if not ranking:
                return ranking
            best = ranking[0]
            is_suspected = self.speeds[best].is_suspected(time) and self.speeds[best].estimate(time).state < State.DOWN
            if not is_suspected or time - began > min(timeout, DOWN_AFTER) or self.runtime.is_closed:
                return ranking
            self.probe(best, 0)
            probed = self._probed.get(best) or self.runtime.flag()
            await probed.wait(max(_RANK_AGAIN_AFTER, (time - began) / 8))

    def probe(self, address: str, period: float) -> None:
        """Starts a probe in the background, unless one is running or has ended within `period`."""
        began, speed = now(), self.speeds[address]
        if not speed.begin_probe(began, period):
            return
        probed = self._probed[address] = self.runtime.flag()

        def ended(answer: bytes | Failure, headers: dict[str, str]) -> None:
            if isinstance(answer, Failure) and answer.is_broken:
                self._distrust(address)
                self.discovery.lost(address)
                speed.end_probe(began, now(), None)
            else:
                self.answered(address)
                delay_us = headers.get(_PEER_DELAY_HEADER, "")
                peer_delay = float(delay_us) / 1e6 if delay_us.isdecimal() else 0.0
                speed.end_probe(began, now(), ProbeAnswer(answer == _SERVING, peer_delay))
            self._ranked_at = -math.inf
            probed.set()

        self.runtime.begin(address, _HEALTH_CHECK, b"", PROBE_TIMEOUT, ended)

    def sent(self, address: str, request: bytes) -> None:
        self.speeds[address].sent(now(), request)

    def is_trusted(self, address: str, time: float) -> bool:
        is_awake = time - self._answered.get(address, -math.inf) < _TRUSTED_FOR
        return is_awake and self.discovery.is_confirmed(address, time)

    def answered(self, address: str, answer: bytes = b"") -> None:
        speed, time = self.speeds[address], now()
        self._answered[address], self.has_connected = time, True
        self.discovery.heard(address, time)
        speed.answered(time, answer)

    def _distrust(self, address: str) -> None:
        self._answered.pop(address, None)

    def leave(self, address: str) -> None:
        self._distrust(address)
        self.speeds[address].failed(now())
        self._ranked_at = -math.inf
        if self._first_address == address:
            self._first_address = self.addresses[(self.addresses.index(address) + 1) % len(self.addresses)]

    def receiver(self, request_id: bytes) -> str | None:
        """The node that may know a request id. Another process with the same single address may have sent it."""
        return self.receivers.get(request_id, self.addresses[0] if len(self.addresses) == 1 else None)

    def remember(self, request_id: bytes, address: str) -> None:
        self.receivers[request_id] = address
        if len(self.receivers) > _RECEIVERS_MAX:
            self.receivers.popitem(last=False)

    def remember_region(self, request_id: bytes, region: str) -> None:
        self.named_regions[request_id] = region
        if len(self.named_regions) > _RECEIVERS_MAX:
            self.named_regions.popitem(last=False)

    def error(self, address: str, failure: Failure, key: kv.Key | None, *, is_write: bool) -> errors.Error:
        """The exception for a failed attempt."""
        if failure.is_unknown_method:
            return errors.Unsupported(f"{address} does not serve this call; check the port, or upgrade the node")
        if failure.detail is not None:
            self.answered(address)
            return error_of(failure.detail, key, is_write=is_write)
        message = printable(f"{address}: {failure.message}")
        if self.runtime.is_inherited:
            message += " (this client was used before a fork; create a new one in each process)"
        if not failure.is_broken:
            return error_of(kv.ErrorDetail(message=message), key, is_write=is_write)
        self.discovery.lost(address)
        if failure.is_unsent or not is_write:
            return errors.Unreachable(message)
        return errors.NoAnswer(f"no answer from {message}; the write may have happened. Read the key to find out")


class Search:
    """Goes round the nodes for one request, until its time is over. It begins with `first`, or the best node."""

    _has_begun = _was_silent = False
    _check_timeout = _FIRST_CHECK_TIMEOUT
    _refusal: errors.Error | None = None
    _backoff: Backoff | None = None

    def __init__(self, nodes: Nodes, timeout: float, first: str | None = None, key: kv.Key | None = None) -> None:
        self._nodes, self._first = nodes, first
        self._route = None if key is None else nodes.discovery.routes.of(key)
        self._began, self._timeout = now(), timeout
        self._end = self._began + timeout
        self._round: list[str] = []
        self._failures: dict[str, errors.Error] = {}

    @property
    def remaining(self) -> float:
        return self._end - now()

    @property
    def _attempt_min(self) -> float:
        return min(_ATTEMPT_MIN, self._timeout / 2)

    def first_at_once(self) -> str | None:
        """A shortcut for `next` that nearly all requests take: the address of a first attempt that need not wait."""
        nodes = self._nodes
        if self._has_begun or self._first or self._timeout < _ATTEMPT_MIN or nodes.runtime.is_closed:
            return None
        nodes.runtime.enter()
        if nodes.must_locate or (ranking := nodes.ready(self._route or nodes.given, self._began)) is None:
            return None
        self._has_begun, self._round = True, ranking[1:]
        return ranking[0]

    async def next(self) -> str:
        """The address for the next attempt. Raises the most telling error so far if there is no further attempt."""
        nodes = self._nodes
        while not nodes.runtime.is_closed:
            nodes.runtime.enter()
            time = now()
            if self._end - time < self._attempt_min:
                raise self._error()
            if not self._round:
                await self._next_round()
                continue
            address = self._round.pop(0)
            if not nodes.home.allows(address):
                continue
            if not nodes.is_trusted(address, time) and not (
                await self._passes_check(address)
                and self.remaining >= self._attempt_min
                and not nodes.runtime.is_closed
            ):
                continue
            if not (nodes.must_locate and nodes.runtime.can_begin):
                if nodes.home.allows(address):
                    return address
                continue
            await nodes.locate(address, min(self._check_timeout, self.remaining / 2))
            self._round.insert(0, address)
        raise errors.Closed("the client is closed; create a new one")

    @property
    def second(self) -> str | None:
        """The address that follows in this round."""
        return next(filter(self._nodes.home.allows, self._round), None)

    def stand_in(self) -> str | None:
        """A later node of this round that answers, if there is time for another attempt. Starts the probes for that.

        If no node answers, the fault may be the client's own, and the running attempt is the best hope.
        """
        nodes, time = self._nodes, now()
        if self._end - time < 2 * self._attempt_min:
            return None
        for address in filter(nodes.home.allows, self._round):
            nodes.probe(address, PROBE_PERIOD)
            if nodes.is_reachable(address, time):
                return address if nodes.is_trusted(address, time) else None
        return None

    def leave_route(self) -> bool:
        """Turns from the owners of the key to the given addresses. Returns false if the request had no route."""
        if self._route is None:
            return False
        self._route = None
        self._round.clear()
        return True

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
        discovery = self._nodes.discovery
        is_confirmed = discovery.is_confirmed(address, now())
        answer = await self._nodes.runtime.call(
            address, _HEALTH_CHECK if is_confirmed else ADMIN + "Status", b"", timeout
        )
        if isinstance(answer, Failure):
            if answer.is_broken or not is_confirmed:
                self._was_silent |= answer.code == grpc.StatusCode.DEADLINE_EXCEEDED
                self.failed(address, self._nodes.error(address, answer, None, is_write=False))
                return False
        elif not is_confirmed and not discovery.confirm(address, answer, now()):
            self.failed(address, errors.Unreachable(f"{address} no longer leads to a member of the cluster"))
            return False
        self._nodes.answered(address)
        return True

    async def _next_round(self) -> None:
        if self._has_begun:
            await self._pause()
        self._has_begun = True
        self._round.extend(await self._nodes.ranked(self._route or self._nodes.given, self.remaining / 4))
        if self._nodes.home.is_missing:
            raise errors.Invalid(
                f"the cluster has no region {self._nodes.home.name!r}, and nothing was changed; "
                "`mks region list` shows those that exist"
            )
        if self._first and self._first in self._round:
            self._round.remove(self._first)
            self._round.insert(0, self._first)

    async def _pause(self) -> None:
        # If no connection has ever worked, the likely cause is a wrong address or certificate. Waiting won't help.
        is_misconfigured = not self._nodes.has_connected and not self._was_silent
        if is_misconfigured or self._is_unsupported():
            raise self._error()
        self._backoff = self._backoff or Backoff()
        await self._nodes.runtime.sleep(max(0, min(self._backoff.next(), self.remaining)))
        self._check_timeout = min(2 * self._check_timeout, 4 * _FIRST_CHECK_TIMEOUT)

    def _is_unsupported(self) -> bool:
        given = list(filter(self._nodes.home.allows, self._nodes.addresses))
        return bool(given) and all(isinstance(self._failures.get(address), errors.Unsupported) for address in given)

    def _error(self) -> errors.Error:
        if self._refusal:
            return self._refusal
        causes = "; ".join(map(str, self._failures.values()))
        kind = errors.Unsupported if self._is_unsupported() else errors.Unreachable
        if self._nodes.home.has_regions and (name := self._nodes.home.name):
            return kind(
                f"no node of region {name!r} could serve the request, and nothing was changed. "
                f"The client does not ask other regions: {causes or 'none has answered in time'}"
            )
        causes = causes or "the timeout is too short"
        return kind(f"no node could serve the request, and nothing was changed: {causes}")
