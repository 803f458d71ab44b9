"""Nodes are killed and paused under the client."""

import asyncio
import contextlib
import itertools
import logging
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster import eventually
from mks_client import AsyncClient, Change, Client, Live, Put, Reset, errors

# A short attempt makes the client leave a paused node soon, and the long timeout outlasts a busy machine.
TIMEOUTS = {"timeout": 120, "attempt_timeout": 1.5}


def test_iterators_continue_when_their_node_freezes(faulty):
    name = faulty.keyspace("--durability", "os")
    # The scan is larger than the buffers of its connection, so it can't end without a node.
    values = {(f"p{number % 2}", f"{number:03}"): bytes(100_000) for number in range(240)}
    with Client(faulty.addresses, keyspace=name, timeout=120, attempt_timeout=50) as writer:
        writer.options(w=3).put_many(values)
    with Client(faulty.addresses, keyspace=name, **TIMEOUTS) as client:
        watch, scan, pages = client.watch("watched"), client.scan(), client.range("p0")
        assert Live() in watch
        watched_at, scanned, paged = client.address, [next(scan)], [next(pages)]
        with faulty.node(watched_at).paused():
            paged += pages
            scanned += scan
            eventually("a put is acknowledged", lambda: is_put(client, "watched", "after"))
            assert any(isinstance(event, Change) and event.record.text == "after" for event in watch)
    assert sorted((record.key.decode(), record.sort_key.decode()) for record in scanned) == sorted(values)
    assert [record.sort_key.decode() for record in paged] == [sort for key, sort in values if key == "p0"]


def test_an_idle_watch_leaves_a_frozen_node_after_the_other_calls_have_left_it(faulty):
    with Client(faulty.addresses, keyspace=faulty.keyspace(), **TIMEOUTS) as client:
        watch = client.watch("watched")
        assert Live() in watch
        with faulty.node(client.address).paused():
            eventually("a put is acknowledged", lambda: is_put(client, "watched", "after"))
            assert any(isinstance(event, Change) and event.record.text == "after" for event in watch)


def is_put(client, key, value):
    try:
        return client.put(key, value)
    except errors.Error as error:
        assert error.may_have_happened, error
        return False


def test_an_outage_says_how_far_a_write_got_and_ends_a_lock(faulty):
    first, *others = faulty.nodes
    with Client(first.address, keyspace=faulty.keyspace("--linearizable"), **TIMEOUTS) as client:
        with pytest.raises(errors.LockLost), client.lock("k", ttl=3) as lock, others[0].paused(), others[1].paused():
            with pytest.raises((errors.Timeout, errors.NoAnswer)) as failed:
                client.keyspace("default").options(timeout=10).put("k", "v")
            assert failed.value.may_have_happened and failed.value.request_id.version == 7
            assert lock.wait_lost(60)


def test_a_failed_item_of_a_batch_has_its_request_id(faulty):
    first, *others = faulty.nodes
    with Client(first.address, keyspace=faulty.keyspace(), route=False, timeout=10, attempt_timeout=3) as client:
        with others[0].paused():
            [failed] = client.options(w=3).batch([Put("k", "v")])
        assert isinstance(failed, errors.Error) and failed.may_have_happened and failed.request_id.version == 7


class Load:
    """Writers and watchers of both clients. An error in any of them fails the test."""

    def __init__(self, cluster):
        self.addresses = cluster.addresses
        self.counters = cluster.keyspace("--datatype", "pn-counter")
        self.linearizable = cluster.keyspace("--linearizable")
        self.plain = cluster.keyspace()
        self.client = Client(self.addresses, **TIMEOUTS)
        self.stop = threading.Event()

    def add(self):
        with Client(self.addresses, keyspace=self.counters, **TIMEOUTS) as client:
            for count in itertools.count():
                if self.stop.wait(0.05):
                    return count
                client.counter(f"counter {count % 3}").add()

    async def add_with_asyncio(self):
        async with AsyncClient(self.addresses, keyspace=self.counters, **TIMEOUTS) as client:
            for count in itertools.count():
                if self.stop.is_set():
                    return count
                await client.counter(f"counter {count % 3}").add()
                await asyncio.sleep(0.05)

    def update(self):
        with Client(self.addresses, keyspace=self.linearizable, **TIMEOUTS) as client:
            for count in itertools.count():
                if self.stop.wait(0.2):
                    return count
                client.update("sum", lambda old: str(int(old or 0) + 1))

    def write(self):
        """Puts and deletes in a plain keyspace. Returns their number, and how many had an unknown outcome."""
        client, unknown = self.client.keyspace(self.plain), 0
        for count in itertools.count():
            if self.stop.wait(0.1):
                return count, unknown
            key = ("watched", str(random.randrange(100)))
            while True:
                try:
                    client.delete(key) if count % 4 == 0 else client.put(key, str(count))
                    break
                except errors.Error as error:
                    # A watch promises only acknowledged writes, so each write is repeated until it is one.
                    assert error.may_have_happened, error
                    unknown += 1


def remember(cache, event):
    match event:
        case Reset(partition):
            cache.pop(partition, None)
        case Change(record, partition):
            cache.setdefault(partition, {})[record.key, record.sort_key] = record.value


def follow(watch, cache):
    for event in watch:
        remember(cache, event)


async def follow_with_asyncio(addresses, keyspace, cache, done):
    async with AsyncClient(addresses, keyspace=keyspace, **TIMEOUTS) as client, client.watch(existing=True) as watch:
        while not done.is_set():
            with contextlib.suppress(asyncio.TimeoutError):
                remember(cache, await asyncio.wait_for(anext(watch), 1))


def has_final_state(cache, client):
    seen = {key: value for keys in list(cache.values()) for key, value in list(keys.items()) if value is not None}
    return seen == {(record.key, record.sort_key): record.value for record in client.options(r=3).scan()}


def inject_faults(cluster, load, seconds):
    end, faults = time.monotonic() + seconds, 0
    while faults < 2 or time.monotonic() < end:
        node = cluster.node(load.client.address) if faults % 4 < 2 else random.choice(cluster.nodes)
        # A pause outlasts an attempt, so the node wakes up with requests that were sent to another node since.
        with node.paused() if faults % 2 else node.killed():
            time.sleep(random.uniform(2, 4) if faults % 2 else random.uniform(0, 2))
            # A long run also has outages, in which a second node is killed.
            if faults % 7 == 6:
                with random.choice([other for other in cluster.nodes if other is not node]).killed():
                    time.sleep(random.uniform(0, 5))
        cluster.wait_ready()
        time.sleep(random.uniform(0.3, 1))
        faults += 1
    return faults


@pytest.mark.timeout(0)
def test_additions_count_once_and_watchers_end_with_the_final_state(faulty, request, caplog):
    caplog.set_level(logging.DEBUG, "mks_client")
    load = Load(faulty)
    counters, plain = load.client.keyspace(load.counters), load.client.keyspace(load.plain)
    watches = [counters.watch(existing=True), plain.watch("watched", existing=True)]
    caches, done = [{}, {}, {}], threading.Event()
    with ThreadPoolExecutor(9) as pool, load.client, watches[0], watches[1], contextlib.ExitStack() as stack:
        stack.callback(done.set)
        watchers = [pool.submit(follow, watch, cache) for watch, cache in zip(watches, caches, strict=False)]
        watchers.append(pool.submit(asyncio.run, follow_with_asyncio(load.addresses, load.plain, caches[2], done)))
        adders = [pool.submit(load.add), pool.submit(load.add), pool.submit(asyncio.run, load.add_with_asyncio())]
        updaters, writer = [pool.submit(load.update) for _ in range(2)], pool.submit(load.write)
        try:
            faults = inject_faults(faulty, load, request.config.getoption("--fault-seconds"))
        finally:
            load.stop.set()
        added, updated = [adder.result() for adder in adders], sum(updater.result() for updater in updaters)
        print(f"{faults} faults, {sum(added)} additions, {updated} updates; writes and unknown: {writer.result()}")
        print("failed attempts:", sum(record.levelno == logging.DEBUG for record in caplog.records))
        expected = [sum(len(range(number, count, 3)) for count in added) for number in range(3)]
        assert [counters.counter(f"counter {number}").value() for number in range(3)] == expected
        assert load.client.keyspace(load.linearizable).get("sum").text == str(updated)

        def have_caught_up():
            for watcher in watchers:
                assert not watcher.done(), watcher.exception()
            return all(map(has_final_state, caches, [counters, plain, plain]))

        stopped = time.monotonic()
        eventually("the watchers have the final state", have_caught_up)
        print(f"the watchers had the final state after {time.monotonic() - stopped:.1f} s")
