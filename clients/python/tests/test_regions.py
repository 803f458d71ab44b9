"""Clients in a cluster with regions, against scripted members with a clock of their own."""

import grpc
import pytest

from mks_client import Client, errors, new_request_id
from mks_client._proto import admin, kv
from mks_client._transport.runtime import KV, SILENT, Failure
from scripted import REFUSED, ScriptedMembers

REQUESTS = {"Put": kv.PutRequest, "Get": kv.GetRequest, "Apply": kv.ApplyRequest}
KEYSPACES = [{"name": "default", "n": 4}, {"name": "first", "n": 2}]


class World(ScriptedMembers):
    """Node i advertises n.invalid:i, and answers at any address with that port. The owners of every key are 1 to 4."""

    def __init__(self):
        self.requests, self.methods = [], set()
        self.regions = {1: "eu", 2: "eu", 3: "us", 4: "us"}
        self.down, self.lost_answers = set(), 0

    async def call(self, address, path, request, timeout):
        node, method = int(address[-1]), path.rpartition("/")[2]
        self.methods.add(method)
        if node in self.down or node not in self.regions:
            return REFUSED
        if path.startswith(KV):
            named = REQUESTS[method].FromString(request).options.region
            if named not in ("", "all", *self.regions.values()):
                message = f'there is no region "{named}"'
                detail = kv.ErrorDetail(reason="INVALID", message=message, cause=kv.ERROR_CAUSE_UNKNOWN_REGION)
                return Failure(grpc.StatusCode.INVALID_ARGUMENT, "", detail)
            self.requests.append((node, named))
            if self.lost_answers:
                self.lost_answers, self.time = self.lost_answers - 1, self.time + 2
                return SILENT
            return b""
        members = [
            {"node": one, "client_address": f"n.invalid:{one}", "alive": one not in self.down, "region": region}
            for one, region in self.regions.items()
        ]
        answers = {
            "Status": admin.StatusResponse(node=node, cluster="own"),
            "Identity": admin.IdentityResponse(node=node, cluster="own"),
            "Members": admin.MembersResponse(members=members),
            "ListKeyspaces": admin.ListKeyspacesResponse(keyspaces=[{"keyspace": k, "epoch": 1} for k in KEYSPACES]),
            "Ring": admin.RingResponse(epoch=1, partitions=1, ranges=[{"owners": [1, 2, 3, 4]}]),
        }
        return self.answer(method, answers)

    def work(self, client, seconds=10):
        """Returns the nodes that got requests, and the regions that those named."""
        self.requests.clear()
        for _ in range(2 * seconds):
            client.put("k", "v")
            client.keyspace("first").get("k")
            self.time += 0.5
        return {node for node, _ in self.requests}, {region for _, region in self.requests}


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr("random.choice", lambda addresses: addresses[-1])
    return World().install(monkeypatch)


def test_a_client_stays_in_the_region_of_its_first_address_that_answers(world):
    world.down = {1}
    client = Client("x.invalid:1,x.invalid:3,x.invalid:2")
    nodes, regions = world.work(client)
    assert nodes <= {3, 4} and regions == {"us"} and client.region == "us"
    world.down = {3}
    assert world.work(client) == ({4}, {"us"})


def test_a_configured_region_needs_no_address_there(world):
    nodes, regions = world.work(Client("n.invalid:1", region="us"))
    assert nodes <= {3, 4} and regions == {"us"}
    with pytest.raises(errors.Invalid, match="no region 'ap'"):
        Client("n.invalid:1", region="ap").get("k")
    with pytest.raises(ValueError, match="options"):
        Client("n.invalid:1", region="all")


def test_a_request_can_name_other_regions(world):
    client = Client("n.invalid:1,n.invalid:3")
    nodes, regions = world.work(client.options(region="all"))
    assert nodes <= {1, 2} and regions == {"all"}


@pytest.mark.parametrize("region", [None, "eu"])
def test_a_client_fails_while_its_region_is_down_and_moves_when_that_is_removed(world, region):
    client = Client("n.invalid:1", region=region)
    world.work(client)
    world.down, world.requests = {1, 2}, []
    with pytest.raises(errors.Unreachable, match="no node of region 'eu'"):
        client.get("k")
    assert world.requests == []
    world.regions = {3: "us", 4: "us"}
    nodes, regions = world.work(client)
    assert nodes <= {3, 4} and regions == {"us"}


@pytest.mark.parametrize("region", [None, "eu"])
def test_a_client_uses_its_fallback_while_no_node_of_its_region_is_alive(world, region):
    client = Client("n.invalid:1", region=region, fallback_region="us")
    world.work(client)
    world.down = {1}
    assert world.work(client) == ({2}, {"eu"})
    world.down = {1, 2}
    client.get("k")
    nodes, regions = world.work(client)
    assert nodes <= {3, 4} and regions == {"us"}
    world.down = set()
    world.work(client)
    assert world.work(client)[1] == {"eu"}
    # An earlier attempt may have gone to the fallback.
    client.apply("k", "add 1", request_id=new_request_id())
    assert world.requests[-1][1] == ""


def test_a_write_that_is_refused_for_a_removed_region_continues_in_another(world):
    client = Client("n.invalid:1")
    world.work(client)
    world.regions |= {1: "", 2: ""}
    assert world.work(client)[1] == {"us"}
    with pytest.raises(errors.Invalid, match="no region"):
        client.options(region="eu").get("k")


def test_all_attempts_of_a_write_name_the_same_region(world):
    client = Client("n.invalid:1")
    world.lost_answers = 6
    client.apply("k", "add 1")
    assert client.region == "eu" and [region for _, region in world.requests] == [""] * 7
    world.lost_answers, world.requests = 2, []
    client.apply("k", "add 1")
    assert [region for _, region in world.requests] == ["eu"] * 3


def test_a_retry_of_the_caller_names_no_region_if_an_earlier_attempt_may_have_gone_elsewhere(world):
    client = Client("n.invalid:1,n.invalid:2")
    world.work(client)
    world.lost_answers = 1_000
    with pytest.raises(errors.NoAnswer) as failed:
        client.put("k", "v")
    world.requests, world.lost_answers = [], 0
    client.put("k", "v", request_id=failed.value.request_id)
    client.apply("k", "add 1", request_id=new_request_id())
    Client("n.invalid:1", region="eu").apply("k", "add 1", request_id=new_request_id())
    assert [region for _, region in world.requests] == ["eu", "", "eu"]


def test_a_client_names_no_region_until_its_cluster_has_some(world):
    regions, world.regions = world.regions, dict.fromkeys(world.regions, "")
    clients = [Client("n.invalid:3,n.invalid:1"), Client("n.invalid:1", region="us")]
    assert [world.work(client)[1] for client in clients] == [{""}, {""}] and "Identity" not in world.methods
    world.regions = regions
    for client in clients:
        world.work(client)
        nodes, named = world.work(client)
        assert nodes <= {3, 4} and named == {"us"}
