"""Django's sessions in a linearizable keyspace: `SESSION_ENGINE = "mks_client.django.sessions"`.

The setting `MKS_SESSIONS` may hold arguments of `Client`. By default the keyspace is `sessions`.
"""

import hashlib
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends.base import CreateError, SessionBase, UpdateError

from .. import errors
from .._adapters import shared_client
from .._blocking import Client


def _client() -> Client:
    return shared_client(**{"keyspace": "sessions", **getattr(settings, "MKS_SESSIONS", {})})


def _key(session_key: str) -> str:
    """A hash, so that a key from a scan, a log or a backup is no valid cookie."""
    return hashlib.sha256(session_key.encode()).hexdigest()


class SessionStore(SessionBase):
    """A session that ends with its TTL. A request that saves it after a logout does not bring it back."""

    _session_key: str | None

    def load(self) -> dict[str, Any]:
        text = _client().get(_key(self.session_key)).text if self.session_key else None
        if text is None:
            self._session_key = None
            return {}
        return self.decode(text)

    def exists(self, session_key: str | None) -> bool:
        return bool(session_key and _client().get(_key(session_key)))

    def create(self) -> None:
        while True:
            self._session_key = self._get_new_session_key()  # type: ignore[attr-defined]
            try:
                self.save(must_create=True)
            except CreateError:
                continue
            self.modified = True
            return

    def save(self, must_create: bool = False) -> None:
        # Loading forgets the key of a session that does not exist.
        data = self._get_session(no_load=must_create)  # type: ignore[attr-defined]
        if self.session_key is None:
            return self.create()
        key, age = _key(self.session_key), self.get_expiry_age()
        try:
            if age > 0:
                _client().put(key, self.encode(data), ttl=age, if_absent=must_create, if_present=not must_create)
            elif not must_create:
                _client().delete(key)
        except errors.ConditionFailed:
            raise (CreateError if must_create else UpdateError) from None

    def delete(self, session_key: str | None = None) -> None:
        if session_key := session_key or self.session_key:
            _client().delete(_key(session_key))

    @classmethod
    def clear_expired(cls) -> None:
        """Does nothing, because the nodes remove expired sessions."""
