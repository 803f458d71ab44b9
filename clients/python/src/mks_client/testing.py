"""Fixtures for pytest, on a cluster that `mks demo` runs.

Put `pytest_plugins = ["mks_client.testing"]` into the top `conftest.py`. Only this module needs pytest.
"""

import contextlib
import json
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import IO, Any

import pytest

from ._blocking import Client

__all__ = ["Demo", "mks_client", "mks_cluster"]

_START_TIMEOUT = 180
_STOP_TIMEOUT = 30
# A busy test machine should fail no request.
_REQUEST_TIMEOUT = 60


@dataclass(frozen=True)
class Demo:
    """A local cluster of three nodes, without TLS."""

    addresses: list[str]
    """`HOST:PORT` of each node, for `Client` and `AsyncClient`."""
    http: list[str]
    """The URL of each node's HTTP API."""
    dashboard: str
    pids: list[int]
    """The process id with which each node started."""


@contextlib.contextmanager
def _running(log: IO[bytes]) -> Iterator[bytes]:
    """Runs the demo, and yields the line that it prints. That is empty if the demo has failed."""
    name = os.environ.get("MKS_BIN") or "mks"
    if (program := shutil.which(name)) is None:
        pytest.fail(f"the program {name!r} was not found; install mks, or set MKS_BIN to its path", pytrace=False)
    # The demo ends when its input closes, so also if this process is killed.
    command = [program, "demo", "--json", "--empty", "--until-stdin-closes"]
    # Ctrl-C must leave the cluster to a debugger, and to the fixtures that clean up.
    apart: dict[str, Any] = {"process_group": 0} if sys.version_info >= (3, 11) else {"start_new_session": True}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, **apart) as demo:
        assert demo.stdin and demo.stdout
        # A forked child must not keep that input open.
        os.register_at_fork(after_in_child=demo.stdin.close)
        too_late = threading.Timer(_START_TIMEOUT, demo.kill)
        try:
            too_late.start()
            line = demo.stdout.readline()
            too_late.cancel()
            yield line
        finally:
            too_late.cancel()
            demo.stdin.close()
            try:
                demo.wait(_STOP_TIMEOUT)
            except subprocess.TimeoutExpired:
                demo.kill()


@pytest.fixture(scope="session")
def mks_cluster() -> Iterator[Demo]:
    """An empty cluster that all tests share. It runs the program that `MKS_BIN` names, or else `mks`."""
    with tempfile.TemporaryFile() as log, _running(log) as line:
        if not line:
            log.seek(0)
            why = log.read().decode(errors="replace") or f"it was killed, or did not serve within {_START_TIMEOUT} s"
            pytest.fail(f"`mks demo` did not start:\n{why}", pytrace=False)
        told = json.loads(line)
        yield Demo(told["addresses"], told["http"], told["dashboard"], told["pids"])


@pytest.fixture
def mks_client(mks_cluster: Demo) -> Iterator[Client]:
    """A client of a new, empty keyspace. That and all keyspaces that the test creates are dropped after it."""

    def connect(keyspace: str) -> Client:
        return Client(
            mks_cluster.addresses, keyspace=keyspace, timeout=_REQUEST_TIMEOUT, attempt_timeout=_REQUEST_TIMEOUT / 2
        )

    name = f"test-{secrets.token_hex(4)}"
    # The test may close its client, so another one cleans up.
    with connect("default") as admin, connect(name) as client:
        admin.create_keyspace(name, if_not_exists=True)
        kept = {keyspace.name for keyspace in admin.list_keyspaces()} - {name}
        yield client
        for keyspace in admin.list_keyspaces():
            if keyspace.name not in kept:
                admin.drop_keyspace(keyspace.name, if_exists=True)
