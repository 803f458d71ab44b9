"""What the adapters for frameworks share."""

import itertools
import os
import threading
from collections.abc import Iterable
from typing import Any

from ._blocking import Client
from ._records import Record

_DELETES_AT_ONCE = 1000
_clients: list[tuple[int, dict[str, Any], Client]] = []
_guard = threading.Lock()


def shared_client(**arguments: Any) -> Client:
    """The client with these arguments, for all threads of the process. A forked worker gets its own."""
    wanted = (os.getpid(), arguments)
    with _guard:
        for pid, known, client in _clients:
            if (pid, known) == wanted:
                return client
        client = Client(**arguments)
        _clients.append((*wanted, client))
        return client


def delete_all(client: Client, records: Iterable[Record]) -> int:
    """Deletes the keys of a scan, and returns their number."""
    count = 0
    keys = ((record.key, record.sort_key) for record in records)
    while page := list(itertools.islice(keys, _DELETES_AT_ONCE)):
        client.delete_many(page)
        count += len(page)
    return count
