"""What an operator sees of a sink: in `cluster status`, and in the load on the destination."""

import time

from accidents import refusing_all
from conftest import Table, numbered, stop
from harness.destinations import PASSWORD
from harness.nodes import until
from harness.served import Served

# The default of --idle-interval.
IDLE_SECONDS = 20
# After so long without a change, a sink counts as idle.
QUIET_SECONDS = 3


def wait_for_reports(sink, count):
    """A sink reports once a second, so this waits until it has been running for so long."""
    wanted = len(sink.reports()) + count
    until(f"the sink has made {count} reports", lambda: len(sink.reports()) >= wanted)
    return sink.reports()[wanted - count : wanted]


def test_an_idle_sink_seldom_commits_and_is_not_slower_for_it(node, postgres, start):
    tables, patient = [Table(node, {"id": "a"}) for _ in range(3)], Table(node)
    sink = start([node], *tables, "--to", postgres.url)
    patient_sink = start([node], patient, "--to", postgres.url, "--idle-interval", "1m")
    sink.reaches("FOLLOWING")
    patient_sink.reaches("FOLLOWING")
    wait_for_reports(sink, QUIET_SECONDS + 1)

    def commits():
        return postgres.sql(f"SELECT revision FROM watertable_sinks WHERE name = '{tables[0]}'")[0][0]

    began, before = time.monotonic(), commits()
    reports = wait_for_reports(sink, 6)
    assert commits() - before <= 1 + (time.monotonic() - began) / IDLE_SECONDS
    assert {report["phase"] for report in reports} == {"FOLLOWING"}

    patient.put({"id": "a"})
    until("a change arrives long before the next idle commit", lambda: postgres.items(patient), seconds=15)


def test_cluster_status_shows_each_sink_and_why_it_is_behind(postgres, start, tmp_path):
    with Served(tmp_path / "node", "--memory", "--partitions", "1") as node:
        table = Table(node, {"id": "a"})

        def status_with(state):
            def look():
                status = node.json("cluster", "status")
                is_known = [(sink["state"], sink["lagMs"] is not None) for sink in status["sinks"]] == [(state, True)]
                return is_known and status

            return until(f"the sink is {state}", look)

        sink = start([node], table, "--to", postgres.url, *table.on_failure, "--max-refused", "2")
        sink.reaches("FOLLOWING")
        status = status_with("running")
        [shown] = status["sinks"]
        assert (shown["table"], shown["destination"]) == (table.name, f"postgres://127.0.0.1:{postgres.port}/postgres")
        assert status["deliveries"] == []

        with refusing_all(postgres, table):
            table.put(*numbered(5))
            written = time.time()
            status_with("blocked")
            waited_ms = (time.time() - written) * 1000
            status = status_with("blocked")
            # The sink has read these changes, so its consumer alone would show no lag.
            assert status["sinks"][0]["lagMs"] >= waited_ms
            assert "in a row" in status["sinks"][0]["problem"]
            text = node.run("cluster", "status")
            assert f"The sink of {table} to postgres://" in text
            assert PASSWORD not in text
        assert status_with("running")["deliveries"] == []

        stop(sink)
        until("the lag is unknown", lambda: node.json("cluster", "status")["sinks"][0]["lagMs"] is None)
        table.put({"id": "unsent"})
        until("the lag grows", lambda: status_with("not running")["sinks"][0]["lagMs"] > 1000)


def test_cluster_status_shows_why_a_sink_has_stopped(node, postgres):
    table, flags = Table(node, {"id": "a", "n": "many"}), ["--column", "n:integer"]

    def shown():
        [sink] = [sink for sink in node.json("cluster", "status")["sinks"] if sink["table"] == table.name]
        return sink

    table.sink(postgres, *flags, code=1)
    assert shown()["state"] == "stopped"
    assert "refuses the item" in shown()["problem"]
    table.put({"id": "a", "n": 1})
    table.sink(postgres, *flags)
    assert shown()["problem"] is None
