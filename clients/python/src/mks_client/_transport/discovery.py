"""Follows the members, the keyspaces and the ring of the cluster.

Requests start the calls for that, and later requests take in their answers. So no request waits, an idle client sends
nothing, and a fork meets no thread of this module.
"""

import contextlib
import math
import random
import threading
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from google.protobuf.message import DecodeError

from .._proto import admin
from .region import Home
from .routes import Routes
from .runtime import ADMIN, Failure, Runtime, log

# A program that ends sooner would gain nothing from further connections.
_FIRST_REFRESH_AFTER = 1.0
_REFRESH_PERIOD = 3.0
_TIMEOUT = 5.0
# The seconds that a given address gets to name its node, before the next one decides the client's region.
_PLACE_TIMEOUT = 2.0
# The longest pause before the client tries again what was refused, or an address that has not led to its member.
_PAUSE_MAX = 300.0
# After a silence of this many seconds, an address may lead to another node.
_CONFIRMED_FOR = 10.0
_NO_ROUTES = Routes(admin.RingResponse(), [], {})


@dataclass
class _Member:
    node: int
    is_linked: bool = False
    """Whether its address has led to it. Behind a tunnel or NAT, that may lead to a node of another cluster."""
    confirmed_until: float = -math.inf
    next_try: float = -math.inf
    pause: float = _REFRESH_PERIOD / 2


class Discovery:
    def __init__(self, runtime: Runtime, *, is_on: bool, region: str, fallback_region: str) -> None:
        self.home = Home(runtime.settings.addresses, region, fallback_region)
        self.routes = _NO_ROUTES
        self.definitions: dict[str, admin.KeyspaceDefinition] = {}
        """The settings of each keyspace at the last refresh. They may be outdated, so they can't allow a retry."""
        self.found: list[str] = []
        """The addresses of the linked members that the caller has not given. Each client has its own order."""
        self._runtime, self._given = runtime, runtime.settings.addresses
        self._due = None if is_on else math.inf
        self._time = -math.inf
        self._steps: deque[Callable[[], object]] = deque()
        self._guard = threading.Lock()
        self._salt = random.random()
        self._cluster = ""
        self._members: dict[str, _Member] = {}
        self._keyspaces = admin.ListKeyspacesResponse()
        self._ring = admin.RingResponse()
        self._lacks_members = False
        self._visits = 0
        self._visited = ""
        """The address in another region that serves the running refresh."""

    def advance(self, time: float, source: Callable[[], str | None]) -> None:
        """Takes in the answers that have arrived. If a refresh is due, asks the node that `source` names."""
        if not self._guard.acquire(blocking=False):
            return
        try:
            self._time = time
            while self._steps:
                with contextlib.suppress(DecodeError):
                    self._steps.popleft()()
            if self._due is None:
                self._due = time + _FIRST_REFRESH_AFTER
            if time >= self._due:
                self._refresh(source())
        finally:
            self._guard.release()

    def begin_with(self, source: str, answer: bytes) -> None:
        """Takes an answer to `Members` before the first refresh. Only a cluster with regions needs it this early."""
        with contextlib.suppress(DecodeError):
            self.home.take_members(admin.MembersResponse.FromString(answer).members)
            if self.home.has_regions:
                self._steps.append(partial(self._take_members, source, answer))

    def is_confirmed(self, address: str, time: float) -> bool:
        """Whether the address may get a request without telling first which node it leads to."""
        if address in self._given:
            return True
        return (member := self._members.get(address)) is not None and time < member.confirmed_until

    def confirm(self, address: str, status: bytes, time: float) -> bool:
        """Returns whether `status` is that of the member which has advertised the address."""
        member, told = self._members.get(address), admin.StatusResponse.FromString(status)
        if member is None:
            return False
        is_member = (told.cluster, told.node) == (self._cluster, member.node)
        if is_member:
            member.confirmed_until, member.pause = time + _CONFIRMED_FOR, _Member.pause
        if member.is_linked != is_member:
            member.is_linked = is_member
            self._steps.append(self._publish)
        return is_member

    def heard(self, address: str, time: float) -> None:
        if (member := self._members.get(address)) and time < member.confirmed_until:
            member.confirmed_until = time + _CONFIRMED_FOR

    def lost(self, address: str) -> None:
        """Notes a broken connection. gRPC opens the next one to whichever node has the address then."""
        if member := self._members.get(address):
            member.confirmed_until = -math.inf

    def _refresh(self, source: str | None) -> None:
        # If the client's region was removed, none of its nodes is left to say so.
        abroad = self.home.abroad if self._lacks_members or not source else []
        if not source and not abroad:
            return
        if self._visited and self._visited not in self._members:
            self._disconnect(self._visited)
        self._due, self._lacks_members, self._visited = self._time + _REFRESH_PERIOD, True, ""
        if source:
            self._fetch_all(source)
        if abroad := [one for one in abroad if self._runtime.settings.allows(one)]:
            address, self._visits = abroad[self._visits % len(abroad)], self._visits + 1
            self._ask(address, "Identity", partial(self._visit, address))

    def _visit(self, address: str, answer: bytes | Failure) -> None:
        cluster = None if isinstance(answer, Failure) else admin.IdentityResponse.FromString(answer).cluster
        if cluster and (cluster == self._cluster or address in self._given):
            self._visited = address
            self._fetch_all(address)
        else:
            self._disconnect(address)

    def _fetch_all(self, source: str) -> None:
        self._fetch(source, "ListKeyspaces", partial(self._take_keyspaces, source))
        self._fetch(source, "Members", partial(self._take_members, source))

    def _ask(
        self, address: str, method: str, take: Callable[[bytes | Failure], None], timeout: float = _TIMEOUT
    ) -> None:
        self._runtime.begin(
            address, ADMIN + method, b"", timeout, lambda answer, _: self._steps.append(partial(take, answer))
        )

    def _fetch(self, address: str, method: str, take: Callable[[bytes], None]) -> None:
        def ended(answer: bytes | Failure) -> None:
            if not isinstance(answer, Failure):
                take(answer)
            elif answer.is_denied:
                log.debug("%s denies the call %s, so the routes stay as they are", address, method)
                self._due = self._time + _PAUSE_MAX

        if address == self._visited or self.is_confirmed(address, self._time):
            self._ask(address, method, ended)

    def _take_keyspaces(self, source: str, answer: bytes) -> None:
        listed = admin.ListKeyspacesResponse.FromString(answer)
        if self._ring.HasField("change") or any(one.epoch != self._ring.epoch for one in listed.keyspaces):
            self._fetch(source, "Ring", self._take_ring)
        if listed != self._keyspaces:
            self._keyspaces = listed
            self.definitions = {one.keyspace.name: one.keyspace for one in listed.keyspaces}
            self._publish()

    def _take_ring(self, answer: bytes) -> None:
        self._ring = admin.RingResponse.FromString(answer)
        self._publish()

    def _take_members(self, source: str, answer: bytes) -> None:
        members = admin.MembersResponse.FromString(answer).members
        self._lacks_members = False
        self.home.take_members(members)
        for address in self.home.unplaced:
            self._ask(address, "Identity", partial(self._take_identity, address, source, members), _PLACE_TIMEOUT)
        self._use_members(source, members)

    def _take_identity(
        self, address: str, source: str, members: Sequence[admin.MemberStatus], answer: bytes | Failure
    ) -> None:
        name, node = self.home.name, None
        if not isinstance(answer, Failure):
            identity = admin.IdentityResponse.FromString(answer)
            node = identity.node if self._cluster in ("", identity.cluster) else None
        self.home.take_node(address, node, source)
        if self.home.name != name:
            log.info("the client stays in region %r", self.home.name)
            self._use_members(source, members)

    def _use_members(self, source: str, members: Sequence[admin.MemberStatus]) -> None:
        members = [one for one in members if not self.home.has_regions or one.region == self.home.name != ""]
        # A node may have the address of the dead one that it replaces.
        listed = {one.client_address: one for one in sorted(members, key=lambda one: one.alive)}
        for address, member in list(self._members.items()):
            if address not in listed or listed[address].node != member.node:
                del self._members[address]
                self._disconnect(address)
                self._publish()
        # A node that is cut off takes most members for dead.
        is_majority = 2 * sum(one.alive for one in members) > len(members)
        due = []
        for address, one in listed.items():
            if (one.alive or not is_majority) and self._runtime.settings.allows(address):
                member = self._members.setdefault(address, _Member(one.node))
                if self._time >= max(member.confirmed_until, member.next_try):
                    member.next_try, member.pause = self._time + member.pause, min(2 * member.pause, _PAUSE_MAX)
                    due.append(address)
        if due:
            self._fetch(source, "Status", partial(self._link, due))

    def _link(self, addresses: list[str], status_of_source: bytes) -> None:
        self._cluster = admin.StatusResponse.FromString(status_of_source).cluster
        for address in addresses:
            self._ask(address, "Status", partial(self._take_status, address, self._time))

    def _take_status(self, address: str, asked: float, answer: bytes | Failure) -> None:
        if not isinstance(answer, Failure):
            self.confirm(address, answer, asked)
        if not ((member := self._members.get(address)) and member.is_linked):
            why = answer.message if isinstance(answer, Failure) else "another node answers there"
            log.debug("the client does without the member at %s: %r", address, why)
            self._disconnect(address)

    def _disconnect(self, address: str) -> None:
        if address not in self._given:
            self._runtime.disconnect(address)

    def _publish(self) -> None:
        linked = {member.node: address for address, member in self._members.items() if member.is_linked}
        self.found = sorted(set(linked.values()) - set(self._given), key=lambda address: hash(f"{self._salt}{address}"))
        self.routes = Routes(self._ring, self._keyspaces.keyspaces, linked)
