"""Checks that a client authenticates with a token or a certificate, and is rejected without either.

Usage: secure.py HOST:PORT[,HOST:PORT] CERTIFICATE_DIRECTORY TOKEN. The generated modules must be on PYTHONPATH.
"""

import sys
from pathlib import Path

import grpc
from mks.v1 import kv_pb2, kv_pb2_grpc


def put(channel):
    with channel:
        request = kv_pb2.PutRequest(key=kv_pb2.Key(partition_key=b"python"), value=b"v")
        return kv_pb2_grpc.KvStub(channel).Put.future(request, timeout=30).code()


def main(addresses, directory, token):
    first = addresses.split(",")[0]
    ca, key, cert = (Path(directory, name).read_bytes() for name in ("ca.crt", "tls.key", "tls.crt"))
    tls = grpc.ssl_channel_credentials(ca)
    with_token = grpc.composite_channel_credentials(tls, grpc.access_token_call_credentials(token))
    any_node = [("grpc.ssl_target_name_override", "localhost")]
    assert put(grpc.secure_channel(first, with_token)) == grpc.StatusCode.OK
    assert put(grpc.secure_channel("ipv4:" + addresses, with_token, any_node)) == grpc.StatusCode.OK
    assert put(grpc.secure_channel(first, grpc.ssl_channel_credentials(ca, key, cert))) == grpc.StatusCode.OK
    assert put(grpc.secure_channel(first, tls)) == grpc.StatusCode.UNAUTHENTICATED
    assert put(grpc.insecure_channel(first)) == grpc.StatusCode.UNAUTHENTICATED
    print("secure: fine")


main(*sys.argv[1:])
