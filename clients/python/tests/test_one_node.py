"""Plugins and long lists. They run on one node, because each node compiles each plugin and stores each key."""

import asyncio
import json
from datetime import datetime, timedelta, timezone
from decimal import Decimal

import pytest

from cluster import PATIENT, Cluster
from mks_client import NEVER, AsyncClient, Change, Live, Put, Written, errors, new_request_id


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
    client = keyspace("--datatype", "stock")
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
        with pytest.raises(errors.Invalid, match="is a counter"):
            method("k").value()
    with pytest.raises(errors.Invalid, match="pn-counter"):
        client.set("k").add("4711")
    assert client.counter("k").value() == 1
    cluster.mks("keyspace", "drop", name, "--yes")
    cluster.keyspace("--datatype", "or-set", name=name)
    client.set("k").add("red")
    with pytest.raises(errors.Invalid, match="is a set"):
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
def test_an_update_keeps_the_lifetime_unless_it_names_one(keyspace, options):
    client = keyspace(*options)
    client.update("k", lambda _: "a", ttl=3600, keep_ttl=True)
    end = client.get("k").expires
    client.update("k", lambda old: old + b"b", keep_ttl=True)
    assert end and (client.get("k").text, client.get("k").expires) == ("ab", end)
    client.update("k", lambda old: old)
    assert client.get("k").expires == end
    client.update("k", lambda old: old, ttl=7200)
    assert client.get("k").expires > end


def test_a_counter_returns_its_value_also_to_a_retry(keyspace):
    counter, request_id = keyspace("--datatype", "pn-counter", "--linearizable").counter("k"), new_request_id()
    assert (counter.add_and_get(request_id=request_id), counter.add_and_get(-3)) == (1, -2)
    assert (counter.add_and_get(request_id=request_id), counter.value()) == (1, -2)
    assert keyspace("--datatype", "or-set", "--linearizable").apply_and_view("k", "add red", "count") == b"1"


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
    with pytest.raises(ValueError, match="one value would be lost"):
        order.replace({"address": {1: "number", "1": "text"}})
    with pytest.raises(errors.Invalid, match="is a document"):
        client.map("k").value()


def test_a_document_is_a_value_and_a_patch_takes_a_condition(keyspace):
    client = keyspace("--datatype", "json", "--linearizable")
    client.put_many({"a": '{"b": 1.50, "a": null}', "b": "[]"})
    first, _ = client.get_many(["a", "b"])
    assert first.text == '{"a":null,"b":1.50}'
    client.document("a").patch({"c": 1}, if_revision=first.revision)
    with pytest.raises(errors.ConditionFailed):
        client.document("a").patch({"c": 2}, if_revision=first.revision)
    assert client.document("a").get("/c") == 1


def test_a_filter_selects_keys_and_fields(cluster, client):
    name = cluster.keyspace("--durability", "os")
    client = client.keyspace(name)
    orders = {("p", f"{at:02}"): {"id": 2**70 + at, "total": at / 10, "open": at % 20 == 0} for at in range(50)}
    client.put_many({key: json.dumps(order) for key, order in orders.items()} | {("p", "text"): "no JSON"})

    def keys(records):
        return b" ".join(sorted(record.sort_key for record in records))

    assert keys(client.scan(where={"/open": True}, values=False)) == b"00 20 40"
    assert keys(client.scan(where={"/id": {"in": {2**70 + 7, 2**70 + 9}}, "/total": {"gt": Decimal("0.70")}})) == b"09"
    assert keys(client.scan(filter="json-select", argument='{"where": {"/total": 1}}')) == b"10"
    page = client.range("p", where={"/open": True}, fields="/total", limit=2)
    assert [json.loads(record.text) for record in page] == [{"total": 0}, {"total": 2}]
    assert keys(client.range("p", where={"/open": True}, fields=["/total"], token=page.token)) == b"40"
    with pytest.raises(errors.Invalid, match="above"):
        list(client.scan(where={"/total": {"above": 1}}))

    async def scan():
        async with AsyncClient(cluster.addresses, keyspace=name, **PATIENT) as other:
            return [record async for record in other.scan(where={"/total": {"lt": 0.2}})]

    assert keys(asyncio.run(scan())) == b"00 01"


def test_a_watch_tells_when_a_key_leaves_its_filter(keyspace):
    client = keyspace()
    client.put_many({("p", "a"): '{"state": "open"}', ("p", "b"): '{"state": "open"}'})
    with client.watch("p", where={"/state": "open"}, existing=True) as watch:
        cache = set()
        while not isinstance(event := next(watch), Live):
            if isinstance(event, Change) and event.record:
                cache.add(event.record.sort_key)
        assert cache == {b"a", b"b"}
        client.put(("p", "a"), '{"state": "paid"}')
        client.delete(("p", "b"))
        excluded = {}
        while len(excluded) < 2:
            if isinstance(event := next(watch), Change) and not event.record:
                excluded[event.record.sort_key] = event.excluded
    assert excluded == {b"a": True, b"b": False}


def test_a_validator_refuses_only_the_invalid_values(cluster, client):
    schema = json.dumps({"properties": {"total": {"type": "number"}}})
    first = cluster.keyspace("--validator", "json-schema", "--param", f"schema={schema}")
    validators = {one.name: one.validator for one in client.list_keyspaces()}
    assert validators[first].startswith("json-schema@") and validators["default"] is None
    assert client.create_keyspace("checked", validator=validators[first])
    assert not client.create_keyspace("checked", validator=validators[first], if_not_exists=True)
    client = client.keyspace("checked")
    with pytest.raises(errors.ValueRefused, match="/total") as refused:
        client.put("a", '{"total": "9"}')
    assert not refused.value.may_have_happened
    results = client.batch([Put("b", '{"total": []}'), Put("c", '{"total": 9}')])
    assert [type(result) for result in results] == [errors.ValueRefused, Written]
    assert [record.key for record in client.scan()] == [b"c"]
