"""The items and the results of batches."""

from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from typing import TypeAlias

from . import errors
from ._arguments import Data, Key, Write, expires_ms, to_bytes, to_condition, to_context
from ._records import Context, Written

Item: TypeAlias = tuple[Key, Data | None, Write]
"""A delete has the value None."""
PLAIN = Write()
"""A write without options."""


@dataclass(frozen=True)
class Put:
    """A put in a batch. The fields mean what the arguments of `put` mean."""

    key: Key
    value: Data
    _: KW_ONLY
    expires: datetime | None = None
    context: Context | None = None
    if_absent: bool = False
    if_present: bool = False
    if_revision: int | None = None


@dataclass(frozen=True)
class Delete:
    """A delete in a batch. The fields mean what the arguments of `delete` mean."""

    key: Key
    _: KW_ONLY
    context: Context | None = None
    if_present: bool = False
    if_revision: int | None = None


def to_item(write: Put | Delete) -> Item:
    if isinstance(write, Put):
        condition = to_condition(write.if_absent, write.if_present, write.if_revision)
        return (
            write.key,
            to_bytes(write.value, "a value"),
            Write(None, expires_ms(write.expires), False, to_context(write.context), condition),
        )
    if isinstance(write, Delete):
        condition = to_condition(False, write.if_present, write.if_revision)
        return write.key, None, Write(context=to_context(write.context), condition=condition)
    raise TypeError(f"an item of a batch must be a Put or a Delete, not {type(write).__name__}")


def all_written(results: list[Written | errors.Error]) -> list[Written]:
    failed = [result for result in results if isinstance(result, errors.Error)]
    if failed:
        error = errors.BatchIncomplete(f"{len(failed)} of {len(results)} items failed, the first with: {failed[0]}")
        error.results = results
        error.may_have_happened = len(failed) < len(results) or any(one.may_have_happened for one in failed)
        raise error
    return [result for result in results if isinstance(result, Written)]
