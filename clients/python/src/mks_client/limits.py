"""A storage for `limits`, and so for Flask-Limiter and SlowAPI. Importing this module registers the scheme `mks://`.

The URI is `mks://ADDRESSES/KEYSPACE`, by default with `MKS_ADDR` and the keyspace `limits`. Options of the storage are
arguments of `Client`. The keyspace must be linearizable, and have the data type `pn-counter`.
"""

import time
from typing import Any

from limits.errors import ConfigurationError
from limits.storage import Storage

from . import errors
from ._adapters import delete_all, fitted, shared_client, unknown_arguments
from ._blocking import Client

# Enough for the failure of a node. The client's own default would let gunicorn kill a worker that waits twice.
_TIMEOUT = 5.0
# Begins each key, so that `reset` can tell them from the keys of other programs.
_PREFIX = "mks-limits:"


class MksStorage(Storage):
    """Counts hits in fixed windows. A window begins with its first hit."""

    STORAGE_SCHEME = ["mks"]

    def __init__(self, uri: str | None = None, wrap_exceptions: bool = False, **options: Any) -> None:
        super().__init__(uri, wrap_exceptions)
        place = (uri or "").partition("://")[2]
        if "?" in place or "@" in place:
            raise ConfigurationError("the URI is mks://ADDRESSES/KEYSPACE; pass `tls` and `token` as storage options")
        addresses, _, keyspace = place.partition("/")
        defaults = {"addresses": addresses or None, "keyspace": keyspace.strip("/") or "limits", "timeout": _TIMEOUT}
        self._arguments = defaults | options
        if unknown := unknown_arguments(options):
            raise ConfigurationError(f"the storage options must be arguments of Client, which has no {unknown}")

    @property
    def _client(self) -> Client:
        return shared_client(**self._arguments)

    @property
    def base_exceptions(self) -> type[Exception]:
        return errors.Error

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return self._client.counter(fitted(_PREFIX + key)).hit(expiry, amount).count

    def get(self, key: str) -> int:
        return self._client.counter(fitted(_PREFIX + key)).value()

    def get_expiry(self, key: str) -> float:
        expires = self._client.counter(fitted(_PREFIX + key)).hits().expires
        return expires.timestamp() if expires else time.time()

    def check(self) -> bool:
        try:
            self._client.counter("check").value()
        except errors.Error:
            return False
        return True

    def reset(self) -> int:
        """Deletes the counters of all limits, and no other key of the keyspace."""
        return delete_all(self._client, self._client.scan(prefix=_PREFIX, values=False))

    def clear(self, key: str) -> None:
        self._client.delete(fitted(_PREFIX + key))
