"""A TCP relay in front of a node, which holds back requests or answers."""

import contextlib
import socket
import threading
from collections.abc import Iterator


class Relay:
    def __init__(self, address: str) -> None:
        host, _, port = address.rpartition(":")
        self._node = host, int(port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets: list[socket.socket] = []
        self._flows = {"requests": threading.Event(), "answers": threading.Event()}
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.has_held = threading.Event()
        self.resume()
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> "Relay":
        return self

    def __exit__(self, *_: object) -> None:
        self._sockets.append(self._listener)
        self.cut()
        self.resume()

    def hold(self, direction: str) -> None:
        self.has_held.clear()
        self._flows[direction].clear()

    def resume(self) -> None:
        for flow in self._flows.values():
            flow.set()

    @contextlib.contextmanager
    def holding(self, direction: str) -> Iterator[None]:
        self.hold(direction)
        try:
            yield
        finally:
            self.resume()

    def cut(self) -> None:
        """Ends all connections, and so loses what is held back."""
        while self._sockets:
            with contextlib.suppress(OSError), self._sockets.pop() as one:
                one.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, node = self._listener.accept()[0], socket.create_connection(self._node)
                self._sockets += client, node
                for arguments in ((client, node, "requests"), (node, client, "answers")):
                    threading.Thread(target=self._copy, args=arguments, daemon=True).start()

    def _copy(self, source: socket.socket, target: socket.socket, direction: str) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if not self._flows[direction].is_set():
                    self.has_held.set()
                self._flows[direction].wait()
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)
