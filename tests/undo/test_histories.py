"""Random histories across splits, against a restore and a subscription."""

import collections
import concurrent.futures
import json
import os
import random
import threading

import pytest
from conftest import mark, text_of
from harness.nodes import until

SEEDS = range(*map(int, os.environ.get("UNDO_SEEDS", "0..2").split("..")))
KEYS = 60


def churn(table, chance, steps):
    """Few values, so that items often return to an earlier one."""
    for _ in range(steps):
        id, kind = chance.randrange(KEYS), chance.random()
        if kind < 0.5:
            table.put(id, **{name: chance.randrange(2) for name in chance.sample("nxy", chance.randrange(3))})
        elif kind < 0.8:
            table.delete(id)
        else:
            table.transfer(id, (id + chance.randint(1, 3)) % KEYS, chance.randint(1, 2))


def history(table, chance):
    """Writes before, during and after two splits."""
    for partitions in (3, 5):
        churn(table, chance, 30)
        with table.start("table", "split", table.name, "--partitions", partitions) as split:
            churn(table, chance, 40)
            errors = split.communicate()[1]
        assert split.returncode == 0, errors
    churn(table, chance, 30)


@pytest.mark.parametrize("seed", SEEDS)
def test_an_undo_of_everything_equals_a_restore_and_can_be_undone(table, seed):
    chance = random.Random(seed)
    table.node.set_recovery(table.name)
    history(table, chance)
    latest, records = table.scan(), table.tail("--from", "trim-horizon", "--until-idle")
    # The time of a transaction, whose parts are logged at different ones; or the millisecond after it.
    from_ms = chance.choice([it for it in records[5:] if it["transaction"]])["committedMs"] + seed % 2
    restored = table.node.scan(table.node.restore(SourceTableName=table.name, RestoreDateTime=text_of(from_ms - 1)))
    for expected in restored[:3]:
        key = json.dumps({"id": expected["id"]})
        assert (
            table.node.json("item", "get", table.name, key, "--dynamodb-json", "--at", text_of(from_ms - 1)) == expected
        )
    plan = table.undo(text_of(from_ms))
    assert table.report["changes"] == sum(it["committedMs"] >= from_ms for it in records)
    assert table.scan() == latest
    undone = mark()
    assert table.undo(text_of(from_ms), "--yes") == plan
    assert table.scan() == restored
    assert table.undo(text_of(from_ms), "--to", undone, "--yes").keys() <= {"unchanged"}
    table.undo(undone, "--yes")
    assert table.scan() == latest


@pytest.mark.parametrize("seed", SEEDS)
def test_writers_lose_nothing_and_transactions_stay_whole(table, nodes, seed, tmp_path):
    chance, count = random.Random(seed), 1500
    table.load(tmp_path, count, n=0)
    since = mark()
    table.load(tmp_path, count, n=0, bad=1)
    for id in range(0, 300, 2):
        table.transfer(id, id + 1, chance.randint(1, 9))
    ended, stop, written = mark(), threading.Event(), []

    def write(node, own):
        while not stop.is_set():
            id = str(own.randrange(own.choice([300, count])))
            try:
                node.db.update_item(**table.addition(id, 1, "good"))
            except node.db.exceptions.TransactionConflictException:
                continue
            written.append(id)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        tasks = [pool.submit(write, node, random.Random(chance.random())) for node in nodes]
        tasks.append(pool.submit(table.node.run, "table", "split", table.name))
        try:
            until("the writers write", lambda: written)
            counts = table.undo(since, "--to", ended, "--yes")
        finally:
            stop.set()
    assert [task.exception() for task in tasks] == [None] * 4
    assert table.numbers("good") == collections.Counter(written)
    left = {it["key"]["id"]: it["outcome"] for it in table.report["items"] if it["outcome"] != "restored"}
    assert table.numbers("bad").keys() == left.keys()
    assert all((id if why == "conflict" else str(int(id) ^ 1)) in written for id, why in left.items())
    assert counts["restored"] == count - len(left)
    accounts = table.numbers()
    assert all(accounts[str(id)] == -accounts[str(id + 1)] for id in range(0, 300, 2))


def test_a_search_finds_what_a_subscriber_gets_in_the_order_of_time(table, tmp_path):
    table.load(tmp_path, 3000, note={"deep": ["Ärger" + "x" * 1000]})
    history(table, random.Random(0))
    records = table.tail("--from", "trim-horizon", "--until-idle")
    records.sort(key=lambda it: (it["createdMs"], it["shardId"][-8:]))
    low, high = (
        records[2900]["committedMs"],
        max(records, key=lambda it: it["createdMs"] - it["committedMs"])["committedMs"],
    )
    for flags, is_wanted in [
        (["--to", "now"], lambda it: True),
        (["--from", text_of(low), "--to", text_of(high)], lambda it: low <= it["committedMs"] <= high),
        (["--until-idle", "--key", '{"id":"7"}'], lambda it: it["keys"]["id"] == "7"),
        (["--to", "now", "--filter", '{"eventName":["REMOVE"]}'], lambda it: it["eventName"] == "REMOVE"),
        (["--to", "now", "--text", "äRGER"], lambda it: "Ärger" in str(it)),
        (["--to", "now", "--text", "size"], lambda it: False),
    ]:
        assert table.tail(*flags) == list(filter(is_wanted, records)), flags
    assert table.tail("--to", "now", "--limit", 7) == records[:7]
