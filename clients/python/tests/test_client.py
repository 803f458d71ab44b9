"""The blocking client against three healthy nodes."""

import contextlib
import socket
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from functools import partial
from uuid import uuid4

import pytest

from cluster import PATIENT, eventually
from mks_client import NEVER, Change, Client, Delete, Live, Put, Reset, Written, errors


def test_a_value_is_put_read_and_deleted(client):
    assert client.put("schlüssel", "wert ä").acks >= 2
    assert client.get("schlüssel".encode()).text == "wert ä"
    client.put(("schlüssel", b"\xff"), b"")
    empty = client.get(("schlüssel", b"\xff"))
    assert empty and (empty.value, empty.sort_key) == (b"", b"\xff")
    client.delete("schlüssel")
    absent = client.get("schlüssel")
    assert not absent and (absent.value, absent.text, absent.revision) == (None, None, 0)


def test_the_largest_value_fits_and_errors_have_their_class(client):
    client.put("large", bytes(4 << 20))
    assert client.get("large").value == bytes(4 << 20)
    assert [len(record.value or b"") for record in client.get_many(["none", "large", "none"])] == [0, 4 << 20, 0]
    for kind, call in [
        (errors.TooLarge, lambda: client.put("large", bytes(1 + (4 << 20)))),
        (errors.UnknownKeyspace, lambda: client.keyspace("missing").get("k")),
        (errors.Invalid, lambda: client.options(w=4).put("k", "v")),
        (errors.Invalid, lambda: client.update("k", lambda _: "v")),
        (errors.Invalid, lambda: client.delete_range("k")),
        (errors.BadToken, lambda: next(client.scan(token=b"wrong"))),
    ]:
        with pytest.raises(kind) as failed:
            call()
        assert not failed.value.may_have_happened


def test_values_expire(keyspace):
    client = keyspace("--ttl", "1h")
    end = datetime.now(timezone.utc).replace(microsecond=0) + timedelta(days=1)
    client.put("fixed", "v", expires=end)
    client.put("never", "v", ttl=NEVER)
    client.put("short", "v", ttl=timedelta(milliseconds=50))
    assert (client.get("fixed").expires, client.get("never").expires) == (end, None)
    eventually("the value has expired", lambda: not client.get("short"))


def test_siblings_are_replaced_by_a_write_with_their_context(keyspace):
    client = keyspace("--resolver", "keep-siblings")
    client.update("k", lambda old: old or "a")
    client.put("k", "b")
    assert sorted(client.get("k").values) == [b"a", b"b"]
    with pytest.raises(errors.Conflict):
        client.update("k", lambda old: old + b"!")
    written = client.update("k", lambda old: old + b"!", merge=lambda values: b"".join(sorted(values)))
    assert client.get("k").value == b"ab!"
    with pytest.raises(errors.ContextNeeded):
        client.delete("k")
    client.delete("k", context=written)
    client.update("k", lambda old: old or "again")
    assert client.get("k").values == [b"again"]


def test_conditions_hold_or_show_the_current_value(keyspace):
    client = keyspace("--linearizable")
    first = client.put("k", "first", if_revision=client.get("k").revision)
    with pytest.raises(errors.ConditionFailed) as failed:
        client.put("k", "second", if_absent=True)
    assert (failed.value.current.text, failed.value.current.revision) == ("first", first.revision)
    results = client.batch([Put("k", "v", if_absent=True), Put("new", "v"), Delete("gone", if_present=True)])
    assert [type(result) for result in results] == [errors.ConditionFailed, Written, errors.ConditionFailed]
    client.delete("k", if_revision=first.revision)
    with pytest.raises(errors.ConditionFailed) as failed:
        client.put("k", "v", if_present=True)
    assert not failed.value.current


@pytest.mark.parametrize("padding", [0, 5000])
def test_concurrent_updates_all_count(keyspace, padding):
    client = keyspace("--linearizable")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: client.update("k", lambda old: (old or bytes(padding)) + b"x"), range(12)))
    assert client.get("k").value == bytes(padding) + b"x" * 12


def test_a_lock_excludes_others_and_is_renewed(keyspace):
    client = keyspace("--linearizable")
    with client.lock("k", ttl=3600) as first:
        token = first.fencing_token
        assert first.held and not first.wait_lost(0)
        with pytest.raises(errors.LockHeld, match="process"), client.lock("k", wait=0.1):
            pass
    assert not first.held
    with client.lock("k", ttl=3600, wait=0) as second:
        assert second.fencing_token > token

    def is_renewed(ttl):
        with contextlib.suppress(errors.LockLost):
            with client.lock("k", ttl=ttl) as lock:
                eventually("a renewal", lambda: not lock.held or (client.get("k").revision or 0) > lock.fencing_token)
            return True
        return False

    # A busy machine can lose a short lock, and a long one is renewed late.
    assert any(map(is_renewed, (4, 16, 64)))
    assert not client.get("k")


def test_a_lost_lock_is_reported_and_its_successor_stays(keyspace):
    client = keyspace("--linearizable")
    with pytest.raises(errors.LockLost), client.lock("k", ttl=2) as lock:
        client.put("k", "successor")
        assert lock.wait_lost(60) and not lock.held
    assert client.get("k").text == "successor"


def test_a_scan_selects_partition_keys_by_their_prefix(keyspace):
    client = keyspace()
    client.put_many({f"{kind}:{number}": "v" for kind in ("cart", "user") for number in range(5)})
    first = client.scan(prefix="user:", limit=3)
    keys = [record.key for record in first]
    assert len(keys) == 3
    keys += [record.key for record in client.scan(prefix="user:", token=first.token)]
    assert sorted(keys) == [b"user:%d" % number for number in range(5)]


def test_the_token_names_the_next_page_after_exactly_limit_items(keyspace):
    client = keyspace()
    client.put_many({("p", name): name for name in "abc"})
    for cursor in (client.scan, partial(client.range, "p")):
        page = cursor(limit=2)
        assert next(page).text == next(cursor(token=page.token)).text == "a"
        assert next(page).text == "b"
        assert [record.text for record in cursor(token=page.token)] == ["c"]


def test_only_the_block_of_the_first_client_closes_the_connections(client):
    with client:
        for derived in (client.keyspace("default"), client.options(r=1), client.session()):
            with derived:
                pass
            assert not client.get("absent")
    with pytest.raises(errors.Closed):
        derived.get("absent")


def test_a_watch_reports_existing_keys_and_continues_from_its_token(keyspace):
    client = keyspace()
    client.options(w=3).put_many({("p", "a1"): "old", ("p", "b"): "other"})
    with client.watch("p", prefix="a", existing=True) as watch:
        reset, change = next(watch), next(watch)
        assert (reset, change.record.text) == (Reset(change.partition), "old")
        assert Live() in watch
    client.delete(("p", "a1"))
    with client.watch("p", prefix="a", token=watch.token) as watch:
        gone = next(event for event in watch if isinstance(event, Change) and not event.record)
    assert gone.record.sort_key == b"a1"


def test_another_thread_can_end_a_watch(client):
    with client.watch(("quiet", "")) as watch, ThreadPoolExecutor(1) as pool:
        assert Live() in watch
        rest = pool.submit(list, watch)
        eventually("the thread reads", rest.running)
        watch.close()
        assert rest.result(60) == []


def test_a_request_id_of_the_caller_works_at_once_and_counts_once(keyspace):
    for options in ([], ["--linearizable"]):
        counter, own = keyspace("--datatype", "pn-counter", *options).counter("k"), uuid4()
        counter.add(5, request_id=own)
        counter.add(5, request_id=own)
        assert counter.value() == 5


def test_a_session_reads_its_writes_through_another_node(cluster, client):
    session = client.options(w=1).session()
    session.put("motto", "fresh")
    assert client.session_token is None and len(session.session_token) > 1
    for node in cluster.nodes:
        with Client(node.address, **PATIENT) as other:
            continued = other.options(r=1).session(session.session_token)
            assert [record.text for record in continued.get_many(["motto", "no motto"])] == ["fresh", None]


def test_a_proxy_in_the_environment_is_not_used(cluster, monkeypatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for name in ("https_proxy", "http_proxy"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{closed.getsockname()[1]}")
        monkeypatch.delenv("no_proxy", raising=False)
        with Client(cluster.addresses, **PATIENT) as client:
            assert not client.get("absent")


def test_a_wrong_address_is_named(cluster):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        with Client(address) as client, pytest.raises(errors.Unreachable, match=address) as failed:
            client.put("k", "v")
        assert not failed.value.may_have_happened
