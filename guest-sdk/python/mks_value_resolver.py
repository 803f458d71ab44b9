"""Exports the functions of plugin.py as the world `value-resolver`."""

import mks_project
import mks_runtime
from mks_plugin import Dot, Version
from wit_world import exports
from wit_world.exports import resolve, settle
from wit_world.imports import siblings, types

NEEDS_VALUES = 0xFFFFFFFF
MOMENTS = {"at-read": settle.Moment.AT_READ, "at-write": settle.Moment.AT_WRITE}

plugin = mks_runtime.load("WHEN", "by_value")
if plugin.WHEN not in MOMENTS:
    raise ValueError(f'WHEN is {plugin.WHEN!r} in plugin.py. Set it to "at-read" or "at-write"')

Configured = mks_runtime.Configured


class Resolve(exports.Resolve):
    def describe(self) -> types.Info:
        return types.Info(mks_project.NAME, mks_project.VERSION)

    def by_metadata(self, batch: resolve.Columns) -> list[int]:
        return [NEEDS_VALUES] * len(batch.ends)


class Settle(exports.Settle):
    def when(self) -> settle.Moment:
        return MOMENTS[plugin.WHEN]

    def by_value(self, versions: list[settle.Sibling]) -> settle.Verdict:
        with mks_runtime.call():
            given = [
                Version(siblings.value(row), v.written, v.tombstone, Dot(v.node, v.incarnation, v.counter))
                for row, v in enumerate(versions)
            ]
            # The plugin gets a copy of the list, because it may sort it.
            return verdict(given, plugin.by_value(siblings.key(), given.copy()))

    def sample(self, seed: int) -> bytes | None:
        return mks_runtime.sample(plugin, seed)


def verdict(versions: list[Version], result: object) -> settle.Verdict:
    if isinstance(result, bytes | bytearray):
        return settle.Verdict_Merged(bytes(result))
    if not isinstance(result, list) or not result or any(kept not in versions for kept in result):
        raise TypeError(f"by_value must return bytes, or a list of one or more of its versions, not {result!r:.60}")
    rows = [row for row, version in enumerate(versions) if version in result]
    if len(rows) == 1:
        return settle.Verdict_Keep(rows[0])
    return settle.Verdict_KeepAll() if len(rows) == len(versions) else settle.Verdict_KeepSome(rows)
