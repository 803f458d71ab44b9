"""What the client sends for a filter, and the mistakes that it names."""

from datetime import date
from decimal import Decimal

import pytest

from mks_client._filters import to_filter

OPEN = {"/state": "open"}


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
    assert to_filter(where, fields, None, None) == ("", sent.encode())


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
        ({"where": {"/a": {"eq": {b"1": 2}}}}, TypeError, "name in JSON must be str"),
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


def test_a_filter_finds_the_values_that_a_document_has_stored(keyspace):
    client = keyspace("--datatype", "json")
    values = {"price": Decimal("19.90"), "large": 2**70, "numbered": {1: True}}
    client.document(("p", "wanted")).replace(values)
    client.document(("p", "other")).replace(dict.fromkeys(values, 0))
    for name, value in values.items():
        for operator, found in (("in", b"wanted"), ("not_in", b"other")):
            where = {f"/{name}": {operator: [value]}}
            assert [record.sort_key for record in client.range("p", where=where)] == [found]


def test_an_empty_validator_is_refused(client):
    with pytest.raises(ValueError, match="validator is empty"):
        client.create_keyspace("orders", validator="")
