"""Sends a request, and sends it again for as long as that is safe.

After an attempt whose outcome is unknown, a write keeps its request id, by which any node recognizes the retry. Only
with `idempotent` may a write then be sent again as a new one.
"""

from collections.abc import AsyncIterator, Iterable
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    nullcontext,
)
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from functools import lru_cache
from uuid import UUID

from google.protobuf.message import Message

from . import errors
from ._arguments import Key, age_of, checked, new_request_id_bytes, offset_of, to_key
from ._proto import admin, kv
from ._records import Record, record_of
from ._transport.hedge import HedgedRead, WatchedWrite
from ._transport.nodes import Nodes, Search
from ._transport.runtime import ADMIN, KV, Failure, Mutex

NEW_SESSION = b"\x01"
# Owners remember a request id for ten minutes. A later retry could count twice, so a write gives up well before.
_WRITE_TIMEOUT_MAX = 300.0
# A node gets less time than the client waits, because the node's own error says more than a timeout of the client.
_ANSWER_MARGIN_MAX = 0.5
_LOOKUP_TIMEOUT = 3.0
_HEDGED = {KV + "Get", KV + "View", KV + "Range"}
# A write that has had no effect gets a new id when its own is this many seconds old: before its first attempt, and
# before a later one.
_FIRST_ID_AGE_MAX = 0.002
_ID_AGE_MAX = 1.0
# Below this level, a node would take the retry of a plain write for a new write.
_PLAIN_RETRY_LEVEL = 9
_NO_TURN = nullcontext()
_NO_DETAIL = kv.ErrorDetail()


class Repeat(Enum):
    """When a request may be sent again after an attempt with an unknown outcome."""

    READ = auto()
    """Always, because it changes nothing."""
    ONCE = auto()
    """Always, because nodes recognize its id, or because a repeat changes nothing more."""
    PLAIN = auto()
    """As `ONCE`, except in a plain keyspace of a cluster that is not fully upgraded."""
    NEVER = auto()


@dataclass
class Session:
    """A session token. Requests of a session run one after the other, each with the token of the last one."""

    token: bytes
    mutex: Mutex

    @asynccontextmanager
    async def turn(self, options: kv.ReadOptions | kv.WriteOptions) -> AsyncIterator[None]:
        await self.mutex.acquire()
        try:
            options.session = self.token
            yield
        finally:
            self.mutex.release()


@dataclass(frozen=True)
class Scope:
    """The keyspace and the options with which a client sends requests."""

    nodes: Nodes
    keyspace: str
    timeout: float
    attempt_timeout: float
    session: Session | None = None
    r: int | None = None
    w: int | None = None
    durability: "kv.Durability | None" = None
    sloppy: bool = False
    node_confirms: int = 0
    idempotent: bool = False
    region: str = ""
    """The region that requests name instead of the client's own."""
    renews_ids: bool = True
    """False if the sender must know the request id of a write in advance."""
    data_types: dict[str, tuple[str, float]] = field(default_factory=dict)
    """The data type of each keyspace, and until when it is trusted. Derived scopes share this table."""

    def key(self, key: Key) -> kv.Key:
        return to_key(self.keyspace, key)

    def read_options(self) -> kv.ReadOptions:
        session = self.session.token if self.session else None
        return kv.ReadOptions(r=self.r, node_confirms=self.node_confirms, session=session)

    def write_options(
        self,
        request_id: UUID | None = None,
        ttl_ms: int | None = None,
        expires_ms: int | None = None,
        context: bytes | None = None,
    ) -> kv.WriteOptions:
        is_own = request_id is None
        return kv.WriteOptions(
            w=self.w,
            durability=self.durability,
            sloppy=self.sloppy,
            node_confirms=self.node_confirms,
            request_id=(
                new_request_id_bytes(self.nodes.clock_offset)
                if request_id is None
                else checked(request_id, UUID, "request_id").bytes
            ),
            # The client can't know whether the caller has sent this id before.
            retried=not is_own,
            may_be_first=None if is_own else True,
            ttl_ms=ttl_ms,
            expires_ms=expires_ms,
            context=context,
        )

    def turn(self, options: kv.ReadOptions | kv.WriteOptions) -> AbstractAsyncContextManager[None]:
        """Waits for the session's running request, and puts the latest token into `options`."""
        return self.session.turn(options) if self.session else _NO_TURN

    def keep_token(self, token: bytes) -> None:
        if self.session and token:
            self.session.token = token

    def note_written(self, timestamp: int) -> None:
        if timestamp > self.nodes.last_seen:
            self.nodes.last_seen = timestamp

    def correct_clock(self, refusal: errors.ClientClock) -> None:
        """The node's time counts as that of its answer's arrival, as nodes tolerate a late clock best."""
        self.nodes.clock_offset, self.nodes.last_seen = offset_of(refusal.clock_ms), 0

    async def definitions(self) -> list[admin.KeyspaceDefinition]:
        call = Call(self, ADMIN + "ListKeyspaces", admin.ListKeyspacesRequest(), None, Repeat.READ)
        return [one.keyspace for one in admin.ListKeyspacesResponse.FromString(await call.send()).keyspaces]

    async def definition(self) -> admin.KeyspaceDefinition:
        """Asks for the keyspace's settings. They are not cached, as a keyspace can be dropped and created again."""
        definitions = (one for one in await self.definitions() if one.name == self.keyspace)
        return next(definitions, admin.KeyspaceDefinition())


@lru_cache(maxsize=16)
def _deadline_ms(wait: float, stages: int) -> int:
    return max(1, int((wait - min(wait / 5, _ANSWER_MARGIN_MAX)) * 1000 / stages))


class Call:
    """One request with all its attempts. `options` must be the part of `request`, because attempts change it."""

    _has_corrected_clock = _has_receipts = False
    _receiver = ""
    """The node of the first attempt that may have taken effect."""

    def __init__(
        self,
        scope: Scope,
        path: str,
        request: Message,
        options: kv.ReadOptions | kv.WriteOptions | None,
        repeat: Repeat,
        key: kv.Key | None = None,
    ) -> None:
        self._scope, self._path, self._request, self._options = scope, path, request, options
        self._repeat, self._key = repeat, key
        self._is_write = repeat is not Repeat.READ
        # The node that saw its id recognizes the retry of a plain write soonest, and with any form of id.
        self._plain_write = options if isinstance(options, kv.WriteOptions) and repeat is not Repeat.ONCE else None
        timeout = min(scope.timeout, _WRITE_TIMEOUT_MAX) if self._is_write else scope.timeout
        if self._plain_write and self._plain_write.retried:
            self._search = Search(scope.nodes, timeout, scope.nodes.receiver(self._plain_write.request_id))
        else:
            self._search = Search(scope.nodes, timeout, None, key)
        self._definition: admin.KeyspaceDefinition | None = None
        self._address = ""
        self._cause = kv.ERROR_CAUSE_UNSPECIFIED
        self.unknown: errors.Error | None = None
        """The error of the latest attempt that may have taken effect."""
        self.effective_attempts = 0
        """The number of attempts that a node has answered, or that may have taken effect."""
        self.absence = _NO_DETAIL
        """After `NotFound`: the node's details, with the context and the session token."""
        self.stages = 1
        """How many times a node applies the deadline within this request."""

    async def send(self) -> bytes:
        """Returns the encoded response."""
        try:
            address = self._search.first_at_once() or await self._search.next()
            while isinstance(answer := await self._attempt(address), errors.Error):
                if not await self.try_again(answer):
                    raise answer
                address = await self._search.next()
        except errors.Error as error:
            final = error if await self._is_final(error) else self.unknown or error
            final.request_id = self.request_id
            raise final from None
        finally:
            # `retried` is set if the caller knows the id: it is their own, or that of an unknown outcome.
            if self._plain_write and self._plain_write.retried and self._address:
                self._scope.nodes.remember(self._plain_write.request_id, self._receiver or self._address)
            if isinstance(options := self._options, kv.WriteOptions) and options.region and options.retried:
                self._scope.nodes.remember_region(options.request_id, options.region)
        return answer

    @property
    def request_id(self) -> UUID | None:
        options = self._options
        return UUID(bytes=options.request_id) if isinstance(options, kv.WriteOptions) and options.request_id else None

    async def try_again(self, error: errors.Error) -> bool:
        """Notes the error of the last attempt. Returns true if another attempt is safe, and may help."""
        if isinstance(error, errors.UnknownKeyspace):
            # An owner may not have heard of a new keyspace yet.
            return self._search.leave_route()
        if self._has_stale_region():
            # No attempt has had an effect, so the next one counts as the first, and may name another region.
            self._search.failed(self._address, error)
            self._address = ""
            return True
        if self._repeat is Repeat.PLAIN and self._plain_write and await self._mend(self._plain_write, error):
            return True
        if not (error.is_transient or isinstance(error, errors.Unconfirmed | errors.Unsupported)):
            return False
        self._search.failed(self._address, error)
        if not error.may_have_happened:
            return True
        self.unknown, self._receiver = error, self._receiver or self._address
        if isinstance(self._options, kv.WriteOptions):
            self._options.retried = True
            if self._repeat is Repeat.PLAIN and not self._has_receipts:
                self._options.required_level = _PLAIN_RETRY_LEVEL
        return self._repeat is not Repeat.NEVER

    async def _mend(self, options: kv.WriteOptions, error: errors.Error) -> bool:
        """Changes a write so that the next attempt does not meet `error`. Returns false if that is not allowed."""
        if isinstance(error, errors.ClientClock) and options.HasField("last_seen"):
            self._scope.correct_clock(error)
            if options.retried or self._has_corrected_clock:
                return False
            self._has_corrected_clock = True
        elif isinstance(error, errors.NotUpgraded) and options.required_level:
            keyspace = await self._keyspace()
            if keyspace.linearizable or keyspace.causal or keyspace.data_type:
                options.required_level, self._has_receipts = 0, True
                return True
            if not self._scope.idempotent:
                return False
        elif isinstance(error, errors.OutcomeUnknown) and self._scope.idempotent:
            self.unknown = error
        else:
            return False
        options.request_id = new_request_id_bytes(self._scope.nodes.clock_offset)
        options.retried, options.may_be_first, options.required_level = False, False, 0
        return True

    def _has_stale_region(self) -> bool:
        """Whether a node has learned before the client that its region was removed."""
        is_own = self._scope.nodes.home.has_regions and not self._scope.region and not self.effective_attempts
        return is_own and self._cause == kv.ERROR_CAUSE_UNKNOWN_REGION

    def _region(self) -> str:
        """A retry that names a region asks only there for earlier attempts. So it names none if one went elsewhere."""
        nodes, options = self._scope.nodes, self._options
        name = self._scope.region or nodes.home.name
        if self._scope.region or name == nodes.home.fixed or not isinstance(options, kv.WriteOptions):
            return name
        return "" if options.retried and nodes.named_regions.get(options.request_id) != name else name

    def _renew_id(self) -> None:
        """Nodes take an old id for that of a retry, which they may have forgotten."""
        options, nodes = self._options, self._scope.nodes
        if isinstance(options, kv.WriteOptions) and (request_id := options.request_id) and not options.retried:
            if age_of(request_id, nodes.clock_offset) > (_ID_AGE_MAX if self._address else _FIRST_ID_AGE_MAX):
                options.request_id = new_request_id_bytes(nodes.clock_offset)
            options.last_seen = nodes.last_seen

    async def _attempt(self, address: str) -> bytes | errors.Error:
        if self._is_write and self._scope.renews_ids:
            self._renew_id()
        # All attempts of a write name the same region.
        if self._options is not None and not (self._is_write and self._address):
            self._options.region = self._region()
        nodes, self._address = self._scope.nodes, address
        wait = self._scope.attempt_timeout
        if (remaining := self._search.remaining) < wait:
            wait = max(0.001, remaining)
        if self._options is not None:
            self._options.deadline_ms = _deadline_ms(wait, self.stages)
        request, second = self._request.SerializeToString(), self._search.second
        if second and self._path in _HEDGED and nodes.runtime.can_begin:
            address, answer = await HedgedRead(nodes, self._path, request, wait).send(address, second)
        elif second and self._is_watched() and nodes.runtime.can_begin:
            answer = await WatchedWrite(nodes, self._path, request, wait).send(address, self._search)
        else:
            nodes.sent(address, request)
            answer = await nodes.runtime.call(address, self._path, request, wait)
        if not isinstance(answer, Failure):
            nodes.answered(address, answer)
            self.effective_attempts += 1
            return answer
        self.absence, self._cause = answer.detail or self.absence, answer.cause
        error = nodes.error(address, answer, self._key, is_write=self._is_write)
        self.effective_attempts += error.may_have_happened
        return error

    def _is_watched(self) -> bool:
        """Whether this is a write that leaves a frozen node before its attempt times out.

        Watching costs a tenth more CPU, so the first attempt of a put in a plain or causal keyspace does without.
        """
        if not isinstance(self._options, kv.WriteOptions) or self._repeat is Repeat.NEVER:
            return False
        if self._repeat is Repeat.ONCE or self._options.retried or self._scope.idempotent:
            return True
        keyspace = self._scope.nodes.discovery.definitions.get(self._scope.keyspace)
        return keyspace is None or keyspace.linearizable or keyspace.data_type != ""

    async def _is_final(self, error: errors.Error) -> bool:
        """Whether `error` is the outcome of the whole request, although an earlier attempt may still be on its way.

        A linearizable keyspace records that it has rejected a retry, so no other attempt can succeed afterwards.
        """
        if self.unknown is None or error.may_have_happened or isinstance(error, errors.ConditionFailed | errors.Exists):
            return True
        if isinstance(error, errors.NotFound):
            return self._path == KV + "Touch"
        return isinstance(error, errors.OperationRefused) and (await self._keyspace()).linearizable

    async def _keyspace(self) -> admin.KeyspaceDefinition:
        """The keyspace's settings. If no node tells them, they are those under which a retry is not safe."""
        timeout = min(self._search.remaining, _LOOKUP_TIMEOUT + self._scope.attempt_timeout)
        if self._definition is None and timeout > 0:
            try:
                self._definition = await replace(self._scope, timeout=timeout).definition()
            except errors.Error:
                self._definition = admin.KeyspaceDefinition()
        return self._definition or admin.KeyspaceDefinition()


async def write_key(
    scope: Scope, path: str, request: Message, options: kv.WriteOptions, repeat: Repeat, key: kv.Key
) -> bytes:
    """Sends a write when the client has few enough others on their way to its key."""
    with ExitStack() as places:
        await take_places(scope, places, [key])
        return await Call(scope, path, request, options, repeat, key).send()


async def take_places(scope: Scope, places: ExitStack | AsyncExitStack, keys: Iterable[kv.Key]) -> None:
    """Waits for a place in the window of each key. All writes take them in one order, so none waits in a circle."""
    definition = scope.nodes.discovery.definitions.get(scope.keyspace)
    if definition is not None and not definition.linearizable:
        return
    for name in sorted({key.SerializeToString() for key in keys}):
        if not await places.enter_context(scope.nodes.writes.place(name)).wait(scope.timeout):
            raise errors.Busy(
                "the write waited too long behind others of this client and key, and was not sent; send fewer at once"
            )


async def get(scope: Scope, key: kv.Key) -> Record:
    # Gets are the most frequent requests, so they skip the options and the session that they don't have.
    request = kv.GetRequest(key=key)
    if scope.r is not None or scope.node_confirms:
        request.options.CopyFrom(scope.read_options())
    if scope.session is None:
        return record_of(key, await _get(scope, request, key))
    async with scope.turn(request.options):
        found = await _get(scope, request, key)
        scope.keep_token(found.session)
    return record_of(key, found)


async def _get(scope: Scope, request: kv.GetRequest, key: kv.Key) -> kv.GetResponse:
    call = Call(scope, KV + "Get", request, request.options, Repeat.READ, key)
    try:
        return kv.GetResponse.FromString(await call.send())
    except errors.NotFound:
        return kv.GetResponse(context=call.absence.context, session=call.absence.session)
