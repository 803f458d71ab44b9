"""Estimates how soon nodes will answer, from probes and from unanswered calls. All times are in seconds.

The latency of requests is no input to the ranking, because it depends on their keys, values and plugins. The Rust
client has the same rules. Nothing here takes a lock, which a fork or an interrupt could leave taken. A race between
threads costs at most one probe or one hedge.
"""

import math
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import NamedTuple

# A node that leaves a probe unanswered for this time is down.
DOWN_AFTER = 1.0
PROBE_TIMEOUT = 4.0
# Delays that differ by less than this are the jitter of a loaded machine.
_JITTER = 0.015
# A probe says nothing about its node after this time.
_STALE_AFTER = 1.0
# The most that a node's delay to its peers counts. That delay grows without end if they are all down.
_PEER_DELAY_MAX = 0.5
# A node that was 200 ms late is avoided for about 8 s.
_PEAK_HALF_LIFE = 2.0
# How long a node is avoided after it could not serve a request.
_FAILING_FOR = 2.0
# For a time after a large message, probes are taken to wait behind such messages.
BULK_BYTES = 64 << 10
BULK_FOR = 1.0
# The lowest round trip of this many probes is the length of the link.
_DISTANCE_PROBES = 8
# A link that is this much longer than the shortest one, and a quarter more, leads to another zone.
_ZONE_MARGIN = 0.00075
# A read is late after twice the usual time plus this margin.
_LATE_MARGIN = 0.01
_READS_PER_HEDGE = 20
# The number of hedges that a client may send before reads have paid for them.
_HEDGE_BURST = 10


def _tolerated(delay: float) -> float:
    """The highest delay that is as good as `delay`."""
    return 1.5 * delay + _JITTER


@dataclass(frozen=True)
class ProbeAnswer:
    is_ready: bool
    peer_delay: float = 0.0
    """The round trip from the node to its nearest peer."""


class State(IntEnum):
    """Whether a node can serve requests. The best state comes first."""

    UP = auto()
    CONNECTING = auto()
    """The node's first probe is late."""
    FAILING = auto()
    """The node is not ready, or could not serve a recent request."""
    DOWN = auto()


class Estimate(NamedTuple):
    state: State
    delay: float
    """The round trip to the node, plus that to its nearest peer."""
    peak: float
    """The highest recent delay. It shows a node that is slow only at times."""
    distance: float | None
    """The round trip without any queue or pause. None until enough probes were answered."""


class Speed:
    """What probes and calls have shown about one node."""

    def __init__(self) -> None:
        self._probe_began = math.inf
        self._probe_ended = -math.inf
        self._answer: ProbeAnswer | None = None
        self._answered_probes = 0
        self._round_trip = self._peer_delay = self._peak = 0.0
        self.delay = 0.0
        """The delay that the last answered probe has shown."""
        self._least = math.inf
        # When the first call or probe after the node's last answer was sent.
        self._silent_since = math.inf
        self._failing_until = self._bulk_until = -math.inf

    def sent(self, now: float, message: bytes = b"") -> None:
        """Notes a call, which counts against its node for as long as that is silent."""
        if len(message) > BULK_BYTES:
            self._bulk_until = now + BULK_FOR
        if now < self._silent_since:
            self._silent_since = now

    def answered(self, now: float, message: bytes = b"") -> None:
        if len(message) > BULK_BYTES:
            self._bulk_until = now + BULK_FOR
        self._silent_since = math.inf

    def failed(self, now: float) -> None:
        self._failing_until = now + _FAILING_FOR

    def begin_probe(self, now: float, period: float) -> bool:
        """Returns false if a probe is running, or has ended within `period`."""
        # An interrupt or a cancellation can lose the end of a probe.
        is_running = now - 2 * PROBE_TIMEOUT < self._probe_began < math.inf
        if is_running or now - self._probe_ended < period:
            return False
        self._probe_began = now
        self.sent(now)
        return True

    def end_probe(self, began: float, now: float, answer: ProbeAnswer | None) -> None:
        """`answer` is None if the connection has failed."""
        self._peak *= 0.5 ** ((now - self._probe_ended) / _PEAK_HALF_LIFE)
        if answer:
            took = now - began
            self._round_trip = min(took, self._round_trip) if self._answer and now < self._bulk_until else took
            self._peer_delay = min(answer.peer_delay, _PEER_DELAY_MAX)
            self.delay = self._round_trip + self._peer_delay
            self._least = min(self._least, took)
            self._answered_probes += 1
            # The first probe of a connection includes its handshakes.
            if self._answer:
                self._peak = min(max(self._peak, self.delay), DOWN_AFTER)
            self.answered(now)
        self._answer, self._probe_ended, self._probe_began = answer, now, math.inf

    def is_suspected(self, now: float) -> bool:
        """Whether the node may have frozen: it has answered no recent probe, or nothing since a call that is late."""
        return now - self._silent_since > _tolerated(self._round_trip) or now - self._probe_ended > _STALE_AFTER

    def estimate(self, now: float) -> Estimate:
        waited, answer = now - self._probe_began, self._answer
        if waited >= DOWN_AFTER or (answer is None and self._probe_ended > -math.inf):
            state = State.DOWN
        elif answer is None and waited > _JITTER:
            state = State.CONNECTING
        elif now < self._failing_until or (answer and not answer.is_ready):
            state = State.FAILING
        else:
            state = State.UP
        round_trip = self._round_trip if now < self._bulk_until else max(self._round_trip, waited)
        distance = self._least if self._answered_probes >= _DISTANCE_PROBES else None
        return Estimate(state, round_trip + self._peer_delay, self._peak, distance)


class Place(NamedTuple):
    """How a node compares with the others. Nodes that are about as fast have the same place."""

    slowness: tuple[State, float, float]
    is_far: bool


def places(estimates: dict[str, Estimate]) -> dict[str, Place]:
    best_state = min(one.state for one in estimates.values())
    usable = [one for one in estimates.values() if one.state is best_state]
    delay_max = _tolerated(min(one.delay for one in usable))
    fast = [one for one in usable if one.delay <= delay_max]
    peak_max = _tolerated(min(max(one.peak, one.delay) for one in fast))
    nearest = min((one.distance for one in fast if one.peak <= peak_max and one.distance), default=math.inf)

    def place(one: Estimate) -> Place:
        slowness = (one.state, max(one.delay, delay_max), max(one.peak, peak_max))
        return Place(slowness, (one.distance or 0) > 1.25 * nearest + _ZONE_MARGIN)

    return {address: place(one) for address, one in estimates.items()}


class HedgeBudget:
    """Decides when a read is late, and how many late reads may go to a second node."""

    def __init__(self) -> None:
        # The moving average of the latency of reads.
        self._usual = 0.0
        # The number of reads that have yet to pay for past hedges.
        self._spent = 0

    def late_after(self, second_delay: float) -> float:
        """A hedge to another site can't win before its own round trip, `second_delay`, has passed."""
        late = 2 * self._usual
        return (late if second_delay <= late else max(late, min(second_delay, DOWN_AFTER))) + _LATE_MARGIN

    def record_read(self, took: float) -> None:
        # The limit keeps a few very late reads from delaying the next hedges.
        limit = 2 * self._usual + _LATE_MARGIN
        self._usual += ((took if took < limit else limit) - self._usual) / 16
        if self._spent > 0:
            self._spent -= 1

    def take(self) -> bool:
        if self._spent + _READS_PER_HEDGE > _HEDGE_BURST * _READS_PER_HEDGE:
            return False
        self._spent += _READS_PER_HEDGE
        return True
