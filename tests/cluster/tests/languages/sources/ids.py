"""A set of random ids. Its states keep the order of arrival, so it passes the law check only by `meaning`."""

import encodings.cp437
import gc
import importlib
import json
import logging
import random
import secrets
import time
import uuid
from collections import Counter
from datetime import datetime, timezone, tzinfo
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from mks_plugin import Context, Effect
from packaging.version import Version

logging.basicConfig()
print("this line is printed during the build")
SOURCE = Path(__file__).read_text(encoding="utf-8")


def draw() -> dict[str, Any]:
    ids = [uuid.uuid4(), random.random(), random.Random().random(), secrets.token_hex()]
    return {"ids": [str(drawn) for drawn in ids], "ms": int(datetime.now(timezone.utc).timestamp() * 1000)}


def update(context: Context, state: bytes | None, op: bytes) -> Effect:
    print("applying", op.decode())
    match op:
        case b"draw":
            drawn = draw()
            return Effect(json.dumps(json.loads(state or b"[]") + drawn["ids"]).encode(), json.dumps(drawn).encode())
        case b"bug":
            return Effect(op.split()[1])
        case b"text":
            return Effect("text")  # type: ignore[arg-type]
        case _:
            raise ValueError(f"{op.decode()} is no operation")


def merge(states: list[bytes]) -> bytes:
    return json.dumps(list(dict.fromkeys(drawn for state in states for drawn in json.loads(state)))).encode()


def meaning(state: bytes) -> bytes:
    return json.dumps(sorted(json.loads(state))).encode()


def query(state: bytes, question: bytes) -> bytes:
    if question == b"library":
        use_libraries()
        return b"fine"
    return json.dumps(draw()).encode() if question == b"draw" else meaning(state)


def sample(seed: int) -> bytes:
    return b"draw"


def use_libraries() -> None:
    assert Version("1.10") > Version("1.9")
    assert "use_libraries" in SOURCE
    time.sleep(60)
    assert time.strftime("%Y %H:%M") == datetime.now().strftime("%Y %H:%M") == "1970 00:01"
    assert datetime.strptime("2024", "%Y").year == 2024
    assert Counter("abb").most_common(1) == [("b", 2)]
    assert json.loads("[1]".encode("utf-16")) == [1]
    assert uuid.uuid5(uuid.NAMESPACE_DNS, "name").version == 5
    assert issubclass(ZoneInfo, tzinfo)
    assert "é".encode("IBM437") == encodings.cp437.Codec().encode("é")[0]
    assert len(json.loads("[" * 1024 + "]" * 1024)) == 1
    gc.collect()
    for attempt, name, advice in [
        (importlib.import_module, "wave", "add `import wave`"),
        (open, "wave", "no files"),
        ("é".encode, "Windows-1252", "add `import encodings.cp1252`"),
        ("é".encode, "wave", "unknown encoding"),
    ]:
        try:
            attempt(name)  # type: ignore[operator]
        except (ImportError, LookupError, OSError) as error:
            logging.exception("as expected")
            assert advice in str(error), error
        else:
            raise AssertionError(advice)
