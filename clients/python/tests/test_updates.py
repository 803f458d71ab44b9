"""The turns of updates, and the clock of a client."""

import asyncio
import time

import pytest

from cluster import PATIENT
from mks_client import AsyncClient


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
