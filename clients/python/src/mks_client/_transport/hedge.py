"""Sends a late read to a second node, within a budget."""

from collections.abc import Callable
from functools import partial

from .nodes import Nodes
from .runtime import SILENT, Failure, now
from .speed import DOWN_AFTER, State


def _is_served(answer: bytes | Failure) -> bool:
    return not isinstance(answer, Failure) or (answer.detail is not None and answer.detail.reason == "NOT_FOUND")


class HedgedRead:
    """One attempt of a read. Only a success of the second node counts, so a hedge never fails a read."""

    def __init__(self, nodes: Nodes, path: str, request: bytes, timeout: float) -> None:
        self._nodes, self._path, self._request = nodes, path, request
        self._began = now()
        self._end = self._began + timeout
        self._answers: list[tuple[str, bytes | Failure]] = []
        self._answered = nodes.runtime.flag()
        self._cancels: list[Callable[[], object]] = []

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
            # This also ends the cycle of references through the calls, which would keep large answers in memory.
            while self._cancels:
                self._cancels.pop()()

    def _may_hedge(self, first: str, second: str) -> bool:
        nodes, time = self._nodes, now()
        is_in_doubt = nodes.speeds[first].is_in_doubt(time)
        if is_in_doubt:
            nodes.probe(first, 0)
        # Leaving a node that answers nothing at all is a failover, and needs no budget.
        is_frozen = is_in_doubt and nodes.speeds[first].estimate(time).state is State.DOWN
        return nodes.is_reachable(second, time) and (is_frozen or nodes.hedges.take())

    def _ask(self, address: str, time: float, take: Callable[[str, bytes | Failure, object], None]) -> None:
        self._nodes.speeds[address].sent(time, self._request)
        ended = partial(take, address)
        self._cancels.append(self._nodes.runtime.begin(address, self._path, self._request, self._end - time, ended))

    def _take(self, address: str, answer: bytes | Failure, _headers: object) -> None:
        self._answers.append((address, answer))
        self._answered.set()

    def _take_success(self, address: str, answer: bytes | Failure, headers: object) -> None:
        if _is_served(answer):
            self._take(address, answer, headers)
