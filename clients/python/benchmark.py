"""Measures the CPU time that the clients and redis-py need for a request. See docs/development/benchmarks.md."""

import argparse
import asyncio
import itertools
import secrets
import statistics
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from functools import partial

import redis
import redis.asyncio

from mks_client import AsyncClient, Client

NAME = f"benchmark-{secrets.token_hex(4)}"
KEYS = [f"{NAME}:{number}" for number in range(200)]
VALUE = bytes(100)


async def with_tasks(tasks: int, request: Callable[[str], Awaitable[object]], count: int) -> None:
    keys = itertools.islice(itertools.cycle(KEYS), count)

    async def work() -> None:
        for key in keys:
            await request(key)

    await asyncio.gather(*(work() for _ in range(tasks)))


async def blocking(request: Callable[[str], object], count: int) -> None:
    for key in itertools.islice(itertools.cycle(KEYS), count):
        request(key)


async def compare(client: Client, options: argparse.Namespace) -> None:
    """The clients take turns, so that all meet the same noise. The first round only warms them up."""
    results: dict[str, list[float]] = defaultdict(list)
    plain = redis.from_url(options.redis)
    async with AsyncClient(options.mks, keyspace=NAME) as ours, redis.asyncio.from_url(options.redis) as theirs:
        loads = {
            "put, 32 tasks: mks": partial(with_tasks, 32, lambda key: ours.put(key, VALUE)),
            "put, 32 tasks: redis-py": partial(with_tasks, 32, lambda key: theirs.set(key, VALUE)),
            "get, 32 tasks: mks": partial(with_tasks, 32, ours.get),
            "get, 32 tasks: redis-py": partial(with_tasks, 32, theirs.get),
            "get, 1 task: mks": partial(with_tasks, 1, ours.get),
            "get, 1 task: redis-py": partial(with_tasks, 1, theirs.get),
            "get, blocking: mks": partial(blocking, client.get),
            "get, blocking: redis-py": partial(blocking, plain.get),
            "put, blocking: mks": partial(blocking, lambda key: client.put(key, VALUE)),
            "put, blocking: redis-py": partial(blocking, lambda key: plain.set(key, VALUE)),
        }
        try:
            for _, (name, load) in itertools.product(range(1 + options.rounds), loads.items()):
                count = options.requests if "32" in name else options.requests // 10
                began = time.process_time()
                await load(count)
                results[name].append((time.process_time() - began) / count * 1e6)
        finally:
            await theirs.delete(*KEYS)
    for name, (_, *costs) in results.items():
        print(f"{name:24} {statistics.median(costs):5.0f} us  ({min(costs):.0f} to {max(costs):.0f})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mks", help="HOST:PORT,HOST:PORT,...")
    parser.add_argument("redis", help="redis://HOST:PORT")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=10_000, help="in a round with 32 tasks; others send a tenth")
    options = parser.parse_args()
    with Client(options.mks, keyspace=NAME) as client:
        client.create_keyspace(NAME, durability="os")
        try:
            asyncio.run(compare(client, options))
        finally:
            client.drop_keyspace(NAME)


if __name__ == "__main__":
    main()
