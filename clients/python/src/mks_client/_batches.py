"""Converts the items and the results of batches."""

from typing import TypeAlias

from . import errors
from ._arguments import Data, Key, Write, expires_ms, to_bytes, to_condition, to_context
from ._items import Delete, Put
from ._records import Written

Item: TypeAlias = tuple[Key, Data | None, Write]
"""A delete has the value None."""
PLAIN = Write()
"""A write without options."""


def to_item(write: Put | Delete) -> Item:
    if isinstance(write, Put | Delete) and write.keyspace is not None:
        raise TypeError("an item of a batch has no keyspace; pass Put(key, value) or Delete(key), or call `transact`")
    if isinstance(write, Put):
        if write.ttl is not None or write.keep_ttl:
            raise ValueError("an item of a batch takes neither ttl nor keep_ttl; pass expires, or ttl to the batch")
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
