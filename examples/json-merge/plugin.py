"""Merges JSON objects field by field. For each field, the latest version wins."""

import json

from mks_plugin import Verdict, Version

WHEN = "at-read"


def by_value(key: bytes, versions: list[Version]) -> Verdict:
    live = sorted((version for version in versions if not version.tombstone), key=lambda version: version.written)
    try:
        objects = [json.loads(version.value.decode()) for version in live]
        if not objects or not all(isinstance(fields, dict) for fields in objects):
            return versions
        merged = {name: field for fields in objects for name, field in fields.items()}
        return json.dumps(merged, sort_keys=True, separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode()
    except (ValueError, RecursionError):
        return versions
