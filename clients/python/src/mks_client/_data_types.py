"""Operations and questions of data types, and a class for each built-in type."""

import json
import operator
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, ClassVar
from uuid import UUID

from . import _type_check, errors
from ._arguments import Data, Duration, checked, to_bytes, to_condition, ttl_ms
from ._calls import Call, Repeat, Scope, write_key
from ._proto import kv
from ._records import Hits, Written, expiry_of
from ._transport.runtime import KV


async def apply(
    scope: Scope,
    key: kv.Key,
    operation: Data,
    ttl: Duration | None,
    request_id: UUID | None,
    *,
    condition: kv.Condition | None = None,
    question: bytes | None = None,
    keep_ttl: bool = False,
) -> kv.ApplyResponse:
    """Applies an operation with the oldest call that has all its options."""
    options = scope.write_options(request_id, ttl_ms(ttl))
    change = kv.ApplyRequest(key=key, operation=to_bytes(operation, "an operation"), options=options)
    request: kv.ApplyRequest | kv.ApplyAndViewRequest | kv.ApplyIfRequest | kv.ApplyKeepingTtlRequest
    if keep_ttl:
        method, request = (
            "ApplyKeepingTtl",
            kv.ApplyKeepingTtlRequest(apply=change, condition=condition, question=question),
        )
    elif condition is not None:
        method, request = "ApplyIf", kv.ApplyIfRequest(apply=change, condition=condition, question=question)
    elif question is not None:
        method, request = "ApplyAndView", kv.ApplyAndViewRequest(apply=change, question=question)
    else:
        method, request = "Apply", change
    options = request.options if isinstance(request, kv.ApplyRequest) else request.apply.options
    async with scope.turn(options):
        done = kv.ApplyResponse.FromString(await write_key(scope, KV + method, request, options, Repeat.ONCE, key))
        scope.keep_token(done.session)
        scope.note_written(done.written)
    # Only a linearizable keyspace has revisions. Nodes up to 0.4.0 also answer in the others, from one owner's state.
    if question is not None and not done.revision:
        error = errors.Invalid(
            f"keyspace {scope.keyspace!r} is not linearizable, so concurrent callers could get the same answer. The "
            "operation was applied; use a keyspace from `mks keyspace create NAME --datatype TYPE --linearizable`"
        )
        error.may_have_happened = True
        raise error
    return done


def written_of(done: kv.ApplyResponse) -> Written:
    reply = done.reply if done.HasField("reply") else None
    return Written(done.written, done.acks, done.hints, done.revision, reply=reply)


async def view(scope: Scope, key: kv.Key, question: Data) -> kv.ViewResponse | None:
    request = kv.ViewRequest(key=key, question=to_bytes(question, "a question"), options=scope.read_options())
    async with scope.turn(request.options):
        call = Call(scope, KV + "View", request, request.options, Repeat.READ, key)
        try:
            viewed = kv.ViewResponse.FromString(await call.send())
        except errors.NotFound:
            scope.keep_token(call.absence.session)
            return None
        scope.keep_token(viewed.session)
    return viewed


class _Value:
    """The value of one key. Each operation takes a `ttl` for the whole value, and the `request_id` of a retry."""

    _method: ClassVar[str]
    """The method of the client that returns this class."""

    def __init__(self, scope: Scope, key: kv.Key) -> None:
        self._scope, self._key = scope, key

    @asynccontextmanager
    async def _checked(self, request_id: UUID | None = None) -> AsyncIterator[Scope]:
        try:
            yield await _type_check.check(self._scope, self._method)
        except errors.Error as error:
            if isinstance(error, errors.UnknownKeyspace | errors.Forbidden | errors.Restoring):
                _type_check.forget(self._scope)
            # A caller that retries with the error's id must not lose that id to a failed check.
            error.request_id = error.request_id or request_id
            raise

    async def _apply(
        self, operation: str, ttl: Duration | None, request_id: UUID | None, condition: kv.Condition | None = None
    ) -> None:
        async with self._checked(request_id) as scope:
            await apply(scope, self._key, operation, ttl, request_id, condition=condition)

    async def _view(self, question: str = "") -> bytes | None:
        async with self._checked() as scope:
            viewed = await view(scope, self._key, question)
        return None if viewed is None else viewed.answer


def _addition(amount: int) -> str:
    amount = operator.index(amount)
    return f"add {amount:d}" if amount >= 0 else f"sub {-amount:d}"


class AsyncCounter(_Value):
    """A counter in a keyspace of the type `pn-counter` or `g-counter`."""

    _method = "counter"

    async def add(self, amount: int = 1, *, ttl: Duration | None = None, request_id: UUID | None = None) -> None:
        """Adds to the counter. A `pn-counter` also takes a negative amount."""
        await self._apply(_addition(amount), ttl, request_id)

    async def add_and_get(self, amount: int = 1, *, ttl: Duration | None = None, request_id: UUID | None = None) -> int:
        """Adds to the counter, and returns its value right after that.

        The value is exact, so it can be an id. The keyspace must be linearizable.
        """
        operation = _addition(amount)
        async with self._checked(request_id) as scope:
            return int((await apply(scope, self._key, operation, ttl, request_id, question=b"")).answer)

    async def hit(self, window: Duration, amount: int = 1, *, request_id: UUID | None = None) -> Hits:
        """Like `add_and_get`, for a rate limit: the counter expires when `window` has passed since its first hit."""
        operation = _addition(amount)
        if window is None:
            raise TypeError("a hit needs a window, such as 60 for a minute")
        async with self._checked(request_id) as scope:
            done = await apply(scope, self._key, operation, window, request_id, question=b"", keep_ttl=True)
        return Hits(int(done.answer), expiry_of(done.expires_ms))

    async def hits(self) -> Hits:
        """The value of the counter, and when it expires."""
        async with self._checked() as scope:
            viewed = await view(scope, self._key, b"")
        return Hits(0, None) if viewed is None else Hits(int(viewed.answer), expiry_of(viewed.expires_ms))

    async def value(self) -> int:
        """The sum of all additions. Zero if the key is absent."""
        return int(await self._view() or 0)


def _item(item: str) -> str:
    return checked(item, str, "an item")


class AsyncSet(_Value):
    """A set of texts in a keyspace of the type `or-set`."""

    _method = "set"

    async def add(self, item: str, *, ttl: Duration | None = None, request_id: UUID | None = None) -> None:
        """Adds an item. It stays if another client removes it at the same time."""
        await self._apply("add " + _item(item), ttl, request_id)

    async def remove(self, item: str, *, ttl: Duration | None = None, request_id: UUID | None = None) -> None:
        """Removes an item, if the set has it."""
        await self._apply("remove " + _item(item), ttl, request_id)

    async def clear(self, *, ttl: Duration | None = None, request_id: UUID | None = None) -> None:
        """Removes all items."""
        await self._apply("clear", ttl, request_id)

    async def contains(self, item: str) -> bool:
        """Whether the set has the item."""
        return await self._view("contains " + _item(item)) == b"true"

    async def count(self) -> int:
        """The number of items."""
        return int(await self._view("count") or 0)

    async def value(self) -> set[str]:
        """All items. Empty if the key is absent."""
        return set(json.loads(await self._view() or "[]"))


class AsyncMap(_Value):
    """A map of texts in a keyspace of the type `lww-map`. The name of a field has no spaces."""

    _method = "map"

    async def set(self, name: str, text: str, *, ttl: Duration | None = None, request_id: UUID | None = None) -> None:
        """Sets a field. Of concurrent writes of one field, the last one stays."""
        await self._apply("set " + _field(name) + " " + checked(text, str, "the text of a field"), ttl, request_id)

    async def remove(self, name: str, *, ttl: Duration | None = None, request_id: UUID | None = None) -> None:
        """Removes a field, if the map has it."""
        await self._apply("remove " + _field(name), ttl, request_id)

    async def get(self, name: str) -> str | None:
        """The text of a field, or None."""
        text: str | None = json.loads(await self._view("get " + _field(name)) or "null")
        return text

    async def value(self) -> dict[str, str]:
        """All fields. Empty if the key is absent."""
        return dict(json.loads(await self._view() or "{}"))


def _field(name: str) -> str:
    # The data type would read the rest of such a name as a part of the text.
    if " " in checked(name, str, "the name of a field"):
        raise ValueError(f"the name of a field can't have a space: {name!r}")
    return name


class AsyncDocument(_Value):
    """A JSON document in a keyspace of the type `json`."""

    _method = "document"

    async def patch(
        self,
        patch: dict[str, Any],
        *,
        ttl: Duration | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        if_revision: int | None = None,
        request_id: UUID | None = None,
    ) -> None:
        """Applies a merge patch: None removes a field, a dict changes its fields, and any other value replaces it.

        The conditions are those of a put, and need a linearizable keyspace.
        """
        condition = to_condition(if_absent, if_present, if_revision)
        # A patch that is JSON text already would replace the whole document by a string.
        await self._apply(_to_json(checked(patch, dict, "a patch")), ttl, request_id, condition)

    async def replace(self, document: Any, *, ttl: Duration | None = None, request_id: UUID | None = None) -> None:
        """Replaces the whole document. Here None is a value."""
        await self._apply("replace " + _to_json(document), ttl, request_id)

    async def get(self, pointer: str) -> Any:
        """The part that a JSON pointer such as `/address/city` names, or None."""
        return json.loads(await self._view(checked(pointer, str, "a JSON pointer")) or "null")

    async def value(self) -> Any:
        """The whole document, or None if the key is absent."""
        return await self.get("")


def _to_json(document: object) -> str:
    """Like `json.dumps`, but refuses two keys that become one name, such as 1 and "1"."""
    text = json.dumps(document, allow_nan=False)
    json.loads(text, object_pairs_hook=_check_names)
    return text


def _check_names(fields: list[tuple[str, object]]) -> None:
    for name, count in Counter(name for name, _ in fields).items():
        if count > 1:
            raise ValueError(f"two keys of a dict become the JSON name {name!r}, so one value would be lost")


class AsyncMaximum(_Value):
    """The largest number that was offered, in a keyspace of the type `max`."""

    _method = "maximum"

    async def offer(self, number: int, *, ttl: Duration | None = None, request_id: UUID | None = None) -> None:
        """Raises the maximum to `number`, unless it is higher already."""
        await self._apply(f"offer {number:d}", ttl, request_id)

    async def value(self) -> int | None:
        """The maximum, or None if the key is absent."""
        answer = await self._view()
        return int(answer) if answer else None


class AsyncHyperLogLog(_Value):
    """An estimate of the number of different items, in a keyspace of the type `hyperloglog`."""

    _method = "hyperloglog"

    async def add(self, item: str, *, ttl: Duration | None = None, request_id: UUID | None = None) -> None:
        """Counts an item, unless it was counted before."""
        await self._apply("add " + _item(item), ttl, request_id)

    async def value(self) -> int:
        """The estimate, with a standard error of 1.6 %. Zero if the key is absent."""
        return int(await self._view() or 0)


class AsyncStock(_Value):
    """A number of items in a keyspace of the type `stock`. It never falls below zero."""

    _method = "stock"

    async def add(self, count: int = 1, *, ttl: Duration | None = None, request_id: UUID | None = None) -> None:
        """Adds items."""
        await self._apply(f"add {count:d}", ttl, request_id)

    async def take(self, count: int = 1, *, ttl: Duration | None = None, request_id: UUID | None = None) -> None:
        """Takes items. Raises `OperationRefused` if too few are left."""
        await self._apply(f"take {count:d}", ttl, request_id)

    async def value(self) -> int:
        """The number of items that are left. Zero if the key is absent."""
        return int(await self._view() or 0)
