"""Clients beside a slow node. Scripted nodes have a clock of their own, and a slow mock server never answers."""

import asyncio
import heapq
import itertools
import math
import socket
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from uuid import uuid4

import grpc
import pytest

from cluster import PATIENT, WAIT_MAX
from mks_client import AsyncClient, Client, errors
from mks_client._proto import kv
from mks_client._transport.runtime import Failure
from mks_client._transport.speed import DOWN_AFTER
from mks_client._transport.threads import Threads

HOSTS = ["127.0.0.1", "127.0.0.2"]
SERVING = b"\x08\x01"
SILENT = Failure(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")


@pytest.fixture(autouse=True)
def addresses_keep_their_order(monkeypatch):
    monkeypatch.setattr("random.choice", lambda addresses: addresses[0])


@dataclass
class Node:
    round_trip: float = 0.001
    peer_delay: float = 0.0
    work: float = 0.0
    is_ready: bool = True
    refusal: str = ""


class World:
    """A client of the scripted nodes a, b and c. Time passes only while the client waits."""

    def __init__(self):
        self.time, self.events, self.serials = 0.0, [], itertools.count()
        self.nodes = {name: Node() for name in "abc"}
        self.requests, self.probes = Counter(), 0
        self.client = Client("a.invalid,b.invalid,c.invalid", route=False)

    async def sleep(self, seconds):
        self.advance(seconds)

    def advance(self, seconds, until=lambda: False):
        end = self.time + seconds
        while not until() and self.events and self.events[0][0] <= end:
            self.time, _, happen = heapq.heappop(self.events)
            happen()
        if not until():
            self.time = end

    def begin(self, address, path, request, timeout, ended):
        node = self.nodes[address[0]]
        if path.endswith("/Check"):
            self.probes += 1
            took, answer = node.round_trip, SERVING * node.is_ready
        else:
            self.requests[address[0]] += 1
            refusal = Failure(grpc.StatusCode.ABORTED, "", kv.ErrorDetail(reason=node.refusal))
            took, answer = node.round_trip + node.peer_delay + node.work, refusal if node.refusal else b""
        end = partial(
            ended, SILENT if took > timeout else answer, {"mks-peer-delay-us": f"{node.peer_delay * 1e6:.0f}"}
        )
        heapq.heappush(self.events, (self.time + min(took, timeout), next(self.serials), end))
        return lambda: None

    async def call(self, address, path, request, timeout):
        answers = []
        self.begin(address, path, request, timeout, lambda answer, _: answers.append(answer))
        self.advance(timeout, lambda: answers)
        return answers[0]

    def run(self, request, count, pause=0.1):
        """Returns how many of these requests each node got, and their highest latency."""
        self.requests, worst = Counter(), 0
        for _ in range(count):
            self.advance(pause)
            began = self.time
            request(self.client)
            worst = max(worst, self.time - began)
        return dict(self.requests), worst


def put(client):
    client.put("k", "v")


def get(client):
    client.get("k")


@pytest.fixture
def world(monkeypatch):
    async def wait(flag, timeout):
        world.advance(timeout, flag._event.is_set)
        return flag._event.is_set()

    world = World()
    for name in ("call", "begin", "sleep"):
        monkeypatch.setattr(Threads, name, getattr(world, name))
    monkeypatch.setattr("mks_client._transport.threads._ThreadFlag.wait", wait)
    for module in ("nodes", "hedge"):
        monkeypatch.setattr(f"mks_client._transport.{module}.now", lambda: world.time)
    assert world.run(put, 10)[0] == {"a": 10}
    return world


@pytest.mark.parametrize("pause", [0.1, 10])
@pytest.mark.parametrize(
    "ill", [Node(round_trip=0.2), Node(round_trip=math.inf), Node(peer_delay=0.2), Node(is_ready=False)]
)
def test_no_write_goes_to_an_ill_node_until_it_has_recovered(world, ill, pause):
    world.nodes["a"] = ill
    world.advance(1.1)
    requests, worst = world.run(put, 200, pause)
    assert requests == {"b": 200} and worst < 0.02
    world.nodes["a"] = Node()
    world.run(put, 150, pause)
    assert world.run(put, 10, pause)[0] == {"a": 10}


@pytest.mark.parametrize("read", [get, lambda client: client.view("k"), lambda client: list(client.range("k"))])
def test_a_late_read_goes_to_a_second_node_and_warns_the_next_write(world, read):
    world.nodes["a"].round_trip = math.inf
    requests, worst = world.run(read, 1, pause=0)
    assert requests == {"a": 1, "b": 1} and worst < 0.02
    assert world.run(put, 1, pause=0.005)[0] == {"b": 1}


@pytest.mark.parametrize("refusal", ["BUSY", "UNKNOWN_KEYSPACE"])
def test_a_refused_hedge_does_not_fail_its_read(world, refusal):
    world.nodes["a"].work, world.nodes["b"].refusal = 0.1, refusal
    assert world.run(get, 1)[0] == {"a": 1, "b": 1}


def test_slow_requests_change_no_rank_and_cause_few_hedges(world):
    def get_slow_and_quick(client):
        for world.nodes["a"].work in (2, 0, 0, 0):
            get(client)

    requests, _ = world.run(get_slow_and_quick, 250)
    assert requests["a"] == 1000 and 10 < requests["b"] <= 10 + 1000 / 20


def test_a_read_leaves_a_frozen_node_without_any_budget(world):
    while world.client._inner._scope.nodes.hedges.take():
        pass
    world.nodes["a"].round_trip = math.inf
    requests, worst = world.run(get, 1, pause=0)
    assert requests == {"a": 1, "b": 1} and worst < 3 * DOWN_AFTER


def test_probes_do_not_grow_with_the_load(world):
    world.probes = 0
    world.run(put, 2000, pause=0)
    assert 0 < world.probes <= 2 * 8


@pytest.mark.parametrize("far", [0.003, 0.07])
def test_requests_stay_in_their_zone_or_site(world, far):
    world.nodes = {"a": Node(far, far), "b": Node(far, far), "c": Node(0.001, far)}
    world.client = Client("a.invalid,b.invalid,c.invalid", route=False)
    world.run(get, 100)
    assert world.run(get, 100)[0] == {"c": 100}


def test_the_client_leaves_a_node_that_is_cut_off(world):
    world.nodes["a"].refusal = "NO_OWNER"
    assert world.run(put, 100)[0] == {"a": 1, "b": 100}


def test_a_retry_goes_to_the_node_that_saw_its_id(world):
    own_id = uuid4()
    world.client.put("k", "v", request_id=own_id)
    world.nodes["a"].refusal, world.nodes["b"].refusal = "TIMEOUT", "NOT_UPGRADED"
    with pytest.raises(errors.Timeout) as failed:
        put(world.client)
    world.nodes["a"], world.nodes["b"] = Node(round_trip=0.2), Node()
    world.advance(60)
    assert world.run(put, 30)[0] == {"b": 30}
    ids = [own_id, failed.value.request_id]
    assert world.run(lambda client: client.put("k", "v", request_id=ids.pop()), 2)[0] == {"a": 2}


@pytest.fixture
def frozen():
    """A listener that never accepts acts like a paused process: the kernel still completes connections."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.fixture
def server():
    """Two addresses of a gRPC server that acknowledges puts. It holds every second get until that is cancelled."""
    gets = itertools.count()

    def hold_or_get(_, context):
        cancelled = threading.Event()
        if next(gets) % 2 == 0 and context.add_callback(cancelled.set):
            cancelled.wait(WAIT_MAX)
        return b""

    def hold_watch(_, context):
        cancelled = threading.Event()
        yield SERVING
        if context.add_callback(cancelled.set):
            cancelled.wait(WAIT_MAX)

    def check(_, context):
        context.send_initial_metadata([("mks-peer-delay-us", "70000")])
        return SERVING

    methods = [
        ("grpc.health.v1.Health", "Check", check),
        ("mks.v1.Kv", "Put", lambda *_: b""),
        ("mks.v1.Kv", "Get", hold_or_get),
    ]
    handlers = [
        grpc.method_handlers_generic_handler(service, {name: grpc.unary_unary_rpc_method_handler(serve)})
        for service, name, serve in methods
    ]
    handlers.append(
        grpc.method_handlers_generic_handler(
            "grpc.health.v1.Health", {"Watch": grpc.unary_stream_rpc_method_handler(hold_watch)}
        )
    )
    with ThreadPoolExecutor(16) as pool:
        server = grpc.server(pool, handlers)
        ports = [server.add_insecure_port(f"{host}:0") for host in HOSTS]
        server.start()
        yield [f"{host}:{port}" for host, port in zip(HOSTS, ports, strict=True)]
        server.stop(None).wait()


def assert_hedged_and_probed(nodes):
    assert nodes.hedges._spent > 0 and 0.07 in [speed._peer_delay for speed in nodes.speeds.values()]


def test_both_clients_hedge_and_probe_over_grpc(server, monkeypatch):
    for limit in ("nodes.PROBE_TIMEOUT", "nodes.DOWN_AFTER", "speed.DOWN_AFTER"):
        monkeypatch.setattr(f"mks_client._transport.{limit}", WAIT_MAX)
    with Client(server, **PATIENT) as client:
        assert not client.get("k")
        assert_hedged_and_probed(client._inner._scope.nodes)

    async def main():
        async with AsyncClient(server, **PATIENT) as client:
            assert not await client.get("k")
            assert_hedged_and_probed(client._scope.nodes)

    asyncio.run(main())


def test_probes_outlive_a_cancelled_request_and_end_with_their_client(frozen, server):
    async def main():
        async with AsyncClient([frozen, server[0]], **PATIENT) as client:
            waiting = asyncio.create_task(client.put("k", "v"))
            await asyncio.sleep(0)
            waiting.cancel()
            await client.put("k", "v")
        # Cancelled tasks need some turns of the loop, but no time.
        for _ in range(10):
            await asyncio.sleep(0)
        assert waiting.cancelled() and not client._scope.nodes.runtime._tasks

    asyncio.run(main())


FORKS = f"""
import atexit, os, signal, sys
from mks_client import Client

signal.alarm({WAIT_MAX})
parent = Client(sys.argv[1:], **{PATIENT})
atexit.register(lambda: print(Client(sys.argv[1:], **{PATIENT}).put("k", "v").revision))
for _ in range(3):
    parent.put("k", "v")
    if os.fork() == 0:
        signal.alarm({WAIT_MAX})
        Client(sys.argv[1:], **{PATIENT}).put("k", "v")
        os._exit(0)
    assert os.wait()[1] == 0
"""


THREADS_AT_FORK = f"""
import os, sys, threading
from mks_client import Client
from mks_client._transport import threads

threads._FORK_WAIT_MAX = threads._GAP_MAX = threads._THREAD_KEPT_FOR = {WAIT_MAX}
client = Client(sys.argv[1:], idempotent=True, **{PATIENT})
for _ in range(3):
    client.put("k", "v")
if os.fork() == 0:
    os._exit(0)
os.wait()
print(threading.active_count())
"""


def test_a_fork_after_writes_meets_no_thread_of_grpcio(server):
    command = [sys.executable, "-c", THREADS_AT_FORK, *server]
    assert subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout == "1\n"


def test_a_process_forks_and_exits_beside_an_unanswered_probe(frozen, server):
    command = [sys.executable, "-c", FORKS, frozen, server[0]]
    assert subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout == "0\n"
