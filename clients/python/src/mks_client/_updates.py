"""Read-modify-write of one key: the loop around the user's functions."""

from collections.abc import Awaitable, Callable, Coroutine
from typing import TypeAlias

from . import _core
from ._arguments import Data, Key, to_bytes
from ._records import Record, Written
from ._waits import Run, blocking

Change: TypeAlias = Callable[[bytes | None], Data | Awaitable[Data]]
Merge: TypeAlias = Callable[[list[bytes]], Data | Awaitable[Data]]


async def update(
    scope: _core.Scope, run: Run, key: Key, change: Change, merge: Merge | None, ttl_ms: int | None, *, keep_ttl: bool
) -> Written:
    step: Written | _core.Update = await run(scope.begin_update(key))
    while not isinstance(step, Written):
        try:
            write = step.write(await _new_value(run, step.current, change, merge), ttl_ms, keep_ttl or ttl_ms is None)
        finally:
            step.close()
        step = await run(write)
    return step


async def _new_value(run: Run, record: Record, change: Change, merge: Merge | None) -> bytes:
    if merge and len(record.versions) > 1:
        return await _result(run, change(await _result(run, merge(record.values), "merge")), "change")
    return await _result(run, change(record.value), "change")


async def _result(run: Run, result: Data | Awaitable[Data], function: str) -> bytes:
    if not isinstance(result, Awaitable):
        return to_bytes(result, f"the result of `{function}`")
    if run is not blocking:
        return to_bytes(await result, f"the result of `{function}`")
    if isinstance(result, Coroutine):
        result.close()
    raise TypeError(f"`{function}` is an async function; use AsyncClient, or pass an ordinary function")
