"""What the client sends for a filter. A local gRPC server plays the node."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal

import grpc
import pytest

from cluster import PATIENT
from mks_client import AsyncClient, Client
from mks_client._filters import to_filter
from mks_client._proto import kv

OPEN = {"/state": "open"}


class ScriptedNode(grpc.GenericRpcHandler):
    """Answers each call with the next list of `answers`. A stream that ends early looks broken to the client."""

    def __init__(self):
        self.answers, self.requests, self.address = [], [], ""

    def service(self, details):
        if details.method.endswith("/Check"):
            return grpc.unary_unary_rpc_method_handler(lambda *_: b"\x08\x01")
        method = details.method.removeprefix("/mks.v1.Kv/")
        if method not in ("Range", "Scan", "Watch"):
            return None

        def answer(request, _context):
            self.requests.append(getattr(kv, f"{method}Request").FromString(request))
            return (getattr(kv, f"{method}Response")(**fields).SerializeToString() for fields in self.answers.pop(0))

        return grpc.unary_stream_rpc_method_handler(answer)


@pytest.fixture
def node():
    node = ScriptedNode()
    server = grpc.server(ThreadPoolExecutor(4), [node])
    node.address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    yield node
    server.stop(None).wait()


@pytest.fixture
def client(node):
    with Client(node.address, route=False, **PATIENT) as client:
        yield client


def page(keys, token):
    return {"items": [{"partition_key": key} for key in keys.split()], "next": token}


def notice(key, token, **change):
    return {"changes": [{"item": {"partition_key": key}, **change}], "token": token}


LISTINGS = pytest.mark.parametrize(
    "listing",
    [lambda client, **options: client.range("p", **options), lambda client, **options: client.scan(**options)],
    ids=["range", "scan"],
)


@pytest.mark.parametrize(
    ("where", "fields", "sent"),
    [
        ({"/a": None, "/ü": True}, "/b", '{"where":{"/a":null,"/ü":true},"fields":["/b"]}'),
        (
            {"/a": {"gt": 2**70, "lt": Decimal("1.10")}},
            None,
            '{"where":{"/a":{"gt":1180591620717411303424,"lt":1.10}}}',
        ),
        ({"": {"in": set("cab"), "ne": (1, 0.5)}}, None, '{"where":{"":{"in":["a","b","c"],"ne":[1,0.5]}}}'),
        ({}, iter(["/a,b", "/c"]), '{"fields":["/a,b","/c"]}'),
    ],
)
def test_conditions_and_fields_become_exact_json(where, fields, sent):
    assert to_filter(where, fields, None, None) == kv.Filter(argument=sent.encode())


def test_no_condition_is_no_filter():
    assert to_filter({}, None, None, None) is None


@pytest.mark.parametrize(
    ("options", "kind", "message"),
    [
        ({"where": "/state=open"}, TypeError, "must be a dict"),
        ({"where": {"state": "open"}}, ValueError, "a slash before each name.*'state'"),
        ({"where": {1: "open"}}, TypeError, "pointer must be str"),
        ({"where": {"/a": float("nan")}}, ValueError, "nan"),
        ({"where": {"/a": {"in": [Decimal("-Infinity")]}}}, ValueError, "-Infinity"),
        ({"where": {"/a": Decimal("sNaN")}}, ValueError, "sNaN"),
        ({"where": {"/a": {"gt": date.min}}}, TypeError, "the type date"),
        ({"where": {"/a": {"eq": {1: 2}}}}, TypeError, "name in where must be str"),
        ({"where": {"/a": [1, 2]}}, TypeError, "is a list"),
        ({"fields": "total"}, ValueError, "a slash before each name"),
        ({"fields": "/a,/b"}, ValueError, r"\['/a', '/b'\]"),
        ({"fields": []}, ValueError, "fields is empty"),
        ({"fields": {"/a": False}}, TypeError, "not dict"),
        ({"filter": "own", "where": OPEN}, ValueError, "one filter"),
        ({"filter": ""}, ValueError, "filter is empty"),
        ({"filter": len}, TypeError, "filter must be str"),
        ({"filter": "own", "argument": {}}, TypeError, "argument must be str or bytes"),
        ({"argument": "a"}, ValueError, "name the plugin"),
    ],
)
def test_a_mistake_in_a_filter_is_named_before_anything_is_sent(client, options, kind, message):
    with pytest.raises(kind, match=message):
        client.scan(**options)


@LISTINGS
def test_a_listing_keeps_its_filter_and_goes_on_after_an_empty_page(node, client, listing):
    node.answers = [[page(b"", b"1")], [page(b"a", b"2")], [page(b"", b"3")], [page(b"b", b"4")]]
    cursor = listing(client, filter="own", argument=b"\xff", limit=2)
    assert ([record.key for record in cursor], cursor.token) == ([b"a", b"b"], b"4")
    assert [request.next for request in node.requests] == [b"", b"1", b"2", b"3"]
    assert [request.filter for request in node.requests] == [kv.Filter(plugin="own", argument=b"\xff")] * 4


def test_a_watch_keeps_its_filter_when_it_resumes(node):
    node.answers = [[notice(b"a", b"1", deleted=True, excluded=True)], [notice(b"b", b"2", deleted=True)]]

    async def follow():
        async with AsyncClient(node.address, route=False, **PATIENT) as client, client.watch(where=OPEN) as watch:
            return [await anext(watch), await anext(watch)]

    assert [(change.record.key, change.excluded) for change in asyncio.run(follow())] == [(b"a", True), (b"b", False)]
    assert [request.token for request in node.requests] == [b"", b"1"]
    assert {request.filter.argument for request in node.requests} == {b'{"where":{"/state":"open"}}'}


def test_an_empty_validator_is_refused(client):
    with pytest.raises(ValueError, match="validator is empty"):
        client.create_keyspace("orders", validator="")
