"""Clients for my-key-store: `Client` blocks, and `AsyncClient` has the same methods for asyncio."""

from . import _core, errors
from ._arguments import NEVER, Data, Duration, Key
from ._blocking import Client, Counter, Cursor, Document, HyperLogLog, Lock, Map, Maximum, Set, Stock, Transaction
from ._client import AsyncClient, new_request_id
from ._data_types import AsyncCounter, AsyncDocument, AsyncHyperLogLog, AsyncMap, AsyncMaximum, AsyncSet, AsyncStock
from ._filters import Fields, Where
from ._items import Apply, Check, Delete, Get, Put
from ._keyspaces import Keyspace, Schema
from ._locks import AsyncLock
from ._records import Committed, Context, Hits, ItemResult, Record, Snapshot, Version, Written
from ._settings import Tls
from ._streams import AsyncCursor, Change, Event, Live, Reset
from ._transactions import AsyncTransaction
from .errors import Error

__version__ = _core.VERSION

__all__ = [
    "Apply",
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
    "AsyncTransaction",
    "Change",
    "Check",
    "Client",
    "Committed",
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
    "Get",
    "Hits",
    "HyperLogLog",
    "ItemResult",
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
    "Transaction",
    "Version",
    "Where",
    "Written",
    "errors",
    "new_request_id",
]
