"""Items of which no replica has a good copy. The damage must cost only its own table, which the status names."""

import contextlib
import time

import pytest
from damage import (
    create_brief,
    damage_item,
    fill,
    findings,
    flip_bit,
    put_all,
    random_items,
    remove_parity,
    stopped,
    wait_for_copies,
    wait_for_cuts,
    wait_for_repair,
    without_retries,
)
from harness.nodes import until
from harness.served import STREAM, Served, cluster, fails
from test_starts import WRITTEN


@contextlib.contextmanager
def running(folder, count):
    if count == 1:
        with Served(folder) as node:
            yield [node]
    else:
        with cluster(folder / "nodes") as nodes:
            yield nodes


def lose_stored_item(nodes, table, written, position):
    """Damages the item at a position in the order of the stored keys, on every node. Returns the item."""
    id = nodes[0].db.scan(TableName=table, ConsistentRead=True)["Items"][position]["id"]
    lost = next(item for item in written if item["id"] == id)
    with stopped(*nodes):
        for node in nodes:
            damage_item(node, lost)
    return lost


def wait_until_named(node, table):
    """Until the status says that this table, and no other, lacks items."""
    text = f"no good copy of some items of table {table}."
    until("the status names the damaged table", lambda: text in findings(node)["critical"])


def delete_for_good(node, table):
    node.db.delete_table(TableName=table)
    node.run("stream", "discard", table, "--yes")


def check_whole(nodes, table, written):
    for node in nodes:
        assert node.scan(table, ConsistentRead=True) == written
    wait_for_copies(nodes, table, written)


@pytest.mark.parametrize("node_count", [1, 3])
def test_a_lost_block_at_the_end_of_a_file_does_not_hide_other_tables(tmp_path, node_count):
    with running(tmp_path, node_count) as nodes:
        earlier = fill(nodes, "earlier")
        # A block has four items. The last block must have room left, or it would end with the last item.
        written = fill(nodes, "bad", 302)
        # It has no key in the file, so all of its keys lie in the range of the file's last block.
        nodes[0].create(TableName="empty")
        lost = lose_stored_item(nodes, "bad", written, -1)
        nodes[0].run("cluster", "scrub", code=1)
        wait_until_named(nodes[0], "bad")

        later = random_items(300)
        put_all(nodes[0], "empty", later)
        put_all(nodes[0], nodes[0].create(TableName="later"), later)
        for _ in range(2):
            check_whole(nodes, "earlier", earlier)
            check_whole(nodes, "empty", later)
            check_whole(nodes, "later", later)
            with fails("InternalServerError" if node_count == 1 else "ServiceUnavailable", "are damaged"):
                without_retries(nodes[0]).get_item(TableName="bad", Key={"id": lost["id"]})
            with fails("ServiceUnavailable", "are damaged"):
                without_retries(nodes[0]).put_item(TableName="bad", Item=lost)
            # A start discards the copy that has served these reads.
            with stopped(*nodes):
                for node in nodes:
                    remove_parity(node)
            wait_until_named(nodes[0], "bad")


@pytest.mark.parametrize("node_count", [1, 3])
def test_the_store_is_repaired_once_the_damaged_table_is_gone(tmp_path, node_count):
    with running(tmp_path, node_count) as nodes:
        kept = fill(nodes, "kept")
        written = fill(nodes, "bad")
        lose_stored_item(nodes, "bad", written, 150)
        nodes[0].run("cluster", "scrub", code=1)
        wait_until_named(nodes[0], "bad")
        if node_count == 1:
            with fails("InternalServerError", "are damaged"):
                without_retries(nodes[0]).scan(TableName="bad")

        delete_for_good(nodes[0], "bad")
        for node in nodes:
            wait_for_repair(node)
        nodes[0].run("cluster", "scrub")
        check_whole(nodes, "kept", kept)


def test_a_single_node_needs_no_proof_for_the_expiry_times_of_a_table_without_time_to_live(tmp_path):
    with Served(tmp_path) as node:
        kept = fill([node], "kept", 20)
        create_brief(node, "bad")
        time_to_live = {"Enabled": True, "AttributeName": "expires"}
        node.db.update_time_to_live(TableName="bad", TimeToLiveSpecification=time_to_live)
        tomorrow = {"N": str(int(time.time()) + 86400)}
        written = [item | {"expires": tomorrow} for item in random_items(201)]
        put_all(node, "bad", written)
        wait_for_cuts(node, "bad")
        # The block of the last item reaches to the table's expiry times. Those of `kept` would lie in between.
        lose_stored_item([node], "bad", written, -1)
        node.run("cluster", "scrub", code=1)
        wait_until_named(node, "bad")

        delete_for_good(node, "bad")
        wait_for_repair(node)
        check_whole([node], "kept", kept)


def test_a_waiting_copy_that_rots_does_not_cost_an_item_of_the_old_files(tmp_path):
    with Served(tmp_path) as node:
        kept = fill([node], "kept")
        written = fill([node], "bad")
        lose_stored_item([node], "bad", written, 150)
        node.run("cluster", "scrub", code=1)
        wait_until_named(node, "bad")
        # The trim of a deleted table's log flushes the store, and the copy with it.
        delete_for_good(node, node.create(WRITTEN, StreamSpecification=STREAM))
        part = kept[100]["text"]["S"][500:520].encode()

        def file_of_copy():
            files = node.data.glob("items/fjall.1/keyspaces/1/tables/*")
            return next((file for file in files if part in file.read_bytes()), None)

        file = until("the copy is on the disk", file_of_copy)
        flip_bit(file, file.read_bytes().index(part))

        delete_for_good(node, "bad")
        wait_for_repair(node)
        node.run("cluster", "scrub")
        check_whole([node], "kept", kept)


def test_a_replica_of_another_table_catches_up_from_a_snapshot(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        first, _, behind = nodes
        kept = fill(nodes, "kept", 100)
        lose_stored_item(nodes, "bad", fill(nodes, "bad", 100), 50)
        first.run("cluster", "scrub", code=1)
        wait_until_named(first, "bad")
        # Parity would restore the lost item at the next start.
        with stopped(behind):
            remove_parity(behind)
            newer = random_items(200)[100:]
            put_all(first, "kept", newer)
            wait_for_cuts(first, "kept")
        check_whole(nodes, "kept", kept + newer)
