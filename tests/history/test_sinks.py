"""A sink does not go on after its table has lost changes, because its mirror may have the only copy of them."""

from harness.destinations import Postgres
from harness.nodes import until
from harness.recoveries import ClusterLoss
from harness.sinks import Sink
from harness.snapshots import RunningSnapshots, restart

NEW = [f"new{number:02}" for number in range(20)]


def test_a_sink_whose_position_is_lost_stops_until_it_may_copy_again(tmp_path):
    with ClusterLoss(tmp_path) as loss, Postgres() as postgres:
        words = [loss.table, "--to", postgres.url]

        def mirrored_ids():
            return sorted(item["id"] for item in postgres.items(loss.table))

        loss.put("kept")
        loss.node.run("sink", *words, "--until-idle")
        loss.stop_survivor()
        sink = Sink(tmp_path / "sink", loss.nodes, words)
        try:
            loss.put("lost")
            until("the mirror has the lost change", lambda: "lost" in mirrored_ids())
            loss.recover()
            loss.put(*NEW)
            until("the sink stops", lambda: sink.process.poll() is not None)
        finally:
            sink.kill()
        assert sink.process.returncode == 1
        assert "--copy-again" in loss.node.run("sink", *words, "--until-idle", code=1)
        assert mirrored_ids() == ["kept", "lost"]

        loss.node.run("sink", *words, "--until-idle", "--copy-again")
        assert mirrored_ids() == ["kept", *NEW]


def test_a_sink_goes_on_after_a_restart_but_not_after_a_snapshot_is_put_back(tmp_path):
    with RunningSnapshots(tmp_path) as loss, Postgres() as postgres:
        sink = ["sink", loss.table, "--to", postgres.url, "--until-idle"]

        def mirrored_ids():
            return sorted(item["id"] for item in postgres.items(loss.table))

        loss.put("kept")
        loss.node.run(*sink)
        loss.take_snapshots()
        restart(loss.nodes)
        loss.put("lost")
        loss.node.run(*sink)
        loss.go_back()
        loss.put(*NEW)
        assert "--copy-again" in loss.node.run(*sink, code=1)
        assert mirrored_ids() == ["kept", "lost"]

        loss.node.run(*sink, "--copy-again")
        assert mirrored_ids() == ["kept", *NEW]
