"""Damage on all replicas in one range of keys, so that no replica can read that range as a whole."""

import pytest
from botocore.exceptions import ClientError
from damage import (
    BadDisk,
    damage_item,
    falsify,
    fill,
    findings,
    put_all,
    quarantined,
    random_items,
    stop,
    stopped,
    wait_for_copies,
    wait_for_repair,
    wait_until_well,
    without_retries,
)
from harness.nodes import until
from harness.served import STREAM, cluster
from test_last_resorts import scrubbing
from test_scrubs import wait_for_wrong_item
from test_starts import WRITTEN
from test_storage import metric


def stored_order(node):
    """The keys of the table `orders`. A scan returns the items in the order of their stored keys."""
    return [item["id"] for item in node.db.scan(TableName="orders")["Items"]]


def item_with(id, written):
    return next(item for item in written if item["id"] == id)


def overwrite_in_new_file(nodes, written, ids):
    """Gives some items of the table `orders` new texts, and returns all items. The next stop writes a file of those."""
    # The earlier writes go to a file of their own.
    with stopped(*nodes):
        pass
    newer = [item for item in random_items(len(written)) if item["id"] in ids]
    put_all(nodes[0], "orders", newer)
    written = sorted(newer + [item for item in written if item["id"] not in ids], key=lambda item: item["id"]["S"])
    wait_for_copies(nodes, "orders", written)
    return written


def fill_three_files(nodes):
    """Returns the items, and their keys in stored order. Items 150 to 152 of that order are in different files."""
    written = fill(nodes, "orders")
    ids = stored_order(nodes[0])
    # A block of a small file has few items, but many items of the large file lie between those.
    written = overwrite_in_new_file(nodes, written, ids[0::15])
    written = overwrite_in_new_file(nodes, written, ids[2::15])
    return written, ids


def get(node, item):
    return without_retries(node).get_item(TableName="orders", Key={"id": item["id"]}).get("Item")


def is_readable(node, item):
    """A read must give the item, or say that it has met damage."""
    try:
        assert get(node, item) == item
    except ClientError as error:
        if "damaged" not in str(error):
            raise
        return False
    return True


def test_overlapping_damage_in_different_items_is_repaired(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        written, ids = fill_three_files(nodes)
        with stopped(*nodes):
            for node, id in zip(nodes, ids[150:153], strict=True):
                damage_item(node, item_with(id, written))

        nodes[0].run("cluster", "scrub", code=1)
        for node in nodes:
            wait_for_repair(node)
        assert any("all replicas are damaged" in node.log() for node in nodes)
        wait_until_well(nodes[0])
        nodes[0].run("cluster", "scrub")
        wait_for_copies(nodes, "orders", written)


@pytest.mark.parametrize("consistent", [False, True])
def test_reads_at_the_leader_get_around_the_damage_of_every_replica(tmp_path, consistent):
    with cluster(tmp_path / "nodes") as nodes:
        written = fill(nodes, "orders")
        ids = stored_order(nodes[0])
        nodes[0].run("table", "local-reads", "orders", "off")
        damaged = [item_with(id, written) for id in ids[50::100]]
        with stopped(*nodes):
            for node, item in zip(nodes, damaged, strict=True):
                damage_item(node, item)

        assert nodes[0].scan("orders", ConsistentRead=consistent) == written
        for node in nodes:
            for item in damaged:
                found = node.db.get_item(TableName="orders", Key={"id": item["id"]}, ConsistentRead=consistent)
                assert found["Item"] == item
        assert any("the item store is damaged" in node.log() for node in nodes)


def test_damage_in_the_last_items_of_a_file_does_not_cost_the_store(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        written = fill(nodes, "orders")
        ids = stored_order(nodes[0])
        # The states of the partitions follow the last item of each file.
        for id in ids[100:102]:
            written = overwrite_in_new_file(nodes, written, [id])
        with stopped(*nodes):
            for node, id in zip(nodes, [ids[100], ids[101], ids[-1]], strict=True):
                damage_item(node, item_with(id, written))

        assert not any(quarantined(node) for node in nodes)
        nodes[0].run("cluster", "scrub", code=1)
        for node in nodes:
            wait_for_repair(node)
        wait_for_copies(nodes, "orders", written)


def test_an_item_without_a_good_copy_is_never_taken_for_deleted(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        written, ids = fill_three_files(nodes)
        lost = item_with(ids[150], written)
        with stopped(*nodes):
            for node in nodes:
                damage_item(node, lost)

        nodes[0].run("cluster", "scrub", code=1)
        for node in nodes:
            node.wait(lambda node=node: f"of {len(written)} items" in node.log())
        until("the status reports a problem", lambda: "may be unreadable" in findings(nodes[0])["critical"])
        for node in nodes:
            assert not metric(node, "storage_repairs_total")
            # These lie between the keys of the damaged block, but in other files.
            unreadable = [id for id in ids[151:165] if not is_readable(node, item_with(id, written))]
            # For one key in a hundred, the Bloom filter of the damaged file cannot rule out a newer value.
            assert len(unreadable) <= 1
        with pytest.raises(ClientError, match="damaged"):
            get(nodes[0], lost)


def test_a_refill_goes_on_after_items_that_no_other_replica_can_read(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        *donors, wrong = nodes
        nodes[0].create(WRITTEN, TableName="orders", StreamSpecification=STREAM)
        large = random_items(320)[len(WRITTEN) :]
        put_all(nodes[0], "orders", large)
        written = sorted(WRITTEN + large, key=lambda item: item["id"]["S"])
        wait_for_copies(nodes, "orders", written)
        ids = [id for id in stored_order(nodes[0]) if any(item["id"] == id for item in large)]
        disk = BadDisk(wrong)
        with stopped(*nodes):
            falsify(wrong, WRITTEN[5], "!")
        wait_until_well(nodes[0])
        wait_for_wrong_item(wrong, "!")
        # The whole partition becomes a hole. No refill begins during a flush.
        with disk.holding_syncs("/items/"), scrubbing(donors[0]):
            wrong.wait(lambda: metric(wrong, "storage_damaged"))
            for node in donors:
                node.kill()
        stop(wrong)
        for node in donors:
            damage_item(node, item_with(ids[20], large))
        for node in nodes:
            node.start()

        wrong.wait(lambda: wrong.get("/ready")[0] == 200)
        wrong.wait(lambda: metric(wrong, "storage_refilled_bytes_total") > 200 * 1000)
        wrong.wait(lambda: "its items are damaged there, too" in wrong.log())
