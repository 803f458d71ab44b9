"""A call that waits leaves the program free: for other greenlets, and for Ctrl-C."""

import signal
import threading

import pytest

from cluster import PATIENT, WAIT_MAX, run_program
from mks_client import Client, Live
from relay import Relay

GREENLETS = f"""
import sys
from mks_client import Change, Client, Live

client = Client(sys.argv[1], keyspace=sys.argv[2], **{PATIENT})
client.put("k", "before the patch")

import gevent.monkey
gevent.monkey.patch_all()

# With a wait that blocks the thread, the writers would never run.
watch = client.watch("k")
assert Live() in watch
reader = gevent.spawn(lambda: next(event.record.text for event in watch if isinstance(event, Change)))
gevent.sleep(0)

def add():
    with client.lock("lock", ttl=3600):
        client.put("sum", str(int(client.get("sum").text or 0) + 1))

gevent.joinall([gevent.spawn(add) for _ in range(5)], raise_error=True)
client.put("k", client.get("sum").text)
print(reader.get())
with client.lock("lock", ttl=3600), gevent.Timeout(0.2, False):
    add()
add()
print(client.get("sum").text)
"""


def test_greenlets_wait_for_each_other_and_can_time_out(cluster):
    assert run_program(GREENLETS, cluster.addresses, cluster.keyspace("--linearizable")) == ["5", "6"]


def test_ctrl_c_ends_a_call_and_the_client_goes_on(cluster):
    def interrupt():
        relay.has_held.wait(WAIT_MAX)
        signal.raise_signal(signal.SIGINT)

    with Relay(cluster.nodes[0].address) as relay, Client(relay.address, route=False, **PATIENT) as client:
        client.put("interrupted", "v")
        with relay.holding("answers"), pytest.raises(KeyboardInterrupt):
            threading.Thread(target=interrupt).start()
            client.get("interrupted")
        assert client.get("interrupted").text == "v"


def test_ctrl_c_ends_the_wait_of_a_watch_and_loses_no_event(client):
    with client.watch("interrupted watch") as watch:
        assert Live() in watch
        with pytest.raises(KeyboardInterrupt):
            threading.Timer(0.2, signal.raise_signal, [signal.SIGINT]).start()
            next(watch)
        client.put("interrupted watch", "v")
        assert next(watch).record.text == "v"
