"""Lets the suite drive the Python client, as docs/clients/suite.md describes. Usage: driver.py blocking|asyncio"""

import asyncio
import json
import os
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from uuid import UUID

from mks_client import NEVER, Apply, AsyncClient, Change, Check, Client, Delete, Get, Live, Put, Record, Tls, errors

Request = dict[str, Any]
# Only a burst has more requests open at once.
THREADS = 32


class Driver:
    """Runs requests on either client. Each call of the blocking client gets a thread."""

    def __init__(self, is_blocking: bool) -> None:
        self.is_blocking = is_blocking
        self.client: Client | AsyncClient
        self.locks: dict[str, Any] = {}
        self.watches: dict[str, Any] = {}

    async def call(self, method: Callable[..., Any], *args: object, **options: object) -> Any:
        return await (asyncio.to_thread(method, *args, **options) if self.is_blocking else method(*args, **options))

    async def next(self, cursor: Any) -> Any:
        """The next item, or None at the end."""
        return await self.call(next if self.is_blocking else anext, cursor, None)

    async def answer(self, request: Request) -> None:
        try:
            answer = {"ok": await self.run(request)}
        except errors.Error as error:
            reason = "LOCK_LOST" if isinstance(error, errors.LockLost) else error.reason
            facts = {"reason": reason, "may_have_happened": error.may_have_happened, "item": error.item}
            answer = {"error": facts | {"message": str(error)}}
        except Exception:
            answer = {"error": {"message": traceback.format_exc()}}
        print(json.dumps({"id": request["id"], **answer}), flush=True)

    async def run(self, request: Request) -> object:
        match request["op"]:
            case "connect":
                times: dict[str, Any] = pick(request, "timeout_ms", "attempt_timeout_ms")
                times = {name.removesuffix("_ms"): ms / 1000 for name, ms in times.items()}
                tls = Tls.from_directory(request["tls"]) if "tls" in request else None
                self.client = (Client if self.is_blocking else AsyncClient)(request["address"], tls=tls, **times)
            case "create_keyspace":
                options = pick(request, "linearizable", "if_not_exists")
                return await self.call(self.client.create_keyspace, request["keyspace"], **options)
            case "list_keyspaces":
                return [keyspace.name for keyspace in await self.call(self.client.list_keyspaces)]
            case "drop_keyspace":
                await self.call(self.client.drop_keyspace, request["keyspace"])
            case _:
                return await self.run_on_key(request)
        return None

    async def run_on_key(self, request: Request) -> object:
        timeout = request["timeout_ms"] / 1000 if "timeout_ms" in request else None
        client = self.client.keyspace(request["keyspace"]).options(timeout=timeout, **pick(request, "idempotent"))
        name = request["key"]
        key = (name, request.get("sort_key", ""))
        match request["op"]:
            case "get":
                return describe(await self.call(client.get, key))
            case "put":
                return str((await self.call(client.put, key, request["value"], **write_options(request))).revision)
            case "delete":
                await self.call(client.delete, key)
            case "touch":
                return await self.call(client.touch, key, request["ttl_ms"] / 1000 if request["ttl_ms"] else NEVER)
            case "append":
                seen = []

                def append(old: bytes | None) -> bytes:
                    seen.append(old)
                    return (old or b"") + str(request["value"]).encode()

                await self.call(client.update, key, append, **write_options(request))
                return len(seen)
            case "put_many":
                await self.call(client.put_many, {(name, sort_key): sort_key for sort_key in request["sort_keys"]})
            case "get_many":
                keys = [(name, sort_key) for sort_key in request["sort_keys"]]
                records = await self.call(client.get_many, keys, **pick(request, "consistent"))
                return [record.text for record in records]
            case "transact":
                committed = await self.call(client.transact, [to_item(client, item) for item in request["items"]])
                return committed.results and [
                    {"revision": str(one.revision), "value": one.text, "answer": one.answer and one.answer.decode()}
                    for one in committed.results
                ]
            case "transfer":
                return await self.transfer(client, [(name, sort_key) for sort_key in request["sort_keys"]])
            case "range" | "scan":
                cursor = client.range(name) if request["op"] == "range" else client.scan(prefix=name)
                values = []
                while record := await self.next(cursor):
                    values.append(record.text)
                return values
            case "add":
                await self.call(client.counter(key).add, int(request["amount"]), **write_options(request))
            case "add_and_get":
                return str(await self.call(client.counter(key).add_and_get, int(request["amount"])))
            case "hit":
                return str((await self.call(client.counter(key).hit, request["ttl_ms"] / 1000)).count)
            case "count":
                return str(await self.call(client.counter(key).value))
            case "lock":
                lock = client.lock(key, ttl=request["ttl_ms"] / 1000, wait=None if request["wait"] else 0)
                try:
                    await self.call(lock.acquire)
                except errors.LockHeld:
                    return None
                self.locks[name] = lock
                return str(lock.fencing_token)
            case "held":
                return self.locks[name].held
            case "unlock":
                await self.call(self.locks.pop(name).release)
            case "watch":
                self.watches[name] = client.watch(name)
                await self.next_event(name, Live)
            case "next_change":
                return (await self.next_event(name, Change)).record.text
            case op:
                raise ValueError(f"the driver has no operation {op}")
        return None

    async def transfer(self, client: Any, keys: list[tuple[str, str]]) -> int:
        """Moves 1 from the first key to the second one. Returns how often the function has run."""
        runs = []

        def write(txn: Any, records: list[Record]) -> None:
            runs.append(txn)
            for key, record, change in zip(keys, records, (-1, 1), strict=True):
                txn.put(client, key, str(int(record.text or 0) + change))

        def blocking(txn: Any) -> None:
            write(txn, [txn.get(client, key) for key in keys])

        async def awaiting(txn: Any) -> None:
            write(txn, [await txn.get(client, key) for key in keys])

        await self.call(client.transaction, blocking if self.is_blocking else awaiting)
        return len(runs)

    async def next_event(self, name: str, kind: type) -> Any:
        while (event := await self.next(self.watches[name])) is not None:
            if isinstance(event, kind):
                return event
        raise EOFError("the watch has ended")


def pick(request: Request, *fields: str) -> dict[str, Any]:
    """Those of the fields that the request has. The others keep the library's defaults."""
    return {field: request[field] for field in fields if field in request}


def write_options(request: Request) -> dict[str, Any]:
    options = pick(request, "keep_ttl", "if_absent")
    if "ttl_ms" in request:
        options["ttl"] = request["ttl_ms"] / 1000
    if "if_revision" in request:
        options["if_revision"] = int(request["if_revision"])
    if "request_id" in request:
        options["request_id"] = UUID(request["request_id"])
    if "context" in request:
        options["context"] = bytes.fromhex(request["context"])
    return options


def to_item(client: Client | AsyncClient, item: Request) -> object:
    kinds: dict[str, Any] = {"put": Put, "delete": Delete, "apply": Apply, "check": Check, "get": Get}
    arguments = client.keyspace(item["keyspace"]), item["key"], *pick(item, "value").values()
    return kinds[item["op"]](*arguments, **write_options(item), **pick(item, "question"))


def describe(record: Record) -> dict[str, object]:
    return {
        "values": [value.decode() for value in record.values],
        "revision": str(record.revision),
        "expires_ms": round(record.expires.timestamp() * 1000) if record.expires else None,
        "context": record.context.hex(),
    }


async def main(mode: str) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS))
    driver = Driver({"blocking": True, "asyncio": False}[mode])
    tasks: set[asyncio.Task[None]] = set()
    while line := await asyncio.to_thread(sys.stdin.buffer.readline):
        task = asyncio.create_task(driver.answer(json.loads(line)))
        tasks.add(task)
        task.add_done_callback(tasks.discard)
    # A normal exit would wait for the threads of unanswered requests.
    os._exit(0)


asyncio.run(main(*sys.argv[1:]))
