"""What the asyncio client does not share with the blocking one: its calls, streams, tasks and cancellation."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor

import pytest
import uvloop

from cluster import PATIENT, Cluster, open_stream
from mks_client import AsyncClient, Change, Live, errors


@pytest.fixture
def run(cluster):
    """Runs a coroutine function with a client of a new linearizable keyspace."""

    async def main(test, name):
        async with AsyncClient(cluster.addresses, keyspace=name, **PATIENT) as client:
            await test(client)

    return lambda test: asyncio.run(main(test, cluster.keyspace("--linearizable")))


def test_tasks_share_a_client_and_a_session(run):
    async def test(client):
        session = client.session()
        await asyncio.gather(*(session.put(("p", str(number)), "v") for number in range(10)))
        assert len([record async for record in session.range("p")]) == 10
        assert len([record async for record in client.scan()]) == 10
        assert not await client.get("absent")
        with pytest.raises(errors.ConditionFailed):
            await client.put(("p", "0"), "v", if_absent=True)

    run(test)


def test_a_stream_gives_the_results_and_errors_of_calls(cluster):
    async def main(names, lists, ids):
        async with AsyncClient(cluster.nodes[0].address, keyspace=names, route=False, **PATIENT) as client:
            await open_stream(client)
            assert not await client.touch("k", 3600)
            await client.put("k", "first", if_absent=True)
            with pytest.raises(errors.ConditionFailed) as failed:
                await client.delete("k", if_revision=1)
            assert failed.value.current.text == "first"
            assert await client.touch("k", 3600)
            await client.put("k", "second", keep_ttl=True)
            assert [(one.text, bool(one.expires)) async for one in client.range("k")] == [("second", True)]
            with pytest.raises(errors.UnknownKeyspace):
                await client.keyspace("missing").delete("k")
            # This needs the context of an absent key.
            await client.keyspace(lists).update("k", lambda _: "v")
            counter = client.keyspace(ids).counter("k")
            assert await counter.value() == 0
            await counter.add()
            assert sorted(await asyncio.gather(*(counter.add_and_get() for _ in range(5)))) == [2, 3, 4, 5, 6]
            await client.put("large", bytes(1 << 20))
            assert (await client.get("large")).value == bytes(1 << 20)

    kinds = ["--linearizable", "--resolver keep-siblings", "--linearizable --datatype pn-counter"]
    asyncio.run(main(*(cluster.keyspace(*kind.split()) for kind in kinds)))


def test_a_watch_survives_a_cancelled_wait_and_ends_when_it_is_closed(run):
    async def test(client):
        async with client.watch("k") as watch:
            while await anext(watch) != Live():
                pass
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(watch), 0.05)
            await client.put("k", "v")
            while not isinstance(change := await anext(watch), Change):
                pass
            assert change.record.text == "v"
            asyncio.get_running_loop().call_later(0.05, watch.close)
            assert all([event.record.text == "v" async for event in watch if isinstance(event, Change)])

    run(test)


def test_a_watch_that_nothing_refers_to_ends_its_stream(tmp_path):
    async def main(addresses):
        async with AsyncClient(addresses, **PATIENT) as client:
            for number, is_reading in enumerate((False, True, False)):
                # The node has room for one watch of a key.
                watch = client.watch(f"key {number}")
                while await anext(watch) != Live():
                    pass
                with pytest.raises(errors.Busy):
                    await anext(client.options(timeout=2).watch("another key"))
                if is_reading:
                    with pytest.raises(asyncio.TimeoutError):
                        await asyncio.wait_for(anext(watch), 0.05)
                del watch
                await asyncio.sleep(0)
                gc.collect()

    with Cluster(tmp_path / "cluster", 1, limits="watched_partitions_max = 1") as cluster:
        asyncio.run(main(cluster.addresses))


def test_tasks_take_turns_with_a_lock_and_a_cancelled_holder_releases_it(run):
    async def test(client):
        holders, entered = [], asyncio.Event()

        async def hold(seconds):
            async with client.lock("k", ttl=3600) as lock:
                holders.append(lock.fencing_token)
                entered.set()
                await asyncio.sleep(seconds)
                assert holders[-1] == lock.fencing_token

        first = asyncio.create_task(hold(3600))
        await entered.wait()
        first.cancel()
        await asyncio.gather(*(hold(0.02) for _ in range(3)))
        assert holders == sorted(set(holders)) and len(holders) == 4

    run(test)


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    """Like the default loop of Windows."""

    def add_reader(self, *_):
        raise NotImplementedError


def test_event_loops_of_each_kind_share_a_client(cluster):
    client = AsyncClient(cluster.addresses, keyspace=cluster.keyspace("--datatype", "pn-counter"), **PATIENT)

    async def add():
        await asyncio.gather(*(client.counter("k").add() for _ in range(20)))

    def run_on(create):
        loop = create()
        loop.run_until_complete(add())
        loop.close()

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(run_on, [asyncio.new_event_loop, uvloop.new_event_loop, LoopWithoutReaders] * 2))
    assert asyncio.run(client.counter("k").value()) == 120
