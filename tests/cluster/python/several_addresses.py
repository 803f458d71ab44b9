"""Tests a gRPC core client whose target lists the addresses of all nodes, as the gRPC documentation shows.

Usage: several_addresses.py HOST:PORT [HOST:PORT ...]. The directory with the generated modules must be on PYTHONPATH.
"""

import sys

import grpc
from mks.v1 import kv_pb2, kv_pb2_grpc

DEADLINE_SECONDS = 10


def main(addresses):
    key = kv_pb2.Key(partition_key=b"several")
    round_robin = ("grpc.service_config", '{"loadBalancingConfig": [{"round_robin": {}}]}')
    # Older versions of the gRPC library send the authority with escaped commas.
    escaped = ("grpc.default_authority", "%2C".join(addresses))
    for options in ([], [round_robin], [escaped]):
        with grpc.insecure_channel("ipv4:" + ",".join(addresses), options=options) as channel:
            stub = kv_pb2_grpc.KvStub(channel)
            for i in range(2 * len(addresses)):
                value = b"value %d" % i
                stub.Put(kv_pb2.PutRequest(key=key, value=value), timeout=DEADLINE_SECONDS)
                found = stub.Get(kv_pb2.GetRequest(key=key), timeout=DEADLINE_SECONDS)
                assert found.version.value == value, (options, found)
    print("several addresses: fine")


main(sys.argv[1:])
