"""After a recovery of the source, only a comparison proves a copy."""

from harness.follower import Follower
from harness.nodes import until
from harness.recoveries import ClusterLoss
from harness.served import STREAM, Served, items, run


def ids_in(node, table):
    return [item["id"]["S"] for item in node.scan(table, ConsistentRead=True)]


def test_a_copy_with_lost_changes_is_not_promoted(node, tmp_path):
    with ClusterLoss(tmp_path) as loss:
        loss.put("kept")
        sources = ",".join(source.address for source in loss.nodes)
        with Follower(tmp_path, loss.table, "--from", sources, "--endpoint", node.address) as follower:
            node.run("follow", "status", loss.table, "--wait")
            loss.stop_survivor()
            loss.put("lost")
            until("the copy has the lost change", lambda: "lost" in ids_in(node, loss.table))
            loss.recover()
            # The new log grows past the follower's position.
            loss.put(*(f"new{number}" for number in range(20)))
            assert "recovery" in follower.ends(1)
        node.run("follow", "status", loss.table, code=1)
        assert "lost" in node.run("follow", "promote", loss.table, code=1)


def test_a_copy_that_lacks_nothing_is_promoted_after_a_comparison(node, tmp_path):
    with Served(tmp_path / "source") as source:
        name = source.create(items("before"), StreamSpecification=STREAM)
        with Follower(tmp_path, name, "--from", source.address, "--endpoint", node.address):
            node.run("follow", "status", name, "--wait")
            source.stop()
            run("recover", "--data", source.data, "--yes")
            source.restart()
            source.db.put_item(TableName=name, Item=items("after")[0])
            until("the follower goes on", lambda: ids_in(node, name) == ["after", "before"])
            assert node.json("follow", "promote", name)["proof"] == "COMPARED"
