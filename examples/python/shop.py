"""A shop that sells tea to each customer on standard input. Usage: shop.py PACKAGE DATABASE."""

import sys
from functools import partial

import rookery


def buy(customer: str, tx: rookery.Transaction) -> None:
    """Takes one item from the stock and creates the order: both or neither."""
    tea = tx.get("products/tea") or sys.exit("tea is no longer sold")
    tx.put(tea.id, tea | {"stock": tea["stock"] - 1})
    tx.put("orders/", {"customer": customer}, collection="Orders")


shop = rookery.connect(sys.argv[1]).database(sys.argv[2])
shop.put("products/tea", {"stock": 1_000_000})
placed = events = 0
with shop.watch(collection="Orders", from_start=True) as feed:
    for line in sys.stdin:
        shop.transaction(partial(buy, line.strip()))
        placed += 1
        print("new order", next(feed).id, flush=True)
        events += 1
tea = shop.get("products/tea") or sys.exit("tea is no longer sold")
print(f"orders placed {placed}, stock taken {1_000_000 - tea['stock']}, feed events {events}")
