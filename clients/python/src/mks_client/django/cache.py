"""Django's cache in a linearizable keyspace: `"BACKEND": "mks_client.django.cache.MksCache"`.

`LOCATION` may hold the addresses, and `OPTIONS` further arguments of `Client`. By default the keyspace is `cache`.
"""

import functools
import json
import pickle
from collections.abc import Iterable, Mapping
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from .. import errors
from .._adapters import delete_all, fitted, shared_client, unknown_arguments
from .._arguments import NEVER
from .._blocking import Client

# Django documents these for every cache. This one evicts nothing, so they have no effect.
_OPTIONS_FOR_EVICTION = ("MAX_ENTRIES", "CULL_FREQUENCY")


def _pickled(value: object) -> bytes:
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


class MksCache(BaseCache):
    """A cache whose `add`, `incr` and `decr` are atomic. It evicts nothing: a value stays until its timeout."""

    def __init__(self, location: str | Iterable[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        options = {name: one for name, one in params.get("OPTIONS", {}).items() if name not in _OPTIONS_FOR_EVICTION}
        if options and (unknown := unknown_arguments(options)):
            raise ImproperlyConfigured(f"the OPTIONS of MksCache must be arguments of Client, which has no {unknown}")
        addresses = location.replace(";", ",") if isinstance(location, str) else location
        self._arguments = {"addresses": addresses or None, "keyspace": "cache", **options}

    @property
    def _own_prefix(self) -> str:
        """The quotes keep one `KEY_PREFIX` from being the beginning of another, or of a key of another program."""
        return f"django:{json.dumps(str(self.key_prefix), ensure_ascii=False)}"

    @functools.cached_property
    def _client(self) -> Client:
        return shared_client(**self._arguments)

    def _stored(self, key: Any, version: int | None) -> bytes:
        """Each key begins with `django:"KEY_PREFIX"`, also with a `KEY_FUNCTION`, so that `clear` finds it."""
        return fitted(f"{self._own_prefix}{self.make_and_validate_key(key, version)}")

    def _ttl(self, timeout: Any) -> float | None:
        """The lifetime of a value. None if the value has expired already."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return NEVER if seconds is None else seconds if seconds > 0 else None

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl := self._ttl(timeout)) is None:
            return not self.has_key(key, version)
        try:
            self._client.put(self._stored(key, version), _pickled(value), ttl=ttl, if_absent=True)
        except errors.ConditionFailed:
            return False
        return True

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        value = self._client.get(self._stored(key, version)).value
        return default if value is None else pickle.loads(value)

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        if (ttl := self._ttl(timeout)) is None:
            self.delete(key, version)
        else:
            self._client.put(self._stored(key, version), _pickled(value), ttl=ttl)

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl := self._ttl(timeout)) is None:
            return self.delete(key, version)
        return self._client.touch(self._stored(key, version), ttl)

    def delete(self, key: Any, version: int | None = None) -> bool:
        try:
            self._client.delete(self._stored(key, version), if_present=True)
        except errors.ConditionFailed:
            return False
        return True

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return bool(self._client.get(self._stored(key, version)))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        total = 0

        def increased(old: bytes | None) -> bytes:
            nonlocal total
            if old is None:
                raise ValueError(f"Key '{key}' not found.")
            total = pickle.loads(old) + delta
            return _pickled(total)

        self._client.update(self._stored(key, version), increased)
        return total

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        # Django's own method reads and then writes.
        return await sync_to_async(self.incr)(key, delta, version)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        stored = {key: self._stored(key, version) for key in keys}
        found = zip(stored, self._client.get_many(stored.values()), strict=True)
        return {key: pickle.loads(record.value) for key, record in found if record.value is not None}

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        if (ttl := self._ttl(timeout)) is None:
            self.delete_many(data, version)
        else:
            stored = {self._stored(key, version): _pickled(value) for key, value in data.items()}
            self._client.put_many(stored, ttl=ttl)
        return []

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        self._client.delete_many([self._stored(key, version) for key in keys])

    def clear(self) -> None:
        """Deletes the keys of all caches with this `KEY_PREFIX`."""
        delete_all(self._client, self._client.scan(prefix=self._own_prefix, values=False))
