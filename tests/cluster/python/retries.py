"""Adds to counters through all nodes at once, with the retry policy that gRPC clients usually have.

Usage: retries.py STOP_FILE KEYSPACE HOST:PORT [HOST:PORT ...]. Runs until STOP_FILE exists. Prints, for each counter,
how many additions were acknowledged and how many have an unknown outcome, and every other failure.
"""

import json
import sys
import threading
import uuid
from pathlib import Path

import grpc
from mks.v1 import kv_pb2, kv_pb2_grpc

COUNTERS = 3
WORKERS = 9
DEADLINE_SECONDS = 60
POLICY = {
    "loadBalancingConfig": [{"round_robin": {}}],
    "methodConfig": [
        {
            "name": [{"service": "mks.v1.Kv"}],
            "retryPolicy": {
                "maxAttempts": 5,
                "initialBackoff": "0.1s",
                "maxBackoff": "1s",
                "backoffMultiplier": 2,
                "retryableStatusCodes": ["UNAVAILABLE"],
            },
        }
    ],
}


def main(stop_file, keyspace, addresses):
    options = [
        ("grpc.service_config", json.dumps(POLICY)),
        ("grpc.default_authority", "mks"),
        ("grpc.initial_reconnect_backoff_ms", 100),
        ("grpc.max_reconnect_backoff_ms", 500),
    ]
    channel = grpc.insecure_channel("ipv4:" + ",".join(addresses), options=options)
    kv = kv_pb2_grpc.KvStub(channel)
    lock = threading.Lock()
    acked, unknown, failures = [0] * COUNTERS, [0] * COUNTERS, []

    def work(worker):
        counter = worker % COUNTERS
        key = kv_pb2.Key(keyspace=keyspace, partition_key=b"counter %d" % counter)
        while stop_file.parent.exists() and not stop_file.exists():
            write = kv_pb2.WriteOptions(request_id=uuid.uuid4().bytes)
            request = kv_pb2.ApplyRequest(key=key, operation=b"add 1", options=write)
            try:
                kv.Apply(request, timeout=DEADLINE_SECONDS)
                with lock:
                    acked[counter] += 1
            except grpc.RpcError as error:
                with lock:
                    unknown[counter] += 1
                    failures.append(f"{error.code().name}: {error.details()}")

    workers = [threading.Thread(target=work, args=(worker,)) for worker in range(WORKERS)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    print(json.dumps({"acked": acked, "unknown": unknown, "failures": failures}))


main(Path(sys.argv[1]), sys.argv[2], sys.argv[3:])
