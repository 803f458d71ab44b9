"""The settings of keyspaces."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, TypeAlias

from ._arguments import (
    Data,
    Durability,
    Duration,
    checked,
    to_bytes,
    to_count,
    to_durability,
    to_keyspace,
    to_plugin,
    ttl_ms,
)
from ._json import to_json

_TTL_MS_MAX = timedelta.max // timedelta(milliseconds=1)

Deletes: TypeAlias = Literal["erase", "resolve"]
"""Whether the store handles deletes and TTLs, or the resolver sees deletes and may overrule them."""
Schema: TypeAlias = Mapping[str, Any] | Data
"""A JSON Schema, or its text."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Keyspace:
    """The settings of a keyspace. They mean what the arguments of `create_keyspace` mean."""

    name: str
    data_type: str | None
    resolver: str | None
    validator: str | None = None
    deletes: Deletes | None = None
    """None where deletes always erase."""
    linearizable: bool
    causal: bool
    """Whether writes take the context of a read."""
    ttl: timedelta | None
    n: int
    regions: int | None = None
    """None in a cluster without regions."""
    r: int
    w: int
    durability: Durability


def keyspace_of(definition: dict[str, Any]) -> Keyspace:
    return Keyspace(
        name=definition["name"],
        data_type=definition["data_type"] or None,
        resolver=None if definition["data_type"] else definition["resolver"],
        validator=definition["validator"] or None,
        deletes=definition["deletes"],
        linearizable=bool(definition["linearizable"]),
        causal=bool(definition["causal"]),
        ttl=timedelta(milliseconds=min(definition["ttl_ms"] or 0, _TTL_MS_MAX)) or None,
        n=definition["n"],
        regions=definition["regions"] or None,
        r=definition["r"],
        w=definition["w"],
        durability=definition["durability"],
    )


def to_definition(
    name: str, validator: str | None, ttl: Duration | None, durability: Durability | None, **others: Any
) -> dict[str, Any]:
    if (deletes := others.get("deletes")) not in (None, "erase", "resolve"):
        raise ValueError(f'deletes must be "erase" or "resolve", not {deletes!r}')
    return {
        "name": to_keyspace(checked(name, str, "name")),
        "validator": to_plugin(validator, "validator"),
        "ttl_ms": ttl_ms(ttl),
        "durability": to_durability(durability),
        **others,
        **{name: to_count(others[name], name) for name in ("n", "regions", "r", "w") if name in others},
    }


def to_schema(schema: Schema | None, validator: str | None) -> bytes | None:
    if schema is None:
        if validator == "json-schema":
            raise ValueError("the validator json-schema needs a schema; pass schema= instead of validator=")
        return None
    if validator not in (None, "json-schema"):
        raise ValueError("a keyspace has one validator; pass either schema or validator")
    return to_json(schema).encode() if isinstance(schema, Mapping) else to_bytes(schema, "a schema that is no dict")
