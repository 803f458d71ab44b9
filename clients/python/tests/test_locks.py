"""What a lock reports, and what it leaves behind after a loss, an interruption or a fork."""

import asyncio
import subprocess
import sys
from functools import partial

import grpc
import pytest

from cluster import PATIENT, WAIT_MAX, Cluster, eventually
from mks_client import AsyncClient, Client, _locks, errors
from mks_client._proto import kv
from mks_client._transport.hedge import WatchedWrite
from mks_client._transport.runtime import Failure, now
from mks_client._transport.tasks import Tasks
from mks_client._transport.threads import Threads

HOUR = 3600
LOST_ANSWER = Failure(grpc.StatusCode.UNAVAILABLE, "Socket closed")


@pytest.fixture(scope="module")
def locks(cluster):
    """The name of a linearizable keyspace."""
    return cluster.keyspace("--linearizable")


@pytest.fixture
def client(cluster, locks):
    with Client(cluster.addresses, keyspace=locks, **PATIENT) as client:
        yield client


@pytest.fixture
def key(request):
    return request.node.name


@pytest.fixture
def intercept(monkeypatch):
    """Hands the next call of a method to `handle`, with a coroutine function that makes the real call."""

    def install(runtime, method, handle):
        real_call, real_write, handlers = runtime.call, WatchedWrite.send, [handle]

        def route(path, send):
            return handlers.pop()(send) if handlers and path.endswith("/" + method) else send()

        def call(self, address, path, *arguments):
            return route(path, partial(real_call, self, address, path, *arguments))

        def write(self, *arguments):
            send = partial(real_write, self, *arguments)
            return route(self._path, send) if isinstance(self._nodes.runtime, runtime) else send()

        monkeypatch.setattr(runtime, "call", call)
        monkeypatch.setattr(WatchedWrite, "send", write)

    return install


def test_a_loss_that_the_release_finds_is_raised(client, key):
    with pytest.raises(errors.LockLost, match="deleted or overwritten"), client.lock(key, ttl=HOUR):
        client.delete(key)
    lock = client.lock(key, ttl=HOUR)
    lock.acquire()
    client.put(key, "successor")
    with pytest.raises(errors.LockLost):
        lock.release()
    assert client.get(key).text == "successor"


def test_a_loss_does_not_mask_the_exception_of_the_block(client, key, caplog):
    with pytest.raises(KeyError), client.lock(key, ttl=HOUR):
        client.delete(key)
        raise KeyError
    assert "was lost" in caplog.text


def test_a_suspend_ends_a_lock_and_release_does_not_repeat_a_known_loss(client, key, monkeypatch):
    lock = client.lock(key, ttl=HOUR)
    lock.acquire()
    wakes = now() + 0.1
    monkeypatch.setattr(_locks, "now", lambda: now() + HOUR * (now() > wakes))
    assert lock.wait_lost()
    lock.release()


def test_a_retried_or_unconfirmed_release_is_no_loss(client, key, intercept, caplog):
    async def lose_answer(send):
        await send()
        return LOST_ANSWER

    async def refuse(_):
        return Failure(grpc.StatusCode.ABORTED, "", kv.ErrorDetail(reason="OUTCOME_UNKNOWN"))

    intercept(Threads, "DeleteIf", lose_answer)
    with client.lock(key, ttl=HOUR):
        pass
    assert not client.get(key) and "lock" not in caplog.text
    intercept(Threads, "DeleteIf", refuse)
    with client.lock(key, ttl=HOUR):
        pass
    assert "was not released" in caplog.text


@pytest.mark.parametrize("method", ["PutIf", "DeleteIf"])
@pytest.mark.parametrize("arrives", ["before", "after"])
def test_an_interrupt_leaves_no_lock(client, key, intercept, monkeypatch, method, arrives):
    delayed = []

    async def interrupt(send):
        if arrives == "before":
            await send()
        else:
            delayed.append(send)
        raise KeyboardInterrupt

    monkeypatch.setattr(_locks, "_ABANDON_WAIT", WAIT_MAX)
    intercept(Threads, method, interrupt)
    with pytest.raises(KeyboardInterrupt), client.lock(key, ttl=HOUR):
        pass
    for send in delayed:
        asyncio.run(send())
    assert not client.get(key)


def test_a_channel_is_not_used_again_after_an_interrupt(client, key, monkeypatch):
    start, interrupted = Threads._start, []

    def interrupt_once(runtime, kind, address, *arguments):
        if not interrupted:
            interrupted.append((runtime, address, runtime._channel(address)))
            raise KeyboardInterrupt
        return start(runtime, kind, address, *arguments)

    monkeypatch.setattr(Threads, "_start", interrupt_once)
    with pytest.raises(KeyboardInterrupt):
        client.get(key)
    runtime, address, channel = interrupted[0]
    assert runtime._channel(address) is not channel
    assert not client.get(key)


@pytest.mark.parametrize(("method", "is_sent"), [("PutIf", True), ("DeleteIf", False)])
@pytest.mark.parametrize("cancellations", [1, 2])
def test_a_cancelled_task_leaves_no_lock(cluster, locks, client, key, intercept, method, is_sent, cancellations):
    async def main():
        hangs = asyncio.Event()

        async def hang(send):
            if is_sent:
                await send()
            hangs.set()
            await asyncio.sleep(HOUR)

        async def hold():
            async with holder.lock(key, ttl=HOUR):
                pass

        intercept(Tasks, method, hang)
        async with AsyncClient(cluster.addresses, keyspace=locks, **PATIENT) as holder:
            task = asyncio.create_task(hold())
            await hangs.wait()
            for _ in range(cancellations):
                task.cancel()
                await asyncio.sleep(0)
            with pytest.raises(asyncio.CancelledError):
                await task
            await asyncio.to_thread(eventually, "the lock is free", lambda: not client.get(key))

    asyncio.run(main())


def test_an_acquisition_with_an_unknown_outcome_leaves_no_lock(client, key, intercept):
    async def fail(send):
        await send()
        return Failure(grpc.StatusCode.INTERNAL, "", kv.ErrorDetail(reason="INTERNAL"))

    intercept(Threads, "PutIf", fail)
    with pytest.raises(errors.Internal):
        client.lock(key, ttl=HOUR).acquire()
    eventually("the lock is free", lambda: not client.get(key))


# It runs in a process of its own, because pytest has the threads and clients of other tests.
FORKING_HOLDER = f"""
import os, signal, sys
from mks_client import Client

addresses, keyspace, key, ending = sys.argv[1:]
client = Client(addresses, keyspace=keyspace, **{PATIENT})
with client.lock(key, ttl={HOUR}) as lock:
    if os.fork() == 0:
        signal.alarm({WAIT_MAX})
        print("child", lock.held, lock.wait_lost(), flush=True)
        exec(ending)
    else:
        print("parent", os.wait()[1], lock.held, bool(client.get(key)))
"""


@pytest.mark.parametrize("ending", ["sys.exit()", "lock.release()", "pass"])
def test_a_forked_child_neither_holds_nor_releases_the_lock(cluster, locks, key, ending):
    command = [sys.executable, "-c", FORKING_HOLDER, cluster.addresses, locks, key, ending]
    printed = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert printed.splitlines() == ["child False True", "parent 0 True True"]


def test_the_margin_follows_the_clock_limit_of_the_cluster(tmp_path):
    with (
        Cluster(tmp_path / "cluster", 1, limits="clock_offset_max_ms = 30_000") as cluster,
        Client(cluster.addresses, keyspace=cluster.keyspace("--linearizable"), **PATIENT) as client,
    ):
        with client.lock("k", ttl=HOUR) as lock:
            assert 0 < lock.remaining <= HOUR - 60
        with pytest.raises(errors.Invalid, match="at least 61"):
            client.lock("k", ttl=60).acquire()
        eventually("the lock is free", lambda: not client.get("k"))
