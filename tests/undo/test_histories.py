"""Random histories across splits, against a restore, a subscription and a three-way merge."""

import collections
import concurrent.futures
import json
import os
import random
import threading

import pytest
from conftest import Table, mark, text_of
from harness.holes import ArchivingNode, stamp_of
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
    table.undo(undone, "--revert-undo", "--yes")
    assert table.scan() == latest


class LaterWrites:
    """Writes after the selected ones. Remembers which items they have changed, and which they have deleted."""

    def __init__(self, table, chance):
        self.contents = table.contents()
        self.changed = set()
        self.deleted = set()
        for _ in range(2 * KEYS):
            id = str(chance.randrange(KEYS))
            old = self.contents.get(id)
            if chance.random() < 0.05:
                table.delete(id)
                self.contents.pop(id, None)
                self.deleted.add(id)
            else:
                # Most writes alter attributes that no selected change has.
                [name] = chance.choices(["stock", "sold", "n", "x", "y"], [4, 4, 1, 1, 1])
                number = chance.choice([0, 1] if old is None else [None, 0, 1])
                table.update(id, **{name: number})
                self.contents[id] = with_values(old or {}, {name: number})
            if self.contents.get(id) != old:
                self.changed.add(id)


def with_values(item, values):
    """A value of None removes its attribute."""
    return {name: value for name, value in (item | values).items() if value is not None}


def undone_item(id, before, after, later):
    """The model of an undo by attribute. Returns how it treats the item, and the item that it leaves."""
    current = later.contents.get(id)
    if before in (after, current):
        return "unchanged", current
    if id not in later.changed:
        return "whole", before
    if before is None or after is None or id in later.deleted:
        return "conflict", current
    altered = [name for name in before | after if before.get(name) != after.get(name)]
    if all(current.get(name) == before.get(name) for name in altered):
        return "back already", current
    if all(current.get(name) == after.get(name) for name in altered):
        return "by attribute", with_values(current, {name: before.get(name) for name in altered})
    return "conflict", current


@pytest.mark.parametrize("seed", SEEDS)
def test_an_undo_by_attribute_equals_a_three_way_merge(table, seed):
    chance = random.Random(seed)
    churn(table, chance, 2 * KEYS)
    before, since = table.contents(), mark()
    history(table, chance)
    after, ended = table.contents(), mark()
    later = LaterWrites(table, chance)
    assert table.contents() == later.contents

    ids = collections.defaultdict(set)
    expected = {}
    for id in map(str, range(KEYS)):
        treatment, item = undone_item(id, before.get(id), after.get(id), later)
        ids[treatment].add(id)
        if item is not None:
            expected[id] = item
    assert ids["by attribute"], "this seed tests nothing"

    # The model knows no groups of transactions.
    flags = ["--to", ended, "--partial-transactions"]
    table.undo(since, *flags)
    resolvable = {id for id, listed in table.listed().items() if listed.get("conflict", {}).get("resolvable")}
    assert resolvable == ids["by attribute"] | ids["back already"]
    assert table.report["resolvableConflicts"] == len(resolvable)

    counts = table.undo(since, *flags, "--by-attribute", "--yes")
    assert table.contents() == expected
    assert {id for id, listed in table.listed().items() if listed["outcome"] == "conflict"} == ids["conflict"]
    assert counts["restored"] == len(ids["whole"] | ids["by attribute"])
    assert table.report["byAttribute"] == len(ids["by attribute"])

    assert "restored" not in table.undo(since, *flags, "--by-attribute", "--yes")
    assert table.contents() == expected


@pytest.mark.parametrize("seed", SEEDS)
def test_an_undo_fails_while_the_archive_lacks_one_of_its_chunks(tmp_path, seed):
    chance = random.Random(seed)
    with ArchivingNode(tmp_path) as node:
        table = Table(node, flags=["--retention", "30d"])
        churn(table, chance, KEYS)
        before, since = table.scan(), mark()
        history(table, chance)
        latest, records = table.scan(), table.tail("--from", since, "--to", "now")
        # Each log's last chunk ends with its last record.
        for last_ms in {record["shardId"]: record["createdMs"] for record in records}.values():
            node.wait_until_archived(last_ms)
        node.wait_until_offloaded(table.name)

        first_ms = min(record["createdMs"] for record in records)
        needed = [chunk for chunk in node.chunks() if stamp_of(chunk) >= first_ms]
        # The chunk in which the range begins is found by its time, and all others by their indexes.
        for chunk in needed[0], chance.choice(needed[1:]):
            with node.without(chunk):
                node.fails_at_hole("undo", table.name, "--from", since, "--partial-transactions", "--yes")
                node.fails_at_hole("stream", "tail", table.name, "--from", since, "--to", "now")
                assert table.scan() == latest

        assert table.tail("--from", since, "--to", "now") == records
        table.undo(since, "--partial-transactions", "--yes")
        assert table.scan() == before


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
