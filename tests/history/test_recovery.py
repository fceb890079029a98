"""What each kind of reader sees after `recover` has lost changes that the reader had got.

Both kinds of recovery run once. The tests then look at the result, and change nothing that another test reads.
"""

import dataclasses
import subprocess

import grpc
import pytest
from harness.nodes import TIMEOUT_SECONDS, until
from harness.recoveries import ClusterLoss, Loss, PartitionLoss
from harness.served import PROGRAM, STREAM, Served, fails, items, run
from readers import Function, Grpc, id_of, json_lines, only_shard, read_until, tail

KEPT = [f"kept{number}" for number in range(3)]
LOST = [f"lost{number}" for number in range(8)]
# There are more of these, so that the new log grows past every lost position.
NEW = [f"new{number:02}" for number in range(40)]
LOST_POSITION = "survived a recovery"
RECOVERED = "the partition was recovered, so changes that this consumer got earlier may be lost"


@dataclasses.dataclass
class Positions:
    """What readers have saved after one record."""

    iterator: str
    sequence_number: str
    consumer_position: str
    search_token: str


@dataclasses.dataclass
class Story:
    loss: Loss
    function: Function
    paused_function: Function
    shard: dict
    kept: Positions
    lost: Positions

    @property
    def node(self):
        return self.loss.node

    @property
    def table(self):
        return self.loss.table


def read_consumer(node, table, name, *flags):
    """The keys that a consumer gets, and the warnings that come with them."""
    words = ["consumer", "read", table, name, *flags, "--until-idle", "--output", "json"]
    done = node.attempt(*words)
    ids = [record["keys"]["id"] for record in json_lines(done.stdout)]
    # Each of these lines begins with the id of a shard.
    lines = [line for line in done.stderr.splitlines() if not line.startswith("error: ")]
    warnings = [line.partition(": ")[2] for line in lines if not line.endswith("is read here")]
    has_gap = any(warning.startswith("changes before these were") for warning in warnings)
    assert done.returncode == int(has_gap), done
    return ids, warnings


def search(node, shard, **members):
    return Grpc(node).call("Streams.SearchRecords", {"streamArn": shard["StreamArn"], "limit": 1, **members})


def save_positions(loss, shard, last_id):
    node = loss.node
    first = node.streams.get_shard_iterator(**shard, ShardIteratorType="TRIM_HORIZON")["ShardIterator"]
    records, iterator = read_until(node, first, last_id)
    read_consumer(node, loss.table, "indexer")
    return Positions(
        iterator=iterator,
        sequence_number=records[-1]["dynamodb"]["SequenceNumber"],
        consumer_position=node.json("consumer", "describe", loss.table, "indexer")["position"],
        search_token=search(node, shard)["nextPageToken"],
    )


@pytest.fixture(scope="module", params=[ClusterLoss, PartitionLoss], ids=["cluster", "partition"])
def story(request, tmp_path_factory):
    with request.param(tmp_path_factory.mktemp("loss")) as loss, Function() as function, Function() as paused:
        loss.node.run("trigger", "create", loss.table, function.url, "--name", "verify", "--batch-size", 1)
        loss.node.run("trigger", "create", loss.table, paused.url, "--name", "paused", "--paused")
        shard = only_shard(loss.node, loss.table)
        loss.put(*KEPT)
        function.wait_for(*KEPT)
        kept = save_positions(loss, shard, KEPT[-1])
        read_consumer(loss.node, loss.table, "sleeper")

        loss.stop_survivor()
        loss.put(*LOST)
        function.wait_for(*LOST)
        lost = save_positions(loss, shard, LOST[-1])
        loss.node.run("trigger", "rewind", "paused", "--to", "latest", "--yes")

        loss.recover()
        loss.put(*NEW)
        assert loss.ids() == KEPT + NEW
        yield Story(loss, function, paused, shard, kept, lost)


def iterator_after(story, sequence_number, kind="AFTER_SEQUENCE_NUMBER"):
    start = {"ShardIteratorType": kind, "SequenceNumber": sequence_number}
    return story.node.streams.get_shard_iterator(**story.shard, **start)["ShardIterator"]


def ids_from(story, iterator):
    records, _ = read_until(story.node, iterator, NEW[-1])
    return [id_of(record) for record in records]


def subscribe_after(story, sequence_number):
    """The keys up to that of the last write."""
    resume = [{"shardId": story.shard["ShardId"], "sequenceNumber": sequence_number}]
    request = {"streamArn": story.shard["StreamArn"], "start": "SHARD_ITERATOR_TYPE_TRIM_HORIZON", "resume": resume}
    ids = []
    for response in Grpc(story.node).responses("Streams.Subscribe", request):
        ids += [record["keys"]["attributes"]["id"]["s"] for record in response.get("records", [])]
        if NEW[-1] in ids:
            break
    return ids


def assert_lost_position(call):
    with pytest.raises(grpc.RpcError) as raised:
        call()
    assert raised.value.code() == grpc.StatusCode.FAILED_PRECONDITION
    assert LOST_POSITION in raised.value.details()


def test_a_trigger_delivers_every_new_change_with_an_id_and_a_batch_name_of_its_own(story):
    story.function.wait_for(*NEW)
    changes = len(KEPT + LOST + NEW)
    assert len(story.function.event_ids()) == changes
    assert len(story.function.batch_names()) == changes
    assert len({record["dynamodb"]["SequenceNumber"] for record in story.function.records()}) == changes


def test_a_trigger_shows_the_recovery_until_that_is_dismissed(story):
    warning = f"Trigger verify of table {story.table} may have delivered changes that were lost"
    assert warning in story.node.status()
    assert "may have delivered" in story.node.run("trigger", "describe", "verify")
    story.node.run("trigger", "dismiss", "verify")
    assert warning not in story.node.status()


def test_a_paused_trigger_that_was_moved_among_the_lost_changes_gets_all_new_ones(story):
    if isinstance(story.loss, PartitionLoss):
        # Only here has the catalog survived that knew the trigger's position.
        [shard] = story.node.json("trigger", "describe", "paused")["shards"]
        assert "recovery" in shard["lastError"]
    story.node.run("trigger", "resume", "paused")
    story.paused_function.wait_for(*NEW)


def test_surviving_records_keep_their_ids_and_numbers(story):
    def labels(event_id, sequence_number):
        return event_id, int(sequence_number)

    delivered = [record for record in story.function.records() if id_of(record) in KEPT]
    before = {labels(record["eventID"], record["dynamodb"]["SequenceNumber"]) for record in delivered}
    records = tail(story.node, story.table)[: len(KEPT)]
    assert {labels(record["eventId"], record["sequenceNumber"]) for record in records} == before


def test_new_sequence_numbers_are_higher_than_the_lost_ones(story):
    first_new = tail(story.node, story.table)[len(KEPT)]
    assert int(first_new["sequenceNumber"]) > int(story.lost.sequence_number)


def test_an_iterator(story):
    assert ids_from(story, story.kept.iterator) == NEW
    with fails("TrimmedDataAccessException", LOST_POSITION):
        story.node.streams.get_records(ShardIterator=story.lost.iterator)


def test_a_sequence_number(story):
    assert ids_from(story, iterator_after(story, story.kept.sequence_number)) == NEW
    for kind in ("AT_SEQUENCE_NUMBER", "AFTER_SEQUENCE_NUMBER"):
        with fails("TrimmedDataAccessException", LOST_POSITION):
            iterator_after(story, story.lost.sequence_number, kind)


def test_a_sequence_number_from_after_the_recovery(story):
    first_new = tail(story.node, story.table)[len(KEPT)]["sequenceNumber"]
    assert ids_from(story, iterator_after(story, first_new)) == NEW[1:]
    assert subscribe_after(story, first_new) == NEW[1:]


def test_a_subscription(story):
    assert subscribe_after(story, story.kept.sequence_number) == NEW
    assert_lost_position(lambda: subscribe_after(story, story.lost.sequence_number))


def test_the_next_page_of_a_search(story):
    assert_lost_position(lambda: search(story.node, story.shard, pageToken=story.lost.search_token))


def test_a_saved_position_of_a_consumer(story):
    assert read_consumer(story.node, story.table, "from-kept", "--from", story.kept.consumer_position) == (NEW, [])
    read = ["consumer", "read", story.table, "from-lost", "--from", story.lost.consumer_position, "--until-idle"]
    assert LOST_POSITION in story.node.run(*read, code=1)


def test_a_consumer_that_got_no_lost_change_is_told_of_the_recovery_once_and_of_no_gap(story):
    assert read_consumer(story.node, story.table, "sleeper") == (NEW, [RECOVERED])
    assert read_consumer(story.node, story.table, "sleeper") == ([], [])


def test_a_consumer_that_got_lost_changes_is_also_told_of_a_gap_if_the_cluster_knows_that(story):
    ids, warnings = read_consumer(story.node, story.table, "indexer")
    assert ids == NEW
    if isinstance(story.loss, PartitionLoss):
        # Only here has the catalog survived that knew the consumer's position.
        assert warnings.pop(0).startswith("changes before these were")
    assert warnings == [RECOVERED]
    assert read_consumer(story.node, story.table, "indexer") == ([], [])


@pytest.mark.parametrize("unread", [[], ["unread"]], ids=["at the end", "behind"])
def test_a_consumer_of_a_quiet_table_is_told_of_the_recovery_once(tmp_path, unread):
    with Served(tmp_path) as node:
        table = node.create(items("read"), StreamSpecification=STREAM)
        read_consumer(node, table, "indexer")
        for item in items(*unread):
            node.db.put_item(TableName=table, Item=item)
        node.stop()
        run("recover", "--data", node.data, "--yes")
        node.restart()
        assert read_consumer(node, table, "indexer") == (unread, [RECOVERED])
        assert read_consumer(node, table, "indexer") == ([], [])


def test_positions_in_the_shards_of_a_lost_split(tmp_path):
    """A new split gives its partitions the numbers of the lost ones."""
    with ClusterLoss(tmp_path) as loss, Function() as function:
        loss.node.run("trigger", "create", loss.table, function.url, "--batch-size", 1)
        arn = only_shard(loss.node, loss.table)["StreamArn"]
        loss.stop_survivor()
        loss.node.run("table", "split", loss.table)
        loss.put(*LOST)
        function.wait_for(*LOST)
        last_numbers = {record["shardId"]: record["sequenceNumber"] for record in tail(loss.node, loss.table)}
        assert len(last_numbers) == 2

        loss.recover()
        loss.node.run("table", "split", loss.table)
        loss.put(*NEW)
        function.wait_for(*NEW)
        assert len(function.event_ids()) == len(function.batch_names()) == len(LOST + NEW)
        for shard_id, number in last_numbers.items():
            start = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": number}
            with fails("TrimmedDataAccessException", LOST_POSITION):
                loss.node.streams.get_shard_iterator(StreamArn=arn, ShardId=shard_id, **start)


def test_a_running_tail_ends_with_an_error(tmp_path):
    with ClusterLoss(tmp_path) as loss:
        loss.put(*KEPT)
        endpoints = ",".join(node.address for node in loss.nodes)
        command = [PROGRAM, "stream", "tail", loss.table, "--from", "trim-horizon", "--endpoint", endpoints]
        output = tmp_path / "tail"
        with output.open("w") as file:
            process = subprocess.Popen(command, stdout=file, stderr=file)
        try:
            loss.stop_survivor()
            loss.put(*LOST)
            until("the lost changes are printed", lambda: LOST[-1] in output.read_text())
            loss.recover()
            loss.put(*NEW)
            until("the command goes on or ends", lambda: process.poll() is not None or NEW[-1] in output.read_text())
            assert process.poll() == 1, output.read_text()
            assert LOST_POSITION in output.read_text()
        finally:
            process.kill()
            process.wait(TIMEOUT_SECONDS)
