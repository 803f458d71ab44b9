"""Real nodes on loopback, which tests kill and pause. `MKS_BIN` names the binary."""

import contextlib
import os
import secrets
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from mks_client import AsyncClient, Client, errors

REPOSITORY = Path(__file__).resolve().parents[3]
WAIT_MAX = 120
# Timeouts of a client that a busy machine does not reach.
PATIENT = {"timeout": WAIT_MAX, "attempt_timeout": WAIT_MAX}
# Few partitions make scans and watches cheap. Anti-entropy brings a watch the writes whose hints died with a node.
SETTINGS = """[limits]
sync_period_ms = 3_000
sync_quiet_ms = 500

[cluster]
partition_bits = 3
"""


def eventually(what: str, holds: Callable[[], object]) -> None:
    end = time.monotonic() + WAIT_MAX
    while not holds():
        assert time.monotonic() < end, f"waited in vain until {what}"
        time.sleep(0.05)


async def open_stream(client: AsyncClient) -> None:
    """Sends reads, so that the next requests of a client with one address travel on `Kv.Session`."""
    for _ in range(20):
        await client.get("absent")


def run_program(program: str, *arguments: object) -> list[str]:
    """Runs Python in a process of its own, without the threads and clients of other tests. Returns its lines."""
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program, *map(str, arguments)]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=WAIT_MAX).stdout.splitlines()


def environment(**more: str) -> dict[str, str]:
    """The environment of a child process, without the settings of the developer's own cluster."""
    return {name: value for name, value in os.environ.items() if not name.startswith("MKS_")} | more


def mks(*arguments: object) -> str:
    command = [os.environ["MKS_BIN"], *map(str, arguments)]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done
    return done.stdout.strip()


def _reserve_network() -> tuple[str, socket.socket]:
    """A network in 127.0.0.0/8 that no other test run uses for as long as the socket is open."""
    for number in range(1, 250):
        with contextlib.suppress(OSError):
            return f"127.254.{number}", socket.create_server((f"127.254.{number}.254", 7400))
    raise RuntimeError("no free loopback network is left")


class Node:
    def __init__(self, host: str, directory: Path) -> None:
        self.host, self.directory, self.address = host, directory, f"{host}:7400"
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with (self.directory / "log").open("ab") as log:
            command = [os.environ["MKS_BIN"], "start", "--config", str(self.directory / "mks.toml")]
            self.process = subprocess.Popen(command, env=environment(), stdout=log, stderr=log)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def is_ready(self) -> bool:
        assert self.process.poll() is None, (self.directory / "log").read_text()[-2000:]
        try:
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(f"http://{self.host}:7402/ready", timeout=5):
                return True
        except OSError:
            return False

    def knows(self, keyspace: str) -> bool:
        with Client(self.address, keyspace=keyspace, **PATIENT) as client:
            try:
                list(client.range("any"))
            except errors.UnknownKeyspace:
                return False
        return True

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def killed(self) -> Iterator[None]:
        self.kill()
        try:
            yield
        finally:
            self.start()


class Cluster:
    def __init__(self, directory: Path, count: int = 3, *, secure: bool = False, limits: str = "") -> None:
        network, self._reservation = _reserve_network()
        self.directory = directory
        self.nodes = [Node(f"{network}.{number}", directory / f"node-{number}") for number in range(1, count + 1)]
        self.addresses = ",".join(node.address for node in self.nodes)
        self._credentials = ["--certs", directory / "admin"] if secure else []
        hosts = [f"--node={number}={node.host}" for number, node in enumerate(self.nodes, 1)]
        mks("cert", "init", directory, "--in-place", *hosts)
        for node in self.nodes:
            config = node.directory / "mks.toml"
            text = config.read_text().replace("[cluster]\n", SETTINGS.replace("[limits]", f"[limits]\n{limits}"))
            config.write_text(text if secure else text.partition("[tls]")[0])

    def __enter__(self) -> "Cluster":
        try:
            for node in self.nodes:
                node.start()
            self.wait_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes:
            node.kill()
        self._reservation.close()

    def wait_ready(self) -> None:
        eventually("all nodes are ready", lambda: all(node.is_ready() for node in self.nodes))

    def node(self, address: str) -> Node:
        return next(node for node in self.nodes if node.address == address)

    def mks(self, *arguments: object) -> str:
        return mks("--addr", self.addresses, *self._credentials, *arguments)

    def keyspace(self, *options: str, name: str = "") -> str:
        """Creates a keyspace, and returns its name when all nodes know it."""
        name = name or "k" + secrets.token_hex(4)
        self.mks("keyspace", "create", name, *options)
        for node in self.nodes:
            eventually("the keyspace is known", partial(node.knows, name))
        return name
