"""Clients for my-key-store: `Client` blocks, and `AsyncClient` has the same methods for asyncio."""

from . import _core, errors
from ._arguments import NEVER, Data, Duration, Key
from ._batches import Delete, Put
from ._blocking import Client, Counter, Cursor, Document, HyperLogLog, Lock, Map, Maximum, Set, Stock
from ._client import AsyncClient, new_request_id
from ._data_types import AsyncCounter, AsyncDocument, AsyncHyperLogLog, AsyncMap, AsyncMaximum, AsyncSet, AsyncStock
from ._filters import Fields, Where
from ._keyspaces import Keyspace, Schema
from ._locks import AsyncLock
from ._records import Context, Hits, Record, Snapshot, Version, Written
from ._settings import Tls
from ._streams import AsyncCursor, Change, Event, Live, Reset
from .errors import Error

__version__ = _core.VERSION

__all__ = [
    "AsyncClient",
    "AsyncCounter",
    "AsyncCursor",
    "AsyncDocument",
    "AsyncHyperLogLog",
    "AsyncLock",
    "AsyncMap",
    "AsyncMaximum",
    "AsyncSet",
    "AsyncStock",
    "Change",
    "Client",
    "Context",
    "Counter",
    "Cursor",
    "Data",
    "Delete",
    "Document",
    "Duration",
    "Error",
    "Event",
    "Fields",
    "Hits",
    "HyperLogLog",
    "Key",
    "Keyspace",
    "Live",
    "Lock",
    "Map",
    "Maximum",
    "NEVER",
    "Put",
    "Record",
    "Reset",
    "Schema",
    "Set",
    "Snapshot",
    "Stock",
    "Tls",
    "Version",
    "Where",
    "Written",
    "errors",
    "new_request_id",
]
