"""Token-aware routing: maps a key to its owners. Any node serves any key, so a stale route only costs one hop."""

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from .._proto import admin, kv


class Route(NamedTuple):
    """The nodes that a request prefers."""

    addresses: tuple[str, ...]
    is_ordered: bool = False
    """Whether the first one is the best. Nodes forward a linearizable request to the first owner of its key."""


def partition_of(partition_key: bytes, keyspace_id: int, partitions: int) -> int:
    return xxh3_64_intdigest(partition_key, keyspace_id) * partitions >> 64


class Routes:
    """A snapshot of the ring, the keyspaces, and the addresses of the members that the client reaches."""

    def __init__(
        self, ring: admin.RingResponse, keyspaces: Iterable[admin.KeyspaceResponse], members: Mapping[int, str]
    ) -> None:
        self._partitions, self._ranges, self._members = ring.partitions, ring.ranges, dict(members)
        self._lasts = [one.last for one in ring.ranges]
        self._keyspaces = {one.keyspace.name: (one.id, one.keyspace.n, one.keyspace.linearizable) for one in keyspaces}
        self._known: dict[tuple[int, int, bool], Route] = {}

    def of(self, key: kv.Key) -> Route | None:
        """None if the client knows no owner of the key."""
        if (keyspace := self._keyspaces.get(key.keyspace)) is None:
            return None
        keyspace_id, copies, is_linearizable = keyspace
        at = bisect_left(self._lasts, partition_of(key.partition_key, keyspace_id, self._partitions))
        if (route := self._known.get((at, copies, is_linearizable))) is None:
            route = self._known[at, copies, is_linearizable] = Route(self._owners(at, copies), is_linearizable)
        return route if route.addresses else None

    def _owners(self, at: int, copies: int) -> tuple[str, ...]:
        part = self._ranges[at] if at < len(self._ranges) else admin.RingRange()
        owners = part.next if part.cut_over and part.next else part.owners
        return tuple(self._members[owner] for owner in owners[:copies] if owner in self._members)
