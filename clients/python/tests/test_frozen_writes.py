"""Writes that are in flight when their node freezes. No attempt reaches its timeout, so speed decides no test."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial

import grpc
import pytest

from cluster import PATIENT, WAIT_MAX, eventually, open_stream
from mks_client import AsyncClient, Client, Put, errors
from mks_client._proto import admin, kv

KEYSPACES = [
    {"name": "plain"},
    {"name": "counters", "data_type": "pn-counter"},
    {"name": "linearizable", "linearizable": True},
]
WRITES = ["Put", "Delete", "Apply", "Batch", "DeleteRange"]
CALLS = {
    "put": lambda client: client.put("k", "v"),
    "delete": lambda client: client.delete("k"),
    "apply": lambda client: client.apply("k", "add 1"),
    "batch": lambda client: client.batch([Put("k", "v")]),
    "idempotent delete_range": lambda client: client.options(idempotent=True).delete_range("k", all=True),
}


class MockNodes:
    """Two gRPC servers. The one that gets the first write holds it until `awake`. It freezes, or is only slow."""

    def __init__(self):
        self.addresses, self.writes, self.lookups, self.probes = [], [], [], []
        self.holder, self.denied = None, set()
        self.is_only_slow = self.is_cut_off = False
        self.awake, self.cancelled = threading.Event(), threading.Event()

    def serve(self, node, method, request, context):
        answer = b""
        if method == "Check":
            self.probes.append(node)
            answer = b"\x08\x01"
        elif method == "ListKeyspaces":
            self.lookups.append(node)
            listed = admin.ListKeyspacesResponse(keyspaces=[{"keyspace": one} for one in KEYSPACES])
            answer = listed.SerializeToString()
        else:
            self.writes.append((node, getattr(kv, method + "Request").FromString(request).options))
            if method == "Batch":
                answer = kv.BatchResponse(results=[{"written": {}}]).SerializeToString()
            if self.holder is None:
                self.holder = node
                context.add_callback(self.cancelled.set)
        if node == self.holder and (method in WRITES or not self.is_only_slow):
            self.awake.wait(2 * WAIT_MAX)
        elif self.is_cut_off and self.holder is not None:
            context.abort(grpc.StatusCode.UNAVAILABLE, "")
        elif method in self.denied:
            context.abort(grpc.StatusCode.PERMISSION_DENIED, "")
        return answer

    def wait_for_probes(self, node, count):
        """Probes are 0.25 s apart, so their number shows that the client has had the time to leave."""
        goal = self.probes.count(node) + count
        eventually("the node is probed", lambda: self.probes.count(node) >= goal or len(self.writes) > 1)


@pytest.fixture
def nodes():
    nodes = MockNodes()
    services = {"grpc.health.v1.Health": ["Check"], "mks.v1.Admin": ["ListKeyspaces"], "mks.v1.Kv": WRITES}
    with contextlib.ExitStack() as stack:
        for node in range(2):
            handlers = [
                grpc.method_handlers_generic_handler(
                    service,
                    {name: grpc.unary_unary_rpc_method_handler(partial(nodes.serve, node, name)) for name in methods},
                )
                for service, methods in services.items()
            ]
            server = grpc.server(stack.enter_context(ThreadPoolExecutor(64)), handlers)
            nodes.addresses.append(f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}")
            server.start()
            stack.callback(lambda server=server: server.stop(None).wait())
        stack.callback(nodes.awake.set)
        yield nodes


def send_blocking(addresses, keyspace, call):
    with Client(addresses, keyspace=keyspace, route=False, **PATIENT) as client:
        return CALLS[call](client)


def send_with_asyncio(addresses, keyspace, call):
    async def main():
        async with AsyncClient(addresses, keyspace=keyspace, route=False, **PATIENT) as client:
            return await CALLS[call](client)

    return asyncio.run(main())


@pytest.fixture(params=[send_blocking, send_with_asyncio])
def send(request, nodes):
    """Sends a write in the background, and returns its future when a node holds it."""

    def start(keyspace, call):
        future = pool.submit(request.param, nodes.addresses, keyspace, call)
        eventually("a node has the write", lambda: nodes.holder is not None)
        return future

    with ThreadPoolExecutor(1) as pool:
        yield start
        nodes.awake.set()


@pytest.mark.parametrize(
    ("keyspace", "call"),
    [("counters", "apply"), ("counters", "delete"), ("linearizable", "put"), ("plain", "batch"), ("plain", "put")],
)
def test_a_write_leaves_a_frozen_node(nodes, send, keyspace, call):
    send(keyspace, call).result(WAIT_MAX)
    (first, attempt), (second, retry) = nodes.writes
    assert first != second and attempt.request_id == retry.request_id
    assert (attempt.retried, retry.retried) == (False, True)
    assert not nodes.lookups
    assert nodes.cancelled.wait(WAIT_MAX)


def test_a_refused_retry_does_not_hide_the_attempt_that_was_left(nodes, send):
    nodes.denied.add("Apply")
    error = send("counters", "apply").exception(WAIT_MAX)
    assert error.may_have_happened and len(nodes.writes) == 2


def assert_stays(nodes, write):
    nodes.awake.set()
    write.result(WAIT_MAX)
    assert len(nodes.writes) == 1


def test_a_range_delete_waits_for_its_frozen_node(nodes, send):
    write = send("linearizable", "idempotent delete_range")
    wait([write], 1.5)
    assert_stays(nodes, write)


def test_a_write_waits_if_no_other_node_answers(nodes, send):
    nodes.is_cut_off = True
    write = send("counters", "apply")
    nodes.wait_for_probes(1 - nodes.holder, 6)
    assert_stays(nodes, write)


def test_a_slow_node_that_answers_probes_keeps_its_write(nodes, send, monkeypatch):
    # On a busy machine, a probe can take a second.
    for limit in ("nodes.PROBE_TIMEOUT", "speed.DOWN_AFTER"):
        monkeypatch.setattr(f"mks_client._transport.{limit}", WAIT_MAX)
    nodes.is_only_slow = True
    write = send("counters", "apply")
    nodes.wait_for_probes(nodes.holder, 6)
    assert_stays(nodes, write)


def test_closing_ends_a_waiting_write_with_an_unknown_outcome(nodes):
    nodes.is_cut_off = True
    with ThreadPoolExecutor(1) as pool:
        with Client(nodes.addresses, keyspace="plain", route=False, **PATIENT) as client:
            write = pool.submit(client.put, "k", "v")
            eventually("a node has the write", lambda: nodes.holder is not None)
        assert isinstance(write.exception(WAIT_MAX / 2), errors.NoAnswer)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_waiting_write_of_the_asyncio_client_leaves_no_task_behind(nodes, is_cancelled):
    nodes.is_cut_off = True

    async def main():
        async with AsyncClient(nodes.addresses, keyspace="plain", route=False, **PATIENT) as client:
            write = asyncio.create_task(client.put("k", "v"))
            await asyncio.to_thread(eventually, "a node has the write", lambda: nodes.holder is not None)
            if is_cancelled:
                write.cancel()
                assert await asyncio.to_thread(nodes.cancelled.wait, WAIT_MAX / 2)
        with pytest.raises(asyncio.CancelledError if is_cancelled else errors.NoAnswer):
            await write
        assert not client._scope.nodes.runtime._tasks and len(nodes.writes) == 1

    asyncio.run(main())


def test_draws_on_a_stream_count_once_when_their_node_freezes(faulty):
    async def main():
        async with AsyncClient(faulty.addresses, keyspace=keyspace, route=False, **PATIENT) as client:
            counter = client.counter("ids")
            ids = [await counter.add_and_get()]
            await open_stream(client.keyspace("default"))
            with faulty.node(client.address).paused():
                ids += await asyncio.gather(*(counter.add_and_get() for _ in range(8)))
            await asyncio.to_thread(faulty.wait_ready)
            assert sorted([*ids, await counter.add_and_get()]) == list(range(1, 11))

    keyspace = faulty.keyspace("--linearizable", "--datatype", "pn-counter")
    asyncio.run(main())
