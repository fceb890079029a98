"""A recovery from a leader whose log ends with writes that it could not commit.

The other replicas have committed other changes at the same places, and a reader has got those.
"""

import concurrent.futures

import boto3
import botocore.config
import botocore.exceptions
import pytest
from harness.nodes import until
from harness.recoveries import ClusterLoss, PartitionLoss
from harness.served import fails, items
from readers import id_of, only_shard, read_until, tail

LOST_POSITION = "survived a recovery"


def make_leader_the_survivor(loss):
    def leader_id():
        [partition] = loss.nodes[0].json("table", "describe", loss.table)["partitions"]
        return partition.get("leader")

    holders = [loss.survivor, *loss.doomed]
    loss.survivor = loss.node = loss.nodes[until("the partition has a leader", leader_id) - 1]
    loss.doomed = [node for node in holders if node is not loss.survivor]


def write_without_majority(loss, count):
    """Kills the followers, and has the leader log writes. The leader commits none of them."""

    # The writes must arrive while the leader's lease lasts. On a busy machine, a command would take longer to start.
    config = botocore.config.Config(read_timeout=3, retries={"total_max_attempts": 1})
    client = boto3.client("dynamodb", endpoint_url=loss.survivor.url, config=config)
    client.describe_table(TableName=loss.table)

    def put(number):
        with pytest.raises((botocore.exceptions.ClientError, botocore.exceptions.ReadTimeoutError)):
            client.put_item(TableName=loss.table, Item=items(f"unknown{number}")[0])

    for node in loss.doomed:
        node.kill()
    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        list(pool.map(put, range(count)))


@pytest.mark.parametrize("kind", [ClusterLoss, PartitionLoss], ids=["cluster", "partition"])
def test_a_position_among_the_unconfirmed_writes_is_refused(kind, tmp_path):
    with kind(tmp_path) as loss:
        shard = only_shard(loss.node, loss.table)
        loss.node.run("cluster", "status", "--wait=2m")
        make_leader_the_survivor(loss)
        loss.put("kept")
        first = loss.node.streams.get_shard_iterator(**shard, ShardIteratorType="TRIM_HORIZON")["ShardIterator"]
        [kept], after_kept = read_until(loss.node, first, "kept")
        write_without_majority(loss, 8)
        loss.survivor.kill()

        # The new leader's first entry has the index of the first unconfirmed write.
        for node in loss.doomed:
            node.start()
        loss.node = loss.doomed[0]
        until("the other replicas serve", loss.node.is_ready)
        assert loss.ids() == ["kept"]
        after_election = loss.node.streams.get_records(ShardIterator=after_kept)["NextShardIterator"]

        loss.recover()
        assert "can miss its last change" in loss.report["warnings"][0]
        loss.node.db.put_item(TableName=loss.table, Item=items("new")[0])
        unknown = [id for id in loss.ids() if id.startswith("unknown")]
        assert unknown, "the old leader has logged no write"
        with fails("TrimmedDataAccessException", LOST_POSITION):
            loss.node.streams.get_records(ShardIterator=after_election)
        records, _ = read_until(loss.node, after_kept, "new")
        assert sorted(map(id_of, records)) == ["new", *unknown]
        assert int(tail(loss.node, loss.table)[0]["sequenceNumber"]) == int(kept["dynamodb"]["SequenceNumber"])


def test_a_position_is_refused_also_if_the_leader_has_not_noted_its_unconfirmed_writes(tmp_path):
    with ClusterLoss(tmp_path) as loss:
        shard = only_shard(loss.node, loss.table)
        loss.node.run("cluster", "status", "--wait=2m")
        make_leader_the_survivor(loss)
        loss.put("kept")
        first = loss.node.streams.get_shard_iterator(**shard, ShardIteratorType="TRIM_HORIZON")["ShardIterator"]
        _, after_kept = read_until(loss.node, first, "kept")
        write_without_majority(loss, 8)
        loss.survivor.kill()
        # A leader that crashes at once has not written this file yet.
        (loss.survivor.data / "unconfirmed.json").unlink()

        for node in loss.doomed:
            node.start()
        loss.node = loss.doomed[0]
        until("the other replicas serve", loss.node.is_ready)
        assert loss.ids() == ["kept"]
        after_election = loss.node.streams.get_records(ShardIterator=after_kept)["NextShardIterator"]

        loss.recover()
        assert any(id.startswith("unknown") for id in loss.ids()), "the old leader has logged no write"
        with fails("TrimmedDataAccessException", LOST_POSITION):
            loss.node.streams.get_records(ShardIterator=after_election)
