"""Routing to owners: against scripted members with a clock of their own, and against the ring of real nodes."""

import json
from collections import Counter

import grpc
import pytest

from cluster import PATIENT, REPOSITORY, WAIT_MAX, eventually
from mks_client import Client, new_request_id
from mks_client._proto import admin, kv
from mks_client._transport.routes import partition_of
from mks_client._transport.runtime import ADMIN, KV, Failure, finish
from scripted import REFUSED, ScriptedMembers

KEYSPACES = [{"name": "one", "n": 1}, {"name": "all", "n": 3}, {"name": "ordered", "n": 3, "linearizable": True}]


class World(ScriptedMembers):
    """Three members, of which the client is given the first. The owners of every key are 3, 2 and 1."""

    def __init__(self):
        self.calls, self.served = Counter(), None
        self.members = {1: "localhost:1", 2: "b.invalid:2", 3: "c.invalid:3"}
        self.ring = admin.RingResponse(epoch=1, partitions=1, ranges=[{"owners": [3, 2, 1]}])
        self.down, self.strangers, self.refusals = set(), set(), {}
        self.client = Client("localhost:1")

    async def call(self, address, path, request, timeout):
        node, method = int(address[-1]), path.rpartition("/")[2]
        self.calls[node, method] += 1
        if node in self.down or (node, method) in self.refusals:
            return self.refusals.get((node, method), REFUSED)
        if path.startswith(KV):
            self.served = node
            return b""
        members = [{"node": one, "client_address": at, "alive": True} for one, at in self.members.items()]
        keyspaces = [{"keyspace": one, "epoch": self.ring.epoch} for one in KEYSPACES]
        answers = {
            "Status": admin.StatusResponse(node=node, cluster="other" if node in self.strangers else "own"),
            "Members": admin.MembersResponse(members=members),
            "ListKeyspaces": admin.ListKeyspacesResponse(keyspaces=keyspaces),
            "Ring": self.ring,
        }
        return self.answer(method, answers)

    def put(self, keyspace="one", **options):
        """Returns the node that has served the put."""
        self.client.keyspace(keyspace).put("k", "v", **options)
        return self.served

    def work(self, seconds=10):
        for _ in range(2 * seconds):
            self.time += 0.5
            self.put()
        return self.served


@pytest.fixture
def world(monkeypatch):
    return World().install(monkeypatch)


def test_requests_go_to_an_owner_and_linearizable_ones_to_the_first(world):
    assert world.put() == 1 and set(world.calls) == {(1, "Check"), (1, "Put")}
    world.work()
    assert [world.put(name) for name in ("one", "all", "ordered", "unlisted")] == [3, 1, 3, 1]
    assert world.calls[1, "Ring"] == world.calls[3, "Status"] == 1
    one = world.client.keyspace("one")
    for request in (one.get, one.view, one.delete, one.touch, lambda key: list(one.range(key))):
        request("k")
        assert world.served == 3


def test_the_client_follows_the_ring_and_the_members_without_its_first_node(world):
    world.work()
    world.down.add(1)
    world.members = {2: "b.invalid:2", 4: "d.invalid:4"}
    world.ring = admin.RingResponse(epoch=2, partitions=1, change=1, ranges=[{"owners": [2], "next": [4]}])
    assert world.work() == 2
    world.ring.ranges[0].cut_over = True
    assert world.work() == 4
    assert "c.invalid:3" not in world.client._inner._scope.nodes.speeds


@pytest.mark.parametrize("method", ["Ring", "Members", "ListKeyspaces", "Status"])
@pytest.mark.parametrize("code", [grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNIMPLEMENTED])
def test_a_client_that_may_not_see_the_ring_works_and_seldom_asks_again(world, method, code):
    world.refusals[1, method] = Failure(code, "")
    assert world.work(60) == 1 and world.calls[1, method] <= 2


@pytest.mark.parametrize("fault", ["down", "strangers"])
def test_an_address_gets_no_request_until_it_leads_to_its_member(world, fault):
    getattr(world, fault).add(3)
    assert world.work(60) == 1 and not world.calls[3, "Put"] and world.calls[3, "Status"] < 8
    getattr(world, fault).clear()
    assert world.work(100) == 3


@pytest.mark.parametrize("is_idle", [False, True])
def test_an_address_that_another_cluster_has_taken_over_gets_no_request(world, is_idle):
    world.work()
    if is_idle:
        world.time += 60
    else:
        world.down.add(3)
        assert world.put() == 1
    world.down, world.strangers, world.calls = set(), {3}, Counter()
    assert world.work() == 1 and not world.calls[3, "Put"]


@pytest.mark.parametrize("settings", [{"route": False}, {"token": "in-plain-text"}])
def test_no_other_machine_is_called_without_routing_or_with_an_exposed_token(world, settings):
    world.client = Client("localhost:1", **settings)
    world.work()
    assert {node for node, _ in world.calls} == {1}


def test_the_given_node_serves_an_own_request_id_and_a_keyspace_that_the_owner_lacks(world):
    world.work()
    assert world.put(request_id=new_request_id()) == 1
    world.refusals[3, "Put"] = Failure(grpc.StatusCode.NOT_FOUND, "", kv.ErrorDetail(reason="UNKNOWN_KEYSPACE"))
    assert world.put() == 1


def test_keys_have_the_partitions_that_all_clients_agree_on():
    vectors = json.loads((REPOSITORY / "tests/clients/routing.json").read_bytes())
    assert vectors
    for one in vectors:
        assert partition_of(one["partition_key"].encode(), one["keyspace_id"], one["partitions"]) == one["partition"]


def test_the_client_finds_the_owners_that_real_nodes_name(cluster):
    seed = cluster.nodes[0].address
    with Client(seed, keyspace=cluster.keyspace("--n", "1"), **PATIENT) as client:
        scope = client._inner._scope
        keys, discovery = [scope.key("k" * length) for length in range(1, 400, 30)], scope.nodes.discovery
        eventually("all keys have routes", lambda: not client.get("k") and all(map(discovery.routes.of, keys)))
        for key in keys:
            asked = scope.nodes.runtime.call(
                seed, ADMIN + "Ring", admin.RingRequest(key=key).SerializeToString(), WAIT_MAX
            )
            owner = admin.RingResponse.FromString(finish(asked)).ranges[0].owners[0]
            assert discovery.routes.of(key).addresses == (cluster.nodes[owner - 1].address,)
