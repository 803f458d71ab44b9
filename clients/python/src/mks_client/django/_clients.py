"""Shares clients among the threads of a process. Django creates a backend for each thread or request."""

import os
import threading
from typing import Any

from .._blocking import Client

_clients: list[tuple[int, dict[str, Any], Client]] = []
_guard = threading.Lock()


def shared_client(**arguments: Any) -> Client:
    """The client with these arguments. A forked worker gets its own."""
    wanted = (os.getpid(), arguments)
    with _guard:
        for pid, known, client in _clients:
            if (pid, known) == wanted:
                return client
        client = Client(**arguments)
        _clients.append((*wanted, client))
        return client
