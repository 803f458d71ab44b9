"""Transactions, consistent reads, and functions that run as transactions."""

import asyncio
import dataclasses
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest

from cluster import PATIENT, WAIT_MAX
from mks_client import Apply, AsyncClient, Check, Client, Delete, Get, Put, errors, new_request_id


@pytest.fixture
def accounts(keyspace):
    return keyspace("--linearizable")


def move(accounts):
    def function(txn):
        for name, change in ("ada", -1), ("bob", 1):
            txn.put(accounts, name, str(int(txn.get(accounts, name).text or 0) + change))

    return function


def balances(accounts):
    return [int(record.text or 0) for record in accounts.get_many(["ada", "bob"], consistent=True)]


def test_a_transaction_writes_all_its_items_or_none_and_has_a_result_for_each(client, keyspace):
    orders, shop = keyspace("--linearizable"), keyspace("--datatype", "stock")
    shop.stock("lamp").add(3)
    orders.put_many({"draft": "old", ("notes", "1"): "text"})

    def buy(number):
        order = Put(orders, number, "2 lamps", if_absent=True, ttl=3600)
        others = [Delete(orders, "draft"), Check(orders, "closed", if_absent=True), Get(orders, ("notes", "1"))]
        return client.transact([order, Apply(shop, "lamp", "take 2", question=""), *others])

    order, lamp, _, closed, note = buy("17").results
    stored = orders.get("17")
    assert (order.revision, order.expires) == (stored.revision, stored.expires) and order.expires
    assert (lamp.reply, lamp.answer, closed.revision, note.text) == (b"1", b"1", 0, "text")
    with pytest.raises(errors.OperationRefused) as refused:
        buy("18")
    assert (refused.value.item, refused.value.may_have_happened) == (1, False)
    with pytest.raises(errors.ConditionFailed) as failed:
        orders.transact([Put("19", ""), Check(orders, "17", if_absent=True)])
    assert (failed.value.item, failed.value.current.key, failed.value.current.text) == (1, b"17", "2 lamps")
    found = orders.get_many(["17", "18", "19", "draft", "17"], consistent=True)
    assert [record.text for record in found] == ["2 lamps", None, None, None, "2 lamps"]
    assert (found[0].revision, found[0].expires) == (stored.revision, stored.expires)
    assert [one.answer for one in client.transact([Get(shop, "lamp", question="")]).results] == [b"1"]


def test_a_transaction_that_is_sent_again_with_its_id_counts_once(client, keyspace, accounts):
    ids, request_id = keyspace("--datatype", "pn-counter", "--linearizable"), new_request_id()
    items = [Put(accounts, "ada", "0", if_absent=True), Apply(ids, "accounts", "add 1", question="")]
    assert client.transact(items, request_id=request_id).results[1].answer == b"1"
    again = client.transact(items, request_id=request_id)
    assert again.results is None or again.results[1].answer == b"1"
    assert ids.counter("accounts").value() == 1


def test_wrong_items_and_other_keyspaces_are_refused(cluster, client, accounts):
    client.put("plain", "v")
    for kind, call in [
        (TypeError, lambda: client.transact([("k", "v")])),
        (TypeError, lambda: client.transact([Put("default", "k", "v")])),
        (TypeError, lambda: client.transact([Put(accounts, "k", None)])),
        (TypeError, lambda: Put(accounts, "k", "v", "more")),
        (TypeError, lambda: client.transaction(lambda txn: (yield txn.put(accounts, "k", "v")))),
        (TypeError, lambda: client.batch([Put(accounts, "k", "v")])),
        (TypeError, lambda: client.batch([Delete("partition", "sort")])),
        (ValueError, lambda: client.batch([Put("k", "v", ttl=1)])),
        (ValueError, lambda: client.transact([Check(accounts, "k")])),
        (ValueError, lambda: accounts.transact([Put("k", "v", context=b"c")])),
        (ValueError, lambda: client.transact([Delete(Client(cluster.addresses), "k")])),
        (errors.Invalid, lambda: client.transact([])),
        (errors.Invalid, lambda: client.transact([Put(accounts, "k", "v"), Delete(accounts, "k")])),
        (errors.Invalid, lambda: client.transact([Put(accounts, "k", "v"), Put(client, "k", "v")])),
        (errors.Invalid, lambda: client.get_many(["plain"], consistent=True)),
        (errors.Invalid, lambda: client.transaction(lambda txn: txn.get(client, "plain"))),
        (errors.TooLarge, lambda: accounts.get_many(map(str, range(101)), consistent=True)),
    ]:
        with pytest.raises(kind):
            call()
    assert not accounts.get("k")
    assert dataclasses.replace(Put(accounts, "k", "v"), value="w") == Put(key="k", value="w", keyspace=accounts)


def test_the_function_sees_its_own_writes_and_an_exception_drops_them(client, keyspace, accounts):
    shop = keyspace("--datatype", "stock")
    accounts.put("old", "v")

    def function(txn):
        txn.put(accounts, "new", "first")
        txn.put(accounts, "new", "second", ttl=3600)
        txn.delete(accounts, "old")
        assert txn.get(accounts, "new").text == "second" and not txn.get(accounts, "old")
        txn.apply(shop, "lamp", "add 2")
        for misuse in (txn.get, txn.delete):
            with pytest.raises(errors.Invalid):
                misuse(shop, "lamp")
        return txn

    def failing(txn):
        txn.delete(accounts, "new")
        raise KeyError("own error")

    ended = client.transaction(function)
    with pytest.raises(RuntimeError, match="has ended"):
        ended.put(accounts, "late", "v")
    with pytest.raises(KeyError):
        client.transaction(failing)
    with pytest.raises(errors.OperationRefused):
        client.transaction(lambda txn: (txn.delete(accounts, "new"), txn.apply(shop, "lamp", "take 3")))
    new, old = accounts.get_many(["new", "old"])
    assert new.text == "second" and new.expires and not old and shop.stock("lamp").value() == 2


@pytest.mark.parametrize("ending", ["result", "exception", "refusal"])
def test_nothing_that_comes_from_torn_reads_is_passed_on(client, keyspace, accounts, ending):
    shop, totals = keyspace("--datatype", "stock"), []
    shop.stock("lamp").add(1)

    def audit(txn):
        ada = txn.get(accounts, "ada")
        if not totals:
            client.transaction(move(accounts))
        totals.append(int(ada.text or 0) + int(txn.get(accounts, "bob").text))
        assert ending != "exception" or totals[-1] == 0
        if ending == "refusal":
            txn.apply(shop, "lamp", f"take {1 + totals[-1]}")
        return totals[-1]

    assert (client.transaction(audit), totals) == (0, [1, 0])


def test_only_the_asyncio_client_runs_async_functions(cluster):
    async def main(client):
        async def transfer(txn):
            ada, bob = await asyncio.gather(txn.get(client, "ada"), txn.get(client, "bob"))
            txn.put(client, "ada", str(int(ada.text or 0) - 1))
            txn.put(client, "bob", str(int(bob.text or 0) + 1))

        async with client:
            await asyncio.gather(*(client.transaction(transfer) for _ in range(10)))
            await client.transaction(lambda txn: txn.delete(client, "ada"))
            return [record.text for record in await client.get_many(["ada", "bob"], consistent=True)]

    name = cluster.keyspace("--linearizable")
    assert asyncio.run(main(AsyncClient(cluster.addresses, keyspace=name, **PATIENT))) == [None, "10"]
    with Client(cluster.addresses) as client, pytest.raises(TypeError, match="AsyncClient"):
        client.transaction(main)


def test_48_clients_with_their_defaults_commit_on_two_keys_without_an_error(cluster, client):
    name, start = cluster.keyspace("--linearizable"), Barrier(48)

    def transfer(_):
        with Client(cluster.addresses, keyspace=name) as accounts:
            start.wait(WAIT_MAX)
            for _ in range(2):
                accounts.transaction(move(accounts))
            assert sum(balances(accounts)) == 0

    with ThreadPoolExecutor(48) as threads:
        list(threads.map(transfer, range(48)))
    assert balances(client.keyspace(name)) == [-96, 96]
