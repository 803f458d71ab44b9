"""Exports the functions of plugin.py as the world `inspector`."""

import mks_project
import mks_runtime
from mks_plugin import Keep, Reject, Replace, Row
from wit_world import exports
from wit_world.exports import inspect
from wit_world.imports import types

plugin = mks_runtime.load("prepare")

Configured = mks_runtime.Configured


class Inspect(exports.Inspect):
    def describe(self) -> types.Info:
        return types.Info(mks_project.NAME, mks_project.VERSION)

    def rows(self, argument: bytes, rows: list[inspect.Row]) -> list[inspect.Finding]:
        decide = mks_runtime.answer(lambda: plugin.prepare(argument))
        with mks_runtime.call():
            if not callable(decide):
                raise TypeError(f"prepare must return a function that takes a row, not {type(decide).__name__}")
            return [finding(decide(Row(row.value, row.key, row.sort))) for row in rows]


def finding(result: object) -> inspect.Finding:
    match result:
        case Keep():
            return inspect.Finding_Keep()
        case Reject(reason):
            return inspect.Finding_Reject(mks_runtime.printable(str(reason)))
        case Replace(value):
            return inspect.Finding_Replace(mks_runtime.as_bytes("the value of Replace", value))
        case _:
            raise TypeError(f"a finding must be Keep(), Reject(reason) or Replace(value), not {result!r:.60}")
