"""Tests values at and above the size limit, through gRPC and through HTTP with `requests`.

Usage: sizes.py HOST:PORT URL, the addresses of one node for gRPC and HTTP. The directory with the generated modules must be
on PYTHONPATH.
"""

import queue
import sys

import grpc
import requests
from mks.v1 import kv_pb2, kv_pb2_grpc

DEADLINE_SECONDS = 30
VALUE_BYTES_MAX = 4 << 20


def key(name):
    return kv_pb2.Key(partition_key=name)


def put(name, size):
    return kv_pb2.PutRequest(key=key(name), value=b"x" * size)


def detail_of(error):
    """The `ErrorDetail` in the trailers of a failed call."""
    from google.rpc import status_pb2

    trailers = dict(error.trailing_metadata())
    # The trailer is sent as base64.
    assert len(trailers["grpc-status-details-bin"]) * 4 // 3 < 4096, "clients drop longer headers"
    status = status_pb2.Status.FromString(trailers["grpc-status-details-bin"])
    detail = kv_pb2.ErrorDetail()
    assert status.details[0].Unpack(detail)
    return detail


def refusal(call, request):
    try:
        call(request, timeout=DEADLINE_SECONDS)
    except grpc.RpcError as error:
        return detail_of(error).reason
    raise AssertionError("it was not refused")


def check_values(address):
    """A response is longer than its value, so the library's default limit of 4 MiB is too low."""
    with grpc.insecure_channel(address, options=[("grpc.max_receive_message_length", 32 << 20)]) as channel:
        stub = kv_pb2_grpc.KvStub(channel)
        stub.Put(put(b"largest", VALUE_BYTES_MAX), timeout=DEADLINE_SECONDS)
        found = stub.Get(kv_pb2.GetRequest(key=key(b"largest")), timeout=DEADLINE_SECONDS)
        assert len(found.version.value) == VALUE_BYTES_MAX
        # One byte above the value limit, and a size above the message limit.
        for size in (VALUE_BYTES_MAX + 1, 30 << 20):
            assert refusal(stub.Put, put(b"largest", size)) == "TOO_LARGE", size
        # The error message repeats the keyspace name, truncated so that it fits into a header.
        unknown = kv_pb2.Key(keyspace="k" * 100_000, partition_key=b"k")
        assert refusal(stub.Get, kv_pb2.GetRequest(key=unknown)) == "UNKNOWN_KEYSPACE"
        check_session(stub)


def check_session(stub):
    """A message above the limit fails, and the session continues."""
    frames = queue.Queue()
    responses = stub.Session(iter(frames.get, None), timeout=DEADLINE_SECONDS)
    results = (result for response in responses for result in response.results)
    for i, (size, expected) in enumerate([(10, "written"), (30 << 20, "error"), (10, "written")]):
        operation = kv_pb2.SessionOperation(id=i, put=put(b"session", size))
        frames.put(kv_pb2.SessionRequest(operations=[operation]))
        result = next(results)
        assert (result.id, result.WhichOneof("result")) == (i, expected), result
        assert expected == "written" or result.error.reason == "TOO_LARGE", result
    frames.put(None)


def check_uploads(url):
    """`requests` reads the answer only when it has sent everything."""
    refused = requests.put(url + "/v1/keyspaces/default/keys/upload", data=b"x" * (60 << 20), timeout=DEADLINE_SECONDS)
    assert (refused.status_code, refused.json()["error"]["reason"]) == (413, "TOO_LARGE"), refused.text
    refused = requests.post(url + "/no-such-path", data=b"x" * (20 << 20), timeout=DEADLINE_SECONDS)
    assert (refused.status_code, refused.json()["error"]["reason"]) == (404, "NO_SUCH_PATH"), refused.text


check_values(sys.argv[1])
check_uploads(sys.argv[2])
print("sizes: fine")
