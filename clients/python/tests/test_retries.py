"""The rules for retries, against scripted nodes. Real nodes can't be made to fail at a chosen moment."""

import time

import grpc
import pytest
from google.protobuf.message import Message

from mks_client import Client, Put, Written, errors, new_request_id
from mks_client._proto import admin, kv
from mks_client._transport.runtime import Failure, finish
from mks_client._transport.threads import Threads

TRANSPORT = {
    "lost": Failure(grpc.StatusCode.UNAVAILABLE, "Socket closed"),
    "silent": Failure(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded"),
    "unsent": Failure(
        grpc.StatusCode.UNAVAILABLE, "failed to connect to all addresses; last error: refused", is_unsent=True
    ),
    "unimplemented": Failure(grpc.StatusCode.UNIMPLEMENTED, ""),
    "unlisted": Failure(
        grpc.StatusCode.PERMISSION_DENIED,
        "",
        kv.ErrorDetail(reason="FORBIDDEN", cause=kv.ERROR_CAUSE_UNKNOWN_CALL),
    ),
}
# The time of the nodes, which is far from that of the client.
CLOCK_MS = 1_000_000_000_000
KEYSPACES = [
    {"name": "plain", "resolver": "lww", "n": 3},
    {"name": "causal", "causal": True},
    {"name": "counters", "data_type": "pn-counter"},
    {"name": "linearizable", "linearizable": True},
]


def detail(reason):
    return kv.ErrorDetail(reason=reason, clock_ms=CLOCK_MS)


@pytest.fixture
def scripted(monkeypatch):
    """Returns a client whose attempts get these answers, and the list of its attempts as (address, request)."""

    def script(keyspace, answers):
        answers, attempts = list(answers), []

        async def call(_, address, path, request, timeout):
            method = path.rpartition("/")[2]
            if method in ("Check", "Members"):
                return b""
            if method == "ListKeyspaces":
                listed = admin.ListKeyspacesResponse(keyspaces=[{"keyspace": one} for one in KEYSPACES])
                return listed.SerializeToString()
            attempts.append(
                (address, getattr(admin if "Admin" in path else kv, f"{method}Request").FromString(request))
            )
            answer = answers.pop(0)
            if isinstance(answer, Message):
                return answer.SerializeToString()
            if isinstance(answer, list):
                results = [{"written": {}} if word == "ok" else {"error": detail(word)} for word in answer]
                return kv.BatchResponse(results=results).SerializeToString()
            if answer == "exact":
                return kv.ApplyResponse(revision=7, answer=b"1").SerializeToString()
            refusal = Failure(grpc.StatusCode.ABORTED, "", detail(answer))
            return b"" if answer == "ok" else TRANSPORT.get(answer, refusal)

        def begin(runtime, address, path, request, timeout, ended):
            ended(finish(call(runtime, address, path, request, timeout)), {})
            return lambda: None

        monkeypatch.setattr(Threads, "call", call)
        monkeypatch.setattr(Threads, "begin", begin)
        # With a clock that stands still, all nodes are equally fast.
        monkeypatch.setattr("mks_client._transport.nodes.now", lambda: 0.0)
        return Client("a.invalid,b.invalid,c.invalid", keyspace=keyspace, timeout=120), attempts

    return script


CALLS = {
    "get": lambda client: client.get("k"),
    "put": lambda client: client.put("k", "v"),
    "put_if": lambda client: client.put("k", "v", if_absent=True),
    "delete": lambda client: client.delete("k"),
    "apply": lambda client: client.apply("k", "add"),
    "delete_range": lambda client: client.delete_range("k", all=True),
    "idempotent put": lambda client: client.options(idempotent=True).put("k", "v"),
    "idempotent delete": lambda client: client.options(idempotent=True).delete("k"),
    "idempotent delete_range": lambda client: client.options(idempotent=True).delete_range("k", all=True),
    "idempotent touch": lambda client: client.options(idempotent=True).touch("k", 60),
    "keep_ttl": lambda client: client.put("k", "v", keep_ttl=True),
    "touch": lambda client: client.touch("k", 60),
    "apply_and_view": lambda client: client.apply_and_view("k", "add"),
    "hit": lambda client: client.counter("k").hit(60),
    "create": lambda client: client.create_keyspace("plain"),
    "ensure": lambda client: client.create_keyspace("plain", if_not_exists=True),
    "create validated": lambda client: client.create_keyspace("new", validator="rule"),
    "drop": lambda client: client.drop_keyspace("plain"),
}


@pytest.mark.parametrize(
    ("keyspace", "call", "answers", "outcome"),
    [
        ("plain", "get", "lost silent TIMEOUT BUSY ok", "ok"),
        ("plain", "get", "lost FORBIDDEN", "Forbidden"),
        ("plain", "put", "unsent BUSY CLOCK_OFF unimplemented NO_OWNER ok", "ok"),
        ("plain", "put", "lost TIMEOUT silent ok", "ok"),
        ("plain", "put", "lost OUTCOME_UNKNOWN", "OutcomeUnknown maybe"),
        ("plain", "put", "TIMEOUT NOT_UPGRADED", "Timeout maybe"),
        ("causal", "put", "lost NOT_UPGRADED lost ok", "ok"),
        ("linearizable", "put", "lost NOT_UPGRADED NOT_UPGRADED", "NoAnswer maybe"),
        ("plain", "put", "CLIENT_CLOCK lost ok", "ok"),
        ("plain", "put", "CLIENT_CLOCK CLIENT_CLOCK", "ClientClock"),
        ("plain", "put", "lost CLIENT_CLOCK", "NoAnswer maybe"),
        ("plain", "put", "BUSY INVALID", "Invalid"),
        ("plain", "put", "unimplemented unimplemented unimplemented", "Unsupported"),
        ("plain", "delete", "silent ok", "ok"),
        ("counters", "delete", "silent NOT_UPGRADED ok", "ok"),
        ("counters", "apply", "lost TIMEOUT UNDER_WAY ok", "ok"),
        ("counters", "apply", "lost OPERATION_REFUSED", "NoAnswer maybe"),
        ("counters", "apply", "INTERNAL", "Internal maybe"),
        ("linearizable", "apply", "lost OPERATION_REFUSED", "OperationRefused"),
        ("linearizable", "put", "lost TIMEOUT ok", "ok"),
        ("linearizable", "put", "lost FORBIDDEN", "NoAnswer maybe"),
        ("linearizable", "put_if", "lost CONDITION_FAILED", "ConditionFailed"),
        ("linearizable", "put_if", "lost OUTCOME_UNKNOWN", "OutcomeUnknown maybe"),
        ("linearizable", "delete_range", "lost", "NoAnswer maybe"),
        ("plain", "idempotent put", "lost OUTCOME_UNKNOWN lost NOT_UPGRADED ok", "ok"),
        ("plain", "idempotent put", "lost OUTCOME_UNKNOWN FORBIDDEN", "OutcomeUnknown maybe"),
        ("plain", "idempotent put", "lost FORBIDDEN", "NoAnswer maybe"),
        ("plain", "idempotent delete", "lost ok", "ok"),
        ("plain", "idempotent delete_range", "lost", "NoAnswer maybe"),
        ("plain", "keep_ttl", "lost ok", "ok"),
        ("linearizable", "keep_ttl", "unimplemented lost ok", "ok"),
        ("plain", "touch", "lost ok", "ok"),
        ("plain", "idempotent touch", "lost ok", "ok"),
        ("linearizable", "touch", "lost NOT_FOUND", "ok"),
        ("plain", "touch", "unimplemented unlisted unimplemented", "Unsupported"),
        ("linearizable", "apply_and_view", "lost exact", "ok"),
        ("counters", "apply_and_view", "lost ok", "Invalid maybe"),
        ("counters", "hit", "ok", "Invalid maybe"),
        ("counters", "apply_and_view", "lost NOT_FOUND", "NoAnswer maybe"),
        ("plain", "create", "NO_LEADER UNCONFIRMED", "Unconfirmed maybe"),
        ("plain", "create", "EXISTS", "Exists"),
        ("plain", "ensure", "lost UNCONFIRMED ok", "ok"),
        ("plain", "ensure", "lost EXISTS", "Exists"),
        ("plain", "drop", "lost", "NoAnswer maybe"),
        ("plain", "put", "BUSY VALUE_REFUSED", "ValueRefused"),
        ("plain", "put", "INSPECTOR_FAILED", "InspectorFailed"),
        ("plain", "idempotent put", "lost VALUE_REFUSED", "NoAnswer maybe"),
        ("linearizable", "put_if", "TIMEOUT VALUE_REFUSED", "Timeout maybe"),
        ("linearizable", "put", "lost INSPECTOR_FAILED", "NoAnswer maybe"),
        ("plain", "create validated", "UNKNOWN_RESOLVER", "UnknownResolver"),
    ],
)
def test_a_request_is_sent_again_only_if_that_is_safe(scripted, keyspace, call, answers, outcome):
    client, attempts = scripted(keyspace, answers.split())
    try:
        CALLS[call](client)
        result = "ok"
    except errors.Error as error:
        result = type(error).__name__ + " maybe" * error.may_have_happened
    assert (result, len(attempts)) == (outcome, len(answers.split()))


def test_retries_keep_their_id_and_are_marked_once_an_attempt_may_have_happened(scripted):
    client, attempts = scripted("counters", ["BUSY", "lost", "INTERNAL", "ok"])
    with pytest.raises(errors.Internal) as failed:
        client.counter("k").add()
    client.counter("k").add(request_id=failed.value.request_id)
    assert {request.options.request_id for _, request in attempts} == {failed.value.request_id.bytes}
    assert [request.options.retried for _, request in attempts] == [False, False, True, True]
    assert len({address for address, _ in attempts}) == 3


def test_a_plain_retry_repeats_what_the_client_had_seen_and_requires_the_level(scripted):
    client, attempts = scripted("plain", [kv.WriteResponse(written=7), "lost", "OUTCOME_UNKNOWN", "ok", "ok"])
    client.put("k", "v")
    client.options(idempotent=True).put("k", "v")
    client.put("k", "v", request_id=new_request_id())
    _, first, retry, new, given = sent = [request.options for _, request in attempts]
    assert first.request_id == retry.request_id != new.request_id
    assert [one.request_id.endswith(b"mks") for one in (first, new, given)] == [True, True, False]
    assert [(one.last_seen, one.retried, one.required_level, one.may_be_first) for one in sent] == [
        (0, False, 0, False),
        (7, False, 0, False),
        (7, True, 9, False),
        (7, False, 0, False),
        (0, True, 0, True),
    ]
    assert sent[0].HasField("last_seen") and not given.HasField("last_seen")


def test_a_client_with_a_wrong_clock_adopts_that_of_the_node(scripted):
    client, attempts = scripted("plain", [kv.WriteResponse(written=7), "CLIENT_CLOCK", "ok", "ok"])
    began = time.time()
    for _ in range(3):
        client.put("k", "v")
    for _, request in attempts[2:]:
        made_ms = int.from_bytes(request.options.request_id[:6], "big")
        assert CLOCK_MS - 1 <= made_ms <= CLOCK_MS + 1000 * (time.time() - began) + 1
        assert not request.options.retried and request.options.last_seen == 0


def test_an_idempotent_batch_repeats_no_item_after_a_later_item_of_its_key(scripted):
    client, attempts = scripted("plain", ["lost", ["OUTCOME_UNKNOWN", "OUTCOME_UNKNOWN", "ok"], ["ok"]])
    results = client.options(idempotent=True).batch([Put("a", "old"), Put("b", "v"), Put("a", "new")])
    assert [type(result) for result in results] == [errors.OutcomeUnknown, Written, Written]
    assert [item.key.partition_key for item in attempts[2][1].items] == [b"b"]


def test_an_update_does_not_make_a_value_permanent_that_expires_before_its_write(scripted):
    client, attempts = scripted("plain", [kv.GetResponse(version={"expires_ms": 1}, context=b"causal"), "ok"])
    client.update("k", lambda _: "v", keep_ttl=True)
    assert attempts[1][1].put.options.ttl_ms == 1


def test_a_client_above_its_rate_limit_stays_with_its_node(scripted):
    client, attempts = scripted("plain", ["RATE_LIMITED", "RATE_LIMITED", "ok"])
    client.put("k", "v")
    assert len({address for address, _ in attempts}) == 1


@pytest.mark.parametrize(
    ("keyspace", "answers", "outcome"),
    [
        ("plain", "ok TIMEOUT INVALID,NOT_UPGRADED", "ok Timeout Invalid"),
        ("plain", "ok TIMEOUT TIMEOUT,OUTCOME_UNKNOWN ok OUTCOME_UNKNOWN", "ok ok OutcomeUnknown"),
        ("plain", "VALUE_REFUSED CLIENT_CLOCK CLIENT_CLOCK,ok ok", "ValueRefused ok ok"),
        ("plain", "BUSY TIMEOUT NO_OWNER,NOT_UPGRADED,BUSY BUSY,ok ok", "ok Timeout ok"),
        ("plain", "ok BUSY BUSY,lost,NOT_UPGRADED", "ok NoAnswer NoAnswer"),
        ("linearizable", "BUSY CONDITION_FAILED BUSY,ok ok", "ok ConditionFailed ok"),
        ("linearizable", "ok TIMEOUT CONDITION_FAILED,BUSY ok CONDITION_FAILED", "ok ok ConditionFailed"),
        ("linearizable", "ok TIMEOUT CONDITION_FAILED,lost,FORBIDDEN", "ok Timeout NoAnswer"),
        ("linearizable", "lost,ok INVALID CONDITION_FAILED", "ok NoAnswer ConditionFailed"),
        ("plain", "lost,ok NOT_ADMITTED BUSY,ok ok ok", "ok ok ok"),
        ("plain", "VALUE_REFUSED ok INSPECTOR_FAILED", "ValueRefused ok InspectorFailed"),
        ("linearizable", "VALUE_REFUSED TIMEOUT ok,VALUE_REFUSED VALUE_REFUSED ok", "ValueRefused NoAnswer ok"),
        ("linearizable", "ok TIMEOUT VALUE_REFUSED,VALUE_REFUSED ok INSPECTOR_FAILED", "ok ok InspectorFailed"),
        ("linearizable", "lost,ok VALUE_REFUSED INSPECTOR_FAILED", "ok NoAnswer NoAnswer"),
    ],
)
def test_an_item_of_a_batch_fails_only_if_no_attempt_can_have_written_it(scripted, keyspace, answers, outcome):
    client, _ = scripted(keyspace, [words.split() if " " in words else words for words in answers.split(",")])
    results = client.batch(Put(key, "v") for key in "abc")
    assert " ".join("ok" if isinstance(one, Written) else type(one).__name__ for one in results) == outcome


def test_an_item_is_not_sent_again_after_a_later_item_of_its_key(scripted):
    client, attempts = scripted("plain", [["BUSY", "BUSY", "ok"], ["ok"]])
    results = client.batch([Put("a", "old"), Put("b", "v"), Put("a", "new")])
    assert [type(result) for result in results] == [errors.Busy, Written, Written]
    assert [item.key.partition_key for item in attempts[1][1].items] == [b"b"]
    assert attempts[0][1].options.request_id != attempts[1][1].options.request_id


def test_a_long_batch_tells_which_parts_were_written(scripted):
    client, _ = scripted("plain", [["ok"] * 1000, "lost", "NOT_UPGRADED"])
    with pytest.raises(errors.BatchIncomplete) as failed:
        client.put_many((str(number), "v") for number in range(2001))
    first, second, third = failed.value.results[::1000]
    assert isinstance(first, Written) and second.may_have_happened and not third.may_have_happened


def found(*results, session=b""):
    """A response of `GetMany`. A result is a value, or the reason of an error."""
    results = [
        {"found": {"version": {"value": one}}} if isinstance(one, bytes) else {"error": {"reason": one}}
        for one in results
    ]
    return kv.GetManyResponse(results=results, session=session)


def test_a_get_of_many_keys_asks_again_for_those_that_failed_or_did_not_fit(scripted):
    client, attempts = scripted("plain", [found(b"A", "TIMEOUT", session=b"first"), "lost", found(b"B"), found(b"C")])
    assert [record.text for record in client.session().get_many(["a", "b", "c"])] == ["A", "B", "C"]
    assert [b"".join(key.partition_key for key in request.keys) for _, request in attempts] == [
        b"abc",
        b"b",
        b"b",
        b"c",
    ]
    assert [request.options.session for _, request in attempts[1:]] == [b"first"] * 3


def test_a_get_of_many_keys_fails_with_a_key_that_no_retry_can_read(scripted):
    client, _ = scripted("plain", [found("TIMEOUT", "QUARANTINED", b"C")])
    with pytest.raises(errors.Quarantined):
        client.get_many(["a", "b", "c"])


def test_a_delete_that_a_node_of_the_last_release_marks_as_overruled_fails(scripted):
    marked = kv.WriteResponse(overruled=True)
    batch = kv.BatchResponse(results=[kv.BatchResult(written=marked)])
    client, _ = scripted("plain", [marked, batch, kv.DeleteRangeResponse(count=1, overruled=1)])
    with pytest.raises(errors.DeleteOverruled):
        client.delete("k")
    with pytest.raises(errors.BatchIncomplete) as incomplete:
        client.delete_many(["k"])
    assert isinstance(incomplete.value.results[0], errors.DeleteOverruled)
    with pytest.raises(errors.DeleteOverruled):
        client.delete_range("k", prefix="a")
