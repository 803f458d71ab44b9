"""After a `fork`, both processes use the clients that they have."""

import pytest

from cluster import PATIENT, run_program

ADDERS = f"""
import os, sys
from mks_client import Client

addresses, keyspace, adds_before = sys.argv[1:]
counter = Client(addresses, keyspace=keyspace, **{PATIENT}).counter("k")
for _ in range(int(adds_before)):
    counter.add()
for _ in range(4):
    if os.fork() == 0:
        for _ in range(10):
            counter.add()
        sys.exit()
counter.add()
assert [os.wait()[1] for _ in range(4)] == [0] * 4
print(counter.value())
"""


@pytest.mark.parametrize("adds_before", [0, 20])
def test_the_additions_of_all_children_count(cluster, adds_before):
    keyspace = cluster.keyspace("--datatype", "pn-counter")
    assert run_program(ADDERS, cluster.addresses, keyspace, adds_before) == [str(adds_before + 41)]


BESIDE_THREADS = f"""
import os, sys, threading
from mks_client import Change, Client, Live

client = Client(sys.argv[1], **{PATIENT})
watch = client.watch("forks")
assert Live() in watch
texts = (event.record.text for event in watch if isinstance(event, Change))
reader = threading.Thread(target=lambda: print("end" in texts))

def poll():
    while reader.is_alive():
        client.get("absent")

threads = [reader, threading.Thread(target=poll), threading.Thread(target=poll)]
for thread in threads:
    thread.start()
for number in range(30):
    if os.fork() == 0:
        client.put("forks", str(number))
        os._exit(0)
    assert os.wait()[1] == 0
client.put("forks", "end")
for thread in threads:
    thread.join()
"""


def test_forks_amid_the_calls_and_the_watch_of_other_threads_harm_nobody(cluster):
    assert run_program(BESIDE_THREADS, cluster.addresses) == ["True"]


WITH_ASYNCIO = f"""
import asyncio, os, sys
from mks_client import AsyncClient

client = AsyncClient(sys.argv[1], **{PATIENT})

async def append(word):
    await client.put("forked loops", f"{{(await client.get('forked loops')).text or 'from'}} {{word}}")

loop = asyncio.new_event_loop()
loop.run_until_complete(append("parent"))
if os.fork() == 0:
    asyncio.run(append("child"))
    sys.exit()
assert os.wait()[1] == 0
loop.run_until_complete(append("parent"))
print(loop.run_until_complete(client.get("forked loops")).text)
"""


def test_a_child_uses_the_asyncio_client_of_its_parent(cluster):
    assert run_program(WITH_ASYNCIO, cluster.addresses) == ["from parent child parent"]
