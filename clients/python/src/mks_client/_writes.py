"""Writes of one key: put, delete, touch, and read-modify-write."""

import math
import threading
import time
from collections.abc import Callable

from google.protobuf.message import Message

from . import errors
from ._arguments import Data, to_bytes, to_condition
from ._calls import Call, Repeat, Scope, get
from ._proto import kv
from ._records import Record, Written, written_of
from ._transport.runtime import KV, now

# The winner of a contested update pauses for the time of this many attempts, so that other clients get a turn.
_ATTEMPTS_SKIPPED = 16
_TURN_PAUSE_MAX = 1.0
_TURN_KEYS_MAX = 64


async def put(
    scope: Scope, key: kv.Key, value: bytes, options: kv.WriteOptions, condition: kv.Condition | None
) -> Written:
    return written_of(await send_put(scope, key, value, options, condition))


async def send_put(
    scope: Scope, key: kv.Key, value: bytes, options: kv.WriteOptions, condition: kv.Condition | None
) -> kv.WriteResponse:
    request = kv.PutRequest(key=key, value=value, options=options)
    if condition is None:
        return await _write(scope, "Put", request, request, Repeat.IF_LINEARIZABLE)
    # Only linearizable keyspaces take conditions, so a retry is safe in any keyspace.
    conditional = kv.PutIfRequest(put=request, condition=condition)
    return await _write(scope, "PutIf", conditional, conditional.put, Repeat.ONCE)


async def put_keeping_ttl(
    scope: Scope, key: kv.Key, value: bytes, options: kv.WriteOptions, condition: kv.Condition | None
) -> Written:
    request = kv.PutKeepingTtlRequest(put=kv.PutRequest(key=key, value=value, options=options), condition=condition)
    repeat = Repeat.IF_LINEARIZABLE if condition is None else Repeat.ONCE
    return written_of(await _write(scope, "PutKeepingTtl", request, request.put, repeat))


async def touch(scope: Scope, key: kv.Key, options: kv.WriteOptions) -> bool:
    request = kv.TouchRequest(key=key, options=options)
    try:
        # An attempt that was stuck would give its lifetime to a later value.
        await _write(scope, "Touch", request, request, Repeat.IF_LINEARIZABLE)
    except errors.NotFound:
        return False
    return True


async def delete(scope: Scope, key: kv.Key, options: kv.WriteOptions, condition: kv.Condition | None) -> Written:
    request = kv.DeleteRequest(key=key, options=options)
    if condition is None:
        return written_of(await _write(scope, "Delete", request, request, Repeat.IF_LINEARIZABLE_OR_DATA_TYPE))
    conditional = kv.DeleteIfRequest(delete=request, condition=condition)
    return written_of(await _write(scope, "DeleteIf", conditional, conditional.delete, Repeat.ONCE))


async def _write(
    scope: Scope,
    method: str,
    request: Message,
    write: kv.PutRequest | kv.DeleteRequest | kv.TouchRequest,
    repeat: Repeat,
) -> kv.WriteResponse:
    async with scope.turn(write.options):
        call = Call(scope, KV + method, request, write.options, repeat, write.key)
        response = kv.WriteResponse.FromString(await call.send())
        scope.keep_token(response.session)
    return response


def unchanged(revision: int) -> kv.Condition | None:
    """The condition that a key still has this revision. Zero stands for an absent key."""
    return to_condition(False, False, revision)


async def current_after(scope: Scope, key: kv.Key, failed: errors.ConditionFailed) -> Record:
    return await get(scope, key) if failed.value_omitted else failed.current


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
    scope: Scope,
    turns: Turns,
    key: kv.Key,
    change: Callable[[bytes | None], Data],
    merge: Callable[[list[bytes]], Data] | None,
    ttl_ms: int | None,
    *,
    keep_ttl: bool,
) -> Written:
    write = put_keeping_ttl if keep_ttl else put
    if (pause := turns.pause(key)) > 0:
        await scope.nodes.runtime.sleep(pause)
    record = await get(scope, key)
    attempts, spent = 0, 0.0
    while True:
        if merge and len(record.versions) > 1:
            value: bytes | None = to_bytes(merge(record.values), "the result of `merge`")
        else:
            value = record.value
        value = to_bytes(change(value), "the result of `change`")
        if record.context:
            if keep_ttl and record.expires:
                # The value may expire before the write, which must not make it permanent.
                ttl_ms = max(1, math.ceil((record.expires.timestamp() - time.time()) * 1000))
            return await write(scope, key, value, scope.write_options(ttl_ms=ttl_ms, context=record.context), None)
        attempts, sent = attempts + 1, now()
        try:
            # In a keyspace that is neither causal nor linearizable, the node refuses the condition and explains why.
            written = await write(scope, key, value, scope.write_options(ttl_ms=ttl_ms), unchanged(record.revision))
        except errors.ConditionFailed as failed:
            # No pause: a node serves a key's requests in their order of arrival, so a late one is always outdated.
            spent += now() - sent
            record = await current_after(scope, key, failed)
            continue
        if attempts > 1:
            turns.won(key, (spent + now() - sent) / attempts)
        return written
