"""Transfers between two tables, while they split, nodes and sinks are killed, and the destination fails."""

import concurrent.futures
import contextlib
import os
import random
import signal
import threading
import time

import psycopg
import pytest
from accidents import lose_progress, refusing_all
from botocore.exceptions import ClientError
from conftest import Table, by_id, exit_code, plain, rfc3339, stop
from harness.destinations import Nats, Postgres
from harness.nodes import until
from harness.served import cluster, moment

ACCOUNTS = 40
# More seeds take their numbers from the environment, for example SINK_SEEDS=0..50.
SEEDS = range(*map(int, os.environ.get("SINK_SEEDS", "0..1").split("..")))


def transfer(tables, ending, seed):
    chance = random.Random(seed)

    def add(table, amount):
        key = {"id": {"S": str(chance.randrange(ACCOUNTS))}}
        change = {"UpdateExpression": "ADD n :n, version :one"}
        change["ExpressionAttributeValues"] = {":n": {"N": str(amount)}, ":one": {"N": "1"}}
        return {"Update": {"TableName": table.name, "Key": key} | change}

    while not ending.wait(0.02):
        (payer, payee), amount = chance.sample(tables, 2), chance.randrange(1, 1000)
        with contextlib.suppress(ClientError):
            payer.node.db.transact_write_items(TransactItems=[add(payer, -amount), add(payee, amount)])


def add_up(postgres, tables, ending):
    """Returns the states that it has seen."""
    both = " UNION ALL ".join(f"SELECT item FROM {table}" for table in tables)
    query = f"SELECT count(*), sum((item->'n')::int), sum((item->'version')::int) FROM ({both}) AS accounts"
    seen = set()
    while not ending.wait(0.05):
        with contextlib.suppress(psycopg.OperationalError), postgres.connect() as connection:
            while not ending.wait(0.01):
                seen.add(connection.execute(query).fetchone())
    return seen


def is_level(sink):
    began_ms = time.time() * 1000
    until("it is level", lambda: all(it["resolvedMillis"] > began_ms for it in sink.reaches("FOLLOWING")["tables"]))


@pytest.mark.parametrize("kind", ["postgres", "nats", "opensearch"])
def test_nothing_is_lost_doubled_or_torn(kind, request, start, tmp_path):
    destination, ending = request.getfixturevalue(kind), threading.Event()
    with contextlib.ExitStack() as stack:
        nodes = stack.enter_context(cluster(tmp_path / "nodes", "--partitions", "2"))
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor())
        stack.callback(ending.set)
        tables = [Table(nodes[0], *({"id": str(n), "n": 0, "version": 0} for n in range(ACCOUNTS))) for _ in range(2)]
        words = [*tables, "--to", destination.url, *["--format", "plain"] * (kind == "nats")]
        writers = [pool.submit(transfer, tables, ending, seed) for seed in range(3)]
        active = start(nodes, *words)
        is_level(active)
        if kind == "postgres":
            sums = pool.submit(add_up, destination, tables, ending)
            destination.sql(
                "CREATE FUNCTION once() RETURNS trigger LANGUAGE plpgsql AS "
                "$$ BEGIN ASSERT NEW.item->'version' > OLD.item->'version'; RETURN NEW; END $$; "
                f"CREATE TRIGGER once BEFORE UPDATE ON {tables[0]} FOR EACH ROW EXECUTE FUNCTION once()"
            )
        for table, node, fault in zip(tables, nodes[1:], [signal.SIGKILL, signal.SIGSTOP], strict=True):
            standby = start(nodes, *words)
            standby.reaches("STANDING_BY")
            split = pool.submit(nodes[0].run, "table", "split", table, "--partitions", "4")
            active.process.send_signal(fault)
            former, active = active, standby
            split.result()
            is_level(active)
            node.kill()
            is_level(active)
            node.restart()
        former.process.send_signal(signal.SIGCONT)
        former.reaches("STANDING_BY")
        former.kill()
        destination.kill()
        active.reaches("WAITING")
        destination.start()
        nodes[0].run("table", "split", tables[0], "--partitions", "6")
        is_level(active)
        if kind != "nats":
            with tables[0].gap():
                active.reaches("WAITING")
            is_level(active)
            nodes[0].run("sink", "verify", *words)
        ending.set()
        for writer in writers:
            writer.result()
        until("both sides are equal", lambda: all(by_id(destination.items(it)) == by_id(it.items()) for it in tables))
    if kind == "postgres":
        assert {(count, total) for count, total, _ in sums.result()} == {(2 * ACCOUNTS, 0)}
        assert len(sums.result()) > 5
    for table in tables if kind == "nats" else []:
        last = {}
        for item in (message["newImage"] for message in destination.messages(table)):
            assert item["version"] == last.get(item["id"], item["version"] - 1) + 1, item
            last[item["id"]] = item["version"]


class Incidents:
    """A sink with a standby and a failure table, and what can happen to them while the transfers go on."""

    def __init__(self, destination, tables, refused_max, start):
        self.destination = destination
        self.tables = tables
        self.refused_max = refused_max
        self.node = tables[0].node
        self.target = ["--to", destination.url, *tables[0].on_failure]
        self.flags = [*self.target, *plain(destination), "--max-refused", refused_max]
        self.start = lambda: start([self.node], *tables, *self.flags)
        self.sinks = [self.start(), self.start()]

    def wait_until_caught_up(self):
        """Returns the active sink, once the other one stands by. They may swap their roles after any failure."""
        began_ms = time.time() * 1000

        def has_caught_up(report):
            return report["phase"] == "FOLLOWING" and all(it["resolvedMillis"] > began_ms for it in report["tables"])

        def find_active():
            reports = self.last_reports()
            if any(report["phase"] == "STANDING_BY" for report in reports.values()):
                return next((sink for sink, report in reports.items() if has_caught_up(report)), None)

        return until("one sink has caught up, and the other stands by", find_active)

    def last_reports(self):
        assert all(sink.process.poll() is None for sink in self.sinks)
        return {sink: reports[-1] for sink in self.sinks if (reports := sink.reports())}

    def takeover(self, _):
        active = self.wait_until_caught_up()
        # Elsewhere, a kill only adds the wait for a lease, which the test above has.
        if isinstance(self.destination, Postgres):
            active.kill()
        else:
            stop(active)
        self.sinks.remove(active)
        self.sinks.append(self.start())

    def gap(self, table):
        with table.gap():
            before = table.items()
            until("a transfer is missing from the stream", lambda: table.items() != before)

    def refusal_of_all(self, table):
        def is_waiting():
            return any("in a row" in (report["problem"] or "") for report in self.last_reports().values())

        with refusing_all(self.destination, table):
            until("a sink waits for the destination", is_waiting)
            assert len(self.destination.items(table)) > ACCOUNTS - self.refused_max
        self.wait_until_caught_up()
        self.node.run("sink", "retry", *self.tables, *self.target)

    def loss_of_progress(self, table):
        """Both processes stop. The sink goes on once an operator has done what their errors say."""
        before = moment()
        self.wait_until_caught_up()
        lose_progress(self.destination, table)
        assert [exit_code(sink) for sink in self.sinks] == [1, 1]
        assert len(self.destination.items(table)) == ACCOUNTS
        self.node.run("sink", *self.tables, *self.flags, "--until-idle", code=1)
        if isinstance(self.destination, Nats):
            self.node.run("sink", table, *self.flags, "--until-idle", "--copy-again", "--from", rfc3339(before))
        else:
            self.destination.drop(table)
        self.sinks = [self.start(), self.start()]


@contextlib.contextmanager
def checking_sums(postgres, tables, missing_max):
    """Meanwhile, few accounts are missing from the mirrors, and the balances add up whenever none is."""
    ending = threading.Event()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        states = pool.submit(add_up, postgres, tables, ending)
        try:
            yield
        finally:
            ending.set()
    assert states.result()
    for count, total, _ in states.result():
        assert count >= 2 * ACCOUNTS - missing_max
        assert total == 0 or count < 2 * ACCOUNTS


@pytest.mark.parametrize("seed", SEEDS)
def test_a_sink_with_a_standby_loses_nothing_to_a_failing_destination(node, destination, start, seed):
    chance, ending = random.Random(seed), threading.Event()
    refused_max = chance.choice([1, 3, 10])
    tables = [Table(node, *({"id": str(n), "n": 0, "version": 0} for n in range(ACCOUNTS))) for _ in range(2)]
    incidents = Incidents(destination, tables, refused_max, start)
    plan = [incidents.takeover, incidents.refusal_of_all, incidents.loss_of_progress]
    if not isinstance(destination, Nats):
        plan.append(incidents.gap)
    chance.shuffle(plan)
    incidents.wait_until_caught_up()
    with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
        stack.callback(ending.set)
        writer = pool.submit(transfer, tables, ending, seed)
        for incident in plan:
            print(incident.__name__, f"with --max-refused {refused_max}")
            # After a loss of the progress, a mirror is dropped, and filled from nothing.
            has_sums = isinstance(destination, Postgres) and incident != incidents.loss_of_progress
            missing_max = refused_max - 1 if incident == incidents.refusal_of_all else 0
            with checking_sums(destination, tables, missing_max) if has_sums else contextlib.nullcontext():
                incident(chance.choice(tables))
                incidents.wait_until_caught_up()
    writer.result()
    incidents.wait_until_caught_up()
    assert tables[0].failed_ids() == []
    for table in tables:
        if isinstance(destination, Nats):
            # A retry sends messages out of their order, and a start at an earlier time repeats some.
            sent = {(message["keys"]["id"], message["newImage"]["version"]) for message in destination.messages(table)}
            assert sent == {(item["id"], n) for item in table.items() for n in range(int(item["version"]) + 1)}
        else:
            assert table.is_mirrored(destination)
