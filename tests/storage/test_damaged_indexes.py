"""Indexes that no replica can repair. A global index is built again from its table."""

import re
import secrets
import shutil

import pytest
from botocore.exceptions import ClientError
from damage import (
    damage_item,
    find_in_log,
    findings,
    flip_bit,
    item_file,
    offset_among_items,
    put_all,
    random_items,
    remove_parity,
    stop,
    stopped,
    store_flags,
    wait_for_copies,
    wait_for_repair,
    without_retries,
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


def lose_encrypted_entry(node):
    """Damages a page of the index on a stopped node, and starts it. The pages are encrypted, so this tries several."""

    def is_readable(**members):
        try:
            return without_retries(node).scan(TableName="orders", **members)
        except ClientError:
            return False

    intact = node.folder / "intact"
    shutil.copytree(node.data / "items", intact)
    for tenth in range(9, 0, -1):
        shutil.rmtree(node.data / "items")
        shutil.copytree(intact, node.data / "items")
        file = item_file(node)
        flip_bit(file, offset_among_items(file, tenth / 10))
        node.restart()
        if is_readable() and not is_readable(IndexName="by-owner"):
            return
        node.kill()
    raise AssertionError("none of the pages belongs to the index")


def test_an_encrypted_node_finishes_a_rebuild_after_a_crash(tmp_path):
    with Served(tmp_path, *store_flags("encrypted", tmp_path)) as node:
        written = create_with_index([node], 300)
        stop(node)
        lose_encrypted_entry(node)
        changed = [item | {"version": {"N": "2"}} for item in written]
        put_all(node, "orders", changed)
        node.wait(lambda: IS_REBUILT in node.log())

        # The start deletes the old index beside the repair, whose failed reads also fail other reads of redb.
        node.restart()
        wait_for_repair(node)
        wait_for_index([node], changed)
        node.run("cluster", "scrub")


def test_an_index_is_kept_if_its_table_has_lost_an_item_too(tmp_path):
    with Served(tmp_path) as node:
        create_with_index([node], 100)
        lost_entry = middle_entry(node)
        lost_item = node.db.scan(TableName="orders", IndexName="by-owner")["Items"][10]
        with stopped(node):
            damage_entry(node, lost_entry)
            damage_item(node, lost_item)
        node.run("cluster", "scrub", code=1)

        wait_until_index_is_kept(node, lost_item)
        # A start takes ten attempts to find the loss again. A decision about the index has long been made by then.
        with stopped(node):
            remove_parity(node)
        wait_until_index_is_kept(node, lost_item)


def wait_until_index_is_kept(node, lost_item):
    """The index has the last copy of an item of its table, and must therefore not be rebuilt."""

    def names_table_and_index():
        critical = findings(node)["critical"]
        names_table = re.search(r"items of tables? orders[. ]", critical)
        return names_table and "Index orders.by-owner may miss updates" in critical

    until("the status names the table and the index", names_table_and_index)
    condition = {"owner": {"ComparisonOperator": "EQ", "AttributeValueList": [lost_item["owner"]]}}
    found = node.db.query(TableName="orders", IndexName="by-owner", KeyConditions=condition)
    assert found["Items"] == [lost_item]
    assert IS_REBUILT not in node.log()


def write_past_index(node):
    """Writes items without an owner, and returns one of them.

    These items have no entries. So the index does not store that it has followed them, and reads them again at a start.
    """
    without_owner = random_items(1010)[1000:]
    for item in without_owner:
        node.db.put_item(TableName="orders", Item=item)
    return without_owner[5]


def test_an_index_is_kept_if_its_table_has_damage_that_nobody_has_read(tmp_path):
    with Served(tmp_path) as node:
        create_with_index([node], 100)
        lost_item = node.db.scan(TableName="orders")["Items"][50]
        logged = write_past_index(node)
        with stopped(node):
            flip_bit(*find_in_log(node, logged))
            damage_item(node, lost_item)
        wait_until_index_is_kept(node, lost_item)


def test_an_index_that_needs_a_lost_entry_of_its_tables_log_is_rebuilt(tmp_path):
    with Served(tmp_path) as node:
        written = create_with_index([node], 10)
        logged = write_past_index(node)
        with stopped(node):
            flip_bit(*find_in_log(node, logged))

        added = items("new", owner="Ada")
        put_all(node, "orders", added)
        wait_for_index([node], written + added)
        assert IS_REBUILT in node.log()


def test_a_table_that_has_lost_only_entries_of_a_local_index_can_be_backed_up_whole(tmp_path):
    with Served(tmp_path) as node:
        node.run("table", "create", "orders", "--key", "id:S", "--sort", "city:S", "--local-index", "by-owner=owner:S")
        written = [item | {"city": {"S": "Bern"}, "owner": {"S": "Ada"}} for item in random_items(100)]
        put_all(node, "orders", written)
        lost = middle_entry(node)
        with stopped(node):
            damage_entry(node, lost)
        node.run("cluster", "scrub", code=1)

        text = "A local or vector index of table orders has entries without a good copy"
        until("the status names the index", lambda: text in findings(node)["critical"])
        assert "no good copy of some items" not in findings(node)["critical"]
        restored = node.restore(node.back_up("orders"))
        assert node.scan(restored, IndexName="by-owner") == written
