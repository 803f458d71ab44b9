"""What a lock reports, and what it leaves behind after a loss, an interruption or a fork."""

import asyncio
import contextlib
import ctypes
import signal
import threading
import time

import pytest

from cluster import PATIENT, WAIT_MAX, Cluster, eventually, run_program
from mks_client import AsyncClient, Client, errors
from relay import Relay

HOUR = 3600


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
def relay(cluster):
    with Relay(cluster.nodes[0].address) as relay:
        yield relay


@pytest.fixture
def relayed(relay, locks):
    """A client behind the relay, which has its connection."""
    with Client(relay.address, keyspace=locks, route=False, **PATIENT) as client:
        with client.lock("first", ttl=HOUR):
            pass
        yield client


@contextlib.contextmanager
def meanwhile(work):
    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        thread.join()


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


def test_release_does_not_repeat_a_known_loss(client, key):
    lock = client.lock(key, ttl=2)
    lock.acquire()
    client.delete(key)
    assert lock.wait_lost()
    lock.release()


def hold_the_gil(_, seconds):
    # Unlike CDLL, this keeps the GIL during the call.
    ctypes.PyDLL(None).sleep(seconds)


def make_calls_that_end_at_once(client, seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        client.get_many([])


@pytest.mark.parametrize("work", [hold_the_gil, make_calls_that_end_at_once])
def test_a_lock_is_renewed_whatever_its_holder_does(client, key, work):
    def is_kept(ttl):
        with contextlib.suppress(errors.LockLost):
            with client.lock(key, ttl=ttl):
                work(client, ttl)
            return True
        return False

    # A busy machine can lose a short lock.
    assert any(map(is_kept, (3, 12, 48)))


def test_a_release_that_is_sent_again_is_no_loss(client, relay, relayed, key, caplog):
    def lose_answer():
        relay.has_held.wait(WAIT_MAX)
        eventually("the lock is free", lambda: not client.get(key))
        relay.cut()
        relay.resume()

    with meanwhile(lose_answer), relayed.lock(key, ttl=HOUR):
        relay.hold("answers")
    assert "lock" not in caplog.text


def test_an_unconfirmed_release_is_no_loss(relay, relayed, key, caplog):
    with relayed.options(timeout=5).lock(key, ttl=HOUR):
        relay.hold("answers")
    assert "was not released" in caplog.text


@pytest.mark.parametrize("step", ["acquire", "release"])
@pytest.mark.parametrize("held", ["requests", "answers"])
def test_an_interrupt_leaves_no_lock(client, relay, relayed, key, step, held):
    def interrupt():
        relay.has_held.wait(WAIT_MAX)
        signal.raise_signal(signal.SIGINT)

    lock = relayed.lock(key, ttl=HOUR)
    if step == "release":
        lock.acquire()
    with relay.holding(held), meanwhile(interrupt), pytest.raises(KeyboardInterrupt):
        getattr(lock, step)()
    with client.lock(key, ttl=HOUR, wait=WAIT_MAX):
        assert not lock.held


@pytest.mark.parametrize(("step", "held"), [("acquire", "answers"), ("release", "requests")])
@pytest.mark.parametrize("cancellations", [1, 2])
def test_a_cancelled_task_leaves_no_lock(relay, locks, client, key, step, held, cancellations):
    async def main():
        async with AsyncClient(relay.address, keyspace=locks, route=False, **PATIENT) as holder:
            lock = holder.lock(key, ttl=HOUR)
            await lock.acquire()
            if step == "acquire":
                await lock.release()
            with relay.holding(held):
                task = asyncio.create_task(getattr(lock, step)())
                await asyncio.to_thread(relay.has_held.wait, WAIT_MAX)
                await asyncio.to_thread(eventually, "the lock is taken", lambda: client.get(key))
                for _ in range(cancellations):
                    task.cancel()
                    await asyncio.sleep(0)
            with pytest.raises(asyncio.CancelledError):
                await task
            await asyncio.to_thread(eventually, "the lock is free", lambda: not client.get(key))

    asyncio.run(main())


def test_an_acquisition_with_an_unknown_outcome_leaves_no_lock(client, relay, relayed, key):
    with relay.holding("answers"), pytest.raises(errors.NoAnswer):
        relayed.options(timeout=2).lock(key, ttl=HOUR).acquire()
    with client.lock(key, ttl=HOUR, wait=WAIT_MAX) as lock:
        assert lock.held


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
    printed = run_program(FORKING_HOLDER, cluster.addresses, locks, key, ending)
    assert printed == ["child False True", "parent 0 True True"]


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
