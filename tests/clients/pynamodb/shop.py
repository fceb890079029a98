"""PynamoDB tells the story of a small shop with single-table design: customers and their orders are in one table, and are
found through two global indexes."""

from pynamodb.attributes import NumberAttribute, UnicodeAttribute
from pynamodb.exceptions import TableError
from pynamodb.indexes import AllProjection, GlobalSecondaryIndex, KeysOnlyProjection
from pynamodb.models import Model

import session
from session import NODES_DIE


class ByAddress(GlobalSecondaryIndex):
    """Only customers have an address."""

    class Meta:
        index_name = "by-address"
        projection = AllProjection()

    address = UnicodeAttribute(hash_key=True)


class ByState(GlobalSecondaryIndex):
    """Only orders have a state."""

    class Meta:
        index_name = "by-state"
        projection = KeysOnlyProjection()

    state = UnicodeAttribute(hash_key=True)
    total = NumberAttribute(range_key=True)


class Item(Model):
    class Meta:
        table_name = session.new_name("shop")
        host = session.ENDPOINTS[0]
        region = "us-east-1"
        billing_mode = "PAY_PER_REQUEST"
        max_retry_attempts = 9

    pk = UnicodeAttribute(hash_key=True)
    sk = UnicodeAttribute(range_key=True)
    address = UnicodeAttribute(null=True)
    state = UnicodeAttribute(null=True)
    total = NumberAttribute(null=True)
    by_address = ByAddress()
    by_state = ByState()


def order_in(at):
    return f"order:{at:03}", "open" if at % 3 else "sent", at * 1.5


def check_states(orders):
    """Compares the orders in each state with what the index has, once that has followed."""
    for wanted in ("open", "sent"):
        expected = [(sk, total) for sk, state, total in orders if state == wanted]
        found = lambda: [(item.sk, item.total) for item in Item.by_state.query(wanted, page_size=7)]
        session.until(f"orders that are {wanted}", lambda: found() == expected)


def main():
    try:
        Item.create_table(wait=True)
    except TableError as error:
        if not (NODES_DIE and error.cause_response_code == "ResourceInUseException"):
            raise
    session.until("the table", lambda: Item.exists() and Item.describe_table()["TableStatus"] == "ACTIVE")
    for name in ("ada", "bob"):
        Item(f"customer:{name}", "customer", address=f"{name}@shop.example").save()
    orders = [order_in(at) for at in range(40)]
    for sk, state, total in orders:
        Item("customer:ada", sk, state=state, total=total).save()
    session.until("a customer", lambda: [item.pk for item in Item.by_address.query("bob@shop.example")] == ["customer:bob"])
    assert list(Item.by_address.query("eve@shop.example")) == []
    check_states(orders)
    dear = Item.by_state.query("open", Item.total > 30, scan_index_forward=False, limit=3)
    assert [item.total for item in dear] == [57, 55.5, 52.5]
    assert Item.by_state.count("sent") == 14
    sent, gone = Item("customer:ada", orders[7][0]), Item("customer:ada", orders[8][0])
    sent.update([Item.state.set("sent")])
    gone.delete()
    orders[7:9] = [(orders[7][0], "sent", orders[7][2])]
    check_states(orders)
    Item.delete_table()


if __name__ == "__main__":
    main()
