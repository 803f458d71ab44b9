"""Data types and long lists. They run on one node, because each node compiles each type and stores each key."""

from datetime import datetime, timedelta, timezone

import pytest

from cluster import Cluster
from mks_client import NEVER, errors, new_request_id


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("one") / "cluster", 1) as cluster:
        yield cluster


def test_many_keys_are_written_read_and_paged(keyspace):
    client = keyspace("--durability", "os")
    keys = [("p", f"{number:04}") for number in range(1100)]
    assert len(client.put_many({key: key[1] for key in keys})) == 1100
    assert [record.text for record in client.get_many([*keys[::-1], "absent"])] == [*(s for _, s in keys[::-1]), None]
    assert [record.text for record in client.range("p")] == [sort for _, sort in keys]
    assert [r.text for r in client.range("p", start="0010", end="0013", reverse=True)] == ["0012", "0011", "0010"]
    page = client.range("p", prefix="10", limit=60, values=False)
    assert [record.value for record in page] == [b""] * 60
    assert len(list(client.range("p", prefix="10", token=page.token))) == 40
    scan = client.scan(limit=700)
    assert len({record.sort_key for record in [*scan, *client.scan(token=scan.token)]}) == 1100
    assert sum(len(list(client.scan(segment=segment, segments=2))) for segment in range(2)) == 1100
    client.delete_many(keys[:100])
    assert client.delete_range("p", start="0400") == 700
    assert len(list(client.range("p"))) == 300


def test_counters_and_numbers(keyspace):
    counter = keyspace("--datatype", "pn-counter").counter("k")
    assert counter.value() == 0
    counter.add(5)
    counter.add(-7, ttl=3600)
    assert counter.value() == -2
    maximum = keyspace("--datatype", "max").maximum("k")
    assert maximum.value() is None
    maximum.offer(-3)
    maximum.offer(-9)
    assert maximum.value() == -3
    visitors = keyspace("--datatype", "hyperloglog").hyperloglog("k")
    for name in ("ada", "bob", "ada"):
        visitors.add(name)
    assert visitors.value() == 2
    client = keyspace("--datatype", "stock", "--linearizable")
    client.stock("k").add(3)
    assert client.apply("k", "take 2").reply == client.view("k") == b"1"
    with pytest.raises(errors.OperationRefused):
        client.stock("k").take(2)
    assert client.stock("k").value() == client.counter("k").value() == 1


def test_a_method_refuses_another_type_until_the_keyspace_is_created_with_its_own(cluster, client):
    name = cluster.keyspace("--datatype", "pn-counter")
    client = client.keyspace(name)
    client.counter("k").add(1)
    for method in (client.set, client.map, client.maximum, client.hyperloglog, client.stock):
        with pytest.raises(errors.Invalid, match="Use counter"):
            method("k").value()
    with pytest.raises(errors.Invalid, match="pn-counter"):
        client.set("k").add("4711")
    assert client.counter("k").value() == 1
    cluster.mks("keyspace", "drop", name, "--yes")
    cluster.keyspace("--datatype", "or-set", name=name)
    client.set("k").add("red")
    with pytest.raises(errors.Invalid, match="Use set"):
        client.counter("k").add(5)


def test_a_keyspace_is_created_listed_and_dropped(client):
    assert client.create_keyspace("logins", ttl=3600, durability="os")
    assert not client.create_keyspace("logins", ttl=timedelta(hours=1), if_not_exists=True)
    for settings in ({"ttl": 3600}, {"ttl": 60, "if_not_exists": True}, {"if_not_exists": True}):
        with pytest.raises(errors.Exists):
            client.create_keyspace("logins", **settings)
    with pytest.raises(errors.UnknownResolver):
        client.create_keyspace("other", data_type="typo")
    [made] = [one for one in client.list_keyspaces() if one.name == "logins"]
    assert (made.ttl, made.durability, made.resolver, made.data_type) == (timedelta(hours=1), "os", "lww", None)
    assert client.drop_keyspace("logins") and not client.drop_keyspace("logins", if_exists=True)
    with pytest.raises(errors.UnknownKeyspace):
        client.drop_keyspace("logins")


@pytest.mark.parametrize("options", [[], ["--linearizable"]])
def test_a_lifetime_is_changed_and_kept(keyspace, options):
    client, end = keyspace(*options), datetime.now(timezone.utc).replace(microsecond=0) + timedelta(days=1)
    assert not client.touch("k", 3600) and not client.get("k")
    client.put("k", "first", ttl=3600, keep_ttl=True)
    assert client.get("k").expires < end
    assert client.touch("k", expires=end)
    client.put("k", "second", ttl=3600, keep_ttl=True)
    assert client.get("k").expires == end
    assert client.touch("k", NEVER)
    assert (client.get("k").text, client.get("k").expires) == ("second", None)


@pytest.mark.parametrize("options", [["--resolver", "keep-siblings"], ["--linearizable"]])
def test_an_update_keeps_the_lifetime_only_if_asked(keyspace, options):
    client = keyspace(*options)
    client.update("k", lambda _: "a", ttl=3600, keep_ttl=True)
    end = client.get("k").expires
    client.update("k", lambda old: old + b"b", keep_ttl=True)
    assert end and (client.get("k").text, client.get("k").expires) == ("ab", end)
    client.update("k", lambda old: old)
    assert client.get("k").expires is None


def test_a_counter_returns_its_value_also_to_a_retry(keyspace):
    counter, request_id = keyspace("--datatype", "pn-counter", "--linearizable").counter("k"), new_request_id()
    assert (counter.add_and_get(request_id=request_id), counter.add_and_get(-3)) == (1, -2)
    assert (counter.add_and_get(request_id=request_id), counter.value()) == (1, -2)
    assert keyspace("--datatype", "or-set").apply_and_view("k", "add red", "count") == b"1"


def test_sets_and_maps(keyspace):
    tags = keyspace("--datatype", "or-set").set("k")
    for tag in ("red", ' "two" wörds\n', "green"):
        tags.add(tag)
    tags.remove("green")
    assert (tags.value(), tags.count()) == ({"red", ' "two" wörds\n'}, 2)
    assert tags.contains("red") and not tags.contains("green")
    tags.clear()
    assert tags.value() == set()
    profile = keyspace("--datatype", "lww-map").map("k")
    profile.set("name", "Ada Lovelace")
    profile.set("city", "")
    assert profile.value() == {"name": "Ada Lovelace", "city": ""}
    profile.remove("city")
    assert (profile.get("name"), profile.get("city")) == ("Ada Lovelace", None)


def test_a_document_takes_patches_and_answers_pointers(keyspace):
    client = keyspace("--datatype", "json")
    order = client.document("k")
    assert order.value() is None
    order.replace({"note": None, "total": 2**70, "address": {"city": "Köln", "zip": 1}})
    order.patch({"address": {"zip": None}, "items": [1.5]})
    assert order.value() == {"note": None, "total": 2**70, "address": {"city": "Köln"}, "items": [1.5]}
    assert (order.get("/items/0"), order.get("/absent")) == (1.5, None)
    with pytest.raises(TypeError):
        order.patch('{"total": 1}')
    with pytest.raises(errors.Invalid, match="Use document"):
        client.map("k").value()
