"""What is left when a repair cannot end: a rebuilt store, and `watertable recover`."""

import contextlib
import json
import os
import subprocess

import pytest
from damage import (
    BadDisk,
    damage_items,
    falsify,
    fill,
    find_in_log,
    flip_bit,
    preferred_leader,
    put_all,
    quarantined,
    random_items,
    stop,
    stopped,
    store_flags,
    wait_for_copies,
    wait_until_applied,
    wait_until_well,
)
from harness.nodes import until
from harness.served import PROGRAM, STREAM, Served, cluster, items, run
from test_scrubs import wait_for_wrong_item
from test_starts import WRITTEN, killed_node, refusal, stopped_node
from test_storage import metric


def large_items(count):
    """Items of 400 KB, which sort after the `random_items`."""
    return items(*(f"large {number:04}" for number in range(count)), text="x" * 400_000)


def test_a_node_whose_damaged_files_take_no_more_writes_stops_once_and_is_rebuilt(tmp_path):
    with cluster(tmp_path / "nodes", *store_flags("encrypted", tmp_path)) as nodes:
        written = fill(nodes, "orders")
        leader = preferred_leader(nodes, "orders")
        sick = next(node for node in nodes if node is not leader)
        disk = BadDisk(sick)
        with stopped(sick):
            damage_items(sick)

        # The copy lasts longer than the node can keep the writes in its memory, as that of a large store does.
        with disk.holding_repairs("redb"):
            # A B-tree must read the bad page to overwrite its items. It takes no writes after that has failed.
            written = random_items(len(written))
            put_all(leader, "orders", written)
            sick.wait(lambda: metric(sick, "storage_damaged"))
            # The store counts as behind from 96 MiB on.
            large = large_items(270)
            put_all(leader, "orders", large)
            wait_until_applied([sick], "orders")
        assert until("the node stops", sick.process.poll) == 1
        assert "start the node again, and it is rebuilt" in sick.log()

        sick.restart()
        assert quarantined(sick)
        wait_until_well(sick)
        wait_for_copies([sick], "orders", written + large)
        assert not metric(sick, "storage_damaged")


@contextlib.contextmanager
def scrubbing(node):
    """Starts a scrub, and does not wait for its end."""
    with subprocess.Popen([PROGRAM, "cluster", "scrub", "--endpoint", node.address]) as command:
        try:
            yield
        finally:
            command.kill()


def test_recover_continues_with_a_node_whose_repair_has_not_ended(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        *lost, survivor = nodes
        nodes[0].create(WRITTEN, TableName="other")
        nodes[0].create(WRITTEN, TableName="orders", StreamSpecification=STREAM)
        large = large_items(50)
        put_all(nodes[0], "orders", large)
        wait_for_copies([survivor], "other", WRITTEN)
        wait_for_copies([survivor], "orders", WRITTEN + large)
        disk = BadDisk(survivor)
        with stopped(survivor):
            falsify(survivor, WRITTEN[5], "!")
            # At this rate, it takes 20 s to fetch the partition again.
            survivor.again("--move-rate-mib", 1, "--scrub-rate-mib", 64)
        wait_until_well(nodes[0])
        wait_for_wrong_item(survivor, "!")
        # No refill begins during a flush. So the partition's locks, which a recovery reads, stay in the hole, too.
        with disk.holding_syncs("/items/"), scrubbing(lost[0]):
            survivor.wait(lambda: metric(survivor, "storage_damaged"))
            for node in lost:
                node.kill()
        stop(survivor)

        # Without --yes, the command only shows what it would do.
        said = run("recover", "--data", survivor.data, code=2)
        assert "The repair of orders has not ended" in said
        assert "The repair of other" not in said
        recovered = json.loads(run("recover", "--data", survivor.data, "--yes", "--output", "json"))
        assert recovered["incompleteTables"] == ["orders"]

        survivor.restart()
        assert survivor.scan("other", ConsistentRead=True) == WRITTEN
        # The wrong item may be left. It can be written again, and the others are as they were.
        survivor.db.put_item(TableName="orders", Item=WRITTEN[5])
        assert survivor.scan("orders", ConsistentRead=True) == WRITTEN + large
        assert not metric(survivor, "storage_damaged")


# The log of a single node


@contextlib.contextmanager
def losing_end_of_log(node):
    """Stops the node afterwards. Its stores then have the changes since now, but the log of its catalog has not."""
    segment = max(node.data.glob("log/plain/*.segment"))
    before = segment.read_bytes()
    yield
    stop(node)
    segment.write_bytes(before.ljust(segment.stat().st_size, b"\0"))


def recover_and_check(node):
    """One `recover` is enough: the node starts, has its table `orders`, and its catalog takes changes."""
    assert "the log has lost its end" in refusal(node)
    run("recover", "--data", node.data, "--yes")
    node.restart()
    assert node.scan("orders", ConsistentRead=True) == WRITTEN
    assert node.scan(node.create(WRITTEN), ConsistentRead=True) == WRITTEN


def test_recover_continues_after_changes_of_the_catalog_are_lost_from_the_log(tmp_path):
    with Served(tmp_path) as node:
        node.create(WRITTEN, TableName="orders")
        arn = node.describe("orders")["TableArn"]
        with losing_end_of_log(node):
            # These are more entries than a recovery appends, so all of its entries could pass for applied.
            for number in range(8):
                node.db.tag_resource(ResourceArn=arn, Tags=[{"Key": f"tag {number}", "Value": "lost"}])
        recover_and_check(node)


def test_recover_continues_after_the_whole_log_of_a_new_table_is_lost(tmp_path):
    with Served(tmp_path) as node:
        node.create(WRITTEN, TableName="orders")
        with losing_end_of_log(node):
            node.create(WRITTEN, TableName="newer")
        recover_and_check(node)


def test_a_node_that_refuses_a_damaged_log_says_what_to_do(tmp_path):
    node = stopped_node(tmp_path)
    # Later writes follow this one, so it cannot be the torn end of the log.
    damage_heavily(node, WRITTEN[10])
    assert "join the cluster as a new node" in refusal(node)


def damage_heavily(node, item):
    """Damages the frame of an item in the log of a stopped node. A node starts on one wrong byte, but not on two."""
    segment, offset = find_in_log(node, item)
    flip_bit(segment, offset)
    flip_bit(segment, offset + 100)


@pytest.mark.parametrize("is_flushed", [False, True])
def test_recover_cuts_the_log_of_a_single_node_at_heavy_damage(tmp_path, is_flushed):
    node = stopped_node(tmp_path) if is_flushed else killed_node(tmp_path)
    damage_heavily(node, WRITTEN[10])
    assert "Recovery cuts the log there" in run("recover", "--data", node.data, code=2)
    assert "a frame is damaged" in refusal(node), "a dry run changes nothing"

    recovered = json.loads(run("recover", "--data", node.data, "--yes", "--output", "json"))
    assert "Recovery cuts the log there" in recovered["warnings"][0]
    with node:
        assert node.scan("orders", ConsistentRead=True) == (WRITTEN if is_flushed else WRITTEN[:10])
        newer = random_items(len(WRITTEN))
        put_all(node, "orders", newer)
        node.run("cluster", "scrub")
    with node:
        assert node.scan("orders", ConsistentRead=True) == newer


def test_recover_continues_with_one_of_three_nodes_that_all_refuse_their_logs(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        nodes[0].create(WRITTEN, TableName="orders", StreamSpecification=STREAM)
        wait_for_copies(nodes, "orders", WRITTEN)
        for number, node in enumerate(nodes):
            stop(node)
            damage_heavily(node, WRITTEN[5 + number])
        survivor = nodes[-1]
        assert "a frame is damaged" in refusal(survivor)
        run("recover", "--data", survivor.data, "--yes")
        survivor.restart()
        assert survivor.scan("orders", ConsistentRead=True) == WRITTEN


def interrupt_recovery(node):
    """Kills a recovery after it has confirmed its cut, and before it has given the partitions new logs."""
    segments = list(node.data.glob("log/*/*.segment"))
    old = [segment for segment in segments if segment.parent.name in ("plain", "stream")]
    following = node.data / f"log/plain/{max(int(segment.stem) for segment in old) + 1:016}.segment"
    with BadDisk(node).holding_syncs(f"plain/{following.name}"):
        command = [PROGRAM, "recover", "--data", node.data, "--yes"]
        with subprocess.Popen(command, env={**os.environ, **node.variables}) as recovery:
            until("the cut is confirmed", following.exists)
            recovery.kill()


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_recover_keeps_the_flushed_items_of_partitions_that_began_after_the_cut(tmp_path, is_interrupted):
    with Served(tmp_path) as node:
        node.create(WRITTEN, TableName="before_the_cut")
        node.create(WRITTEN, TableName="streamed", StreamSpecification=STREAM)
        node.create(WRITTEN, TableName="parted")
        node.run("table", "split", "parted")
        stop(node)
    # The catalog's entry for the first table precedes all entries of all partitions.
    segment = max(node.data.glob("log/plain/*.segment"))
    offset = segment.read_bytes().index(b"before_the_cut")
    flip_bit(segment, offset)
    flip_bit(segment, offset + 1)
    if is_interrupted:
        interrupt_recovery(node)

    assert "will be empty" not in run("recover", "--data", node.data, "--yes")
    with node, contextlib.ExitStack() as stack:
        others = [Served(tmp_path / name, "--join", node.address) for name in ("second", "third")]
        for other in others:
            other.start()
            stack.callback(other.kill)
        wait_until_well(node)
        node.run("cluster", "scrub")
        for table in ("before_the_cut", "streamed", "parted"):
            assert node.scan(table, ConsistentRead=True) == WRITTEN
            put_all(node, table, WRITTEN)
