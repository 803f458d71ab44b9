"""What the adapters for frameworks share."""

import hashlib
import inspect
import itertools
from collections.abc import Iterable
from typing import Any

from ._blocking import Client
from ._records import Record

_DELETES_AT_ONCE = 1000
# The default of a node's `limits.key_bytes_max`.
_KEY_BYTES_MAX = 4096
_clients: list[tuple[dict[str, Any], Client]] = []


def shared_client(**arguments: Any) -> Client:
    """The client with these arguments, for the whole program. Of two that threads create at once, one stays unused."""
    while True:
        for known, client in _clients:
            if known == arguments:
                return client
        _clients.append((arguments, Client(**arguments)))


def unknown_arguments(arguments: Iterable[str]) -> list[str]:
    """The names that `Client` does not take."""
    return sorted(set(arguments) - inspect.signature(Client).parameters.keys())


def fitted(key: str) -> bytes:
    """Shortens a key that a node would refuse to its beginning and a hash. Frameworks make keys from URLs."""
    data = key.encode(errors="surrogatepass")
    if len(data) <= _KEY_BYTES_MAX:
        return data
    digest = hashlib.sha256(data).hexdigest().encode()
    return data[: _KEY_BYTES_MAX - len(digest)] + digest


def delete_all(client: Client, records: Iterable[Record]) -> int:
    """Deletes the keys of a scan, and returns their number."""
    count = 0
    keys = ((record.key, record.sort_key) for record in records)
    while page := list(itertools.islice(keys, _DELETES_AT_ONCE)):
        client.delete_many(page)
        count += len(page)
    return count
