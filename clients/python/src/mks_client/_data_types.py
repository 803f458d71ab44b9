"""A class for each built-in data type."""

import json
import operator
from typing import Any, ClassVar
from uuid import UUID

from . import _core
from ._arguments import Duration, Key, Write, checked, to_condition, to_request_id, ttl_ms
from ._json import from_json, to_json
from ._records import Hits, Snapshot, Written
from ._waits import Run


class _Value:
    """The value of one key. Each operation takes a `ttl` for the whole value, and the `request_id` of a retry."""

    _method: ClassVar[str]
    """The method of the client that returns this class. The Rust client refuses a keyspace of another type."""

    def __init__(self, scope: _core.Scope, run: Run, key: Key) -> None:
        self._scope, self._run, self._key = scope, run, key

    async def _apply(self, operation: str, ttl: Duration | None, request_id: UUID | None, **more: Any) -> Written:
        write = Write(ttl_ms(ttl), request_id=to_request_id(request_id), **more)
        return (await self._run(self._scope.apply(self._key, operation, write, None, self._method)))[0]

    async def _view(self, question: str = "") -> bytes | None:
        return (await self._run(self._scope.view(self._key, question, self._method)))[0]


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
        return (await self._add_and_view(amount, Write(ttl_ms(ttl), request_id=to_request_id(request_id)))).count

    async def hit(self, window: Duration, amount: int = 1, *, request_id: UUID | None = None) -> Hits:
        """Like `add_and_get`, for a rate limit: the counter expires when `window` has passed since its first hit."""
        if window is None:
            raise TypeError("a hit needs a window, such as 60 for a minute")
        return await self._add_and_view(amount, Write(ttl_ms(window), None, True, request_id=to_request_id(request_id)))

    async def _add_and_view(self, amount: int, write: Write) -> Hits:
        _, count, expires = await self._run(self._scope.apply(self._key, _addition(amount), write, b"", self._method))
        return Hits(int(count), expires)

    async def hits(self) -> Hits:
        """The value of the counter, and when it expires."""
        count, _, expires = await self._run(self._scope.view(self._key, b"", self._method))
        return Hits(int(count or 0), expires)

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
    ) -> Written:
        """Applies a merge patch: None removes a field, a dict changes its fields, and any other value replaces it.

        The conditions are those of a put, and need a linearizable keyspace.
        """
        condition = to_condition(if_absent, if_present, if_revision)
        # A patch that is JSON text already would replace the whole document by a string.
        return await self._apply(to_json(checked(patch, dict, "a patch")), ttl, request_id, condition=condition)

    async def replace(
        self,
        document: Any,
        *,
        ttl: Duration | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        if_revision: int | None = None,
        request_id: UUID | None = None,
    ) -> Written:
        """Replaces the whole document. Here None is a value. The conditions are those of `patch`."""
        condition = to_condition(if_absent, if_present, if_revision)
        return await self._apply("replace " + to_json(document), ttl, request_id, condition=condition)

    async def get(self, pointer: str) -> Any:
        """The part that a JSON pointer such as `/address/city` names, or None."""
        return from_json(await self._view(checked(pointer, str, "a JSON pointer")))

    async def value(self) -> Any:
        """The whole document, or None if the key is absent."""
        return await self.get("")

    async def read(self) -> Snapshot:
        """The whole document, with its revision and its expiry."""
        text, revision, expires = await self._run(self._scope.view(self._key, b"", self._method))
        return Snapshot(from_json(text), revision, expires)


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
