"""Creates, lists and drops keyspaces."""

from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Literal, TypeAlias

from . import errors
from ._arguments import Durability
from ._calls import Call, Repeat, Scope
from ._proto import admin, kv
from ._transport.runtime import ADMIN

_TTL_MS_MAX = timedelta.max // timedelta(milliseconds=1)

Deletes: TypeAlias = Literal["erase", "resolve"]
"""Whether the store handles deletes and TTLs, or the resolver sees deletes and may overrule them."""

_DELETES: dict[Deletes, "admin.Deletes"] = {"erase": admin.DELETES_ERASE, "resolve": admin.DELETES_RESOLVE}


def to_deletes(deletes: Deletes | None) -> "admin.Deletes | None":
    if deletes is not None and deletes not in _DELETES:
        raise ValueError(f'deletes must be "erase" or "resolve", not {deletes!r}')
    return None if deletes is None else _DELETES[deletes]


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


def keyspace_of(definition: admin.KeyspaceDefinition) -> Keyspace:
    return Keyspace(
        name=definition.name,
        data_type=definition.data_type or None,
        resolver=None if definition.data_type else definition.resolver,
        validator=definition.validator or None,
        deletes=next((name for name, number in _DELETES.items() if number == definition.deletes), None),
        linearizable=definition.linearizable,
        causal=definition.causal,
        ttl=timedelta(milliseconds=min(definition.ttl_ms, _TTL_MS_MAX)) or None,
        n=definition.n,
        regions=definition.regions or None,
        r=definition.r,
        w=definition.w,
        durability="os" if definition.durability == kv.DURABILITY_OS else "sync",
    )


async def create(scope: Scope, wanted: admin.KeyspaceDefinition, *, if_not_exists: bool) -> bool:
    request = admin.CreateKeyspaceRequest(keyspace=wanted, if_not_exists=if_not_exists)
    created = await _change(scope, "CreateKeyspace", request, Repeat.ONCE if if_not_exists else Repeat.NEVER)
    scope.data_types.pop(wanted.name, None)
    return not created.existed


async def drop(scope: Scope, name: str, *, if_exists: bool) -> bool:
    scope.data_types.pop(name, None)
    try:
        # A retry could drop a keyspace that another client has created meanwhile.
        await _change(scope, "DropKeyspace", admin.DropKeyspaceRequest(keyspace=name), Repeat.NEVER)
    except errors.UnknownKeyspace:
        if if_exists:
            return False
        raise
    return True


async def _change(
    scope: Scope, method: str, request: admin.CreateKeyspaceRequest | admin.DropKeyspaceRequest, repeat: Repeat
) -> admin.KeyspaceResponse:
    # A node may wait for an election or for slow members, so an attempt gets more time than that of a put.
    patient = replace(scope, attempt_timeout=scope.timeout / (2 if repeat is Repeat.ONCE else 1))
    try:
        return admin.KeyspaceResponse.FromString(await Call(patient, ADMIN + method, request, None, repeat).send())
    except errors.NoAnswer as error:
        error.args = (str(error).replace("Read the key", "Call list_keyspaces()"),)
        raise
