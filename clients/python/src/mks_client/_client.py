"""The asyncio client. The blocking client runs these same methods."""

import copy
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any
from uuid import UUID

from . import _core, _keyspaces, _streams, _transactions, _updates, errors
from ._arguments import (
    Bounds,
    Data,
    Durability,
    Duration,
    Key,
    Selection,
    T,
    Write,
    checked,
    expires_ms,
    positive_seconds,
    several_keys,
    to_bytes,
    to_condition,
    to_context,
    to_count,
    to_durability,
    to_keyspace,
    to_limit,
    to_pair,
    to_region,
    to_request_id,
    to_segment,
    ttl_ms,
)
from ._batches import PLAIN, Item, all_written, to_item
from ._data_types import AsyncCounter, AsyncDocument, AsyncHyperLogLog, AsyncMap, AsyncMaximum, AsyncSet, AsyncStock
from ._failures import error_of
from ._filters import Fields, Where, to_filter
from ._items import Delete, Put
from ._keyspaces import Keyspace, Schema
from ._locks import AsyncLock
from ._records import Committed, Context, Record, Written
from ._settings import Settings, Tls, to_addresses, to_files, with_environment
from ._streams import AsyncCursor, Event
from ._waits import Run, with_asyncio

TIMEOUT = 20.0
ATTEMPT_TIMEOUT = 5.0
# By default, nodes refuse a request with a longer deadline.
_ATTEMPT_TIMEOUT_MAX = 60.0


def new_request_id() -> UUID:
    """Returns a UUIDv7 (RFC 9562). Its creation time tells a node whether it could have seen the request before."""
    return UUID(bytes=_core.request_id())


class AsyncClient:
    """A client for asyncio. It connects on first use, and event loops may share it.

    Args:
        addresses: `HOST:PORT` of one or more nodes, as a list or separated by commas. None: use the variables
            `MKS_ADDR`, `MKS_CA`, `MKS_CERTS` and `MKS_TOKEN`, as `mks` does.
        keyspace: The keyspace of all keys.
        tls: Turns on TLS, with or without a client certificate.
        token: An API token or a login token.
        timeout: The time for one request with all its retries, at most five minutes.
        attempt_timeout: The time that one node gets to answer, at most 60 seconds.
        idempotent: If the retry of a put, touch, delete or batch can't tell whether it took effect, send it again as
            a new write. That may overwrite a later write, or become a second sibling.
        route: Find the other members, and send requests to the owners of their keys. False: use only `addresses`.
        region: The region that the client stays in, if the cluster has regions. None: that of the first of `addresses`
            that answers.
        fallback_region: The region to use while it sees no node of the client's own region alive. It may lack the
            latest writes.
    """

    def __init__(
        self,
        addresses: str | Iterable[str] | None = None,
        *,
        keyspace: str = "default",
        tls: Tls | None = None,
        token: str | None = None,
        timeout: Duration = TIMEOUT,
        attempt_timeout: Duration = ATTEMPT_TIMEOUT,
        idempotent: bool = False,
        route: bool = True,
        region: str | None = None,
        fallback_region: str | None = None,
    ) -> None:
        if to_region(region) == "all":
            raise ValueError('a client stays in one region; for requests to all, use client.options(region="all")')
        addresses, tls, token = with_environment(addresses, tls, token)
        settings = Settings(
            addresses=to_addresses(addresses, route=checked(route, bool, "route")),
            tls=to_files(tls),
            token=token,
            timeout=positive_seconds(timeout, "timeout"),
            attempt_timeout=min(positive_seconds(attempt_timeout, "attempt_timeout"), _ATTEMPT_TIMEOUT_MAX),
            route=route,
            region=region or "",
            fallback_region=to_region(fallback_region) or "",
        )
        self._scope = _core.Scope(settings, to_keyspace(keyspace), checked(idempotent, bool, "idempotent"))
        self._run: Run = with_asyncio
        self._is_derived = False

    def __repr__(self) -> str:
        return f"AsyncClient({self._scope.addresses}, keyspace={self._scope.keyspace!r})"

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        if not self._is_derived:
            await self.close()

    async def close(self) -> None:
        """Closes the connections for all clients that share them.

        The end of a `with` block does so too, except for a client from `keyspace`, `options` or `session`.
        """
        self._scope.close()

    @property
    def address(self) -> str:
        """The address of the node that has answered last, or else the first one."""
        return self._scope.last_address or self._scope.addresses[0]

    @property
    def region(self) -> str | None:
        """The region that the client stays in. None if the cluster has none, or the client has not learned it yet."""
        return self._scope.region

    @property
    def session_token(self) -> bytes | None:
        """The token with which another client can continue this session. None: this client has no session."""
        return self._scope.session_token

    def _with(self, scope: _core.Scope) -> "AsyncClient":
        client = copy.copy(self)
        client._scope, client._is_derived = scope, True
        return client

    def keyspace(self, name: str) -> "AsyncClient":
        """Returns a client for another keyspace, which shares the connections."""
        return self._with(self._scope.with_keyspace(to_keyspace(name)))

    def options(
        self,
        *,
        r: int | None = None,
        w: int | None = None,
        durability: Durability | None = None,
        sloppy: bool | None = None,
        node_confirms: int | None = None,
        timeout: Duration | None = None,
        idempotent: bool | None = None,
        region: str | None = None,
    ) -> "AsyncClient":
        """Returns a client with other quorums, another timeout or other retries, which shares the connections.

        With `region`, requests need their quorum in that region, or in each one with "all".
        """
        options = {
            "region": to_region(region),
            "r": to_count(r, "r"),
            "w": to_count(w, "w"),
            "durability": to_durability(durability),
            "sloppy": None if sloppy is None else bool(sloppy),
            "node_confirms": to_count(node_confirms, "node_confirms"),
            "timeout": None if timeout is None else positive_seconds(timeout, "timeout"),
            "idempotent": None if idempotent is None else checked(idempotent, bool, "idempotent"),
        }
        return self._with(self._scope.with_options(options))

    def session(self, token: bytes | None = None) -> "AsyncClient":
        """Returns a client with read-your-writes and monotonic reads. Its requests run one after the other.

        It continues the session of `token`, or starts a new one.
        """
        return self._with(self._scope.with_session(checked(token or b"", bytes, "token")))

    async def create_keyspace(
        self,
        name: str,
        *,
        data_type: str | None = None,
        resolver: str | None = None,
        schema: Schema | None = None,
        validator: str | None = None,
        deletes: _keyspaces.Deletes | None = None,
        linearizable: bool = False,
        ttl: Duration | None = None,
        n: int | None = None,
        regions: int | None = None,
        r: int | None = None,
        w: int | None = None,
        durability: Durability | None = None,
        if_not_exists: bool = False,
    ) -> bool:
        """Creates a keyspace. Returns false if it was there already, which only `if_not_exists` allows.

        Args:
            data_type: Such as `pn-counter` or `or-set`, instead of a resolver.
            resolver: The rule for conflicts, such as `keep-siblings`. None: the last write wins.
            schema: A JSON Schema that each value must satisfy. It needs the right `plugins`, and all members up.
            validator: An installed inspector that must accept each value, instead of a schema.
            deletes: With "erase", deletes and TTLs work under any resolver. None: what the resolver declares.
            linearizable: A majority agrees on each write. That allows conditions, locks and exact counters.
            ttl: The lifetime of values whose write has none.
            n: The number of copies. `r` and `w` are the quorums, by default majorities.
            regions: The number of regions that hold copies, instead of `n`.
            if_not_exists: Accept a keyspace that has these settings. One with other settings still raises `Exists`.
        """
        settings: dict[str, object] = {
            "data_type": data_type,
            "resolver": resolver,
            "deletes": deletes,
            "regions": regions,
        }
        settings |= {"linearizable": checked(linearizable, bool, "linearizable") or None, "n": n, "r": r, "w": w}
        wanted = _keyspaces.to_definition(name, validator, ttl, durability, **settings)
        text = _keyspaces.to_schema(schema, validator)
        return await self._run(self._scope.create_keyspace(wanted, text, bool(if_not_exists)))

    async def alter_keyspace(
        self,
        name: str,
        *,
        schema: Schema | None = None,
        validator: str | None = None,
        remove_validator: bool = False,
        ttl: Duration | None = None,
        n: int | None = None,
        r: int | None = None,
        w: int | None = None,
        durability: Durability | None = None,
    ) -> Keyspace:
        """Changes the given settings of a keyspace, and returns all. They mean what those of `create_keyspace` mean.

        A new schema checks later writes, and no stored value. `ttl=NEVER` removes the default lifetime.
        """
        changes = _keyspaces.to_definition(name, validator, ttl, durability, n=n, r=r, w=w)
        if remove_validator:
            if schema is not None or validator is not None:
                raise ValueError("pass either remove_validator, or a schema or a validator")
            changes["validator"] = ""
        text = _keyspaces.to_schema(schema, validator)
        return _keyspaces.keyspace_of(await self._run(self._scope.alter_keyspace(changes, text)))

    async def list_keyspaces(self) -> list[Keyspace]:
        """The keyspaces that the user may see."""
        return list(map(_keyspaces.keyspace_of, await self._run(self._scope.list_keyspaces())))

    async def drop_keyspace(self, name: str, *, if_exists: bool = False) -> bool:
        """Drops a keyspace with all its data. Returns false if there was none, which only `if_exists` allows."""
        try:
            await self._run(self._scope.drop_keyspace(to_keyspace(checked(name, str, "name"))))
        except errors.UnknownKeyspace:
            if if_exists:
                return False
            raise
        return True

    async def get(self, key: Key) -> Record:
        """Reads a key. The record of an absent key is false, and its `value` is None."""
        return await self._run(self._scope.get(key))

    async def put(
        self,
        key: Key,
        value: Data,
        *,
        ttl: Duration | None = None,
        expires: datetime | None = None,
        keep_ttl: bool = False,
        context: Context | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        if_revision: int | None = None,
        request_id: UUID | None = None,
    ) -> Written:
        """Stores a value. Raises `ConditionFailed` if a condition does not hold.

        Args:
            ttl: The lifetime of the value, or `NEVER`. None: the keyspace's default.
            expires: The end of the lifetime, instead of `ttl`.
            keep_ttl: Expire when the replaced value would have. `ttl` and `expires` then apply only to an absent key.
            context: In a causal keyspace: the record whose versions this write replaces.
            if_absent: In a linearizable keyspace: write only if the key has no value.
            if_present: In a linearizable keyspace: write only if the key has a value.
            if_revision: In a linearizable keyspace: write only if the key has this revision. Zero means absent.
            request_id: The `request_id` of the error, to send a failed write again.
        """
        condition, request = to_condition(if_absent, if_present, if_revision), to_request_id(request_id)
        write = Write(ttl_ms(ttl), expires_ms(expires), bool(keep_ttl), to_context(context), condition, request)
        return await self._run(self._scope.put(key, value, write))

    async def delete(
        self,
        key: Key,
        *,
        context: Context | None = None,
        if_present: bool = False,
        if_revision: int | None = None,
        request_id: UUID | None = None,
    ) -> Written:
        """Deletes a value. An absent key is not an error. The arguments mean what those of `put` mean."""
        condition = to_condition(False, if_present, if_revision)
        write = Write(context=to_context(context), condition=condition, request_id=to_request_id(request_id))
        return await self._run(self._scope.delete(key, write))

    async def touch(
        self, key: Key, ttl: Duration | None = None, *, expires: datetime | None = None, request_id: UUID | None = None
    ) -> bool:
        """Gives a value a new lifetime, or none with `NEVER`. Returns false if the key is absent.

        Without `ttl` and `expires`, the keyspace's default applies. The keyspace must be linearizable, or let the last
        write win.
        """
        write = Write(ttl_ms(ttl), expires_ms(expires), request_id=to_request_id(request_id))
        return await self._run(self._scope.touch(key, write))

    async def update(
        self,
        key: Key,
        change: _updates.Change,
        *,
        merge: _updates.Merge | None = None,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
    ) -> Written:
        """Replaces a value by `change(value)`, and loses no concurrent write. An absent key has the value None.

        In a linearizable keyspace, `change` is called again if another client was faster. In a causal keyspace, a
        concurrent write becomes a sibling, and `merge` makes one value of siblings. Other keyspaces raise `Invalid`.
        A value keeps its expiry, unless you pass `ttl` without `keep_ttl`. An absent key gets the lifetime `ttl`, or
        else the keyspace's default. With `AsyncClient`, both functions may be async.
        """
        return await _updates.update(self._scope, self._run, key, change, merge, ttl_ms(ttl), keep_ttl=bool(keep_ttl))

    async def transact(self, items: Iterable[_transactions.Item], *, request_id: UUID | None = None) -> Committed:
        """Runs a `Put`, `Delete`, `Apply`, `Check` or `Get` on each of up to 100 keys of linearizable keyspaces.

        All writes take effect at one instant, at which all conditions hold, or none does. The error of a refused item
        has its position as `item`. With the `request_id` of an error, pass the same items in the same order.
        """
        return await _transactions.transact(self._scope, self._run, items, request_id)

    async def transaction(self, function: _transactions.Function[T]) -> T:
        """Runs `function(txn)` as a transaction on up to 100 keys of linearizable keyspaces, and returns its result.

        Its writes take effect at one instant, at which all keys that it read are unchanged. If one has changed, the
        function runs again, so it must have no other effects. Such a run may see an inconsistent state, but its
        result or exception is dropped. After an exception, nothing is written.
        """
        return await _transactions.transaction(self._scope, self._run, function)

    async def get_many(self, keys: Iterable[Key], *, consistent: bool = False) -> list[Record]:
        """Reads any number of keys, and returns their records in the same order.

        They are a snapshot only with `consistent`, which takes up to 100 keys of a linearizable keyspace.
        """
        read = self._scope.get_many_consistent if consistent else self._scope.get_many
        return await self._run(read(several_keys(keys)))

    async def put_many(
        self, items: Mapping[Any, Data] | Iterable[tuple[Key, Data]], *, ttl: Duration | None = None
    ) -> list[Written]:
        """Stores any number of values. It is not atomic: `BatchIncomplete` tells which items failed."""
        pairs = items.items() if isinstance(items, Mapping) else map(to_pair, items)
        return all_written(await self._write([(key, to_bytes(value, "a value"), PLAIN) for key, value in pairs], ttl))

    async def delete_many(self, keys: Iterable[Key]) -> list[Written]:
        """Deletes any number of keys. It is not atomic: `BatchIncomplete` tells which items failed."""
        return all_written(await self._write([(key, None, PLAIN) for key in several_keys(keys)], None))

    async def batch(
        self, writes: Iterable[Put | Delete], *, ttl: Duration | None = None
    ) -> list[Written | errors.Error]:
        """Runs puts and deletes, each of which succeeds or fails on its own. Returns a result or an error for each."""
        return await self._write(list(map(to_item, writes)), ttl)

    async def _write(self, items: list[Item], ttl: Duration | None) -> list[Written | errors.Error]:
        results = await self._run(self._scope.batch(items, ttl_ms(ttl)))
        return [result if isinstance(result, Written) else error_of(result) for result in results]

    async def delete_range(
        self,
        key: Data,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
        all: bool = False,
    ) -> int:
        """Deletes sort keys of a partition key, and returns their number. It is not atomic.

        Pass a bound that is not empty, or `all=True`. After an error, the same call continues the work.
        """
        bounds, total, token = Bounds(prefix, start, end), 0, b""
        try:
            while True:
                count, token, failure = await self._run(self._scope.delete_range(key, bounds, bool(all), token))
                total += count
                if failure:
                    raise error_of(failure)
                if not token:
                    return total
        except errors.Error as error:
            error.may_have_happened |= total > 0
            raise

    def range(
        self,
        key: Data,
        *,
        prefix: Data = b"",
        start: Data | None = None,
        end: Data | None = None,
        reverse: bool = False,
        limit: int | None = None,
        values: bool = True,
        where: Where | None = None,
        fields: Fields | None = None,
        filter: str | None = None,
        argument: Data | None = None,
        token: bytes = b"",
    ) -> AsyncCursor[Record]:
        """Iterates over the sort keys of a partition key in their order. `start` is included, and `end` is not.

        With `values=False` all values are empty. `token` is that of an earlier cursor with the same bounds and filter.

        Args:
            where: Selects the JSON values for which all conditions hold: `{"/state": "open", "/total": {"gt": 9}}`.
            fields: Shortens each JSON value to these JSON pointers.
            filter: An installed inspector that selects the values, instead of `where` and `fields`.
            argument: The input of `filter`.
        """
        selection = Selection(bool(values), to_filter(where, fields, filter, argument), token or b"", to_limit(limit))
        listing = self._scope.range(key, Bounds(to_bytes(prefix, "prefix"), start, end), bool(reverse), selection)
        return _streams.Records(listing, self._run, selection)

    def scan(
        self,
        *,
        prefix: Data = b"",
        limit: int | None = None,
        values: bool = True,
        where: Where | None = None,
        fields: Fields | None = None,
        filter: str | None = None,
        argument: Data | None = None,
        segment: int = 0,
        segments: int = 0,
        token: bytes = b"",
    ) -> AsyncCursor[Record]:
        """Iterates over all keys of the keyspace, in no particular order.

        `prefix` selects partition keys, but the nodes still read the whole keyspace.
        Several clients share the work if each reads one `segment`, from 0 to `segments` - 1.
        `where`, `fields`, `filter` and `argument` mean what those of `range` mean.
        """
        selects = to_filter(where, fields, filter, argument)
        selection = Selection(bool(values), selects, token or b"", to_limit(limit), *to_segment(segment, segments))
        return _streams.Records(self._scope.scan(prefix, selection), self._run, selection)

    def watch(
        self,
        key: Key | None = None,
        *,
        prefix: Data | None = None,
        existing: bool = False,
        values: bool = True,
        where: Where | None = None,
        fields: Fields | None = None,
        filter: str | None = None,
        argument: Data | None = None,
        segment: int = 0,
        segments: int = 0,
        token: bytes = b"",
    ) -> AsyncCursor[Event]:
        """Iterates over changes until the cursor is closed. The watch begins when its first event is asked for.

        It follows a partition key, its sort keys with `prefix`, the one key of a tuple, or else the keyspace.
        With `existing=True` it first reports the keys that exist.
        `where`, `fields`, `filter` and `argument` mean what those of `range` mean. A key whose new value does not match
        arrives as a delete with `excluded`.
        """
        if key is not None and (segment or segments > 1):
            raise ValueError("segments split a whole keyspace; leave out either them or the key")
        selects = to_filter(where, fields, filter, argument)
        selection = Selection(bool(values), selects, token or b"", None, *to_segment(segment, segments))
        if prefix is not None:
            if key is None or isinstance(key, tuple):
                raise ValueError("a prefix selects sort keys, so it needs a partition key without a sort key")
            listing = self._scope.watch((key, prefix), "SCOPE_PREFIX", bool(existing), selection)
        elif key is None:
            listing = self._scope.watch(b"", "SCOPE_KEYSPACE", bool(existing), selection)
        elif isinstance(key, tuple):
            listing = self._scope.watch(key, "SCOPE_KEY", bool(existing), selection)
        else:
            listing = self._scope.watch(key, "SCOPE_PARTITION_KEY", bool(existing), selection)
        return _streams.Watch(listing, self._run, selection)

    def lock(self, key: Key, *, ttl: Duration = 10, wait: Duration | None = None) -> AsyncLock:
        """Returns a lock in a linearizable keyspace, for a `with` block. If its holder dies, it is free within `ttl`.

        Entering the block raises `LockHeld` after the time `wait`, or waits without end if that is None. Leaving the
        block raises `LockLost` if the lock was lost meanwhile.
        """
        return AsyncLock(self._scope, self._run, key, ttl, wait)

    async def apply(
        self,
        key: Key,
        operation: Data,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        if_absent: bool = False,
        if_present: bool = False,
        if_revision: int | None = None,
        request_id: UUID | None = None,
    ) -> Written:
        """Applies an operation of the keyspace's data type, such as `add 3`. It counts once, also if it is retried.

        With `keep_ttl`, a TTL applies only to a new value. The conditions are those of `put`, and need a linearizable
        keyspace.
        """
        condition = to_condition(if_absent, if_present, if_revision)
        write = Write(ttl_ms(ttl), None, bool(keep_ttl), None, condition, to_request_id(request_id))
        return (await self._run(self._scope.apply(key, operation, write, None, None)))[0]

    async def apply_and_view(
        self,
        key: Key,
        operation: Data,
        question: Data = b"",
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        request_id: UUID | None = None,
    ) -> bytes:
        """Applies an operation, and answers a question about the value right after it, by default for all of it.

        The keyspace must be linearizable. The answer is exact, and may have up to 64 bytes.
        """
        write = Write(ttl_ms(ttl), keep_ttl=bool(keep_ttl), request_id=to_request_id(request_id))
        return (await self._run(self._scope.apply(key, operation, write, to_bytes(question, "a question"), None)))[1]

    async def view(self, key: Key, question: Data = b"") -> bytes | None:
        """Asks the keyspace's data type about a value, by default for all of it. None: the key is absent."""
        return (await self._run(self._scope.view(key, question, None)))[0]

    def counter(self, key: Key) -> AsyncCounter:
        """The `pn-counter` or `g-counter` at a key."""
        return AsyncCounter(self._scope, self._run, key)

    def set(self, key: Key) -> AsyncSet:
        """The `or-set` at a key."""
        return AsyncSet(self._scope, self._run, key)

    def map(self, key: Key) -> AsyncMap:
        """The `lww-map` at a key."""
        return AsyncMap(self._scope, self._run, key)

    def document(self, key: Key) -> AsyncDocument:
        """The `json` document at a key."""
        return AsyncDocument(self._scope, self._run, key)

    def maximum(self, key: Key) -> AsyncMaximum:
        """The `max` at a key."""
        return AsyncMaximum(self._scope, self._run, key)

    def hyperloglog(self, key: Key) -> AsyncHyperLogLog:
        """The `hyperloglog` at a key."""
        return AsyncHyperLogLog(self._scope, self._run, key)

    def stock(self, key: Key) -> AsyncStock:
        """The `stock` at a key."""
        return AsyncStock(self._scope, self._run, key)
