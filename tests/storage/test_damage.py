"""Nodes whose item stores are damaged, and have the only copy of their other tables."""

import concurrent.futures
import contextlib
import json
import secrets
import shutil

import pytest
from damage import (
    BadDisk,
    create_brief,
    damage_items,
    fill,
    flip_bit,
    item_file,
    lose_last_sector,
    quarantined,
    remove_parity,
    stop,
    stopped,
    store_flags,
    use_local_reads,
    wait_for_cuts,
    wait_for_repair,
    wait_until_well,
    without_retries,
)
from harness.nodes import until
from harness.served import Served, cluster, fails, items, run
from test_storage import metric

KEPT = items(*"abcdefghijklmnop", text="x" * 2000)
# Why a node does not repair its store in place, as its log says.
HAS_ONLY_REPLICA = "because it has the only replica of some partitions"
HAS_NO_ROOM = "because the disk has no room for a copy"


@pytest.fixture(params=["plain", "encrypted"])
def node(request, tmp_path):
    """A stopped node whose table `bad` is damaged."""
    with Served(tmp_path, *store_flags(request.param, tmp_path)) as node:
        node.create(KEPT, TableName="kept")
        node.run("bench", "get", "--table", "bad", "--keys", 4000, "--duration", "10ms", "--warm-up", "0s")
        stop(node)
    flip_bit(item_file(node), 2_000_000)
    return node


def test_deleting_the_damaged_table_does_not_cost_the_other(node):
    with node:
        node.db.delete_table(TableName="bad")
        until("the deletion meets the damage", lambda: metric(node, "storage_damaged"))
    for _ in range(2):
        with node:
            assert node.scan("kept", ConsistentRead=True) == KEPT
            node.db.put_item(TableName="kept", Item=KEPT[0])
            stop(node)
    assert not quarantined(node)


def test_damage_is_reported_after_a_restart(node):
    with node:
        assert not metric(node, "storage_damaged")
        with fails("InternalServerError"):
            node.scan("bad")
        assert metric(node, "storage_damaged")
        node.wait(lambda: HAS_ONLY_REPLICA in node.log())
    with node:
        assert metric(node, "storage_damaged")
        assert node.scan("kept", ConsistentRead=True) == KEPT


def test_failed_reads_of_the_damaged_table_do_not_fail_scans_of_the_other(node):
    def meet_damage():
        for _ in range(10):
            with fails("InternalServerError"):
                list(client.get_paginator("scan").paginate(TableName="bad"))

    with node, concurrent.futures.ThreadPoolExecutor(1) as thread:
        client = without_retries(node)
        failing = thread.submit(meet_damage)
        while not failing.done():
            assert client.scan(TableName="kept", ConsistentRead=True)["Count"] == len(KEPT)
        failing.result()


def test_a_node_keeps_its_only_copy_while_its_catalog_catches_up(tmp_path):
    with Served(tmp_path, *store_flags("encrypted", tmp_path)) as node:
        names = [node.create(KEPT[:1]) for _ in range(10)]
    (node.data / "items/redb.damaged").touch()
    # With room, the node would replace its files, and never ask whether it may discard them.
    BadDisk(node).leave_no_room()
    with node:
        node.wait(lambda: HAS_NO_ROOM in node.log())
        assert node.scan(names[0], ConsistentRead=True) == KEPT[:1]


def states_offset(content):
    return content.rindex(b"\xa5state") + 3


def filter_offset(content):
    """The header of a block begins with these letters, and then its type. A header is read whenever its block is."""
    return content.rindex(b"LSM\x03\x02") + 10


@pytest.mark.parametrize("offset_in", [states_offset, filter_offset])
def test_a_single_node_repairs_damage_outside_of_its_items_before_a_start_meets_it(tmp_path, offset_in):
    with Served(tmp_path) as node:
        written = fill([node], "orders")
        file = item_file(node)
        flip_bit(file, offset_in(file.read_bytes()))
        node.run("cluster", "scrub", code=1)
        wait_for_repair(node)
        with stopped(node):
            pass
        assert node.scan("orders", ConsistentRead=True) == written
        node.db.put_item(TableName="orders", Item=written[0])
    assert not quarantined(node)


def top_level_index_offset(content):
    return content.rindex(b"LSM\x03\x01") + 40


def metadata_offset(content):
    return content.rindex(b"LSM\x03\x03") + 60


def trailer_offset(content):
    return len(content) - 10


@pytest.mark.parametrize(
    "places",
    [(top_level_index_offset, metadata_offset, trailer_offset), (states_offset, states_offset, filter_offset)],
    ids=["structure", "states"],
)
def test_a_flipped_bit_that_each_start_meets_loses_nothing(tmp_path, places):
    with cluster(tmp_path / "nodes") as nodes:
        written = fill(nodes, "orders")
        with stopped(*nodes):
            for node, offset_in in zip(nodes, places, strict=True):
                remove_parity(node)
                file = item_file(node)
                flip_bit(file, offset_in(file.read_bytes()))
        assert not any(quarantined(node) for node in nodes)
        wait_until_well(nodes[0])
        assert nodes[0].scan("orders", ConsistentRead=True) == written


def test_a_lost_sector_that_each_start_meets_loses_nothing(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        written = fill(nodes, "orders")
        with stopped(*nodes):
            keyspaces = [node.data / "items/fjall/keyspaces/1" for node in nodes]
            lose_last_sector(item_file(nodes[0]))
            lose_last_sector(keyspaces[1] / "current")
            lose_last_sector(next(keyspaces[2].glob("v*")))
        assert not any(quarantined(node) for node in nodes)
        wait_until_well(nodes[0])
        nodes[0].run("cluster", "scrub")
        assert nodes[0].scan("orders", ConsistentRead=True) == written


@pytest.mark.parametrize("file", ["version", "keyspaces/0/current", "keyspaces/1/current"])
def test_a_store_that_lacks_a_file_is_quarantined_whole(tmp_path, file):
    with Served(tmp_path) as node:
        name = node.create(KEPT)
        stop(node)
    (node.data / "items/fjall" / file).unlink()
    with node:
        assert node.scan(name, ConsistentRead=True) == KEPT
    assert list(node.data.glob("items/fjall.quarantined-1/keyspaces/1/tables/*"))


@pytest.mark.parametrize("has_room", [True, False])
def test_the_last_node_with_items_keeps_them_and_passes_on_the_intact_tables(tmp_path, has_room):
    with cluster(tmp_path / "nodes") as nodes:
        last = nodes[0]
        for table, written in ("bad", items("large", text=secrets.token_hex(50_000))), ("kept", KEPT):
            create_brief(last, table)
            for item in written:
                last.db.put_item(TableName=table, Item=item)
        until("all have the items", lambda: all(node.scan("bad") and node.scan("kept") == KEPT for node in nodes))
        wait_for_cuts(last, "bad", "kept")
        for node in nodes:
            stop(node)
        [blob] = last.data.glob("items/fjall/keyspaces/1/blobs/*")
        flip_bit(blob, 20_000)
        for node in nodes[1:]:
            shutil.rmtree(node.data / "items")
        if not has_room:
            BadDisk(last).leave_no_room()
        for node in nodes:
            node.start()
        last.wait(lambda: ("no other replica has sent the missing items" if has_room else HAS_NO_ROOM) in last.log())
        if not has_room:
            last.wait(lambda: "more of free disk space" in last.attempt("cluster", "status").stdout)
        assert last.scan("kept", ConsistentRead=True) == KEPT
        until("the status calls the damage a problem", lambda: "some items may be unreadable" in last.health())
        until("the status says so", lambda: "3 replicas, 1 alive: table bad cannot be read or written" in last.health())
        assert "has lost its items of table bad" in last.health()
        assert "wait for their items" in run("recover", "--partition", 1, "--endpoint", last.address, code=2)
        if has_room:
            assert list(last.data.glob("items/fjall/keyspaces/1/blobs/*")), "the old files stay while items are missing"

        last.db.delete_table(TableName="bad")
        last.run("stream", "discard", "bad", "--yes")
        if has_room:
            last.wait(lambda: not metric(last, "storage_damaged"))
            assert not quarantined(last)
        else:
            assert until("its store is no longer needed", last.process.poll) == 1
            last.restart()
        wait_until_well(last)
        assert last.scan("kept") == KEPT


@contextlib.contextmanager
def damaged_follower(folder):
    """Yields three nodes. The third is stopped, and needs a snapshot of the table `bad`, in which it has damage."""
    with cluster(folder) as nodes:
        first, behind = nodes[0], nodes[2]
        create_brief(first, "bad")
        first.create(KEPT, TableName="kept")
        use_local_reads(nodes, "kept")
        for number in range(200):
            first.db.put_item(TableName="bad", Item=items(str(number), text=secrets.token_hex(1000))[0])
        until("it has the items", lambda: len(behind.scan("bad")) == 200 and behind.scan("kept") == KEPT)
        # With its whole log, the node could safely discard its store.
        wait_for_cuts(first, "bad")
        stop(behind)
        damage_items(behind)
        for item in KEPT:
            first.db.put_item(TableName="bad", Item=item)
        wait_for_cuts(first, "bad")
        yield nodes


def test_a_store_in_which_a_snapshot_meets_damage_is_repaired_in_place(tmp_path):
    with damaged_follower(tmp_path / "nodes") as (first, _, behind):
        behind.start()
        assert until("the snapshot meets the damage", behind.process.poll) == 1
        behind.restart()
        behind.wait(lambda: not metric(behind, "storage_damaged"))
        wait_until_well(first)
        first.run("cluster", "scrub")
        assert not quarantined(behind)
        assert behind.scan("kept") == KEPT
        assert behind.scan("bad") == first.scan("bad", ConsistentRead=True)


def test_a_snapshot_that_meets_damage_does_not_cost_the_other_tables(tmp_path):
    with damaged_follower(tmp_path / "nodes") as nodes:
        first, behind = nodes[0], nodes[2]
        # They can still send snapshots, but no node can rely on them.
        for node in nodes[:2]:
            node.kill()
            (node.data / "items/fjall.damaged").touch()
        for node in nodes:
            BadDisk(node).leave_no_room()
            node.start()
        assert until("the snapshot meets the damage", behind.process.poll) == 1
        (behind.folder / "log").unlink()
        behind.restart()
        assert not quarantined(behind)
        behind.wait(lambda: HAS_NO_ROOM in behind.log())
        first.kill()
        behind.db.put_item(TableName="kept", Item=KEPT[0])
        assert behind.scan("kept") == KEPT

        stop(behind)
    assert "store is damaged" in run("recover", "--data", behind.data, "--yes")
    with behind.again():
        assert behind.scan("kept", ConsistentRead=True) == KEPT
        # The item would be hidden with the damaged ones.
        with fails("ThrottlingException", "unavailable"):
            without_retries(behind).put_item(TableName="bad", Item=items("new")[0])


def test_recover_keeps_a_condemned_store(tmp_path):
    with Served(tmp_path / "1") as node:
        name = node.create(KEPT)
        stop(node)
    (node.data / "items/fjall.condemned").touch()
    run("recover", "--data", node.data, "--yes")
    assert not quarantined(node)
    with node:
        wait_for_repair(node)
        assert node.scan(name, ConsistentRead=True) == KEPT


def test_a_catalog_that_is_behind_its_log_is_refused(tmp_path):
    with Served(tmp_path) as node:
        arn = node.describe(node.create())["TableArn"]

        def is_cut():
            for number in range(200):
                node.db.tag_resource(ResourceArn=arn, Tags=[{"Key": "number", "Value": str(number)}])
            [answer] = json.loads(node.status("--output", "json"))["answers"]
            return any(it["group"] == 0 and it["floorIndex"] for it in answer["replicas"])

        assert any(is_cut() for _ in range(50))
        stop(node)
    shutil.rmtree(node.data / "catalog")
    for command in ["recover"], ["serve", "--listen", node.address]:
        assert "the catalog cannot be read" in run(*command, "--data", node.data, code=1)
