"""A shopping cart that several devices change at once. Usage: cart.py USER [ITEM QUANTITY]"""

import sys

from mks_client import Client

if len(sys.argv) not in (2, 4):
    sys.exit(__doc__)
user, *change = sys.argv[1:]
with Client(keyspace="carts") as carts:
    record = carts.get(user)  # resolver.rs has merged all concurrent versions
    rows = (line.split(" ", 2) for line in (record.text or "").splitlines())
    cart = {item: (int(edits), int(quantity)) for edits, quantity, item in rows}
    if change:
        item, quantity = change
        cart[item] = (cart.get(item, (0, 0))[0] + 1, int(quantity))
        carts.put(user, "".join(f"{e} {q} {name}\n" for name, (e, q) in cart.items()), context=record)
    print({item: quantity for item, (_, quantity) in sorted(cart.items()) if quantity > 0})
