"""A cluster repairs the damaged items and logs of its nodes from the good copies, while it serves."""

import contextlib
import json

import pytest
from damage import (
    BadDisk,
    damage_item,
    damage_items,
    fill,
    find_in_log,
    findings,
    flip_bit,
    item_file,
    leader_of,
    offset_among_items,
    preferred_leader,
    put_all,
    quarantined,
    random_items,
    read_until_damage_is_met,
    stop,
    stopped,
    store_flags,
    stream_segments,
    wait_for_copies,
    wait_for_repair,
    wait_for_witness,
    wait_until_well,
    without_retries,
)
from harness.nodes import until
from harness.served import STREAM, cluster, fails
from test_storage import metric


@pytest.mark.parametrize("store", ["plain", "encrypted"])
def test_three_bad_blocks_on_three_nodes_lose_nothing(tmp_path, store):
    with cluster(tmp_path / "nodes", *store_flags(store, tmp_path)) as nodes:
        written = fill(nodes, "orders")
        with stopped(*nodes):
            for node, fraction in zip(nodes, [0.3, 0.5, 0.7], strict=True):
                damage_items(node, fraction)

        assert nodes[0].scan("orders", ConsistentRead=True) == written
        for node in nodes:
            read_until_damage_is_met(node, "orders", written)
        for node in nodes:
            wait_for_repair(node)

        # A scrub reads each copy by itself, whereas a client's read may go to another node.
        wait_until_well(nodes[0])
        nodes[0].run("cluster", "scrub")
        newer = random_items(1)
        put_all(nodes[0], "orders", newer)
        with stopped(*nodes):
            pass
        wait_until_well(nodes[0])
        wait_for_copies(nodes, "orders", newer + written[1:])
        assert not any(metric(node, "storage_damaged") for node in nodes)


def test_three_nodes_that_all_await_their_repair_serve_every_item(tmp_path):
    with cluster(tmp_path / "nodes") as nodes, contextlib.ExitStack() as repairs:
        written = fill(nodes, "orders")
        stored = nodes[0].db.scan(TableName="orders")["Items"]
        damaged = [stored[60], stored[150], stored[240]]
        disks = [BadDisk(node) for node in nodes]
        with stopped(*nodes):
            for node, disk, item in zip(nodes, disks, damaged, strict=True):
                damage_item(node, item)
                repairs.enter_context(disk.holding_repairs())

        for node in nodes:
            for consistent in (False, True):
                page = without_retries(node).scan(TableName="orders", ConsistentRead=consistent)
                assert (page["Items"], "LastEvaluatedKey" in page) == (stored, False)
        marked = {item["id"]["S"]: mark(nodes[0], "orders", item) for item in damaged}
        assert not any(metric(node, "storage_repairs_total") for node in nodes)

        repairs.close()
        wait_for_copies(nodes, "orders", [marked.get(item["id"]["S"], item) for item in written])


@pytest.mark.parametrize("fault", ["flipped bit", "bad sector"])
def test_a_bad_block_on_the_leader_fails_no_client_and_is_reported_until_it_is_repaired(tmp_path, fault):
    with cluster(tmp_path / "nodes") as nodes:
        written = fill(nodes, "orders", count=100)
        leader = preferred_leader(nodes, "orders")
        disk = BadDisk(leader)
        with stopped(leader):
            file = item_file(leader)
            {"flipped bit": flip_bit, "bad sector": disk.spoil_sector}[fault](file, offset_among_items(file, 0.5))
        until("it leads again", lambda: leader_of(nodes, "orders") is leader)

        with disk.holding_repairs():
            client = without_retries(leader)
            for item in written:
                assert client.get_item(TableName="orders", Key={"id": item["id"]}, ConsistentRead=True)["Item"] == item
            assert metric(leader, "storage_damaged")
            until("another node leads", lambda: leader_of(nodes, "orders") not in (leader, None))
            until("the status says so", lambda: f"({leader.address}) is damaged." in findings(leader)["warning"])
            assert "All is well" not in leader.attempt("cluster", "status").stdout
            # An update reads the old item.
            written = [mark(leader, "orders", item) for item in written]
            assert leader.scan("orders", ConsistentRead=True) == written

        wait_for_repair(leader)
        until("it leads again", lambda: leader_of(nodes, "orders") is leader)
        assert leader.scan("orders", ConsistentRead=True) == written
        until("all is well", lambda: "All is well" in leader.attempt("cluster", "status").stdout)
        leader.run("cluster", "scrub")


def mark(node, table, item):
    """Adds an attribute to an item, and returns the item as it must be afterwards."""
    marked = item | {"mark": {"BOOL": True}}
    response = node.db.update_item(
        TableName=table,
        Key={"id": item["id"]},
        UpdateExpression="SET mark = :mark",
        ExpressionAttributeValues={":mark": marked["mark"]},
        ReturnValues="ALL_NEW",
    )
    assert response["Attributes"] == marked
    return marked


def test_an_update_that_is_the_first_to_meet_a_bad_block_succeeds(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        written = fill(nodes, "orders", count=100)
        leader = preferred_leader(nodes, "orders")
        with stopped(leader):
            damage_items(leader)
        until("it leads again", lambda: leader_of(nodes, "orders") is leader)
        written = [mark(leader, "orders", item) for item in written]
        wait_for_repair(leader)
        wait_for_copies(nodes, "orders", written)
        leader.run("cluster", "scrub")


def test_a_repair_of_one_bad_block_fetches_a_small_part_of_the_partition(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        written = fill(nodes, "orders")
        sick = nodes[2]
        with stopped(sick):
            damage_items(sick)
        read_until_damage_is_met(sick, "orders", written)
        wait_for_repair(sick)
        partition_bytes = sum(len(item["text"]["S"]) for item in written)
        assert 0 < metric(sick, "storage_refilled_bytes_total") < partition_bytes / 10


def test_a_repair_that_is_interrupted_begins_again(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        written = fill(nodes, "orders")
        sick = nodes[2]
        disk = BadDisk(sick)
        with stopped(sick):
            damage_items(sick)
        with disk.holding_repairs():
            read_until_damage_is_met(sick, "orders", written)
            sick.wait(lambda: list(sick.data.glob("items/fjall.unfinished-*")))
            sick.kill()
        sick.restart()
        # No client reads now: the node remembers its damage.
        wait_for_repair(sick)
        wait_until_well(sick)
        sick.run("cluster", "scrub")
        assert sick.scan("orders") == written


def test_a_node_without_room_for_a_repair_sets_its_store_aside(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        written = fill(nodes, "orders")
        sick = nodes[2]
        BadDisk(sick).leave_no_room()
        with stopped(sick):
            damage_items(sick)
        wait_until_well(sick)
        nodes[0].run("cluster", "scrub", code=1)
        assert until("the node stops", sick.process.poll) == 1
        assert "start the node again" in sick.log()
        sick.restart()
        assert quarantined(sick)
        wait_until_well(sick)
        sick.run("cluster", "scrub")
        assert sick.scan("orders") == written


def test_a_damaged_store_of_sled_is_set_aside(tmp_path):
    with cluster(tmp_path / "nodes", *store_flags("sled", tmp_path)) as nodes:
        written = fill(nodes, "orders", count=25)
        sick = nodes[2]
        stop(sick)
        # A flipped bit may hit a page that sled no longer uses. This file says that a read has met one.
        (sick.data / "items/sled.damaged").touch()
        sick.start()
        assert until("the node stops", sick.process.poll) == 1
        sick.restart()
        assert quarantined(sick)
        wait_until_well(sick)
        sick.run("cluster", "scrub")
        assert sick.scan("orders") == written


# The log


@contextlib.contextmanager
def leader_with_old_segment(folder, store="plain"):
    """Yields nodes, the leader of their table `orders`, and its items. An old segment of the leader has them all."""
    with cluster(folder / "nodes", "--erase-within", "10s", *store_flags(store, folder)) as nodes:
        written = random_items(50)
        nodes[0].create(written, TableName="orders", StreamSpecification=STREAM)
        leader = preferred_leader(nodes, "orders")
        end_segment(leader)
        yield nodes, leader, written


def end_segment(node):
    """A node begins a new segment to erase discarded records. That takes less than to fill one with 64 MiB."""
    table = node.create(random_items(1), StreamSpecification=STREAM)
    node.db.delete_table(TableName=table)
    until("the table is deleted", lambda: not node.exists(table))
    node.run("stream", "discard", table, "--yes")
    # The old segment is then replaced by a small copy, which has hardly anything but the entries that still count.
    node.wait(lambda: len(segments := stream_segments(node)) > 1 and segments[0].stat().st_size < 100_000)


def damage_old_segment(node):
    segment = stream_segments(node)[0]
    flip_bit(segment, segment.stat().st_size // 2)


def empty_memory(nodes, leader):
    """Restarts the leader of the table `orders`, so that it reads the records from its disk."""
    with stopped(leader):
        pass
    until("it leads again", lambda: leader_of(nodes, "orders") is leader)


def wait_for_mended_log(node):
    node.wait(lambda: metric(node, "log_repairs_total") and not metric(node, "log_damaged"))
    wait_until_well(node)
    node.run("cluster", "scrub")


def consumed_items(node):
    words = ["consumer", "read", "orders", "reader", "--until-idle", "--dynamodb-json", "--output", "json"]
    return [json.loads(line)["newImage"] for line in node.run(*words).splitlines()]


@pytest.mark.parametrize("store", ["plain", "encrypted"])
def test_a_consumer_gets_all_records_of_a_rotten_segment_which_is_then_mended(tmp_path, store):
    with leader_with_old_segment(tmp_path, store) as (nodes, leader, written):
        empty_memory(nodes, leader)
        damage_old_segment(leader)
        assert consumed_items(leader) == written
        wait_for_mended_log(leader)


def test_a_node_starts_on_a_rotten_segment_and_mends_it(tmp_path):
    with leader_with_old_segment(tmp_path) as (nodes, leader, written):
        with stopped(leader):
            damage_old_segment(leader)
        until("it leads again", lambda: leader_of(nodes, "orders") is leader)
        assert consumed_items(leader) == written
        wait_for_mended_log(leader)
        for item in written:
            find_in_log(leader, item)


def test_get_records_at_the_damaged_node_returns_all_records(tmp_path):
    with leader_with_old_segment(tmp_path) as (nodes, leader, written):
        empty_memory(nodes, leader)
        damage_old_segment(leader)
        arn = leader.describe("orders")["LatestStreamArn"]
        [shard] = leader.streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
        start = {"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
        iterator = leader.streams.get_shard_iterator(**start)["ShardIterator"]
        # A retry would hide an error until the log is mended.
        client = without_retries(leader, "dynamodbstreams")
        images = []

        def has_read_all():
            nonlocal iterator
            page = client.get_records(ShardIterator=iterator)
            images.extend(record["dynamodb"]["NewImage"] for record in page["Records"])
            iterator = page["NextShardIterator"]
            return len(images) >= len(written)

        until("all records are read", has_read_all)
        assert images == written
        wait_for_mended_log(leader)


def test_a_scrub_finds_a_rotten_segment_that_nobody_reads(tmp_path):
    with leader_with_old_segment(tmp_path) as (_, leader, _):
        damage_old_segment(leader)
        assert "it has found 1 damaged file" in leader.run("cluster", "scrub", code=1)
        wait_for_mended_log(leader)


def test_three_nodes_start_on_a_flipped_bit_in_each_newest_segment(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        written = random_items(30)
        nodes[0].create(written, TableName="orders", StreamSpecification=STREAM)
        wait_for_copies(nodes, "orders", written)
        with stopped(*nodes):
            for node, item in zip(nodes, written[::10], strict=True):
                flip_bit(*find_in_log(node, item))

        for node in nodes:
            node.wait(lambda node=node: metric(node, "log_repairs_total"))
        wait_until_well(nodes[0])
        nodes[0].run("cluster", "scrub")
        wait_for_copies(nodes, "orders", written)


def test_the_status_says_when_all_replicas_have_lost_the_last_write(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        written = random_items(20)
        nodes[0].create(written, TableName="orders", StreamSpecification=STREAM)
        wait_for_copies(nodes, "orders", written)
        for node in nodes:
            wait_for_witness(node, written[-1])
        for node in nodes:
            node.kill()
        for node in nodes:
            flip_bit(*find_in_log(node, written[-1]))
        for node in nodes:
            node.start()
        until("the status names the cause", lambda: "has lost the last write" in findings(nodes[0])["critical"])


def test_a_follower_whose_last_write_is_damaged_catches_up(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        *earlier, last, later = random_items(20)
        nodes[0].create(earlier, TableName="orders", StreamSpecification=STREAM)
        leader = preferred_leader(nodes, "orders")
        sick, third = (node for node in nodes if node is not leader)
        wait_for_copies(nodes, "orders", earlier)
        leader.db.put_item(TableName="orders", Item=last)
        wait_for_copies(nodes, "orders", [*earlier, last])
        wait_for_witness(sick, last)
        sick.kill()
        flip_bit(*find_in_log(sick, last))

        sick.restart()
        # No new write comes, and the leader believes that this follower has all entries.
        wait_for_copies(nodes, "orders", [*earlier, last])
        # Without optimizations, a leader that does not expect this panics, and its successor hides the fault.
        assert "panicked" not in leader.log()
        assert "the last write to the log was synced, but is damaged or missing" in sick.log()
        sick.wait(lambda: not metric(sick, "log_lost_ends"))

        # From now on, each write needs this follower.
        third.kill()
        leader.db.put_item(TableName="orders", Item=later)
        assert sick.scan("orders", ConsistentRead=True) == [*earlier, last, later]


def test_a_follower_that_has_lost_an_acknowledged_write_elects_no_leader_without_it(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        *earlier, last = random_items(5)
        nodes[0].create(earlier, TableName="orders", StreamSpecification=STREAM)
        leader = preferred_leader(nodes, "orders")
        sick, behind = (node for node in nodes if node is not leader)
        wait_for_copies(nodes, "orders", earlier)
        behind.kill()
        leader.db.put_item(TableName="orders", Item=last)
        wait_for_witness(sick, last)
        sick.kill()
        leader.kill()
        flip_bit(*find_in_log(sick, last))

        # These two are a majority, but neither has the last write.
        for node in sick, behind:
            node.start()
        for node in sick, behind:
            node.wait(node.is_ready)
        assert metric(sick, "log_lost_ends") == 1
        with fails("ThrottlingException", "unavailable"):
            without_retries(sick).scan(TableName="orders", ConsistentRead=True)

        leader.restart()
        assert sick.scan("orders", ConsistentRead=True) == [*earlier, last]
        wait_for_copies(nodes, "orders", [*earlier, last])
