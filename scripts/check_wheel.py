"""Checks an installed wheel of the Python client on a system that has no node, such as Windows."""

import asyncio
import socket
import sys
from collections.abc import Callable

from mks_client import AsyncClient, Client, errors


def expect_refusal(call: Callable[[], object]) -> None:
    try:
        call()
    except errors.Unreachable:
        return
    sys.exit("a call without a node has not failed")


# A socket that does not listen refuses connections.
with socket.socket() as closed:
    closed.bind(("127.0.0.1", 0))
    address = f"127.0.0.1:{closed.getsockname()[1]}"
    expect_refusal(lambda: Client(address).get("key"))
    expect_refusal(lambda: asyncio.run(AsyncClient(address).get("key")))
