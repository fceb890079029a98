"""A sink that cannot go on from the saved progress says so at once, and does not take that for a first start."""

import asyncio
import contextlib
import re
import shutil
import socket

from accidents import lose_progress
from conftest import Table, exit_code, plain, rfc3339, stop
from harness.destinations import Nats
from harness.nodes import reserve_ports, until
from harness.served import moment
from nats.errors import Error as NatsError


def test_lost_progress_stops_a_sink_and_its_standby(node, destination, start, capfd):
    table = Table(node, {"id": "sent"})
    words = [table, "--to", destination.url, *plain(destination)]
    active = start([node], *words)
    active.reaches("FOLLOWING")
    standby = start([node], *words)
    standby.reaches("STANDING_BY")
    lose_progress(destination, table)
    table.put({"id": "later"})
    assert [exit_code(active), exit_code(standby)] == [1, 1]
    # The wording depends on whether a process notices the loss before or after it has become the active one.
    errors = capfd.readouterr().err.splitlines()
    assert ["progress" in error and table.name in error for error in errors] == [True, True]
    assert "progress" in table.sink(destination, *plain(destination), code=1)
    assert {"id": "sent"} in destination.items(table)


def test_a_mirror_that_is_lost_with_its_progress_stops_only_the_running_sink(node, postgres, start, capfd):
    """This is how a restore begins. Whoever starts the sink after that has decided on a new copy."""
    table = Table(node, {"id": "a"})
    sink = start([node], table, "--to", postgres.url)
    sink.reaches("FOLLOWING")
    postgres.sql(f"DROP TABLE {table}; DELETE FROM watertable_sinks WHERE name = '{table}'")
    table.put({"id": "b"})
    assert exit_code(sink) == 1
    assert "has lost the progress" in capfd.readouterr().err
    assert postgres.sql(f"SELECT to_regclass('{table}')") == [(None,)]
    table.sink(postgres)
    assert table.is_mirrored(postgres)
    assert node.run("consumer", "list", table).count("sink-postgres-") == 1


def test_when_nats_comes_back_empty_no_change_is_skipped(node, start, capfd):
    table, flags = Table(node, {"id": "old"}), ["--format", "plain"]
    with Nats() as nats:
        sink = start([node], table, "--to", nats.url, *flags, "--no-copy")
        sink.reaches("FOLLOWING")
        nats.kill()
        shutil.rmtree(nats.folder / "data")
        outage = moment()
        table.put({"id": "during"})
        nats.start()
        assert exit_code(sink) == 1
        assert "has lost the progress" in capfd.readouterr().err
        # NATS has nothing that a new process could go by, but the cluster has the earlier sink's consumer.
        for url in (nats.url, nats.url, f"{nats.url}/watertable"):
            assert "has lost the progress" in table.sink(url, *flags, "--no-copy", code=1)
        table.sink(nats, *flags, "--copy-again", "--from", rfc3339(outage))
        table.put({"id": "after"})
        table.sink(nats, *flags, "--no-copy")
        assert [message["keys"]["id"] for message in nats.messages(table)] == ["during", "after"]


def test_messages_in_nats_show_that_a_sink_has_run_even_without_its_consumer(node, nats):
    table = Table(node, {"id": "sent"})
    table.sink(nats)
    lose_progress(nats, table)
    [consumer] = re.findall(r"sink-nats-\w+", node.run("consumer", "list", table))
    node.run("consumer", "delete", table, consumer, "--yes")
    assert "--copy-again" in table.sink(nats, code=1)
    assert len(nats.messages(table)) == 1


class ClusteredNats(Nats):
    """One of several servers. `routes` are the ports on which they listen to each other."""

    def __init__(self, route, routes):
        self.route, self.routes = route, routes

    def prepare(self):
        routes = ",".join(f"nats://127.0.0.1:{port}" for port in self.routes)
        cluster = ["--cluster_name", "test", "--cluster", f"nats://127.0.0.1:{self.route}", "--routes", routes]
        return [*super().prepare(), "--name", f"server{self.route}", *cluster]

    def probe(self):
        """JetStream does not answer before a majority has started."""
        socket.create_connection(("127.0.0.1", self.port)).close()
        return True


def test_the_progress_gets_as_many_replicas_as_the_messages_have(node):
    table, routes = Table(node, {"id": "a"}), reserve_ports(3)
    with contextlib.ExitStack() as stack:
        nats, *_ = [stack.enter_context(ClusteredNats(route, routes)) for route in routes]

        def add_stream():
            config = {"name": "own", "subjects": [f"watertable.{table}"], "num_replicas": 3}
            with contextlib.suppress(TimeoutError, NatsError):
                return nats.call(lambda jetstream: asyncio.wait_for(jetstream.add_stream(**config), 1))

        until("the servers have formed a cluster", add_stream)
        table.sink(nats)
        assert nats.call(lambda jetstream: jetstream.stream_info("WATERTABLE_SINKS")).config.num_replicas == 3
        assert len(nats.messages(table)) == 1


def test_a_standby_with_other_options_ends_at_its_start(node, destination, start, capfd):
    table = Table(node, {"id": "a", "state": "open"})
    pattern = '{"dynamodb.NewImage.state.S":["open"]}'
    words = [table, "--to", destination.url, *plain(destination)]
    active = start([node], *words, "--filter", pattern)
    active.reaches("FOLLOWING")
    standby = start([node], *words)
    assert exit_code(standby) == 2
    assert f"--filter '{pattern}'" in capfd.readouterr().err
    assert "STANDING_BY" not in [report["phase"] for report in standby.reports()]
    active.reaches("FOLLOWING")
    stop(active)


def test_a_standby_that_lacks_a_table_ends(node, destination, start, capfd):
    customers, orders = Table(node), Table(node)
    words = ["--to", destination.url, *plain(destination)]
    active = start([node], customers, orders, *words, "--idle-interval", "1s")
    active.reaches("FOLLOWING")
    assert exit_code(start([node], customers, *words)) == 2
    assert "has 2 tables" in capfd.readouterr().err
    stop(active)
    customers.sink(destination, *plain(destination))
