"""Elects one leader among all processes that run this program. Usage: leader.py NAME [TTL_SECONDS]"""

import asyncio
import contextlib
import sys

from mks_client import AsyncClient, errors


class Superseded(Exception):
    """A later leader has written the report."""


async def report(client: AsyncClient, name: str, fencing_token: int) -> None:
    """The leader's work. The fencing token stops a leader that was paused, and does not know of its successor."""

    def replace(old: bytes | None) -> str:
        if old and int(old.split()[0]) > fencing_token:
            raise Superseded
        return f"{fencing_token} {name}"

    await client.update("report", replace)


async def main(name: str, ttl: str = "10") -> None:
    async with AsyncClient(keyspace="election") as client:
        while True:
            print(f"{name} waits", flush=True)
            try:
                async with client.lock("leader", ttl=float(ttl)) as lock:
                    print(f"{name} leads with token {lock.fencing_token}", flush=True)
                    while lock.held:
                        await report(client, name, lock.fencing_token)
                        await lock.wait_lost(timeout=1)
            except (errors.LockLost, Superseded):
                pass
            except errors.Error as error:
                if not error.is_transient:
                    raise
                print(error, file=sys.stderr)
                await asyncio.sleep(1)


if len(sys.argv) not in (2, 3):
    sys.exit(__doc__)
with contextlib.suppress(KeyboardInterrupt):
    asyncio.run(main(*sys.argv[1:]))
