"""After a `fork`, a process may use the clients that had sent no request before it."""

import subprocess
import sys

import pytest

from cluster import PATIENT, WAIT_MAX

# It runs in a process of its own, because pytest has the threads and clients of other tests.
PROGRAM = f"""
import os, signal, sys
from mks_client import Client

addresses, key, sends_before = sys.argv[1:]
parent, unused = Client(addresses, **{PATIENT}), Client(addresses, **{PATIENT})
if sends_before == "True":
    parent.put(key, "before")
if os.fork() == 0:
    signal.alarm({WAIT_MAX})
    unused.put(key, "unused")
    new = Client(addresses, **{PATIENT})
    new.put(key, new.get(key).text + " and new")
    os._exit(0)
assert os.wait()[1] == 0
print(parent.get(key).text, unused.get(key).text, sep="\\n")
"""


@pytest.mark.parametrize("sends_before", [False, True])
def test_a_child_process_uses_an_unused_client_and_a_new_one(cluster, sends_before):
    command = [sys.executable, "-c", PROGRAM, cluster.addresses, f"fork {sends_before}", str(sends_before)]
    printed = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert printed.splitlines() == ["unused and new"] * 2


BESIDE_A_WATCH = f"""
import os, signal, sys, threading
from mks_client import Change, Client, Live

signal.alarm({WAIT_MAX})
parent = Client(sys.argv[1], **{PATIENT})
watch = parent.watch("forks")
assert Live() in watch
texts = (event.record.text for event in watch if isinstance(event, Change))
reader = threading.Thread(target=lambda: print("end" in texts))
reader.start()
for number in range(3):
    if os.fork() == 0:
        signal.alarm({WAIT_MAX})
        Client(sys.argv[1], **{PATIENT}).put("forks", str(number))
        os._exit(0)
    assert os.wait()[1] == 0
parent.put("forks", "end")
reader.join()
"""


def test_a_watch_of_the_parent_survives_forks(cluster):
    command = [sys.executable, "-c", BESIDE_A_WATCH, cluster.addresses]
    assert subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout == "True\n"


# gRPC's own threads may crash the child at any moment, so the test asks nothing of it.
BESIDE_A_STREAM = f"""
import asyncio, logging, os, signal, sys
from cluster import open_stream
from mks_client import AsyncClient

async def main():
    client = AsyncClient(sys.argv[1], route=False, **{PATIENT})
    await open_stream(client)
    if (child := os.fork()) == 0:
        os._exit(0)
    os.kill(child, signal.SIGKILL)
    os.wait()
    await client.put("beside a stream", "parent")
    print((await client.get("beside a stream")).text)

signal.alarm({WAIT_MAX})
logging.basicConfig(stream=sys.stdout, format="%(message).49s")
asyncio.run(main())
"""


def test_a_fork_beside_an_open_stream_warns_and_leaves_the_parent_working(cluster, request):
    command = [sys.executable, "-c", BESIDE_A_STREAM, cluster.nodes[0].address]
    done = subprocess.run(command, cwd=request.path.parent, stdout=subprocess.PIPE, text=True, check=True)
    assert done.stdout.splitlines() == ["this process forks beside a connected AsyncClient", "parent"]
