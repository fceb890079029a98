"""A global index that no replica can repair is built again from its table."""

import secrets

import pytest
from botocore.exceptions import ClientError
from damage import (
    damage_item,
    find_in_log,
    findings,
    flip_bit,
    put_all,
    random_items,
    remove_parity,
    stopped,
    wait_for_copies,
    wait_for_repair,
)
from harness.nodes import until
from harness.served import Served, items
from test_no_good_copy import running

IS_REBUILT = "no replica can repair a global index"


def create_with_index(nodes, count):
    """Creates the table `orders`, whose index `by-owner` has all attributes. Returns the items."""
    nodes[0].run("table", "create", "orders", "--key", "id:S", "--stream", "new-image", "--index", "by-owner=owner:S")
    written = [item | {"owner": {"S": secrets.token_hex(4)}} for item in random_items(count)]
    put_all(nodes[0], "orders", written)
    wait_for_copies(nodes, "orders", written)
    wait_for_index(nodes, written)
    return written


def wait_for_index(nodes, expected):
    def has_entries(node):
        try:
            return node.scan("orders", IndexName="by-owner") == expected
        except ClientError as error:
            assert "backfilling" in str(error) or "are damaged" in str(error)
            return False

    until("the index has the table's items", lambda: all(map(has_entries, nodes)))


def damage_entry(node, item):
    """Flips one bit in an item's entry in the index. In fjall's file, the index follows its table."""
    part = item["text"]["S"][500:520].encode()
    [file] = (file for file in node.data.glob("items/fjall/keyspaces/1/tables/*") if part in file.read_bytes())
    assert file.read_bytes().count(part) == 2
    flip_bit(file, file.read_bytes().rindex(part))
    remove_parity(node)


def middle_entry(node):
    entries = node.db.scan(TableName="orders", IndexName="by-owner")["Items"]
    return entries[len(entries) // 2]


@pytest.mark.parametrize("node_count", [1, 3])
def test_an_index_whose_entry_is_lost_everywhere_is_rebuilt(tmp_path, node_count):
    with running(tmp_path, node_count) as nodes:
        first = nodes[0]
        written = create_with_index(nodes, 100)
        lost = middle_entry(first)
        with stopped(*nodes):
            for node in nodes:
                damage_entry(node, lost)

        # The index cannot take this change, nor any later one.
        changed = lost | {"version": {"N": "2"}}
        added = items("new", owner="Ada")
        first.db.put_item(TableName="orders", Item=changed)
        put_all(first, "orders", added)
        expected = [changed if item == lost else item for item in written] + added

        until("the rebuild has begun", lambda: any(IS_REBUILT in node.log() for node in nodes))
        wait_for_index(nodes, expected)
        for node in nodes:
            wait_for_repair(node)
        first.run("cluster", "scrub")
        assert not findings(first)["critical"]
        assert first.scan("orders", ConsistentRead=True) == expected


def test_an_index_is_kept_if_its_table_has_lost_an_item_too(tmp_path):
    with Served(tmp_path) as node:
        create_with_index([node], 100)
        lost_entry = middle_entry(node)
        lost_item = node.db.scan(TableName="orders", IndexName="by-owner")["Items"][10]
        with stopped(node):
            damage_entry(node, lost_entry)
            damage_item(node, lost_item)
        node.run("cluster", "scrub", code=1)

        warning = "Index orders.by-owner is damaged on every running replica"
        until("the status warns of outdated results", lambda: warning in findings(node)["critical"])
        # Each start takes ten attempts to find that out. The first decision about the index is long past by then.
        with stopped(node):
            remove_parity(node)
        until("the status warns again", lambda: warning in findings(node)["critical"])

        # The index has the last copy of the item.
        condition = {"owner": {"ComparisonOperator": "EQ", "AttributeValueList": [lost_item["owner"]]}}
        found = node.db.query(TableName="orders", IndexName="by-owner", KeyConditions=condition)
        assert found["Items"] == [lost_item]
        assert IS_REBUILT not in node.log()


def test_an_index_that_needs_a_lost_entry_of_its_tables_log_is_rebuilt(tmp_path):
    with Served(tmp_path) as node:
        written = create_with_index([node], 10)
        # These items have no entries in the index. So the index does not store that it has followed them.
        # After a start, it reads them again.
        without_owner = random_items(20)[10:]
        for item in without_owner:
            node.db.put_item(TableName="orders", Item=item)
        with stopped(node):
            flip_bit(*find_in_log(node, without_owner[5]))

        added = items("new", owner="Ada")
        put_all(node, "orders", added)
        wait_for_index([node], written + added)
        assert IS_REBUILT in node.log()
