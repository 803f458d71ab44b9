"""Exports the functions of plugin.py as the world `datatype`."""

from typing import Any

import mks_project
import mks_runtime
from componentize_py_types import Err
from mks_plugin import Context, Dot, Effect
from mks_runtime import answer, as_bytes
from wit_world import exports
from wit_world.exports import crdt
from wit_world.imports import types

plugin = mks_runtime.load("update", "merge", "query")
if hasattr(plugin, "meaning") != mks_project.EXPORTS_MEANING:
    raise ImportError("the build can't tell whether to export `meaning`. Define it in plugin.py with `def meaning(`")
if hasattr(plugin, "drop_before") != mks_project.EXPORTS_TRIMMING:
    raise ImportError("the build can't tell whether to export `drop_before`. Define it with `def drop_before(`")
if hasattr(plugin, "restate") != mks_project.EXPORTS_REMOVALS:
    raise ImportError("the build can't tell whether to export `restate`. Define it with `def restate(`")
if hasattr(plugin, "put_operation") != mks_project.EXPORTS_DOCUMENTS:
    raise ImportError("the build can't tell whether to export `put_operation`. Define it with `def put_operation(`")

Configured = mks_runtime.Configured


class Crdt(exports.Crdt):
    def describe(self) -> types.Info:
        return types.Info(mks_project.NAME, mks_project.VERSION)

    def update(self, context: crdt.Context, state: bytes | None, op: bytes) -> crdt.Effect:
        dot = Dot(context.dot.node, context.dot.incarnation, context.dot.counter)

        def apply() -> crdt.Effect:
            effect = plugin.update(Context(dot, context.now), state, op)
            if not isinstance(effect, Effect):
                raise TypeError(f"update must return an Effect, not {type(effect).__name__}")
            reply = None if effect.reply is None else as_bytes("the reply of update", effect.reply)
            return crdt.Effect(as_bytes("the state of update", effect.state), None, reply)

        seed = dot.node << 192 | dot.incarnation << 128 | dot.counter << 64 | context.now
        return answer(apply, seed, context.now >> 16)

    def merge(self, states: list[bytes]) -> bytes:
        return answer(lambda: as_bytes("the result of merge", plugin.merge(states)))

    def query(self, state: bytes, question: bytes) -> bytes:
        return answer(lambda: as_bytes("the result of query", plugin.query(state, question)))

    def validate(self, state: bytes) -> None:
        if self.merge([state]) != state and not mks_project.EXPORTS_MEANING:
            raise Err("merging this state alone changes its bytes. Encode equal states alike, or define `meaning`")

    def sample(self, seed: int) -> bytes | None:
        return mks_runtime.sample(plugin, seed)


class Meaning:
    def of(self, state: bytes) -> bytes:
        return answer(lambda: as_bytes("the result of meaning", plugin.meaning(state)))


class Trimming:
    def drop_before(self, state: bytes, cutoff: int) -> bytes:
        return answer(lambda: as_bytes("the result of drop_before", plugin.drop_before(state, cutoff)))


class Removals:
    def clear(self, state: bytes, now: int) -> bytes:
        return answer(lambda: as_bytes("the result of clear", plugin.clear(state, now)))

    def expire(self, state: bytes, now: int) -> bytes:
        return answer(lambda: as_bytes("the result of expire", plugin.expire(state, now)))

    def restate(self, state: bytes, context: Any) -> bytes:
        given = Context(Dot(context.node, context.incarnation, context.counter), context.now)
        return answer(lambda: as_bytes("the result of restate", plugin.restate(state, given)))

    def forget(self, state: bytes, stable: int) -> bytes:
        if not hasattr(plugin, "forget"):
            return state
        return answer(lambda: as_bytes("the result of forget", plugin.forget(state, stable)))


class Documents:
    def replacement(self, value: bytes) -> bytes:
        return answer(lambda: as_bytes("the result of put_operation", plugin.put_operation(value)))
