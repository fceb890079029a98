"""The archive lacks a part of a long stream. Every reader reports that, and goes on when the part is back."""

import json
import re
import time

import boto3
import botocore.config
import pytest
from botocore.exceptions import ClientError
from harness.holes import MISSING, ArchivingNode
from harness.nodes import until
from harness.served import fails, items
from service import Function, now

USERS = ["ann", "bob"]
VERSIONS = range(3)
# The exit code that says that nothing has happened.
UNAVAILABLE = 3
# The first version that each kind of hole removes.
HOLES = {"first": 0, "middle": 1, "last": 2, "listing": 0}


class Incident:
    """A table whose users have three versions. Each version's records are one chunk, and are only in the archive."""

    def __init__(self, node, kind):
        self.node = node
        self.lost = HOLES[kind]
        stream = ["--stream", "NEW_AND_OLD_IMAGES", "--retention", "30d"]
        node.run("table", "create", "users", "--key", "id:S", "--partitions", 1, *stream)
        # The time just before each version was written.
        self.before = []
        for version in VERSIONS:
            self.before.append(now())
            began_ms = int(time.time() * 1000)
            puts = [{"Put": {"TableName": "users", "Item": item}} for item in items(*USERS, version=str(version))]
            node.db.transact_write_items(TransactItems=puts)
            node.wait_until_archived(began_ms)
        node.wait_until_offloaded("users")
        chunks = node.chunks()
        assert len(chunks) == len(VERSIONS)
        self.path = chunks[0].parent if kind == "listing" else chunks[self.lost]

    def hole(self):
        return self.node.without(self.path)


@pytest.fixture(params=HOLES)
def incident(request, tmp_path):
    with ArchivingNode(tmp_path) as node:
        yield Incident(node, request.param)


def versions_of(records):
    return [int(record["newImage"]["version"]) for record in records]


def without_retries(node):
    config = botocore.config.Config(retries={"total_max_attempts": 1})
    return boto3.client("dynamodbstreams", endpoint_url=node.url, config=config)


def printed(output):
    return versions_of(map(json.loads, output.splitlines()))


def between(first, end):
    """The versions of the records from the version `first` up to, but without, the version `end`."""
    return [version for version in range(first, end) for _ in USERS]


def test_an_undo_a_search_and_an_earlier_version_fail_until_the_hole_is_closed(incident):
    node, lost = incident.node, incident.lost
    since = incident.before[lost]
    latest = node.scan("users", ConsistentRead=True)
    search = ["stream", "tail", "users", "--to", "now", "--output", "json", "--from"]
    get = ["item", "get", "users", '{"id":"ann"}', "--at", since]

    with incident.hole():
        # One range begins at the hole. Another one begins before the hole, if there is a record there.
        for start in {0, lost}:
            undo = node.fails_at_hole("undo", "users", "--from", incident.before[start], "--yes")
            assert (undo.returncode, "may have" in undo.stderr) == (UNAVAILABLE, False), undo
            node.fails_at_hole(*search, incident.before[start])
        node.fails_at_hole(*get)
        assert node.scan("users", ConsistentRead=True) == latest

    assert printed(node.run(*search, since)) == between(lost, len(VERSIONS))
    if lost == 0:
        assert "no such item" in node.run(*get, code=1)
    else:
        assert node.json(*get) == {"id": "ann", "version": str(lost - 1)}
    node.run("undo", "users", "--from", since, "--yes")
    assert node.scan("users", ConsistentRead=True) == (items(*USERS, version=str(lost - 1)) if lost else [])


@pytest.mark.parametrize(
    "command", [["stream", "tail", "users"], ["consumer", "read", "users", "index"]], ids=["subscription", "consumer"]
)
def test_a_reader_fails_at_the_hole_and_gets_every_record_afterwards(incident, command):
    node = incident.node
    read = [*command, "--until-idle", "--output", "json", "--from"]
    wanted = between(0, len(VERSIONS))

    with incident.hole():
        assert node.fails_at_hole(*read, incident.before[incident.lost]).stdout == ""
        done = node.attempt(*read, "trim-horizon", timeout="10s")
        assert (done.returncode, MISSING in done.stderr) == (UNAVAILABLE, True), done
        # The error may overtake records from before the hole.
        first = printed(done.stdout)
        assert first == between(0, incident.lost)[: len(first)]

    # A consumer goes on after the last record that it has acknowledged.
    rest = printed(node.run(*read, "trim-horizon"))
    assert rest == wanted[-len(rest) :]
    assert len(first) + len(rest) >= len(wanted)


def test_get_records_fails_at_the_hole_and_its_iterator_stays_valid(incident):
    node = incident.node
    streams = without_retries(node)
    arn = node.describe("users")["LatestStreamArn"]
    [shard] = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
    start = streams.get_shard_iterator(StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
    iterator = start["ShardIterator"]
    versions = []

    def has_read_the_latest_version():
        nonlocal iterator
        page = streams.get_records(ShardIterator=iterator, Limit=1)
        versions.extend(int(record["dynamodb"]["NewImage"]["version"]["S"]) for record in page["Records"])
        iterator = page["NextShardIterator"]
        return versions.count(VERSIONS[-1]) == len(USERS)

    with incident.hole(), fails("ServiceUnavailable", MISSING):
        until("GetRecords fails", has_read_the_latest_version, seconds=30)
    assert versions == between(0, incident.lost)
    until("all records are read", has_read_the_latest_version)
    assert versions == between(0, len(VERSIONS))


def test_a_trigger_waits_at_the_hole_and_says_why(incident):
    node = incident.node

    def last_result():
        [trigger] = node.json("trigger", "list")
        return trigger["lastResult"] or ""

    with Function() as function:
        create = ["trigger", "create", "users", function.url, "--format", "plain", "--from"]
        with incident.hole():
            node.fails_at_hole(*create, incident.before[incident.lost])
            node.run(*create, "trim-horizon")
            until("the trigger names the hole", lambda: MISSING in last_result(), seconds=30)
            assert "is blocked" in node.status()
            before_hole = between(0, incident.lost)
            until("the function has the records before the hole", lambda: len(function.handled) >= len(before_hole))
            assert versions_of(function.handled) == before_hole

        wanted = between(0, len(VERSIONS))
        until("the function has all records", lambda: len(function.handled) >= len(wanted))
        assert versions_of(function.handled) == wanted
        until("the trigger is well again", lambda: last_result() == "OK", seconds=30)


@pytest.mark.parametrize("incident", ["first"], indirect=True)
def test_a_range_after_the_chunk_that_follows_a_hole_can_be_undone(incident):
    node = incident.node
    with incident.hole():
        node.run("undo", "users", "--from", incident.before[2], "--yes")
        assert node.scan("users", ConsistentRead=True) == items(*USERS, version="1")
        node.fails_at_hole("undo", "users", "--from", incident.before[0])


def test_the_error_names_the_lost_object_also_for_a_reader_that_begins_within_it(tmp_path):
    with ArchivingNode(tmp_path) as node:
        stream = ["--stream", "NEW_IMAGE", "--retention", "30d"]
        node.run("table", "create", "users", "--key", "id:S", "--partitions", 1, *stream)
        for item in items(*map(str, range(20))):
            written_ms = int(time.time() * 1000)
            node.db.put_item(TableName="users", Item=item)
        node.wait_until_archived(written_ms)
        node.wait_until_offloaded("users")
        arn = node.describe("users")["LatestStreamArn"]
        [shard] = node.streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
        start = {"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
        first = node.streams.get_shard_iterator(**start)["ShardIterator"]
        within = node.streams.get_records(ShardIterator=first, Limit=19)["NextShardIterator"]

        lost = node.chunks()[-1]
        with node.without(lost), pytest.raises(ClientError, match=MISSING) as failure:
            without_retries(node).get_records(ShardIterator=within)
        [pattern] = re.findall(r"/log/([\d-]+\*)", str(failure.value))
        assert list(lost.parent.glob(pattern)) == [lost]


def test_a_time_is_found_in_cached_chunks_that_were_merged_since(tmp_path):
    with ArchivingNode(tmp_path) as node:
        incident = Incident(node, "last")
        # A node merges only after an hour. It reads the entries from its cache, so a merged chunk's name is enough.
        *earlier, newest = node.chunks()
        last, _, *stamps = newest.name.split("-")
        first = earlier[0].name.split("-")[1]
        newest.rename(newest.with_name("-".join([last, first, *stamps])))
        for chunk in earlier:
            chunk.unlink()

        read = ["stream", "tail", "users", "--until-idle", "--output", "json", "--from"]
        for version in VERSIONS:
            assert printed(node.run(*read, incident.before[version])) == between(version, len(VERSIONS))
