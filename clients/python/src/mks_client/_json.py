"""JSON whose numbers keep their digits, for documents and filters."""

import json
import math
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from decimal import Decimal
from json.encoder import encode_basestring
from typing import Any


class _Number(float):
    """A float that remembers its digits, such as 19.90. `str` shows them, and a write stores them again."""

    __slots__ = ("_digits",)
    _digits: str

    def __new__(cls, digits: str) -> "_Number":
        number = super().__new__(cls, digits)
        number._digits = digits
        return number

    def __repr__(self) -> str:
        return self._digits

    def __reduce__(self) -> tuple[type["_Number"], tuple[str]]:
        return _Number, (self._digits,)


def _number(digits: str) -> float:
    number = float(digits)
    return number if repr(number) == digits else _Number(digits)


_DECODER = json.JSONDecoder(parse_float=_number)


def from_json(text: bytes | None) -> Any:
    return _DECODER.decode(text.decode()) if text else None


def to_json(value: object) -> str:
    """Unlike `json.dumps`, this takes a Decimal and a set, and refuses what would lose a value."""
    if isinstance(value, str):
        return _string(value)
    if value is None or isinstance(value, bool):
        return "null" if value is None else "true" if value else "false"
    if isinstance(value, int):
        return int.__repr__(value)
    if isinstance(value, _Number):
        return repr(value)
    if isinstance(value, float) and math.isfinite(value):
        return float.__repr__(value)
    if isinstance(value, list | tuple):
        return "[" + ",".join(map(to_json, value)) + "]"
    if isinstance(value, dict | Mapping):
        return _object(value)
    if isinstance(value, Decimal) and value.is_finite():
        return str(value)
    if isinstance(value, AbstractSet):
        # A token belongs to the exact bytes of its filter, and the order of a set differs between processes.
        return "[" + ",".join(sorted(map(to_json, value))) + "]"
    if isinstance(value, float | Decimal):
        raise ValueError(f"JSON can't hold the number {value}")
    raise TypeError(f"JSON can't hold a value of the type {type(value).__name__}; pass a str or a number instead")


def _string(text: str) -> str:
    """Escapes half of a surrogate pair, which JSON can hold, and UTF-8 can't."""
    quoted = encode_basestring(text)
    return quoted if quoted.isascii() else quoted.encode(errors="backslashreplace").decode()


def _object(fields: Mapping[object, object]) -> str:
    members: dict[str, str] = {}
    for key, value in fields.items():
        if not (key is None or isinstance(key, str | int | float)):
            raise TypeError(f"a name in JSON must be str, not {type(key).__name__}")
        name = key if isinstance(key, str) else to_json(key)
        if name in members:
            raise ValueError(f"two keys of a dict become the JSON name {name!r}, so one value would be lost")
        members[name] = f"{_string(name)}:{to_json(value)}"
    return "{" + ",".join(members.values()) + "}"
