"""Documents with their revisions and digits, and keyspaces with a schema."""

from decimal import Decimal

import pytest

from mks_client import NEVER, errors

ORDER = {"type": "object", "required": ["total"], "properties": {"total": {"type": "number", "minimum": 0}}}


def test_a_replacement_needs_the_revision_of_the_read(keyspace):
    document = keyspace("--datatype", "json", "--linearizable").document("k")
    absent = document.read()
    assert (absent.value, absent.revision) == (None, 0)
    first = document.replace({"state": "open"}, if_absent=True, ttl=3600)
    read = document.read()
    assert (read.value, read.revision) == ({"state": "open"}, first.revision) and read.expires
    document.patch({"state": "paid"})
    with pytest.raises(errors.ConditionFailed):
        document.replace({"state": "cancelled"}, if_revision=read.revision)
    document.replace({"state": "sent"}, if_revision=document.read().revision)
    assert document.value() == {"state": "sent"}


def test_numbers_keep_their_digits_through_a_read_and_a_write(keyspace):
    client = keyspace("--datatype", "json")
    digits = ["19.90", "0.1234567890123456789012345", "1180591620717411303424"]
    client.document("first").replace(list(map(Decimal, digits)))
    client.document("copy").replace(client.document("first").value())
    assert list(map(str, client.document("copy").value())) == digits
    assert client.document("copy").get("/0") == 19.9


def test_half_of_a_surrogate_pair_is_read_and_written_again(keyspace):
    client = keyspace("--datatype", "json")
    client.put("k", r'{"cut": "ä\ud83d"}')
    client.document("k").replace(client.document("k").value())
    assert client.document("k").value() == {"cut": "ä\ud83d"}


def test_a_keyspace_is_created_and_altered_with_a_schema(client):
    assert client.create_keyspace("checked", data_type="json", schema=ORDER, ttl=3600)
    assert not client.create_keyspace("checked", data_type="json", schema=ORDER, ttl=3600, if_not_exists=True)
    order = client.keyspace("checked").document("k")
    order.replace({"total": 1})
    with pytest.raises(errors.ValueRefused):
        order.replace({"total": -1})
    with pytest.raises(errors.BadPlugin):
        client.alter_keyspace("checked", schema={"type": "no such type"})
    altered = client.alter_keyspace("checked", schema=ORDER | {"required": ["customer"]}, ttl=NEVER)
    assert altered.ttl is None and altered in client.list_keyspaces()
    with pytest.raises(errors.ValueRefused, match="customer"):
        order.replace({"total": 1})
    assert client.alter_keyspace("checked", remove_validator=True).validator is None
    order.replace({"total": -1})
