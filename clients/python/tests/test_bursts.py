"""The queues of a client: the window of a key's writes, and the turns of updates."""

import asyncio
import time

import pytest

from cluster import PATIENT
from mks_client import AsyncClient, errors
from mks_client._arguments import age_of
from mks_client._proto import kv
from mks_client._transport.tasks import Tasks


def test_a_stuck_write_holds_back_those_beyond_its_window(monkeypatch):
    ids, woken = {}, asyncio.Event()

    async def call(_, address, path, request, timeout):
        if path.endswith("/Put"):
            put = kv.PutRequest.FromString(request)
            ids[put.value] = put.options.request_id
            if put.value == b"0":
                await woken.wait()
        return b""

    async def main():
        async with AsyncClient("a.invalid", route=False, **PATIENT) as client:
            puts = [asyncio.create_task(client.put("k", str(number))) for number in range(121)]
            await asyncio.gather(*puts[1:120], client.put("other", "other"))
            with pytest.raises(errors.Busy) as raised:
                await client.options(timeout=0.05).put("k", "late")
            assert not raised.value.may_have_happened and b"120" not in ids
            with pytest.raises(errors.Busy):
                await client.options(timeout=0.05).put_many({"cold": "batch", "k": "batch"})
            woken.set()
            await asyncio.gather(*puts)
            assert age_of(ids[b"120"]) < age_of(ids[b"1"]) - 0.02
            assert not client._scope.nodes.writes.lines

    monkeypatch.setattr(Tasks, "call", call)
    monkeypatch.setattr(Tasks, "can_begin", False)
    asyncio.run(main())


def test_only_the_asyncio_client_updates_with_async_functions(cluster, keyspace):
    async def append(old):
        await asyncio.sleep(0)
        return (old or b"") + b"+"

    async def main(name):
        async with AsyncClient(cluster.addresses, keyspace=name, **PATIENT) as client:
            await asyncio.gather(*(client.update("k", append) for _ in range(5)))
            return (await client.get("k")).text

    assert asyncio.run(main(cluster.keyspace("--linearizable"))) == "+++++"
    with pytest.raises(TypeError, match="use AsyncClient"):
        keyspace("--linearizable").update("k", append)


@pytest.mark.parametrize("frozen", [1e9, 4e9])
def test_requests_and_locks_work_while_a_test_has_frozen_the_time(keyspace, monkeypatch, frozen):
    client = keyspace("--linearizable")
    monkeypatch.setattr(time, "time", lambda: frozen)
    monkeypatch.setattr(time, "time_ns", lambda: int(frozen * 1e9))
    client.put("k", "v")
    assert client.get("k").text == "v"
    lock = client.lock("job", ttl=60)
    assert lock.acquire() is True
    lock.release()
