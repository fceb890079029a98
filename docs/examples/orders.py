"""Orders, and a consumer that keeps each customer's total exactly once.

python orders.py 127.0.0.1:8000 place
python orders.py 127.0.0.1:8000 count
"""

import contextlib
import random
import sys
import uuid
from collections import Counter

from watertable.client import Batch, Client, Transaction


def place(client: Client) -> None:
    if "orders" not in client.list_tables():
        client.create_table("totals", "customer:S")
        client.create_table("orders", "id:S", stream="NEW_IMAGE")
    for _ in range(100):
        order = {"id": str(uuid.uuid4()), "customer": random.choice(["ada", "bo"]), "cents": random.randint(1, 999)}
        client.table("orders").put(order)


def add_up(batch: Batch) -> Transaction:
    """The transaction is committed together with the batch's acknowledgement."""
    spent: Counter[str] = Counter()
    for order in (change.new for change in batch.changes if change.new):
        spent[order["customer"]] += order["cents"]
    transaction = Transaction()
    for customer, cents in spent.items():
        transaction.update("totals", {"customer": customer}, "ADD spent :cents", values={":cents": cents})
    return transaction


def count(client: Client) -> None:
    inserts = [{"eventName": ["INSERT"]}]
    # A transaction has at most 100 actions, so a batch must be smaller.
    with contextlib.suppress(KeyboardInterrupt):
        client.table("orders").process("totals", add_up, workers=4, transactions=True, credit=50, filters=inserts)


with Client(sys.argv[1]) as connected:
    {"place": place, "count": count}[sys.argv[2]](connected)
