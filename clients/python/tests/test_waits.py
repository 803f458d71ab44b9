"""A call that waits leaves the program free: for other greenlets, and for Ctrl-C."""

import signal
import sys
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


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("kind", ["range", "scan", "watch"])
def test_an_interrupt_between_any_two_calls_loses_no_item(keyspace, kind):
    """A signal handler can raise when a function begins, or when one of the Rust client has returned."""
    client, names = keyspace("--durability", "os"), [b"%04d" % number for number in range(1100)]
    client.options(w=3).put_many({("p", name): "" for name in names}, ttl=3600)
    cursor = {"range": client.range("p"), "scan": client.scan(), "watch": client.watch("p", existing=True)}[kind]
    places, seen = set(), set()

    def interrupt_once_at_each_place(frame, event, _):
        place = frame.f_code, frame.f_lasti, event, len(seen) > 0
        if event in ("call", "c_return") and "mks_client" in frame.f_code.co_filename and place not in places:
            places.add(place)
            raise KeyboardInterrupt

    is_done = False
    while not is_done:
        try:
            sys.setprofile(interrupt_once_at_each_place)
            for item in cursor:
                if isinstance(item, Live):
                    break
                seen.add(getattr(getattr(item, "record", item), "sort_key", names[0]))
            is_done = True
        except KeyboardInterrupt:
            pass
        finally:
            sys.setprofile(None)
    assert sorted(seen) == names and len(places) > 10


DAEMONS = f"""
import contextlib, logging, sys, threading, time
from mks_client import Client, errors

logging.basicConfig(level=logging.DEBUG, filename="/dev/null")
client = Client(sys.argv[1], **{PATIENT})
client.put_many({{("daemons", str(number)): "" for number in range(100)}}, ttl=3600)

def slow_keys():
    for key in "abc":
        time.sleep(0.001)
        yield key

def repeat(call):
    while True:
        with contextlib.suppress(errors.Error):
            call()

calls = [lambda: client.get_many(slow_keys()), lambda: client.delete_many(slow_keys())]
calls += [lambda: list(client.range("daemons")), lambda: client.keyspace("missing").get("k")]
for call in calls:
    threading.Thread(target=repeat, args=[call], daemon=True).start()
time.sleep(0.1)
print("the end")
"""


def test_a_program_ends_beside_daemon_threads_that_use_the_client(cluster):
    for _ in range(5):
        assert run_program(DAEMONS, cluster.addresses) == ["the end"]


THREADS_OF_GEVENT = f"""
import gevent.monkey
gevent.monkey.patch_all()
import sys
from gevent.threadpool import ThreadPool
from mks_client import Client, _waits

client = Client(sys.argv[1], **{PATIENT})

def use_a_new_thread():
    pool = ThreadPool(1)
    pool.apply(client.get, ["absent"])
    pool.kill()
    gevent.sleep(0.01)

for _ in range(10):
    use_a_new_thread()
# A thread ends in the background, and the next one frees what it has left.
while len(_waits._calls) > 2:
    use_a_new_thread()
print("freed")
"""


def test_a_thread_under_gevent_leaves_no_sockets_behind(cluster):
    assert run_program(THREADS_OF_GEVENT, cluster.addresses) == ["freed"]
