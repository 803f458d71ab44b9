"""The region of a client, and which addresses lead there."""

from collections.abc import Sequence

from .._proto import admin


class Home:
    """The region that a client stays in: the configured one, or that of its first address that answers."""

    def __init__(self, given: list[str], configured: str, fallback: str) -> None:
        self.fixed = "" if fallback else configured
        """The region that all requests of the client name, if the caller can rely on that."""
        self.name = configured
        """Empty in a cluster without regions, and while the client does not know its region."""
        self.is_missing = False
        """Whether the name is configured, and the cluster has not had such a region yet."""
        self.has_regions = False
        self._given, self._configured, self._fallback = given, configured, fallback
        self._left = ""
        """The region that the client returns to, while it uses its fallback."""
        self._regions: dict[int, str] = {}
        self._advertised: dict[str, int] = {}
        self._answered: dict[str, int | None] = {}

    @property
    def abroad(self) -> list[str]:
        """The addresses that get no requests. Their nodes can report that the region was removed."""
        return [one for one in dict.fromkeys([*self._given, *self._advertised]) if not self.allows(one)]

    @property
    def unplaced(self) -> list[str]:
        """The given addresses that should be asked for their nodes."""
        return [one for one in self._given if self.has_regions and not (self.name and self._region_at(one))]

    def allows(self, address: str) -> bool:
        return not self.has_regions or (self.name != "" and self._region_at(address) == self.name)

    def take_members(self, members: Sequence[admin.MemberStatus]) -> None:
        regions = {one.node: one.region for one in members if one.region}
        if self._left in regions.values():
            self.name = self._left
        if not regions:
            self.name, self.is_missing = "", False
        elif self.is_missing or not self.has_regions:
            self.name = self._configured
            self.is_missing = self.name != "" and self.name not in regions.values()
        elif self.name and self.name not in regions.values():
            self.name, self._answered = "", {}
        is_dead = self.name in regions.values() and not any(one.alive and one.region == self.name for one in members)
        self._left = self.name if is_dead and self._fallback in regions.values() else ""
        if self._left:
            self.name = self._fallback
        # A node may have the address of the dead one that it replaces.
        self._advertised = {one.client_address: one.node for one in sorted(members, key=lambda one: one.alive)}
        self._regions, self.has_regions = regions, bool(regions)

    def take_node(self, address: str, node: int | None, source: str) -> None:
        """Notes who answers at a given address. If none of them does, the region is that of the address `source`."""
        self._answered[address] = node
        if self.name or not self.has_regions:
            return
        for one in self._given:
            if one not in self._answered:
                return
            if region := self._regions.get(self._answered[one] or 0):
                self.name = region
                return
        self.name = self._region_at(source) or next(iter(self._regions.values()))

    def _region_at(self, address: str) -> str | None:
        """A given address may differ from the one that its node advertises."""
        nodes = (self._answered.get(address), self._advertised.get(address))
        return self._regions.get(nodes[0] or 0) or self._regions.get(nodes[1] or 0)
