"""`follow` between clusters, from moto, and through a proxy that misbehaves as DynamoDB may."""

import contextlib
import http.client
import http.server
import json
import os
import random
import signal
import threading

import boto3
import botocore.exceptions
import pytest
from harness.follower import Follower
from harness.nodes import until
from harness.served import KEY, STREAM, Served, cluster, fails, items, new_name

ERRORS = (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError)
INDEXED = {
    "AttributeDefinitions": [*KEY["AttributeDefinitions"], {"AttributeName": "v", "AttributeType": "S"}],
    "GlobalSecondaryIndexes": [
        {
            "IndexName": "by_v",
            "KeySchema": [{"AttributeName": "v", "KeyType": "HASH"}],
            "Projection": {"ProjectionType": "ALL"},
        }
    ],
}


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("source"), "--memory", "--shard-rollover", "2s") as served:
        yield served


class Writer(threading.Thread):
    """Changes and deletes items, some of them often."""

    def __init__(self, db, table, count):
        super().__init__(daemon=True)
        self.db, self.table, self.count, self.done, self.ending = db, table, count, 0, threading.Event()
        for first in range(0, count, 25):
            puts = [{"PutRequest": {"Item": item}} for item in items(*map(str, range(first, first + 25)), v="first")]
            db.batch_write_item(RequestItems={table: puts})

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.ending.set()
        self.join()

    def run(self):
        chance = random.Random(1)
        while not self.ending.is_set():
            id = str(chance.randrange(3 if chance.random() < 0.1 else self.count))
            with contextlib.suppress(*ERRORS):
                if chance.random() < 0.3:
                    self.db.delete_item(TableName=self.table, Key=items(id)[0])
                else:
                    self.db.put_item(TableName=self.table, Item=items(id, v=str(self.done))[0])
                self.done += 1

    def go_on(self):
        count = self.done + 100
        until("the writer goes on", lambda: self.done > count)


def scan(db, table):
    pages = db.get_paginator("scan").paginate(TableName=table, ConsistentRead=True)
    return sorted((item for page in pages for item in page["Items"]), key=lambda item: str(item["id"]))


def test_a_copy_stays_whole_while_its_source_splits_and_everything_is_killed(tmp_path):
    with cluster(tmp_path / "a", "--shard-rollover", "2s") as sources, cluster(tmp_path / "b") as copies:
        source, copy = sources[0], copies[0]
        name = source.create(StreamSpecification=STREAM, **INDEXED)
        ends = [",".join(it.address for it in reversed(nodes)) for nodes in (sources, copies)]
        words = [name, "--from", ends[0], "--endpoint", ends[1], "--rate", "200"]
        with contextlib.ExitStack() as stack:
            with Writer(source.db, name, 2000) as writer:
                first = stack.enter_context(Follower(tmp_path, *words))
                until("it copies", lambda: first.is_in("COPYING"))
                source.run("table", "split", name)
                first.restart()
                until("it copies again", lambda: first.is_in("COPYING"))
                second = stack.enter_context(Follower(tmp_path, *words))
                until("the second stands by", lambda: second.is_in("STANDING_BY"))
                sources[2].kill()
                until("it follows", lambda: first.is_in("FOLLOWING") or second.is_in("FOLLOWING"))
                sources[2].start()
                source.run("table", "split", name)
                first.process.send_signal(signal.SIGSTOP)  # it wakes up with old positions
                copies[2].kill()
                until("the second takes over", lambda: second.is_in("FOLLOWING"))
                writer.go_on()
                first.process.send_signal(signal.SIGCONT)
                writer.go_on()
                second.restart()
                writer.go_on()
            assert copy.json("follow", "promote", name)["proof"] == "CONFIRMED"
            assert all("PROMOTED" in it.ends(0) for it in (first, second))
        expected = scan(source.db, name)
        assert scan(copy.db, name) == expected
        until("the index has followed", lambda: copy.scan(name, IndexName="by_v") == expected)


def test_the_copy_of_an_encrypted_table_is_not_stored_in_the_clear(source, tmp_path):
    name = source.create(items("a"), StreamSpecification=STREAM, SSESpecification={"Enabled": True})
    with Served(tmp_path) as plain:
        with Follower(tmp_path, name, "--from", source.address, "--endpoint", plain.address) as follower:
            assert "asks for encryption" in follower.ends(1)
        assert not plain.exists(name)


def test_a_copy_is_read_only_until_it_is_promoted(source, node, tmp_path):
    large = {"id": {"S": "large"}, "b": {"B": os.urandom(390_000)}, "set": {"NS": ["2", "1"]}}
    name = source.create([large, *items("a")], StreamSpecification=STREAM)
    expiry = {"Enabled": True, "AttributeName": "ttl"}
    source.db.update_time_to_live(TableName=name, TimeToLiveSpecification=expiry)
    source.db.batch_write_item(RequestItems={name: [{"PutRequest": {"Item": it}} for it in items(*"bcdef")]})
    words = [name, "--from", source.address, "--endpoint", node.address, "--rate", "1", "--segments", "1"]
    with Follower(tmp_path, *words) as follower:
        until("it copies", lambda: follower.is_in("COPYING"))
        source.db.put_item(TableName=name, Item=large | {"b": {"B": os.urandom(390_000)}})  # spooled in pieces
        assert node.json("follow", "status", name, "--wait")["items"] == 7
        put = {"TableName": name, "Item": items("x")[0]}
        for write in [
            lambda: node.db.put_item(**put),
            lambda: node.db.delete_item(TableName=name, Key=put["Item"]),
            lambda: node.db.batch_write_item(RequestItems={name: [{"PutRequest": {"Item": put["Item"]}}]}),
            lambda: node.db.transact_write_items(TransactItems=[{"Put": put}]),
            lambda: node.db.execute_statement(Statement=f"INSERT INTO {name} VALUE {{'id': 'x'}}"),
        ]:
            with fails("AccessDeniedException", "read-only copy"):
                write()
        assert "read-only copy" in node.run("item", "put", name, '{"id":"x"}', code=2)
        assert node.json("follow", "verify", name)["equal"]
    source.db.delete_item(TableName=name, Key=items("a")[0])
    for item in items("b", "new", v="2"):
        source.db.put_item(TableName=name, Item=item)
    output = node.run("follow", "verify", name, code=1)
    assert all(word in output for word in ("extra", "different", "missing", "3 items differ"))
    assert node.db.describe_time_to_live(TableName=name)["TimeToLiveDescription"]["TimeToLiveStatus"] == "DISABLED"
    node.run("follow", "promote", name)
    assert node.scan(name) == source.scan(name)
    assert node.json("follow", "verify", name, "--rate", "1000")["equal"]
    node.db.put_item(**put)
    assert node.db.describe_time_to_live(TableName=name)["TimeToLiveDescription"]["AttributeName"] == "ttl"
    assert not node.exists(f"{name}.follow")
    assert "exists, and is no copy" in node.run("follow", name, "--from", source.address, code=1)


def test_a_follower_stops_at_what_it_cannot_follow(source, node, tmp_path):
    ends = ["--from", source.address, "--endpoint", node.address]
    assert "has no table" in node.run("follow", "nowhere", *ends[:2], code=1)
    keys_only = source.create(StreamSpecification=STREAM | {"StreamViewType": "KEYS_ONLY"})
    assert "needs a stream with NEW_IMAGE" in node.run("follow", keys_only, *ends[:2], code=1)
    assert not node.exists(keys_only)

    name = source.create(items("a"), StreamSpecification=STREAM)
    with Follower(tmp_path, name, *ends) as follower:
        until("it follows", lambda: follower.is_in("FOLLOWING"))
        source.db.put_item(TableName=name, Item=items("last")[0])
        source.run("stream", "disable", "--yes", name)
        assert "its stream is off" in follower.ends(1)
    assert node.scan(name) == items("a", "last")
    assert node.json("follow", "promote", name, "--dry-run")["proof"] == "STREAM_ENDED"
    source.db.put_item(TableName=name, Item=items("unrecorded")[0])
    source.db.update_table(TableName=name, StreamSpecification=STREAM)
    assert "unrecorded" in node.run("follow", "promote", name, code=1)
    with fails("AccessDeniedException", "read-only copy"):
        node.db.put_item(TableName=name, Item=items("x")[0])

    source.run("table", "create", "brief", "--key", "id:S", "--stream", "NEW_IMAGE", "--retention", "3s")
    with Follower(tmp_path, "brief", *ends) as follower:
        until("it follows", lambda: follower.is_in("FOLLOWING"))
    source.db.put_item(TableName="brief", Item=items("lost")[0])
    tail = ["stream", "tail", "brief", "--from", "trim-horizon", "--until-idle"]
    until("the record is trimmed", lambda: "lost" not in source.run(*tail))
    with Follower(tmp_path, "brief", *ends) as follower:
        assert "trimmed" in follower.ends(1)


def test_an_item_that_does_not_fit_an_index_is_left_out_of_it(source, node, tmp_path):
    odd = [items("number")[0] | {"v": {"N": "1"}}, *items("empty", v=""), *items("long", v="x" * 3000)]
    name = source.create([*odd, *items("fit", v="x")], StreamSpecification=STREAM)
    [index] = INDEXED["GlobalSecondaryIndexes"]
    types = INDEXED["AttributeDefinitions"]
    source.db.update_table(TableName=name, AttributeDefinitions=types, GlobalSecondaryIndexUpdates=[{"Create": index}])
    with Follower(tmp_path, name, "--from", source.address, "--endpoint", node.address):
        node.run("follow", "status", name, "--wait")
    assert node.scan(name) == source.scan(name)
    assert until("the index has followed", lambda: node.scan(name, IndexName="by_v")) == items("fit", v="x")


class Moody(http.server.BaseHTTPRequestHandler):
    """Throttles, fails after it has passed a call on, and returns empty pages."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        body, draw = self.rfile.read(int(self.headers["Content-Length"])), random.random()
        self.server.tokens.add(self.headers["X-Amz-Security-Token"])
        if draw < 0.2:
            status, answer = 400, b'{"__type":"x#ProvisionedThroughputExceededException"}'
        elif draw < 0.6 and self.headers["X-Amz-Target"].endswith("GetRecords"):
            page = {"Records": [], "NextShardIterator": json.loads(body)["ShardIterator"]}
            status, answer = 200, json.dumps(page).encode()
        else:
            with contextlib.closing(http.client.HTTPConnection(self.server.behind)) as connection:
                connection.request("POST", "/", body, dict(self.headers))
                response = connection.getresponse()
                status, answer = (500, b"{}") if draw > 0.9 else (response.status, response.read())
        self.send_response(status)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def moody(address):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Moody) as server:
        server.behind, server.tokens, server.address = address, set(), f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def test_throttling_and_empty_pages_lose_nothing(source, node, tmp_path):
    name = source.create(StreamSpecification=STREAM)
    (tmp_path / "config").write_text(
        "[profile work]\ncredential_process = cat keys.json\n".replace("keys", f"{tmp_path}/keys")
    )
    (tmp_path / "keys.json").write_text(
        json.dumps({"AccessKeyId": "a", "SecretAccessKey": "b" * 20, "SessionToken": "t"})
    )
    with moody(source.address) as front, moody(node.address) as back:
        words = [name, "--from", front.address, "--to", back.address, "--profile", "work"]
        writer, follower = (
            Writer(source.db, name, 500),
            Follower(tmp_path, *words, AWS_CONFIG_FILE=f"{tmp_path}/config"),
        )
        with follower:
            with writer:
                until("it has begun", lambda: follower.is_in("COPYING", "CATCHING_UP", "FOLLOWING"))
                source.run("table", "split", name)
                writer.go_on()
            until(
                "they are equal",
                lambda: follower.is_in("FOLLOWING", "CATCHING_UP") and node.scan(name) == source.scan(name),
            )
        assert front.tokens == back.tokens == {"t"}


def test_moto_is_followed_and_follows(moto, node, tmp_path):
    db, name = boto3.client("dynamodb", endpoint_url=moto), new_name()
    db.create_table(TableName=name, BillingMode="PAY_PER_REQUEST", StreamSpecification=STREAM, **KEY | INDEXED)
    writer = Writer(db, name, 200)
    with Follower(tmp_path, name, "--from", moto, "--endpoint", node.address, "--segments", "2") as follower:
        until("it follows", lambda: follower.is_in("FOLLOWING"))
        with writer:
            writer.go_on()
            follower.restart()
            writer.go_on()
        assert node.json("follow", "promote", name)["proof"] == "COMPARED"
    assert node.scan(name) == scan(db, name)
    back = [name, "--from", node.address, "--to", moto, "--as", f"{name}_back", "--segments", "1"]
    with Follower(tmp_path, *back) as follower:
        until("it follows", lambda: follower.is_in("FOLLOWING"))
        node.db.put_item(TableName=name, Item=items("back", v="1")[0])
        until("they are equal", lambda: scan(db, f"{name}_back") == node.scan(name))
