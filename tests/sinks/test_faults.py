"""Transfers between two tables, while they split, and while nodes, sinks and the destination are killed."""

import concurrent.futures
import contextlib
import random
import signal
import threading
import time

import psycopg
import pytest
from botocore.exceptions import ClientError
from conftest import Table, by_id
from harness.nodes import until
from harness.served import cluster

ACCOUNTS = 40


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
