"""Transactions: the conversion of their items, and the loop around the user's function."""

from collections.abc import Awaitable, Callable, Coroutine, Iterable
from datetime import datetime
from types import AsyncGeneratorType, GeneratorType
from typing import TypeAlias, TypeVar
from uuid import UUID

from . import _core
from ._arguments import Data, Duration, Key, TransactItem, Write, expires_ms, to_condition, to_request_id, ttl_ms
from ._failures import error_of
from ._items import Apply, Check, Delete, Get, Put, Scoped
from ._records import Committed, ItemResult, Record
from ._waits import Run, blocking

T = TypeVar("T")

Item: TypeAlias = Put | Delete | Apply | Check | Get


def _keyspace_of(client: Scoped | None, scope: _core.Scope) -> str:
    """Refuses a client with other connections, which may be those of another cluster or another user."""
    if client is None:
        return scope.keyspace
    if not hasattr(client, "_scope"):
        raise TypeError(f"a keyspace must be a client, such as client.keyspace(NAME), not {type(client).__name__}")
    if not scope.shares_connections(client._scope):
        raise ValueError("a keyspace must come from the client that runs the transaction; use client.keyspace(NAME)")
    return client._scope.keyspace


def _to_item(item: Item, scope: _core.Scope) -> TransactItem:
    if not isinstance(item, Item):
        raise TypeError(
            f"an item of a transaction must be a Put, Delete, Apply, Check or Get, not {type(item).__name__}"
        )
    if isinstance(item, Put | Delete) and item.context is not None:
        raise ValueError("a transaction takes no context, because its keyspaces are linearizable; pass if_revision")
    keyspace = _keyspace_of(item.keyspace, scope)
    condition = to_condition(not isinstance(item, Delete) and item.if_absent, item.if_present, item.if_revision)
    write = Write(condition=condition)
    if isinstance(item, Put | Apply):
        write = Write(ttl_ms(item.ttl), expires_ms(item.expires), bool(item.keep_ttl), condition=condition)
    match item:
        case Put():
            return TransactItem(keyspace, item.key, "put", item.value, write)
        case Delete():
            return TransactItem(keyspace, item.key, "delete", b"", write)
        case Apply():
            return TransactItem(keyspace, item.key, "apply", item.operation, write, item.question)
        case Get():
            return TransactItem(keyspace, item.key, "get" if item.question is None else "", b"", write, item.question)
        case Check() if condition is None:
            raise ValueError("a Check needs one of if_absent, if_present and if_revision")
    return TransactItem(keyspace, item.key, "", b"", write)


async def transact(scope: _core.Scope, run: Run, items: Iterable[Item], request_id: UUID | None) -> Committed:
    write = Write(request_id=to_request_id(request_id))
    results = await run(scope.transact([_to_item(item, scope) for item in items], write))
    return Committed(tuple(ItemResult(*fields) for fields in results) or None)


class AsyncTransaction:
    """What the function of `transaction` reads and writes with. Each `keyspace` is a client, as from `keyspace(NAME)`.

    Writes are buffered until the function returns, so they are not awaited.
    """

    def __init__(self, scope: _core.Scope, run: Run, inner: _core.Transaction) -> None:
        self._scope, self._run = scope, run
        self._inner: _core.Transaction | None = inner

    def _open(self) -> _core.Transaction:
        if self._inner is None:
            raise RuntimeError("the function of this transaction has ended; use a transaction only inside it")
        return self._inner

    def _write(self, item: Put | Delete | Apply) -> None:
        try:
            self._open().write(_to_item(item, self._scope))
        except _core.Failure as failure:
            raise error_of(failure) from None

    async def get(self, keyspace: Scoped, key: Key) -> Record:
        """Reads a key. The transaction commits only if the key has not changed by then.

        After a put or a delete of the key, the record shows that write, without a revision or an expiry.
        """
        return await self._run(self._open().get(_keyspace_of(keyspace, self._scope), key))

    def put(
        self,
        keyspace: Scoped,
        key: Key,
        value: Data,
        *,
        ttl: Duration | None = None,
        expires: datetime | None = None,
        keep_ttl: bool = False,
    ) -> None:
        """Buffers a put, which replaces an earlier put or delete of the key. The options are those of `put`."""
        self._write(Put(keyspace, key, value, ttl=ttl, expires=expires, keep_ttl=keep_ttl))

    def delete(self, keyspace: Scoped, key: Key) -> None:
        """Buffers a delete, which replaces an earlier put of the key."""
        self._write(Delete(keyspace, key))

    def apply(
        self,
        keyspace: Scoped,
        key: Key,
        operation: Data,
        *,
        ttl: Duration | None = None,
        expires: datetime | None = None,
        keep_ttl: bool = False,
    ) -> None:
        """Buffers an operation of the keyspace's data type. It must be the key's only write, and no read may follow."""
        self._write(Apply(keyspace, key, operation, ttl=ttl, expires=expires, keep_ttl=keep_ttl))


Function: TypeAlias = Callable[[AsyncTransaction], Awaitable[T] | T]


async def transaction(scope: _core.Scope, run: Run, function: Function[T]) -> T:
    steps = scope.begin_transaction()
    try:
        while True:
            inner = steps.begin_run()
            try:
                result = await _run_once(AsyncTransaction(scope, run, inner), function)
            except Exception:
                if await run(steps.validate(inner)):
                    raise
            else:
                if await run(steps.commit(inner)):
                    return result
    finally:
        steps.close()


async def _run_once(handle: AsyncTransaction, function: Function[T]) -> T:
    try:
        result = function(handle)
        if isinstance(result, GeneratorType | AsyncGeneratorType):
            raise TypeError("`function` is a generator, which would run after the transaction; return a list instead")
        if not isinstance(result, Awaitable):
            return result
        if handle._run is not blocking:
            return await result
        if isinstance(result, Coroutine):
            result.close()
        raise TypeError("`function` is an async function; use AsyncClient, or pass an ordinary function")
    finally:
        # The write of a task that outlives this run would be lost without an error.
        handle._inner = None
