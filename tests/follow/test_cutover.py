"""What must keep `follow status`, `verify` and `promote` from succeeding."""

import pytest
from harness.follower import Follower
from harness.nodes import until
from harness.served import STREAM, Served, items


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("source"), "--memory") as served:
        yield served


@pytest.fixture
def copy(source, node, tmp_path):
    """The name of a table with the item `a`, and its follower, which has caught up."""
    name = source.create(items("a"), StreamSpecification=STREAM)
    with Follower(tmp_path, name, "--from", source.address, "--endpoint", node.address) as follower:
        node.run("follow", "status", name, "--wait")
        yield name, follower


def test_records_that_a_short_retention_has_trimmed_are_a_gap(source, copy):
    name, follower = copy
    follower.__exit__()
    source.db.put_item(TableName=name, Item=items("lost")[0])
    source.run("stream", "retention", name, "1s", "--yes")
    tail = ["stream", "tail", name, "--from", "trim-horizon", "--until-idle"]
    until("the record is trimmed", lambda: "lost" not in source.run(*tail))
    source.run("stream", "retention", name, "24h")
    assert "trimmed" in follower.__enter__().ends(1)


def test_a_table_with_the_name_of_a_deleted_copy_is_none(node, copy):
    name, follower = copy
    node.db.delete_table(TableName=name)
    node.create(TableName=name)
    assert "is no copy" in node.run("follow", "status", name, code=1)
    assert "is deleted" in follower.ends(1)


def test_a_copy_without_progress_must_be_compared(source, node, copy):
    name, follower = copy
    follower.__exit__()
    node.db.delete_table(TableName=f"{name}.follow")
    assert "give --from" in node.run("follow", "promote", name, code=1)
    assert node.json("follow", "promote", name, "--from", source.address)["proof"] == "COMPARED"


def test_a_deleted_source_must_have_had_no_later_stream(source, node, copy):
    name, _ = copy
    source.run("stream", "disable", "--yes", name)
    source.db.update_table(TableName=name, StreamSpecification=STREAM)
    source.active(name)
    source.db.delete_table(TableName=name)
    assert "later stream" in node.run("follow", "promote", name, code=1)


def test_the_time_to_live_is_the_one_that_the_source_has_at_the_promotion(source, node, copy):
    name, follower = copy
    source.db.update_time_to_live(TableName=name, TimeToLiveSpecification={"Enabled": True, "AttributeName": "ends"})
    source.run("stream", "disable", "--yes", name)
    follower.ends(1)
    assert node.json("follow", "promote", name)["timeToLiveAttribute"] == "ends"
