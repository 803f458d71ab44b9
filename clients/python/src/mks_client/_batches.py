"""Reads and writes of many keys."""

import copy
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from contextlib import AsyncExitStack
from dataclasses import KW_ONLY, dataclass, replace
from datetime import datetime

from . import errors
from ._arguments import Data, Key, expires_ms, to_bytes, to_condition
from ._calls import Call, Repeat, Scope, take_places
from ._proto import kv
from ._records import Context, Record, Written, context_bytes, record_of, written_of
from ._transport.failures import error_of, overruled
from ._transport.nodes import Backoff
from ._transport.runtime import KV, now

# By default, a node takes 1,000 items and 16 MiB in one request.
_ITEMS_MAX = 1000
_BYTES_MAX = 8 << 20
# With fewer seconds left, a further batch would only turn clear errors into unknown outcomes.
_RESEND_TIME_MIN = 1.0


@dataclass(frozen=True)
class Put:
    """A put in a batch. The fields mean what the arguments of `put` mean."""

    key: Key
    value: Data
    _: KW_ONLY
    expires: datetime | None = None
    context: Context | None = None
    if_absent: bool = False
    if_present: bool = False
    if_revision: int | None = None


@dataclass(frozen=True)
class Delete:
    """A delete in a batch. The fields mean what the arguments of `delete` mean."""

    key: Key
    _: KW_ONLY
    context: Context | None = None
    if_present: bool = False
    if_revision: int | None = None


def _encode(scope: Scope, write: Put | Delete) -> kv.BatchIfItem:
    if not isinstance(write, Put | Delete):
        raise TypeError(f"an item of a batch must be a Put or a Delete, not {type(write).__name__}")
    item = kv.BatchItem(key=scope.key(write.key), context=context_bytes(write.context))
    if isinstance(write, Put):
        item.MergeFrom(kv.BatchItem(value=to_bytes(write.value, "a value"), expires_ms=expires_ms(write.expires)))
    if_absent = isinstance(write, Put) and write.if_absent
    return kv.BatchIfItem(item=item, condition=to_condition(if_absent, write.if_present, write.if_revision))


def _parts(items: list[kv.BatchIfItem]) -> Iterator[list[kv.BatchIfItem]]:
    start, size = 0, 0
    for at, item in enumerate(items):
        if at > start and (at - start == _ITEMS_MAX or size + item.ByteSize() > _BYTES_MAX):
            yield items[start:at]
            start, size = at, 0
        size += item.ByteSize()
    if items:
        yield items[start:]


async def batch(scope: Scope, writes: Iterable[Put | Delete], ttl_ms: int | None) -> list[Written | errors.Error]:
    items = [_encode(scope, write) for write in writes]
    results: list[Written | errors.Error] = []
    for part in _parts(items):
        try:
            results += await _write_part(scope, part, ttl_ms)
        except errors.Error as error:
            if not results:
                raise
            unsent = copy.copy(error)
            unsent.may_have_happened = False
            return results + [error] * len(part) + [unsent] * (len(items) - len(results) - len(part))
    return results


async def _write_part(scope: Scope, items: list[kv.BatchIfItem], ttl_ms: int | None) -> list[Written | errors.Error]:
    """Sends a batch. Items that changed nothing and may succeed later, as after `Busy`, go into a further batch."""
    end, backoff = now() + scope.timeout, Backoff()
    if any(item.HasField("condition") for item in items):
        # As a new write, an item could fail its condition because of its own first attempt.
        scope = replace(scope, idempotent=False)
    results = await _send(scope, items, ttl_ms)
    for kind in (errors.ClientClock, errors.OutcomeUnknown) if scope.idempotent else (errors.ClientClock,):
        if again := _failed_with(kind, items, results):
            await _send_anew(replace(scope, timeout=max(end - now(), _RESEND_TIME_MIN)), items, again, results, ttl_ms)
    # Only the last item of a key is sent again. An earlier one would overwrite the later ones.
    again = sorted({item.item.key.SerializeToString(): at for at, item in enumerate(items)}.values())
    while again := [at for at in again if _is_postponed(results[at])]:
        pause = backoff.next()
        if (left := end - now() - pause) < _RESEND_TIME_MIN:
            break
        if any(isinstance(results[at], errors.NoOwner | errors.ClockOff) for at in again):
            scope.nodes.leave(scope.nodes.current)
        await scope.nodes.runtime.sleep(pause)
        await _send_anew(replace(scope, timeout=left), items, again, results, ttl_ms)
    return results


async def _send_anew(
    scope: Scope,
    items: list[kv.BatchIfItem],
    again: list[int],
    results: list[Written | errors.Error],
    ttl_ms: int | None,
) -> None:
    """Sends the items at the positions `again` as a new batch. A refusal does not replace an unknown outcome."""
    try:
        resent = await _send(scope, [items[at] for at in again], ttl_ms)
    except errors.Error as error:
        resent = [error] * len(again)
    for at, result in zip(again, resent, strict=True):
        if _may_be_written(result) or not _may_be_written(results[at]):
            results[at] = result


def _failed_with(
    kind: type[errors.Error], items: list[kv.BatchIfItem], results: list[Written | errors.Error]
) -> list[int]:
    """The positions of the items with this error, except those that could overwrite a later item of their key."""
    failed = [at for at, result in enumerate(results) if isinstance(result, kind)]
    if not failed:
        return failed
    others = (at for at, result in enumerate(results) if _may_be_written(result) and not isinstance(result, kind))
    last = {items[at].item.key.SerializeToString(): at for at in others}
    return [at for at in failed if at > last.get(items[at].item.key.SerializeToString(), -1)]


def _may_be_written(result: Written | errors.Error) -> bool:
    return isinstance(result, Written) or result.may_have_happened


def _is_postponed(result: Written | errors.Error) -> bool:
    return isinstance(result, errors.Error) and result.is_transient and not result.may_have_happened


async def _send(scope: Scope, items: list[kv.BatchIfItem], ttl_ms: int | None) -> list[Written | errors.Error]:
    options = scope.write_options(ttl_ms=ttl_ms)
    request: kv.BatchIfRequest | kv.BatchRequest
    if any(item.HasField("condition") for item in items):
        method, request = "BatchIf", kv.BatchIfRequest(items=items, options=options)
    else:
        method, request = "Batch", kv.BatchRequest(items=[item.item for item in items], options=options)
    outcomes = Outcomes()
    async with scope.turn(request.options), AsyncExitStack() as places:
        await take_places(scope, places, [item.item.key for item in items])
        call = Call(scope, KV + method, request, request.options, Repeat.PLAIN)
        while True:
            try:
                response = kv.BatchResponse.FromString(await call.send())
            except errors.Error:
                if not outcomes.results:
                    raise
                break
            scope.keep_token(response.session)
            results = [_result(item.item.key, result) for item, result in zip(items, response.results, strict=True)]
            scope.note_written(max(result.written.written for result in response.results))
            if refusal := next((one for one in results if isinstance(one, errors.ClientClock)), None):
                scope.correct_clock(refusal)
            unfinished = outcomes.add(results, is_retry=request.options.retried)
            if unfinished is None or not await call.try_again(unfinished):
                break
    return outcomes.end(call.effective_attempts)


def _result(key: kv.Key, result: kv.BatchResult) -> Written | errors.Error:
    if result.written.overruled:
        return overruled()
    return written_of(result.written) if result.HasField("written") else error_of(result.error, key, is_write=True)


class Outcomes:
    """The results of a batch over all its attempts.

    A success is final. So is a failed condition in a retry, which the key records. After any other error, another
    attempt may still have written the item, unless the validator has stopped the item in every attempt.
    """

    def __init__(self) -> None:
        self.results: list[Written | errors.Error] = []
        self._final: set[int] = set()
        self._stopped: Counter[int] = Counter()

    def add(self, results: list[Written | errors.Error], *, is_retry: bool) -> errors.Error | None:
        """Adds the results of an attempt. Returns the error of an item whose outcome a retry may clear up."""
        self.results = [self.results[at] if at in self._final else result for at, result in enumerate(results)]
        for at, result in enumerate(self.results):
            if isinstance(result, Written) or (is_retry and isinstance(result, errors.ConditionFailed)):
                self._final.add(at)
            elif isinstance(result, errors.ValueRefused | errors.InspectorFailed):
                self._stopped[at] += 1
        failed = (result for result in self.results if isinstance(result, errors.Error))
        return next((error for error in failed if error.is_transient and (is_retry or error.may_have_happened)), None)

    def end(self, attempts: int) -> list[Written | errors.Error]:
        for at, result in enumerate(self.results):
            if attempts > 1 and at not in self._final and isinstance(result, errors.Error):
                if not result.may_have_happened and self._stopped[at] < attempts:
                    self.results[at] = errors.NoAnswer(
                        f"one attempt to write this item failed with {result.reason}, but another attempt may have "
                        "written it. Read the key to find out"
                    )
        return self.results


def all_written(results: list[Written | errors.Error]) -> list[Written]:
    failed = [result for result in results if isinstance(result, errors.Error)]
    if failed:
        error = errors.BatchIncomplete(f"{len(failed)} of {len(results)} items failed, the first with: {failed[0]}")
        error.results = results
        error.may_have_happened = len(failed) < len(results) or any(one.may_have_happened for one in failed)
        raise error
    return [result for result in results if isinstance(result, Written)]


async def get_many(scope: Scope, keys: list[kv.Key]) -> list[Record]:
    records: dict[int, Record] = {}
    waiting, size = deque(enumerate(keys)), _ITEMS_MAX
    while waiting:
        part = dict(waiting.popleft() for _ in range(min(size, len(waiting))))
        read = await _get_some(scope, part)
        records |= read
        waiting.extend((at, key) for at, key in part.items() if at not in read)
        # A response has room for few large values, and a rate limit counts every key that was asked for.
        size = min(2 * len(read), _ITEMS_MAX)
    return [records[at] for at in range(len(keys))]


async def _get_some(scope: Scope, keys: dict[int, kv.Key]) -> dict[int, Record]:
    """Reads at least one of the keys, and as many as fit into a response. Keys that fail are asked for again."""
    request = kv.GetManyRequest(keys=keys.values(), options=scope.read_options())
    records: dict[int, Record] = {}
    async with scope.turn(request.options):
        call = Call(scope, KV + "GetMany", request, request.options, Repeat.READ)
        while True:
            response = kv.GetManyResponse.FromString(await call.send())
            scope.keep_token(response.session)
            failed: dict[int, errors.Error] = {}
            for (at, key), result in zip(keys.items(), response.results, strict=False):
                if result.HasField("found"):
                    records[at] = record_of(key, result.found)
                else:
                    failed[at] = error_of(result.error, key, is_write=False)
            if not failed:
                return records
            error = min(failed.values(), key=lambda one: one.is_transient)
            if not await call.try_again(error):
                raise error
            keys = {at: keys[at] for at in failed}
            del request.keys[:]
            request.keys.extend(keys.values())
            request.options.session = response.session or request.options.session


async def delete_range(scope: Scope, request: kv.DeleteRangeRequest) -> int:
    request.options.CopyFrom(scope.write_options())
    request.options.request_id = b""
    count = 0
    while True:
        try:
            async with scope.turn(request.options):
                call = Call(scope, KV + "DeleteRange", request, request.options, Repeat.NEVER, request.key)
                call.stages = 2
                page = kv.DeleteRangeResponse.FromString(await call.send())
                scope.keep_token(page.session)
            count += page.count - page.overruled
            if page.HasField("error"):
                raise error_of(page.error, None, is_write=True)
            if page.overruled:
                raise overruled()
        except errors.Error as error:
            error.may_have_happened |= count > 0
            raise
        if not page.next:
            return count
        request.next = page.next
