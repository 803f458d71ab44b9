"""The filter of a range, a scan or a watch."""

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import TypeAlias

from ._arguments import Data, checked, to_bytes, to_plugin
from ._json import to_json

Where: TypeAlias = Mapping[str, object]
"""A condition for each JSON pointer: a value to equal, or operators, as in `{"/state": "open", "/total": {"gt": 9}}`.

The operators are `eq`, `ne`, `lt`, `lte`, `gt`, `gte`, `in`, `not_in` and `exists`. All conditions must hold.
"""
Fields: TypeAlias = str | Iterable[str]
"""One JSON pointer, or several."""


def to_filter(
    where: Where | None, fields: Fields | None, plugin: str | None, argument: Data | None
) -> tuple[str, bytes] | None:
    """The name of a plugin, and its argument. The empty name is that of the built-in filter."""
    if plugin is not None:
        if where is not None or fields is not None:
            raise ValueError("a request has one filter; pass either where and fields, or filter and argument")
        to_plugin(plugin, "filter")
        return plugin, b"" if argument is None else to_bytes(argument, "argument")
    if argument is not None:
        raise ValueError("argument is the input of a plugin; name the plugin with filter")
    selection: dict[str, object] = {}
    if where is not None and (conditions := _conditions(where)):
        selection["where"] = conditions
    if fields is not None:
        selection["fields"] = _pointers(fields)
    return ("", to_json(selection).encode()) if selection else None


def _conditions(where: Where) -> dict[str, object]:
    if not isinstance(where, Mapping):
        raise TypeError(f'where must be a dict such as {{"/state": "open"}}, not {type(where).__name__}')
    for pointer, condition in where.items():
        if isinstance(condition, list | tuple | AbstractSet):
            raise TypeError(f'the condition for {pointer!r} is a list; pass {{"in": [...]}} or {{"eq": [...]}}')
    return {_pointer(pointer): condition for pointer, condition in where.items()}


def _pointers(fields: Fields) -> list[str]:
    if isinstance(fields, str):
        # The command line takes "/a,/b". Here that would be one pointer, which selects nothing.
        if "," in fields:
            raise ValueError(f"fields is one string with a comma; pass a list, such as {fields.split(',')}")
        fields = [fields]
    if isinstance(fields, bytes | Mapping) or not isinstance(fields, Iterable):
        raise TypeError(f"fields must be a JSON pointer or a list of them, not {type(fields).__name__}")
    if not (pointers := list(map(_pointer, fields))):
        raise ValueError("fields is empty; pass None for whole values, or values=False for none")
    return pointers


def _pointer(pointer: str) -> str:
    if checked(pointer, str, "a JSON pointer") and not pointer.startswith("/"):
        raise ValueError(f"a JSON pointer has a slash before each name, as in '/address/city', but this is {pointer!r}")
    return pointer
