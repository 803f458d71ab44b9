"""Read-modify-write of one key."""

import inspect
import math
import threading
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from typing import TypeAlias

from . import errors
from ._arguments import Data, to_bytes, wall_time
from ._calls import Scope, get
from ._proto import kv
from ._records import Record, Written
from ._transport.runtime import now
from ._transport.tasks import Tasks
from ._transport.windows import Place
from ._writes import current_after, put, put_keeping_ttl, unchanged

Change: TypeAlias = Callable[[bytes | None], Data | Awaitable[Data]]
Merge: TypeAlias = Callable[[list[bytes]], Data | Awaitable[Data]]

# The winner of a contested update pauses for the time of this many attempts, so that other clients get a turn.
_ATTEMPTS_SKIPPED = 16
_TURN_PAUSE_MAX = 1.0
_TURN_KEYS_MAX = 64


class Turns:
    """Makes clients take turns when they update the same key.

    After a conflict, the client that is closest to the key's coordinator wins the next round, and could starve all
    others. A pause would only outdate a loser's value, so the winner pauses before it updates that key again.
    """

    def __init__(self) -> None:
        self._until: dict[bytes, float] = {}
        self._guard = threading.Lock()

    def pause(self, key: kv.Key) -> float:
        return self._until.get(key.SerializeToString(), 0) - now()

    def won(self, key: kv.Key, attempt_seconds: float) -> None:
        with self._guard:
            running = [(name, until) for name, until in self._until.items() if until > now()]
            pause = min(attempt_seconds * _ATTEMPTS_SKIPPED, _TURN_PAUSE_MAX)
            self._until = dict([*running[1 - _TURN_KEYS_MAX :], (key.SerializeToString(), now() + pause)])


async def update(
    scope: Scope, turns: Turns, key: kv.Key, change: Change, merge: Merge | None, ttl_ms: int | None, *, keep_ttl: bool
) -> Written:
    keep_ttl = keep_ttl or ttl_ms is None
    if (pause := turns.pause(key)) > 0:
        await scope.nodes.runtime.sleep(pause)
    record = await get(scope, key)
    attempts, spent = 0, 0.0
    with ExitStack() as stack:
        while True:
            value = await _new_value(scope, record, change, merge)
            keeps = keep_ttl and bool(record)
            # A sloppy put can't ask the owners for the expiry, so it sends the one that was read.
            write = put_keeping_ttl if keeps and not scope.sloppy else put
            if record.context:
                # The value may also expire before the write, which must not make it permanent.
                ttl_ms = _time_left_ms(record) if keeps else ttl_ms
                return await write(scope, key, value, scope.write_options(ttl_ms=ttl_ms, context=record.context), None)
            attempts, sent = attempts + 1, now()
            try:
                # If the keyspace is neither causal nor linearizable, the node refuses the condition and explains why.
                written = await write(scope, key, value, scope.write_options(ttl_ms=ttl_ms), unchanged(record.revision))
            except errors.ConditionFailed as failed:
                spent += now() - sent
                # Only one update wins each round, so N of this client would need N * N / 2 attempts without a queue.
                place = (
                    stack.enter_context(scope.nodes.losers.place(key.SerializeToString())) if attempts == 1 else None
                )
                if place and place.must_wait:
                    await _wait_for_earlier_losers(scope, place)
                    record = await get(scope, key)
                else:
                    # No pause: a node serves a key's requests in their order of arrival, so a late one is outdated.
                    record = await current_after(scope, key, failed)
                continue
            if attempts > 1:
                turns.won(key, (spent + now() - sent) / attempts)
            return written


def _time_left_ms(record: Record) -> int:
    """Zero if the value never expires."""
    return max(1, math.ceil((record.expires.timestamp() - wall_time()) * 1000)) if record.expires else 0


async def _wait_for_earlier_losers(scope: Scope, place: Place) -> None:
    """Gives up if none of them ends within the timeout, because a caller's function may hang."""
    before = place.ahead
    while not await place.wait(scope.timeout) and place.ahead < before:
        before = place.ahead


async def _new_value(scope: Scope, record: Record, change: Change, merge: Merge | None) -> bytes:
    if merge and len(record.versions) > 1:
        return await _result(scope, change(await _result(scope, merge(record.values), "merge")), "change")
    return await _result(scope, change(record.value), "change")


async def _result(scope: Scope, result: Data | Awaitable[Data], function: str) -> bytes:
    if not isinstance(result, Awaitable):
        return to_bytes(result, f"the result of `{function}`")
    if isinstance(scope.nodes.runtime, Tasks):
        return to_bytes(await result, f"the result of `{function}`")
    if inspect.iscoroutine(result):
        result.close()
    raise TypeError(f"`{function}` is an async function; use AsyncClient, or pass an ordinary function")
