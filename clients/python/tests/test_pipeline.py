"""The asyncio client on `Kv.Session`, against a mock node whose streams end or hang at a chosen moment."""

import asyncio
import math
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import grpc
import pytest
from google.protobuf import any_pb2
from grpc.aio._call import StreamStreamCall

from cluster import PATIENT, WAIT_MAX, open_stream
from mks_client import AsyncClient, errors
from mks_client._proto import kv
from mks_client._transport import pipeline
from mks_client._transport.runtime import KV

WINDOW = 4


def trailers_with(detail):
    packed = any_pb2.Any()
    packed.Pack(detail)
    # The field `details` of google.rpc.Status, with a length that fits into one byte.
    return (("grpc-status-details-bin", bytes([0x1A, packed.ByteSize()]) + packed.SerializeToString()),)


STOPPING = (grpc.StatusCode.UNAVAILABLE, "any text", trailers_with(kv.ErrorDetail(cause=kv.ERROR_CAUSE_STOPPING)))


class Node(grpc.GenericRpcHandler):
    """Acknowledges every call. On streams it answers gets of the key `absent`, and leaves the rest to the test."""

    def __init__(self):
        self.calls, self.held, self.ended = [], asyncio.Queue(), asyncio.Queue()
        self.streams, self.proxy = 0, None

    def service(self, details):
        async def call(request, _):
            if details.method.startswith(KV):
                self.calls.append(request)
            return b""

        if details.method == KV + "Session":
            return grpc.stream_stream_rpc_method_handler(
                self.stream, kv.SessionRequest.FromString, kv.SessionResponse.SerializeToString
            )
        return grpc.unary_unary_rpc_method_handler(call)

    async def stream(self, requests, context):
        async def read():
            async for request in requests:
                for one in request.operations:
                    if one.get.key.partition_key == b"absent":
                        send({"id": one.id, "not_found": True})
                    else:
                        self.held.put_nowait(SimpleNamespace(id=one.id, value=one.put.value, send=send))
            self.ended.put_nowait(None)

        self.streams += 1
        if self.proxy:
            await self.proxy(context)
        outbox = asyncio.Queue()
        send, reader = outbox.put_nowait, asyncio.create_task(read())
        try:
            yield kv.SessionResponse(welcome={"window": WINDOW})
            while isinstance(result := await outbox.get(), dict):
                yield kv.SessionResponse(results=[result])
            await context.abort(*result)
        finally:
            reader.cancel()

    async def take(self, count):
        return [await self.held.get() for _ in range(count)]


def acknowledge(held):
    held.send({"id": held.id, "written": {"acks": len(held.value)}})


@pytest.fixture
def run(monkeypatch):
    """Runs a coroutine function with a node and its client. No stream ends because the machine is slow."""

    async def main(test, proxy):
        node = Node()
        node.proxy, server = proxy, grpc.aio.server(handlers=[node])
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        try:
            async with AsyncClient(f"127.0.0.1:{port}", route=False, **PATIENT) as client:
                if not proxy:
                    await open_stream(client)
                node.calls.clear()
                await asyncio.wait_for(test(node, client), WAIT_MAX)
        finally:
            await server.stop(None)

    for limit in (
        "pipeline._STREAM_SECONDS",
        "pipeline._GAP_MAX",
        "pipeline.BULK_FOR",
        "pipeline._STATUS_WAIT",
        "nodes._TRUSTED_FOR",
    ):
        monkeypatch.setattr(f"mks_client._transport.{limit}", 3600)
    return lambda test, proxy=None: asyncio.run(main(test, proxy))


def puts(client, count):
    return [asyncio.create_task(client.put("k", bytes(number + 1))) for number in range(count)]


async def outcomes(tasks):
    return [type(one).__name__ for one in await asyncio.gather(*tasks, return_exceptions=True)]


def test_results_find_their_callers_in_any_order_and_beyond_the_window(run):
    async def test(node, client):
        tasks = puts(client, 2 * WINDOW)
        for _ in range(2):
            batch = await node.take(WINDOW)
            assert node.held.empty()
            for held in reversed(batch):
                acknowledge(held)
        assert [(await task).acks for task in tasks] == list(range(1, 2 * WINDOW + 1)) and not node.calls

    run(test)


@pytest.mark.parametrize("code", ["UNAVAILABLE", "UNIMPLEMENTED", "RESOURCE_EXHAUSTED"])
def test_after_a_broken_stream_requests_are_sent_again_and_marked(run, code):
    async def test(node, client):
        safe = [client.get("k"), client.apply("k", "add"), client.delete("k")]
        tasks = [*map(asyncio.create_task, safe), *puts(client, 2)]
        (await node.take(WINDOW))[0].send((grpc.StatusCode[code], "cut by a proxy"))
        assert await outcomes(tasks) == ["Record", "Written", "Written", "Written", "Written"]
        assert [kv.ApplyRequest.FromString(one).options.retried for one in node.calls if b"\x12\x03add" in one] == [
            True
        ]

    run(test)


def test_a_stopping_node_fails_no_plain_put_and_none_runs_twice(run):
    async def test(node, client):
        tasks = puts(client, WINDOW + 2)
        *started, unread = await node.take(WINDOW)
        for held in started:
            acknowledge(held)
        unread.send(STOPPING)
        assert set(await outcomes(tasks)) == {"Written"}
        assert sorted(len(kv.PutRequest.FromString(one).value) for one in node.calls) == [4, 5, 6]

    run(test)


def test_a_write_that_fails_before_the_status_of_a_stopping_node_delays_no_put(run, monkeypatch):
    async def test(node, client):
        [task] = puts(client, 1)
        [held] = await node.take(1)
        # grpcio delivers the status only after all results. The client reads none until a write has failed.
        may_read.clear()
        for _ in range(3):
            held.send({"id": held.id + 1000, "not_found": True})
        held.send(STOPPING)
        call = await paused.get()
        with pytest.raises(grpc.RpcError) as failed:
            while True:
                await call.write(b"")
        assert failed.value.code() == grpc.StatusCode.INTERNAL
        may_read.set()
        assert await outcomes([task]) == ["Written"] and len(node.calls) == 1

    async def read_unless_paused(call):
        async for message in read(call):
            if not may_read.is_set():
                paused.put_nowait(call)
                await may_read.wait()
            yield message

    read, may_read, paused = StreamStreamCall.__aiter__, asyncio.Event(), asyncio.Queue()
    may_read.set()
    monkeypatch.setattr(StreamStreamCall, "__aiter__", read_unless_paused)
    run(test)


def test_grpcio_drops_no_result_before_the_status_of_a_node_that_has_exited(monkeypatch):
    """An operation whose result was dropped would pass for one that never began, and would run twice."""
    count, has_all, may_answer, answers = 100, threading.Event(), threading.Event(), []

    def serve(requests, context):
        yield kv.SessionResponse(welcome={"window": count}).SerializeToString()
        ids = []
        while len(ids) < count:
            ids += [one.id for one in kv.SessionRequest.FromString(next(requests)).operations]
        has_all.set()
        may_answer.wait(WAIT_MAX)
        yield from (kv.SessionResponse(results=[{"id": one, "written": {}}]).SerializeToString() for one in ids)
        code, message, trailers = STOPPING
        context.set_trailing_metadata(trailers)
        context.abort(code, message)

    async def main(port):
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
            stream = pipeline._Stream(channel.stream_stream(KV + "Session")(), lambda: None)
            running = asyncio.create_task(stream.run())
            # The last one is written after the end of the stream.
            for _ in range(count + 1):
                stream.begin(pipeline._Operation("put", b"", math.inf, lambda answer, _: answers.append(answer)))
            await asyncio.to_thread(has_all.wait, WAIT_MAX)
            may_answer.set()
            server.stop(WAIT_MAX).wait()
            await running

    monkeypatch.setattr(pipeline, "_STREAM_SECONDS", 3600)
    handler = grpc.method_handlers_generic_handler(
        "mks.v1.Kv", {"Session": grpc.stream_stream_rpc_method_handler(serve)}
    )
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool, [handler])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        asyncio.run(main(port))
    assert answers[:-1] == [b""] * count


def test_a_cancelled_request_frees_its_place_and_is_not_sent_later(run):
    async def test(node, client):
        tasks = puts(client, WINDOW + 2)
        batch = await node.take(WINDOW)
        tasks[WINDOW].cancel()
        tasks[0].cancel()
        for held in batch + await node.take(1):
            acknowledge(held)
        assert await outcomes(tasks) == ["CancelledError", *["Written"] * 3, "CancelledError", "Written"]

    run(test)


def test_a_request_has_its_own_deadline_and_the_next_one_avoids_the_silent_stream(run):
    async def test(node, client):
        [patient] = puts(client, 1)
        [held] = await node.take(1)
        assert (await client._scope.nodes.runtime.call(client.address, KV + "Put", b"", 0.05)).is_broken
        await client.put("k", "v")
        acknowledge(held)
        assert (await patient).acks == 1 and len(node.calls) == 1

    run(test)


def test_a_blocked_loop_does_not_time_out_a_request_at_once(run):
    async def test(node, client):
        waiting = asyncio.create_task(client._scope.nodes.runtime.call(client.address, KV + "Put", b"", 0.01))
        await asyncio.sleep(0)
        time.sleep(0.01 + 2 * pipeline._BLOCKED)
        resumed = time.monotonic()
        assert (await waiting).is_broken and time.monotonic() - resumed > pipeline._BLOCKED / 2

    run(test)


def test_deadlines_need_only_the_timers_that_uvloop_has(run, monkeypatch):
    async def test(node, client):
        assert (await client._scope.nodes.runtime.call(client.address, KV + "Put", b"", 0.01)).is_broken

    monkeypatch.delattr(asyncio.TimerHandle, "when")
    run(test)


def test_a_put_that_has_waited_for_most_of_its_time_gets_a_new_attempt(run, monkeypatch):
    async def test(node, client):
        tasks = puts(client, WINDOW + 1)
        batch = await node.take(WINDOW)
        waited = 0.51 * client._scope.attempt_timeout
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: time.monotonic() + waited)
        for held in batch:
            acknowledge(held)
        retry = await node.held.get()
        acknowledge(retry)
        assert set(await outcomes(tasks)) == {"Written"} and retry.id > batch[-1].id + 1

    run(test)


def test_closing_the_client_ends_its_requests(run):
    async def test(node, client):
        tasks = puts(client, WINDOW + 1)
        await node.take(WINDOW)
        await client.close()
        assert await outcomes(tasks) == ["NoAnswer"] * WINDOW + ["Closed"]

    run(test)


@pytest.mark.parametrize(("limit", "value"), [("_STREAM_BYTES", 1000), ("_STREAM_SECONDS", 0.05)])
def test_a_stream_gets_a_successor_and_still_delivers_its_results(run, monkeypatch, limit, value):
    async def test(node, client):
        [task] = puts(client, 1)
        [held] = await node.take(1)
        with monkeypatch.context() as patch:
            patch.setattr(pipeline, limit, value)
            while node.ended.empty():
                await client.get("absent")
        acknowledge(held)
        assert (await task).acks == 1 and node.streams > 1

    run(test)


def test_large_values_travel_in_calls_of_their_own(run):
    async def test(node, client):
        await client.put("k", bytes(100_000))
        task = asyncio.create_task(client.get("k"))
        [held] = await node.take(1)
        held.send({"id": held.id, "found": {"version": {"value": bytes(100_000)}}})
        assert await task and not await client.get("k") and len(node.calls) == 2

    run(test)


@pytest.mark.parametrize(("options", "count"), [({"grpc.service_config": "{}"}, 30), ({}, 10)])
def test_no_stream_opens_with_options_for_single_calls_or_for_a_few_requests(run, options, count):
    async def test(node, first):
        async with AsyncClient(first.address, grpc_options=options, **PATIENT) as client:
            for _ in range(count):
                await client.get("absent")
        assert (len(node.calls), node.streams) == (count, 1)

    run(test)


def test_an_operation_that_the_node_does_not_know_is_unsupported(run):
    async def test(node, client):
        task = asyncio.create_task(client.touch("k", 60))
        [held] = await node.take(1)
        held.send({"id": held.id, "error": {"reason": "INVALID", "cause": kv.ERROR_CAUSE_UNKNOWN_CALL}})
        with pytest.raises(errors.Unsupported):
            await task

    run(test)


@pytest.mark.parametrize(
    "proxy",
    [lambda call: call.abort(grpc.StatusCode.UNIMPLEMENTED), lambda _: asyncio.Event().wait()],
    ids=["refuses", "buffers"],
)
def test_a_proxy_that_passes_no_stream_fails_no_request(run, proxy):
    async def test(node, client):
        while not node.streams:
            await client.put("k", "v")
        assert set(await outcomes(puts(client, 10))) == {"Written"} and node.streams == 1

    run(test, proxy)
