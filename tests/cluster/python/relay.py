"""Sends the requests on standard input through the Python client, each without waiting for earlier ones.

Usage: relay.py HOST:PORT,HOST:PORT,...

Each line is a JSON array. A request is [id, kind, keyspace, partition key, sort key, value].
Its answer is [id, error or null].
"""

import asyncio
import json
import sys

from mks_client import AsyncClient, errors


async def send(client: AsyncClient, kind: str, key: tuple[str, str], value: str) -> None:
    match kind:
        case "get":
            await client.get(key)
        case "range":
            async for _ in client.range(key[0]):
                pass
        case "put" | "causal put":
            await client.put(key, value)
        case "conditional put":
            await client.put(key, value, if_absent=True)
        case _:
            sys.exit(f"unknown kind of request: {kind}")


async def answer(client: AsyncClient, line: bytes) -> None:
    number, kind, keyspace, partition_key, sort_key, value = json.loads(line)
    failure = None
    try:
        await send(client.keyspace(keyspace), kind, (partition_key, sort_key), value)
    except errors.Error as error:
        failure = str(error)
    print(json.dumps([number, failure]), flush=True)


async def main(addresses: str) -> None:
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with AsyncClient(addresses) as client:
        print("ready", flush=True)
        tasks = [asyncio.create_task(answer(client, line)) async for line in lines]
        for task in tasks:
            task.cancel()


asyncio.run(main(sys.argv[1]))
