"""Orders with a schema, which several users change at once.

Usage: orders.py place ID CUSTOMER SKU... | note ID TEXT | pay ID | ship ID | with SKU | feed STATE
"""

import contextlib
import json
import sys

from mks_client import Change, Client, Live, errors


def advance(orders: Client, number: str, old: str, new: str) -> None:
    """Changes the state only from `old`. The condition fails if another user has changed the order since the read."""
    document = orders.document(number)
    while (order := document.read()).value and order.value["state"] == old:
        with contextlib.suppress(errors.ConditionFailed):
            document.patch({"state": new}, if_revision=order.revision)
            return
    sys.exit(f"order {number} is not {old}")


def feed(orders: Client, state: str) -> None:
    """Prints each order that is in a state or reaches it, until Ctrl-C."""
    with orders.watch(where={"/state": state}, existing=True) as watch:
        for event in watch:
            match event:
                case Change(order) if order:
                    print(order.key.decode(), order.text, flush=True)
                case Live():
                    print("waiting for changes", flush=True)


def main(orders: Client) -> None:
    match sys.argv[1:]:
        case ["place", number, customer, *skus]:
            items = [{"sku": sku, "count": skus.count(sku)} for sku in sorted(set(skus))]
            orders.put(number, json.dumps({"customer": customer, "state": "open", "items": items}), if_absent=True)
        case ["note", number, text]:
            # A patch needs no read, and keeps what other users change meanwhile.
            orders.document(number).patch({"note": text}, if_present=True)
        case ["pay", number]:
            advance(orders, number, "open", "paid")
        case ["ship", number]:
            advance(orders, number, "paid", "shipped")
        case ["with", sku]:
            print(*sorted(order.key.decode() for order in orders.scan(where={"/items/*/sku": sku}, values=False)))
        case ["feed", state]:
            feed(orders, state)
        case _:
            sys.exit(__doc__)


try:
    with Client(keyspace="orders") as client:
        main(client)
except errors.Error as error:
    sys.exit(str(error))
except KeyboardInterrupt:
    pass
