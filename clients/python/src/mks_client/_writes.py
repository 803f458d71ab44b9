"""Writes of one key: put, delete and touch."""

from google.protobuf.message import Message

from . import errors
from ._arguments import to_condition
from ._calls import Repeat, Scope, get, write_key
from ._proto import kv
from ._records import Record, Written, written_of
from ._transport.failures import overruled
from ._transport.runtime import KV


async def put(
    scope: Scope, key: kv.Key, value: bytes, options: kv.WriteOptions, condition: kv.Condition | None
) -> Written:
    return written_of(await send_put(scope, key, value, options, condition))


async def send_put(
    scope: Scope, key: kv.Key, value: bytes, options: kv.WriteOptions, condition: kv.Condition | None
) -> kv.WriteResponse:
    request = kv.PutRequest(key=key, value=value, options=options)
    if condition is None:
        return await _write(scope, "Put", request, request, Repeat.PLAIN)
    # Only linearizable keyspaces take conditions, so a retry is safe in any keyspace.
    conditional = kv.PutIfRequest(put=request, condition=condition)
    return await _write(scope, "PutIf", conditional, conditional.put, Repeat.ONCE)


async def put_keeping_ttl(
    scope: Scope, key: kv.Key, value: bytes, options: kv.WriteOptions, condition: kv.Condition | None
) -> Written:
    request = kv.PutKeepingTtlRequest(put=kv.PutRequest(key=key, value=value, options=options), condition=condition)
    repeat = Repeat.PLAIN if condition is None else Repeat.ONCE
    return written_of(await _write(scope, "PutKeepingTtl", request, request.put, repeat))


async def touch(scope: Scope, key: kv.Key, options: kv.WriteOptions) -> bool:
    request = kv.TouchRequest(key=key, options=options)
    try:
        await _write(scope, "Touch", request, request, Repeat.PLAIN)
    except errors.NotFound:
        return False
    return True


async def delete(scope: Scope, key: kv.Key, options: kv.WriteOptions, condition: kv.Condition | None) -> Written:
    request = kv.DeleteRequest(key=key, options=options)
    if condition is None:
        response = await _write(scope, "Delete", request, request, Repeat.PLAIN)
        if response.overruled:
            raise overruled()
        return written_of(response)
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
        answer = await write_key(scope, KV + method, request, write.options, repeat, write.key)
        response = kv.WriteResponse.FromString(answer)
        scope.keep_token(response.session)
        scope.note_written(response.written)
    return response


def unchanged(revision: int) -> kv.Condition | None:
    """The condition that a key still has this revision. Zero stands for an absent key."""
    return to_condition(False, False, revision)


async def current_after(scope: Scope, key: kv.Key, failed: errors.ConditionFailed) -> Record:
    return await get(scope, key) if failed.value_omitted else failed.current
