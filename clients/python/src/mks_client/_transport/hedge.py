"""Attempts that don't wait for a slow node. A late read also goes to a second node, and a write leaves a frozen one."""

import math
from collections.abc import Callable
from functools import partial

import grpc

from .nodes import PROBE_PERIOD, Nodes, Search
from .runtime import SILENT, Failure, now
from .speed import DOWN_AFTER, State

# The seconds between two looks of a waiting write at its node.
_WATCH_PERIOD = 0.1
_FROZEN = Failure(grpc.StatusCode.DEADLINE_EXCEEDED, "the node answers no health check")


def _is_served(answer: bytes | Failure) -> bool:
    return not isinstance(answer, Failure) or (answer.detail is not None and answer.detail.reason == "NOT_FOUND")


class _Attempt:
    """Runs its calls in the background, so that the caller can look at the node while it waits."""

    def __init__(self, nodes: Nodes, path: str, request: bytes, timeout: float) -> None:
        self._nodes, self._path, self._request = nodes, path, request
        self._began = now()
        self._end = self._began + timeout
        self._answers: list[tuple[str, bytes | Failure]] = []
        self._answered = nodes.runtime.flag()
        self._cancels: list[Callable[[], object]] = []

    def _ask(self, address: str, time: float, take: Callable[[str, bytes | Failure, object], None]) -> None:
        self._nodes.speeds[address].sent(time, self._request)
        ended = partial(take, address)
        self._cancels.append(self._nodes.runtime.begin(address, self._path, self._request, self._end - time, ended))

    def _take(self, address: str, answer: bytes | Failure, _headers: object) -> None:
        self._answers.append((address, answer))
        self._answered.set()

    def _is_frozen(self, address: str, time: float) -> bool:
        """Starts a probe if the node is suspected to be frozen."""
        speed = self._nodes.speeds[address]
        if not speed.is_suspected(time):
            return False
        self._nodes.probe(address, 0)
        return speed.estimate(time).state is State.DOWN

    def _cancel(self) -> None:
        # This also ends the cycle of references through the calls, which would keep large answers in memory.
        while self._cancels:
            self._cancels.pop()()


class HedgedRead(_Attempt):
    """One attempt of a read. Only a success of the second node counts, so a hedge never fails a read."""

    async def send(self, first: str, second: str) -> tuple[str, bytes | Failure]:
        """Returns the node whose answer counts, and that answer."""
        nodes = self._nodes
        try:
            self._ask(first, self._began, self._take)
            wait = nodes.hedges.late_after(nodes.speeds[second].delay)
            while not await self._answered.wait(wait) and not self._answers and now() < self._end:
                if len(self._cancels) == 1 and self._may_hedge(first, second):
                    self._ask(second, now(), self._take_success)
                wait = DOWN_AFTER
            nodes.hedges.record_read(now() - self._began)
            return self._answers[0] if self._answers else (first, SILENT)
        finally:
            self._cancel()

    def _may_hedge(self, first: str, second: str) -> bool:
        nodes, time = self._nodes, now()
        # Leaving a node that answers nothing at all is a failover, and needs no budget.
        is_frozen = self._is_frozen(first, time)
        return nodes.is_reachable(second, time) and (is_frozen or nodes.hedges.take())

    def _take_success(self, address: str, answer: bytes | Failure, headers: object) -> None:
        if _is_served(answer):
            self._take(address, answer, headers)


class WatchedWrite(_Attempt):
    """One attempt of a write. It ends early with an unknown outcome if its node freezes."""

    async def send(self, address: str, search: Search) -> bytes | Failure:
        try:
            self._ask(address, self._began, self._take)
            # The call ends by its own timeout, and only it knows whether it was sent. The waits are counted, so that a
            # blocked event loop does not use up the margin for that.
            for _ in range(math.ceil((self._end - self._began + DOWN_AFTER) / _WATCH_PERIOD)):
                if await self._answered.wait(_WATCH_PERIOD) or self._answers:
                    break
                if self._way_out(address, search):
                    return self._answers[0][1] if self._answers else _FROZEN
            return self._answers[0][1] if self._answers else SILENT
        finally:
            self._cancel()

    def _way_out(self, address: str, search: Search) -> str | None:
        """The node that can take over, if this one has frozen."""
        nodes, time = self._nodes, now()
        is_frozen = self._is_frozen(address, time)
        nodes.probe(address, PROBE_PERIOD)
        other = search.stand_in() if nodes.speeds[address].is_suspected(time) else None
        # A stopping node refuses probes at once, but still answers the writes that it has begun.
        return other if is_frozen and time - self._began >= DOWN_AFTER else None
