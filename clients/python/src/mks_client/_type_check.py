"""Refuses a keyspace of another built-in data type. Nodes can't: `add 5` is valid for a counter and for a set."""

from dataclasses import replace

from . import errors
from ._calls import Scope
from ._transport.runtime import now

# The client's methods for each built-in type. An uploaded type may have the operations of any of them.
_METHODS = {
    "g-counter": ["counter"],
    "pn-counter": ["counter"],
    "or-set": ["set"],
    "lww-map": ["map"],
    "json": ["document"],
    "max": ["maximum"],
    "hyperloglog": ["hyperloglog"],
    "stock": ["stock", "counter"],
}
# A keyspace can be dropped and created with another type, so an answer holds only for this number of seconds.
_VALID_FOR = 10.0
# A cluster has at most 256 keyspaces, but their names may keep changing.
_KEYSPACES_MAX = 1024
_UNKNOWN_TYPE = "?"


async def check(scope: Scope, method: str) -> Scope:
    """Raises `Invalid` if the keyspace needs another method. Returns the scope with the time that is left."""
    start = now()
    if _is_known_to_fit(scope, method):
        return scope
    with scope.nodes.lookups.place(scope.keyspace) as place:
        await place.wait(scope.timeout / 2)
        rest = replace(scope, timeout=scope.timeout - (now() - start))
        if _is_known_to_fit(scope, method):
            return rest
        data_type = await _ask(rest)
    if not _fits(method, data_type):
        raise errors.Invalid(
            f"keyspace {scope.keyspace!r} has the data type {data_type}, so {method}() does not fit. "
            f"Nothing was changed. Use {_METHODS[data_type][0]}(), or another keyspace"
        )
    return replace(scope, timeout=scope.timeout - (now() - start))


def forget(scope: Scope) -> None:
    scope.data_types.pop(scope.keyspace, None)


def _is_known_to_fit(scope: Scope, method: str) -> bool:
    data_type, until = scope.data_types.get(scope.keyspace, ("", 0.0))
    return now() < until and _fits(method, data_type)


def _fits(method: str, data_type: str) -> bool:
    return data_type not in _METHODS or method in _METHODS[data_type]


async def _ask(scope: Scope) -> str:
    """The keyspace's data type. Empty if it has none or does not exist; the node then refuses the request itself."""
    try:
        data_type = (await scope.definition()).data_type
    except (errors.Unsupported, errors.Forbidden):
        # A proxy may pass on only the service `Kv`.
        data_type = _UNKNOWN_TYPE
    if len(scope.data_types) >= _KEYSPACES_MAX:
        scope.data_types.clear()
    scope.data_types[scope.keyspace] = (data_type, now() + _VALID_FOR if data_type else 0.0)
    return data_type
