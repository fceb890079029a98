"""Damage of which no replica has a good copy. It must cost only its own table, and the status must name that table."""

import contextlib

import pytest
from damage import (
    damage_item,
    fill,
    find_in_log,
    findings,
    flip_bit,
    put_all,
    quarantined,
    random_items,
    stop,
    stopped,
    wait_for_copies,
    wait_for_repair,
    wait_for_witness,
    wait_until_well,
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


def check_whole(nodes, table, written):
    for node in nodes:
        assert node.scan(table, ConsistentRead=True) == written
    wait_for_copies(nodes, table, written)


@pytest.mark.parametrize("node_count", [1, 3])
def test_a_lost_block_at_the_end_of_a_file_does_not_hide_other_tables(tmp_path, node_count):
    with running(tmp_path, node_count) as nodes:
        earlier = fill(nodes, "earlier")
        written = fill(nodes, "bad")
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
            with pytest.raises(Exception, match="damaged"):
                without_retries(nodes[0]).get_item(TableName="bad", Key={"id": lost["id"]})
            # A start discards the copy that has served these reads.
            with stopped(*nodes):
                for node in nodes:
                    for parity in node.data.glob("items/fjall/parity/*"):
                        parity.unlink()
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

        nodes[0].db.delete_table(TableName="bad")
        nodes[0].run("stream", "discard", "bad", "--yes")
        for node in nodes:
            wait_for_repair(node)
        nodes[0].run("cluster", "scrub")
        check_whole(nodes, "kept", kept)


# The log


def test_the_status_names_a_table_whose_recent_entry_is_damaged_everywhere(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        nodes[0].create(WRITTEN, TableName="other", StreamSpecification=STREAM)
        written = random_items(20)
        nodes[0].create(written, TableName="orders", StreamSpecification=STREAM)
        wait_for_copies(nodes, "orders", written)
        with stopped(*nodes):
            for node in nodes:
                flip_bit(*find_in_log(node, written[10]))

        def critical():
            return findings(nodes[0])["critical"]

        until("the status explains the refusals", lambda: "Writes to table orders are refused" in critical())
        until("the status names the records", lambda: "entries are of table orders." in critical())
        assert "other" not in critical().replace("other replica", "")
        put_all(nodes[0], "other", WRITTEN)


def test_a_single_node_does_not_promise_a_repair_from_other_replicas(tmp_path):
    with Served(tmp_path) as node:
        node.create(WRITTEN, TableName="orders", StreamSpecification=STREAM)
        stop(node)
    flip_bit(*find_in_log(node, WRITTEN[10]))

    def status_with_damage():
        status = node.attempt("cluster", "status").stdout
        return "is damaged" in status and status

    with node:
        assert "other replicas" not in until("the status reports the damage", status_with_damage)


def test_a_replica_that_waits_for_a_repair_of_its_log_does_not_hold_up_the_others(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        first = nodes[0]
        written = random_items(20)
        first.create(written, TableName="bad", StreamSpecification=STREAM)
        first.create(WRITTEN, TableName="later", StreamSpecification=STREAM)
        wait_for_copies(nodes, "bad", written)
        wait_for_copies(nodes, "later", WRITTEN)
        for node in nodes:
            wait_for_witness(node, WRITTEN[-1])
        # No node has flushed the items, so each must replay the damaged entry.
        for node in nodes:
            node.kill()
        for node in nodes[:2]:
            flip_bit(*find_in_log(node, written[10]))
            node.start()
        for node in nodes[:2]:
            node.wait(node.is_ready)

        check_whole(nodes[:2], "later", WRITTEN)
        put_all(first, "later", WRITTEN)
        until("the status names the table", lambda: "entries are of table bad." in findings(first)["critical"])

        nodes[2].start()
        wait_until_well(first)
        check_whole(nodes, "bad", written)
        assert not any(quarantined(node) for node in nodes)
