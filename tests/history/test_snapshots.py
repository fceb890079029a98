"""What each kind of reader sees after data directories were put back from snapshots, with no `recover`.

Each story runs once. The tests then look at the result, and change nothing that another test reads.
"""

import contextlib
import shutil

import pytest
from harness.follower import Follower
from harness.nodes import until
from harness.recoveries import Loss
from harness.served import Served, fails
from harness.snapshots import (
    OldCopyOfOne,
    RunningSnapshots,
    RunningSnapshotsOfThree,
    StoppedSnapshots,
    put_back,
    restart,
    snapshot_of,
    start,
)
from readers import Function, only_shard, tail
from test_recovery import (
    KEPT,
    LOST,
    LOST_POSITION,
    NEW,
    Story,
    assert_lost_position,
    ids_from,
    iterator_after,
    read_consumer,
    save_positions,
    search,
    subscribe_after,
)

KINDS = [RunningSnapshots, StoppedSnapshots, RunningSnapshotsOfThree, OldCopyOfOne]


@pytest.fixture(scope="module", params=KINDS, ids=lambda kind: kind.__name__)
def story(request, tmp_path_factory):
    with request.param(tmp_path_factory.mktemp("loss")) as loss, Function() as function:
        loss.node.run("trigger", "create", loss.table, function.url, "--batch-size", 1)
        shard = only_shard(loss.node, loss.table)
        loss.put(*KEPT)
        function.wait_for(*KEPT)
        kept = save_positions(loss, shard, KEPT[-1])

        loss.take_snapshots()
        loss.put(*LOST)
        function.wait_for(*LOST)
        lost = save_positions(loss, shard, LOST[-1])

        loss.go_back()
        loss.put(*NEW)
        # An ordinary restart must change nothing for any position.
        restart(loss.nodes)
        assert loss.ids() == KEPT + NEW
        yield Story(loss, function, None, shard, kept, lost)


def test_a_trigger_delivers_every_new_change_with_a_number_and_a_batch_name_of_its_own(story):
    story.function.wait_for(*NEW)
    changes = len(KEPT + LOST + NEW)
    assert len(story.function.event_ids()) == len(story.function.batch_names()) == changes
    assert len({record["dynamodb"]["SequenceNumber"] for record in story.function.records()}) == changes


def test_an_iterator(story):
    assert ids_from(story, story.kept.iterator) == NEW
    with fails("TrimmedDataAccessException", LOST_POSITION):
        story.node.streams.get_records(ShardIterator=story.lost.iterator)


def test_a_sequence_number(story):
    assert ids_from(story, iterator_after(story, story.kept.sequence_number)) == NEW
    for kind in ("AT_SEQUENCE_NUMBER", "AFTER_SEQUENCE_NUMBER"):
        with fails("TrimmedDataAccessException", LOST_POSITION):
            iterator_after(story, story.lost.sequence_number, kind)


def test_a_subscription(story):
    assert subscribe_after(story, story.kept.sequence_number) == NEW
    assert_lost_position(lambda: subscribe_after(story, story.lost.sequence_number))


def test_the_next_page_of_a_search(story):
    assert search(story.node, story.shard, pageToken=story.kept.search_token)["records"]
    assert_lost_position(lambda: search(story.node, story.shard, pageToken=story.lost.search_token))


def test_a_saved_position_of_a_consumer(story):
    assert read_consumer(story.node, story.table, "from-kept", "--from", story.kept.consumer_position) == (NEW, [])
    read = ["consumer", "read", story.table, "from-lost", "--from", story.lost.consumer_position, "--until-idle"]
    assert LOST_POSITION in story.node.run(*read, code=1)


def test_a_consumer_skips_no_new_change(story):
    ids, _ = read_consumer(story.node, story.table, "indexer")
    assert ids[-len(NEW) :] == NEW


def test_a_position_is_refused_before_anything_new_is_written(tmp_path):
    with RunningSnapshots(tmp_path) as loss:
        shard = only_shard(loss.node, loss.table)
        loss.take_snapshots()
        # The first entry of the next leader gets the index of this change.
        loss.put("lost")
        [record] = tail(loss.node, loss.table)
        loss.go_back()
        start_after = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": record["sequenceNumber"]}
        with fails("TrimmedDataAccessException", LOST_POSITION):
            loss.node.streams.get_shard_iterator(**shard, **start_after)


def test_a_subscription_in_the_shards_of_a_lost_split(tmp_path):
    with RunningSnapshots(tmp_path) as loss:
        shard = only_shard(loss.node, loss.table)
        loss.take_snapshots()
        loss.node.run("table", "split", loss.table)
        loss.put("lost")
        [record] = tail(loss.node, loss.table)
        loss.go_back()
        loss.put(*NEW)
        story = Story(loss, None, None, shard | {"ShardId": record["shardId"]}, None, None)
        assert_lost_position(lambda: subscribe_after(story, record["sequenceNumber"]))


def test_readers_in_a_catalog_that_is_newer_than_the_log_skip_no_new_change(tmp_path):
    """Of five nodes, the three that have the partition go back. The other two keep the catalog as it was."""

    class FiveNodes(Loss):
        node_count = 5

    with FiveNodes(tmp_path) as loss, Function() as function:
        holder = loss.survivor
        holders = [holder, *loss.doomed]
        keepers = [node for node in loss.nodes if node not in holders]
        for node in holders:
            node.kill()
            shutil.copytree(node.data, snapshot_of(node))
        start(holders)
        loss.put(*LOST)
        read_consumer(holder, loss.table, "indexer")
        holder.run("trigger", "create", loss.table, function.url, "--name", "late", "--paused")
        for keeper in keepers:
            until("it knows the trigger", lambda keeper=keeper: keeper.json("trigger", "list"))
        for node in loss.nodes:
            node.kill()
        for node in holders:
            put_back(node)
        # Among these three, only a node with the newer catalog can be elected.
        for node in *keepers, holder:
            node.start()
        until("the catalog has a leader", lambda: "late" in holder.attempt("trigger", "list", timeout="2s").stdout)
        start(loss.doomed)

        loss.put(*NEW)
        ids, warnings = read_consumer(holder, loss.table, "indexer")
        assert ids == NEW
        assert warnings
        holder.run("trigger", "resume", "late")
        function.wait_for(*NEW)


def test_a_follower_ends_with_an_error(tmp_path):
    with contextlib.ExitStack() as stack:
        loss = stack.enter_context(RunningSnapshots(tmp_path))
        target = stack.enter_context(Served(tmp_path / "target"))
        words = [loss.table, "--from", loss.node.address, "--endpoint", target.address]
        follower = stack.enter_context(Follower(tmp_path, *words))
        target.run("follow", "status", loss.table, "--wait")
        loss.take_snapshots()
        loss.put("lost")
        until("the copy has the lost change", lambda: target.scan(loss.table, ConsistentRead=True))
        loss.go_back()
        loss.put(*NEW)
        assert "lost some" in follower.ends(1)
        assert "lost" in target.run("follow", "promote", loss.table, code=1)
