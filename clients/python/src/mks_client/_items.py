"""The items of batches and transactions."""

from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from typing import Any, Protocol, overload

from . import _core
from ._arguments import Data, Duration, Key
from ._records import Context


class Scoped(Protocol):
    """A `Client` or an `AsyncClient`, which stands for its keyspace."""

    @property
    def _scope(self) -> _core.Scope: ...


def _fill(item: object, given: tuple[object, ...], names: tuple[str, ...], fields: dict[str, Any]) -> None:
    """Sets the fields of a frozen item. With one argument more than `names`, the first one is the keyspace."""
    if len(given) == len(names) + 1 and fields["keyspace"] is None:
        names = ("keyspace", *names)
    if len(given) != len(names):
        raise TypeError(f"{type(item).__name__} takes {', '.join(names)}, and in a transaction a client before them")
    vars(item).update(fields, **dict(zip(names, given, strict=True)))


@dataclass(frozen=True, init=False)
class Put:
    """A put: `Put(key, value)` in a batch, and `Put(keyspace, key, value)` in a transaction.

    `keyspace` is a client. The other fields mean what the arguments of `put` mean. Only a transaction takes `ttl` and
    `keep_ttl`, and only a batch `context`.
    """

    key: Key
    value: Data
    _: KW_ONLY
    keyspace: Scoped | None = None
    ttl: Duration | None = None
    expires: datetime | None = None
    keep_ttl: bool = False
    context: Context | None = None
    if_absent: bool = False
    if_present: bool = False
    if_revision: int | None = None

    @overload
    def __init__(
        self,
        key: Key,
        value: Data,
        *,
        keyspace: Scoped | None = None,
        ttl: Duration | None = None,
        expires: datetime | None = None,
        keep_ttl: bool = False,
        context: Context | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        if_revision: int | None = None,
    ) -> None: ...

    @overload
    def __init__(
        self,
        keyspace: Scoped,
        key: Key,
        value: Data,
        /,
        *,
        ttl: Duration | None = None,
        expires: datetime | None = None,
        keep_ttl: bool = False,
        if_absent: bool = False,
        if_present: bool = False,
        if_revision: int | None = None,
    ) -> None: ...

    def __init__(
        self,
        key: object,
        value: object,
        *more: object,
        keyspace: Scoped | None = None,
        ttl: Duration | None = None,
        expires: datetime | None = None,
        keep_ttl: bool = False,
        context: Context | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        if_revision: int | None = None,
    ) -> None:
        fields = dict(keyspace=keyspace, ttl=ttl, expires=expires, keep_ttl=keep_ttl, context=context)
        conditions = dict(if_absent=if_absent, if_present=if_present, if_revision=if_revision)
        _fill(self, (key, value, *more), ("key", "value"), fields | conditions)


@dataclass(frozen=True, init=False)
class Delete:
    """A delete: `Delete(key)` in a batch, and `Delete(keyspace, key)` in a transaction.

    `keyspace` is a client. The other fields mean what the arguments of `delete` mean. Only a batch takes `context`.
    """

    key: Key
    _: KW_ONLY
    keyspace: Scoped | None = None
    context: Context | None = None
    if_present: bool = False
    if_revision: int | None = None

    @overload
    def __init__(
        self,
        key: Key,
        *,
        keyspace: Scoped | None = None,
        context: Context | None = None,
        if_present: bool = False,
        if_revision: int | None = None,
    ) -> None: ...

    @overload
    def __init__(
        self, keyspace: Scoped, key: Key, /, *, if_present: bool = False, if_revision: int | None = None
    ) -> None: ...

    def __init__(
        self,
        key: object,
        *more: object,
        keyspace: Scoped | None = None,
        context: Context | None = None,
        if_present: bool = False,
        if_revision: int | None = None,
    ) -> None:
        fields = dict(keyspace=keyspace, context=context, if_present=if_present, if_revision=if_revision)
        _fill(self, (key, *more), ("key",), fields)


@dataclass(frozen=True)
class Apply:
    """An operation of a data type in a transaction. The fields mean what the arguments of `apply` mean."""

    keyspace: Scoped
    key: Key
    operation: Data
    _: KW_ONLY
    question: Data | None = None
    """Asks about the value right after the operation, with "" for all of it. The result has the `answer`."""
    ttl: Duration | None = None
    expires: datetime | None = None
    keep_ttl: bool = False
    if_absent: bool = False
    if_present: bool = False
    if_revision: int | None = None


@dataclass(frozen=True)
class Check:
    """A condition on a key that the transaction leaves unchanged. It needs one of the conditions of `put`."""

    keyspace: Scoped
    key: Key
    _: KW_ONLY
    if_absent: bool = False
    if_present: bool = False
    if_revision: int | None = None


@dataclass(frozen=True)
class Get:
    """A read in a transaction. The result has the `value`. It may have one of the conditions of `put`."""

    keyspace: Scoped
    key: Key
    _: KW_ONLY
    question: Data | None = None
    """Asks the keyspace's data type, with "" for the whole value. The result has the `answer` instead of `value`."""
    if_absent: bool = False
    if_present: bool = False
    if_revision: int | None = None
