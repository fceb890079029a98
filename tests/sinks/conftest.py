"""A node, destinations and sinks. The tests with `opensearch` in their names are of the long tier."""

import contextlib
import datetime
import json
import urllib.request

import pytest
from boto3.dynamodb.types import TypeDeserializer, TypeSerializer
from harness.destinations import PASSWORD, Nats, OpenSearch, Postgres
from harness.nodes import until
from harness.served import STREAM, Served, new_name
from harness.sinks import Sink


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("node"), "--memory", "--partitions", "2") as served:
        yield served


def shared(kind):
    @pytest.fixture(scope="session", name=kind.__name__.lower())
    def fixture():
        with kind() as server:
            yield server

    return fixture


postgres, nats, opensearch = map(shared, (Postgres, Nats, OpenSearch))


@pytest.fixture(params=["postgres", "opensearch"])
def mirror(request):
    return request.getfixturevalue(request.param)


@pytest.fixture(params=["postgres", "nats", "opensearch"])
def destination(request):
    return request.getfixturevalue(request.param)


def plain(destination):
    """The flags with which `destination.items` can read what a sink has sent."""
    return ["--format", "plain"] if isinstance(destination, Nats) else []


class Table:
    def __init__(self, node, *items, keys=(("id", "S"),), name=None):
        schema = [
            {"AttributeName": it, "KeyType": role} for (it, _), role in zip(keys, ["HASH", "RANGE"], strict=False)
        ]
        types = [{"AttributeName": it, "AttributeType": kind} for it, kind in keys]
        self.node, self.name = node, name or new_name()
        node.create(TableName=self.name, StreamSpecification=STREAM, KeySchema=schema, AttributeDefinitions=types)
        self.put(*items)

    def __str__(self):
        return self.name

    def put(self, *items):
        for item in items:
            self.node.db.put_item(TableName=self.name, Item=TypeSerializer().serialize(item)["M"])

    def delete(self, **key):
        self.node.db.delete_item(TableName=self.name, Key=TypeSerializer().serialize(key)["M"])

    def items(self):
        return [TypeDeserializer().deserialize({"M": it}) for it in self.node.scan(self.name, ConsistentRead=True)]

    @contextlib.contextmanager
    def gap(self):
        self.node.run("stream", "disable", "--yes", self)
        yield
        self.node.run("stream", "enable", self)

    def sink(self, destination, *flags, code=0):
        said = self.node.run(
            "sink", self, "--to", getattr(destination, "url", destination), "--until-idle", *flags, code=code
        )
        assert PASSWORD not in said
        return said

    def verify(self, mirror, code=0):
        return self.node.run("sink", "verify", self, "--to", mirror.url, code=code)

    @property
    def on_failure(self):
        """The flags for a failure table of its own."""
        return ["--on-failure", f"table:{self}-failures"]

    def failed_ids(self):
        """The ids of the items that this failure table has."""
        failures = self.node.db.scan(TableName=f"{self}-failures", ConsistentRead=True)["Items"]
        return sorted({json.loads(failure["Key"]["S"])["id"] for failure in failures if "Key" in failure})

    def retry(self, destination, code=0):
        return self.node.run("sink", "retry", self, "--to", destination.url, *self.on_failure, code=code)

    def is_mirrored(self, destination):
        return by_id(destination.items(self)) == by_id(self.items())


def by_id(items):
    return sorted(items, key=lambda item: item["id"])


def numbered(count, **attributes):
    """Items whose ids are in the order of their numbers."""
    return [{"id": f"{number:03}"} | attributes for number in range(count)]


def rfc3339(seconds):
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).isoformat(timespec="milliseconds")


def metrics_at(address):
    with urllib.request.urlopen(f"http://{address}/metrics") as response:
        return response.read().decode()


def exit_code(sink):
    """Waits until a sink has ended by itself."""
    until("the sink ends", lambda: sink.process.poll() is not None)
    return sink.process.returncode


def stop(sink):
    """Unlike a kill, this frees the sink's leases at once."""
    sink.process.terminate()
    assert exit_code(sink) == 0


def problem_with(sink, words):
    """Waits until a sink reports a problem that has these words, and returns that report."""
    seen = len(sink.reports())

    def find():
        assert sink.process.poll() is None
        return next((report for report in sink.reports()[seen:] if words in (report["problem"] or "")), None)

    return until(f"the sink reports {words!r}", find)


@pytest.fixture
def start(tmp_path):
    """Starts sinks that go on."""
    sinks = []

    def start(nodes, *words):
        sinks.append(Sink(tmp_path / f"sink{len(sinks)}", nodes, words))
        return sinks[-1]

    yield start
    for sink in sinks:
        sink.kill()
        print(sink.path.name, sink.reports()[-1:])
