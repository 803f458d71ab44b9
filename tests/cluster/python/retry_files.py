"""Checks which calls gRPC repeats with the service configs of the manual.

Usage: retry_files.py HOST:PORT DIRECTORY. The directory with the generated modules must be on PYTHONPATH.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from mks.v1 import kv_pb2, kv_pb2_grpc

DEADLINE_SECONDS = 30


class FlakyProxy(grpc.GenericRpcHandler):
    """Fails the first attempt of each call, and forwards retries to a node."""

    def __init__(self, address):
        self.node = grpc.insecure_channel(address)

    def service(self, call):
        def forward(request, context):
            if "grpc-previous-rpc-attempts" not in dict(call.invocation_metadata):
                context.abort(grpc.StatusCode.UNAVAILABLE, "the first attempt fails")
            return self.node.unary_unary(call.method)(request, timeout=DEADLINE_SECONDS)

        return grpc.unary_unary_rpc_method_handler(forward)


def main(address, directory):
    server = grpc.server(ThreadPoolExecutor(1), handlers=[FlakyProxy(address)])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    key = kv_pb2.Key(partition_key=b"retried")
    for name, put_code in (("retry-all.json", grpc.StatusCode.OK), ("retry-reads.json", grpc.StatusCode.UNAVAILABLE)):
        options = [("grpc.service_config", Path(directory, name).read_text())]
        with grpc.insecure_channel(f"127.0.0.1:{port}", options) as channel:
            stub = kv_pb2_grpc.KvStub(channel)
            put = stub.Put.future(kv_pb2.PutRequest(key=key, value=name.encode()), timeout=DEADLINE_SECONDS)
            assert put.code() == put_code, (name, put.code(), put.details())
            found = stub.Get(kv_pb2.GetRequest(key=key), timeout=DEADLINE_SECONDS)
            assert found.version.value == b"retry-all.json", (name, found)
    server.stop(None).wait()
    print("retry files: fine")


main(*sys.argv[1:])
