"""While some items have no good copy, the damaged files must not keep other tables from taking writes and snapshots."""

import json
import shutil
import time

from botocore.exceptions import ClientError
from damage import (
    PAGE_BYTES,
    BadDisk,
    create_brief,
    fill,
    findings,
    flip_bit,
    put_all,
    random_items,
    remove_parity,
    replicas,
    stop,
    stopped,
    store_flags,
    wait_for_copies,
    wait_for_cuts,
    wait_for_repair,
    without_retries,
)
from harness.nodes import until
from harness.served import Served, cluster, fails, items
from test_last_resorts import large_items
from test_no_good_copy import check_whole, delete_for_good, lose_stored_item, wait_until_named

HAS_SWITCHED = "the item store uses its new files"


def lose_encrypted_item(node, table, id):
    """Damages the page of an item on a stopped node, and starts it. Returns the page's offset in the file.

    The pages are encrypted, so this tries each. The node's folder keeps the undamaged files as `intact`.
    """
    intact = node.folder / "intact"
    shutil.copytree(node.data / "items", intact)
    for offset in range(PAGE_BYTES // 2, (intact / "redb/db").stat().st_size, PAGE_BYTES):
        shutil.rmtree(node.data / "items")
        shutil.copytree(intact, node.data / "items")
        flip_bit(node.data / "items/redb/db", offset)
        node.restart()
        try:
            without_retries(node).get_item(TableName=table, Key={"id": id})
        except ClientError:
            return offset
        node.kill()
    raise AssertionError("no page has the item")


def readable_items(node, table, written):
    """Those of the items that a default read returns."""
    client = without_retries(node)
    readable = []
    for item in written:
        try:
            readable.append(client.get_item(TableName=table, Key={"id": item["id"]})["Item"])
        except ClientError as error:
            assert "are damaged" in str(error)
    return readable


def stored_ids(node, table):
    return [item["id"] for item in node.db.scan(TableName=table)["Items"]]


def test_an_encrypted_single_node_goes_on_after_a_write_that_its_damaged_files_cannot_store(tmp_path):
    with Served(tmp_path, *store_flags("encrypted", tmp_path)) as node:
        fill([node], "first", 4)
        # Its keys lie in the range of the page that has the first item of the next table.
        node.create(TableName="empty")
        written = fill([node], "bad", 12)
        kept = fill([node], "kept", 12)
        first_id = stored_ids(node, "bad")[0]
        stop(node)
        lose_encrypted_item(node, "bad", first_id)
        wait_until_named(node, "bad")
        survivors = readable_items(node, "bad", written)
        assert 0 < len(survivors) < len(written)

        put_all(node, "empty", items("new"))
        # That is more than a store keeps in memory.
        for item in large_items(400):
            node.db.put_item(TableName="kept", Item=item)
            kept.append(item)
        for _ in range(2):
            wait_until_named(node, "bad")
            assert readable_items(node, "bad", written) == survivors
            assert node.scan("empty", ConsistentRead=True) == items("new")
            stop(node)
            node.restart()

        delete_for_good(node, "bad")
        wait_for_repair(node)
        assert node.scan("kept", ConsistentRead=True) == kept


def write_until_refused(node, table):
    """Returns the items that the node has acknowledged."""
    client = without_retries(node)
    stored = []
    with fails("ServiceUnavailable", "are damaged"):
        for item in large_items(400):
            client.put_item(TableName=table, Item=item)
            stored.append(item)
    assert "its damaged item store can store no more" in findings(node)["critical"]
    return stored


def test_an_encrypted_single_node_loses_nothing_if_a_sector_becomes_readable_again(tmp_path):
    with Served(tmp_path, *store_flags("encrypted", tmp_path)) as node:
        fill([node], "first", 4)
        node.create(TableName="empty")
        written = fill([node], "bad", 12)
        fill([node], "last", 12)
        first_id = stored_ids(node, "bad")[0]
        stop(node)
        offset = lose_encrypted_item(node, "bad", first_id)
        node.kill()
        shutil.rmtree(node.data / "items")
        shutil.copytree(node.folder / "intact", node.data / "items")
        disk = BadDisk(node)
        disk.spoil_sector(node.data / "items/redb/db", offset)
        node.restart()
        assert readable_items(node, "bad", written) != written
        wait_until_named(node, "bad")
        stored = write_until_refused(node, "empty")

        # A node that switches does so within these attempts.
        refusals = node.log().count("could not write items to disk")
        node.wait(lambda: node.log().count("could not write items to disk") > refusals + 5)
        node.kill()
        node.variables = {}
        node.restart()
        assert node.scan("bad", ConsistentRead=True) == written
        assert node.scan("empty", ConsistentRead=True) == stored


def test_an_encrypted_single_node_that_must_keep_its_damaged_files_says_why_it_takes_no_writes(tmp_path):
    with Served(tmp_path, *store_flags("encrypted", tmp_path)) as node:
        create_brief(node, "bad")
        time_to_live = {"Enabled": True, "AttributeName": "expires"}
        node.db.update_time_to_live(TableName="bad", TimeToLiveSpecification=time_to_live)
        tomorrow = {"N": str(int(time.time()) + 86400)}
        written = [item | {"expires": tomorrow} for item in random_items(12)]
        put_all(node, "bad", written)
        wait_for_cuts(node, "bad")
        last_id = stored_ids(node, "bad")[-1]
        stop(node)
        # The page of the last item reaches to the table's expiry times, which nothing counts.
        lose_encrypted_item(node, "bad", last_id)
        wait_until_named(node, "bad")

        # The keys of a new table lie in between.
        later = node.create(TableName="later")
        stored = write_until_refused(node, later)
        assert HAS_SWITCHED not in node.log()
        assert node.scan(later, ConsistentRead=True) == stored


def test_an_encrypted_node_takes_a_snapshot_of_another_table(tmp_path):
    flags = store_flags("encrypted", tmp_path)
    with Served(tmp_path / "1", *flags) as damaged:
        written = fill([damaged], "bad", 12)
        kept = fill([damaged], "kept", 12)
        lost_id = stored_ids(damaged, "bad")[5]
        stop(damaged)
        lose_encrypted_item(damaged, "bad", lost_id)
        survivors = readable_items(damaged, "bad", written)

        joining = [*flags, "--join", damaged.address]
        with Served(tmp_path / "2", *joining) as second, Served(tmp_path / "3", *joining) as third:

            def voters():
                return [replica for replica in replicas(second, "kept") if replica["role"] in ("leader", "follower")]

            until("the intact table has three voters", lambda: len(voters()) == 3)
            until("the catalog has three voters", lambda: len(catalog_voters(second)) == 3)
            newer = random_items(24)[12:]
            with stopped(damaged):
                put_all(second, "kept", newer)
                wait_for_cuts(second, "kept")
            check_whole([damaged, second, third], "kept", kept + newer)
            # A snapshot that went into the damaged files could stop the node.
            log = damaged.log()
            assert log.rindex(HAS_SWITCHED) < log.rindex("snapshot installed")
            assert readable_items(damaged, "bad", written) == survivors


def catalog_voters(node):
    groups = json.loads(node.attempt("cluster", "status", "--output", "json").stdout)["health"]["groups"]
    return groups[0]["voters"]


def test_a_replica_within_the_hidden_range_takes_a_snapshot(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        first, second, behind = nodes
        # The last block has room left, so its range reaches past the last item, and over all keys of the next table.
        written = fill(nodes, "bad", 102)
        create_brief(first, "later")
        lose_stored_item(nodes, "bad", written, -1)
        first.run("cluster", "scrub", code=1)
        wait_until_named(first, "bad")
        survivors = readable_items(behind, "bad", written)

        later = random_items(100)
        with stopped(behind):
            remove_parity(behind)
            put_all(first, "later", later)
            wait_for_cuts(first, "later")
        wait_for_copies(nodes, "later", later)
        # No other replica can then answer in the place of this one.
        with stopped(first, second):
            assert readable_items(behind, "bad", survivors) == survivors
            remove_parity(first)
            remove_parity(second)

        delete_for_good(first, "bad")
        for node in nodes:
            wait_for_repair(node)
        first.run("cluster", "scrub")
        check_whole(nodes, "later", later)
