"""The blocking client. Each method takes its signature, its documentation and its logic from the asyncio client."""

import functools
from collections.abc import Callable, Coroutine, Iterable
from types import TracebackType
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar

from . import _core
from ._arguments import Duration
from ._client import ATTEMPT_TIMEOUT, TIMEOUT, AsyncClient
from ._data_types import AsyncCounter, AsyncDocument, AsyncHyperLogLog, AsyncMap, AsyncMaximum, AsyncSet, AsyncStock
from ._locks import AsyncLock
from ._settings import Tls
from ._streams import AsyncCursor
from ._transactions import AsyncTransaction
from ._waits import blocking, finish

Inner = TypeVar("Inner")
P = ParamSpec("P")
T = TypeVar("T")
R = TypeVar("R")


class _Wrapper(Generic[Inner]):
    def __init__(self, inner: Inner) -> None:
        self._inner = inner


def _returning(
    convert: Callable[[T], R], method: Callable[Concatenate[Inner, P], T]
) -> Callable[Concatenate[_Wrapper[Inner], P], R]:
    """A method that calls `method` on the wrapped object, and converts its result."""

    @functools.wraps(method)
    def wrapped(self: _Wrapper[Inner], /, *args: P.args, **kwargs: P.kwargs) -> R:
        try:
            result = method(self._inner, *args, **kwargs)
        except TypeError as error:
            # Python's message about wrong arguments names the asyncio class.
            if str(error).startswith(method.__qualname__):
                error.args = (str(error).removeprefix("Async"),)
            raise
        return convert(result)

    wrapped.__qualname__ = method.__qualname__.removeprefix("Async")
    return wrapped


def _blocking(
    method: Callable[Concatenate[Inner, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[_Wrapper[Inner], P], T]:
    return _returning(finish, method)


def _nothing(_: None) -> None:
    pass


def _cursor(
    method: Callable[Concatenate[Inner, P], AsyncCursor[T]],
) -> Callable[Concatenate[_Wrapper[Inner], P], "Cursor[T]"]:
    return _returning(Cursor, method)


class Cursor(Generic[T]):
    """An iterator that fetches its items as needed. After an error, iterating again continues where it stopped."""

    def __init__(self, inner: AsyncCursor[T]) -> None:
        self._inner = inner

    @property
    def token(self) -> bytes:
        """Pass this as `token` to continue in another iterator or process. Some items may then come again."""
        return self._inner.token

    def close(self) -> None:
        """Ends the iteration, also if another thread waits in it."""
        self._inner.close()

    def __iter__(self) -> "Cursor[T]":
        return self

    def __next__(self) -> T:
        while True:
            for item in self._inner._at.items:
                return item
            if not finish(self._inner._advance()):
                raise StopIteration

    def __enter__(self) -> "Cursor[T]":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Lock(_Wrapper[AsyncLock]):
    """A lock that a thread renews while it is held. Use it with `with`."""

    acquire = _blocking(AsyncLock.acquire)
    release = _blocking(AsyncLock.release)
    wait_lost = _blocking(AsyncLock.wait_lost)

    @property
    def fencing_token(self) -> int:
        """A number above that of every earlier holder. Pass it with each change to the protected resource."""
        return self._inner.fencing_token

    @property
    def remaining(self) -> float:
        """The seconds for which the lock stays valid without a further renewal. Zero if it is not held."""
        return self._inner.remaining

    @property
    def held(self) -> bool:
        """Whether this process may still rely on the lock. A lost lock never becomes valid again."""
        return self._inner.held

    def __enter__(self) -> "Lock":
        self.acquire()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        finish(self._inner.__aexit__(kind, error, traceback))


class Counter(_Wrapper[AsyncCounter]):
    """A counter in a keyspace of the type `pn-counter` or `g-counter`."""

    add = _blocking(AsyncCounter.add)
    add_and_get = _blocking(AsyncCounter.add_and_get)
    hit = _blocking(AsyncCounter.hit)
    hits = _blocking(AsyncCounter.hits)
    value = _blocking(AsyncCounter.value)


class Set(_Wrapper[AsyncSet]):
    """A set of texts in a keyspace of the type `or-set`."""

    add = _blocking(AsyncSet.add)
    remove = _blocking(AsyncSet.remove)
    clear = _blocking(AsyncSet.clear)
    contains = _blocking(AsyncSet.contains)
    count = _blocking(AsyncSet.count)
    value = _blocking(AsyncSet.value)


class Map(_Wrapper[AsyncMap]):
    """A map of texts in a keyspace of the type `lww-map`. The name of a field has no spaces."""

    set = _blocking(AsyncMap.set)
    remove = _blocking(AsyncMap.remove)
    get = _blocking(AsyncMap.get)
    value = _blocking(AsyncMap.value)


class Document(_Wrapper[AsyncDocument]):
    """A JSON document in a keyspace of the type `json`."""

    patch = _blocking(AsyncDocument.patch)
    replace = _blocking(AsyncDocument.replace)
    get = _blocking(AsyncDocument.get)
    value = _blocking(AsyncDocument.value)
    read = _blocking(AsyncDocument.read)


class Maximum(_Wrapper[AsyncMaximum]):
    """The largest number that was offered, in a keyspace of the type `max`."""

    offer = _blocking(AsyncMaximum.offer)
    value = _blocking(AsyncMaximum.value)


class HyperLogLog(_Wrapper[AsyncHyperLogLog]):
    """An estimate of the number of different items, in a keyspace of the type `hyperloglog`."""

    add = _blocking(AsyncHyperLogLog.add)
    value = _blocking(AsyncHyperLogLog.value)


class Stock(_Wrapper[AsyncStock]):
    """A number of items in a keyspace of the type `stock`. It never falls below zero."""

    add = _blocking(AsyncStock.add)
    take = _blocking(AsyncStock.take)
    value = _blocking(AsyncStock.value)


class Transaction(_Wrapper[AsyncTransaction]):
    """What the function of `transaction` reads and writes with. Each `keyspace` is a client, as from `keyspace(NAME)`.

    Writes are buffered until the function returns.
    """

    get = _blocking(AsyncTransaction.get)
    put = _returning(_nothing, AsyncTransaction.put)
    delete = _returning(_nothing, AsyncTransaction.delete)
    apply = _returning(_nothing, AsyncTransaction.apply)


def _client(inner: AsyncClient) -> "Client":
    client = Client.__new__(Client)
    client._inner = inner
    return client


class Client(_Wrapper[AsyncClient]):
    """A blocking client. It connects on first use, and threads, greenlets and forked children may share it.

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
        self._inner = AsyncClient(
            addresses,
            keyspace=keyspace,
            tls=tls,
            token=token,
            timeout=timeout,
            attempt_timeout=attempt_timeout,
            idempotent=idempotent,
            route=route,
            region=region,
            fallback_region=fallback_region,
        )
        self._inner._run = blocking

    def __repr__(self) -> str:
        return repr(self._inner).removeprefix("Async")

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        finish(self._inner.__aexit__())

    @property
    def address(self) -> str:
        """The address of the node that has answered last, or else the first one."""
        return self._inner.address

    @property
    def region(self) -> str | None:
        """The region that the client stays in. None if the cluster has none, or the client has not learned it yet."""
        return self._inner.region

    @property
    def session_token(self) -> bytes | None:
        """The token with which another client can continue this session. None: this client has no session."""
        return self._inner.session_token

    @property
    def _scope(self) -> _core.Scope:
        return self._inner._scope

    def transaction(self, function: Callable[[Transaction], T]) -> T:
        return finish(self._inner.transaction(lambda inner: function(Transaction(inner))))

    transaction.__doc__ = AsyncClient.transaction.__doc__
    transact = _blocking(AsyncClient.transact)

    close = _blocking(AsyncClient.close)
    keyspace = _returning(_client, AsyncClient.keyspace)
    options = _returning(_client, AsyncClient.options)
    session = _returning(_client, AsyncClient.session)

    create_keyspace = _blocking(AsyncClient.create_keyspace)
    alter_keyspace = _blocking(AsyncClient.alter_keyspace)
    list_keyspaces = _blocking(AsyncClient.list_keyspaces)
    drop_keyspace = _blocking(AsyncClient.drop_keyspace)

    get = _blocking(AsyncClient.get)
    put = _blocking(AsyncClient.put)
    delete = _blocking(AsyncClient.delete)
    touch = _blocking(AsyncClient.touch)
    update = _blocking(AsyncClient.update)
    lock = _returning(Lock, AsyncClient.lock)

    get_many = _blocking(AsyncClient.get_many)
    put_many = _blocking(AsyncClient.put_many)
    delete_many = _blocking(AsyncClient.delete_many)
    batch = _blocking(AsyncClient.batch)
    delete_range = _blocking(AsyncClient.delete_range)

    range = _cursor(AsyncClient.range)
    scan = _cursor(AsyncClient.scan)
    watch = _cursor(AsyncClient.watch)

    apply = _blocking(AsyncClient.apply)
    apply_and_view = _blocking(AsyncClient.apply_and_view)
    view = _blocking(AsyncClient.view)
    counter = _returning(Counter, AsyncClient.counter)
    set = _returning(Set, AsyncClient.set)
    map = _returning(Map, AsyncClient.map)
    document = _returning(Document, AsyncClient.document)
    maximum = _returning(Maximum, AsyncClient.maximum)
    hyperloglog = _returning(HyperLogLog, AsyncClient.hyperloglog)
    stock = _returning(Stock, AsyncClient.stock)
