"""When the client asks for the data type of a keyspace, against a scripted node and clock."""

from types import SimpleNamespace

import grpc
import pytest

from cluster import PATIENT
from mks_client import Client, _type_check, errors, new_request_id
from mks_client._proto import admin, kv
from mks_client._transport.runtime import Failure
from mks_client._transport.threads import Threads


@pytest.fixture
def node(monkeypatch):
    node = SimpleNamespace(data_type="pn-counter", time=1.0, lookups=0, refusals={})

    async def call(_, address, path, request, timeout):
        method = path.rpartition("/")[2]
        if method in node.refusals:
            return Failure(grpc.StatusCode.ABORTED, "", kv.ErrorDetail(reason=node.refusals.pop(method)))
        if method != "ListKeyspaces":
            return b""
        node.lookups += 1
        keyspace = {"name": "default", "data_type": node.data_type}
        return admin.ListKeyspacesResponse(keyspaces=[{"keyspace": keyspace}]).SerializeToString()

    monkeypatch.setattr(Threads, "call", call)
    monkeypatch.setattr(_type_check, "now", lambda: node.time)
    return node


@pytest.fixture
def client(node):
    return Client("a.invalid", route=False, **PATIENT)


def test_one_lookup_serves_all_operations_for_ten_seconds(node, client):
    for key in "abc":
        client.keyspace("default").counter(key).add()
    assert node.lookups == 1
    node.data_type = "or-set"
    node.time += 10
    with pytest.raises(errors.Invalid):
        client.counter("k").add()


def test_a_dropped_keyspace_is_checked_again_at_once(node, client):
    node.refusals["Apply"] = "UNKNOWN_KEYSPACE"
    with pytest.raises(errors.UnknownKeyspace):
        client.counter("k").add()
    node.data_type = "or-set"
    with pytest.raises(errors.Invalid):
        client.counter("k").add()


def test_an_uploaded_type_takes_every_method(node, client):
    node.data_type = "tally@1.0.0"
    for _ in range(3):
        client.counter("k").add()
        client.set("k").add("red")
    assert node.lookups == 1


def test_a_failed_lookup_keeps_the_id_of_a_retry(node, client):
    node.refusals["ListKeyspaces"] = "INTERNAL"
    request_id = new_request_id()
    with pytest.raises(errors.Internal) as failed:
        client.counter("k").add(request_id=request_id)
    assert failed.value.request_id == request_id
