"""After a node's clock was ahead, a time in the misdated span selects nothing: the commands refuse it."""

import datetime
import json
import pathlib
import re
import subprocess

import pytest
from conftest import Table, mark
from harness.served import Served

AHEAD_SECONDS = 300
GOOD = {"a": 5, "b": 5, "c": 5}
BAD = json.dumps({"changed": ["n"], "dynamodb.NewImage.n.N": ["0"]})
REFUSAL = "a clock was ahead"


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    path = tmp_path_factory.mktemp("clock") / "clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", pathlib.Path(__file__).with_name("clock.c"), "-o", path], check=True)
    return path


class ShiftedNode(Served):
    def __init__(self, folder, library, offset_seconds=0):
        super().__init__(folder)
        self.variables = {"LD_PRELOAD": str(library), "CLOCK_OFFSET_SECONDS": str(offset_seconds)}

    def restart_with_clock(self, offset_seconds):
        self.variables["CLOCK_OFFSET_SECONDS"] = str(offset_seconds)
        self.restart()


def shifted(time, seconds):
    return (datetime.datetime.fromisoformat(time) + datetime.timedelta(seconds=seconds)).isoformat()


@pytest.fixture
def node(tmp_path, library):
    """A node that begins an hour in the past, so that its tables are older than any misdated span."""
    with ShiftedNode(tmp_path / "node", library, -3600) as started:
        yield started


@pytest.fixture
def table(node):
    """The node's clock was ahead, and is right again. The items GOOD were written after that."""
    table = Table(node)
    table.put("old", n=5)
    # Both partitions have a later change with a correct time, so this time is certainly before the span.
    table.before_span = shifted(mark(), -3600)
    write_to_both_partitions(table, run=1)
    node.restart_with_clock(AHEAD_SECONDS)
    write_to_both_partitions(table, run=2)
    node.restart_with_clock(0)
    for id, number in GOOD.items():
        table.put(id, n=number)
    return table


def write_to_both_partitions(table, **numbers):
    for id in range(20):
        table.put(id, **numbers)


def deploy(table):
    """Makes one bad write. Returns the time just before it."""
    deployed = mark()
    table.put("a", n=0)
    return deployed


def assert_is_refused(table, time):
    node, before = table.node, table.scan()
    earlier = shifted(time, -7200)
    for words in [
        ["undo", table.name, "--from", time, "--yes"],
        ["undo", table.name, "--from", time, "--to", mark()],
        ["undo", table.name, "--from", earlier, "--to", time, "--yes"],
        ["stream", "tail", table.name, "--from", time, "--to", "now"],
        ["stream", "tail", table.name, "--from", earlier, "--to", time],
        ["item", "get", table.name, '{"id":"b"}', "--at", time],
    ]:
        assert REFUSAL in node.run(*words, code=2), words
    assert table.scan() == before


def test_a_time_in_the_span_is_refused_and_the_advice_works(table):
    deployed = deploy(table)
    assert_is_refused(table, deployed)

    advice = table.node.run("undo", table.name, "--from", deployed, code=2)
    begin = re.search(r"Begin at (\S+) or earlier", advice)[1]
    assert all(flag in advice for flag in ("--until-idle", "--key", "--filter", "--writer"))
    found = table.tail("--from", begin, "--until-idle", "--filter", BAD)
    assert [record["keys"]["id"] for record in found] == ["a"]
    versions = table.tail("--from", begin, "--until-idle", "--key", '{"id":"a"}')
    assert [record["newImage"]["n"] for record in versions] == [5, 0]

    # The plan prints a command with a fixed end, but that end would also select writes that are made after the plan.
    assert table.undo(begin, "--filter", BAD) == {"restored": 1}
    end = re.search(r"--to[= ]'?([^' ]+)", table.report["command"])[1]
    assert REFUSAL in table.node.run("undo", table.name, "--from", begin, "--to", end, "--yes", code=2)
    assert table.undo(begin, "--filter", BAD, "--yes") == {"restored": 1}
    assert table.numbers() == GOOD | {"old": 5}


def test_the_span_is_known_after_a_split_and_after_the_real_time_has_passed_it(table):
    table.node.run("table", "split", table.name)
    deployed = deploy(table)
    assert_is_refused(table, deployed)

    # The log's time is no longer ahead of this clock, so only the stored span can tell.
    table.node.restart_with_clock(2 * AHEAD_SECONDS)
    assert_is_refused(table, deployed)
    table.node.restart()
    assert_is_refused(table, deployed)

    table.put("b", n=0)
    after_span = shifted(deployed, AHEAD_SECONDS + 60)
    assert table.undo(after_span, "--yes") == {"restored": 1}
    assert table.numbers() == GOOD | {"a": 0, "old": 5}


@pytest.mark.parametrize("splits", [False, True])
def test_times_before_the_span_select_as_usual(table, splits):
    if splits:
        table.node.run("table", "split", table.name)
    earlier = table.before_span
    assert table.node.json("item", "get", table.name, '{"id":"old"}', "--at", earlier) == {"id": "old", "n": 5}
    assert [record["keys"]["id"] for record in table.tail("--to", earlier)] == ["old"]
    assert REFUSAL in table.node.run("stream", "tail", table.name, "--to", "now", code=2)


def test_by_log_time_selects_by_the_times_in_the_records(table):
    deployed = deploy(table)
    # Every change since the clock was ahead has a time in the future.
    assert table.tail("--from", deployed, "--to", "now", "--by-log-time") == []
    assert table.undo(deployed, "--key", '{"id":"b"}', "--by-log-time") == {"restored": 1}
    assert (table.report["deleted"], "--by-log-time" in table.report["command"]) == (1, True)


def test_a_time_at_which_the_clock_was_still_ahead_is_refused(node):
    """The real time is two minutes in the past when the clock jumps ahead. The clock is corrected in the present."""
    table = Table(node)
    node.restart_with_clock(AHEAD_SECONDS - 120)
    table.put("b", n=5)
    deployed = shifted(mark(), -60)
    node.restart_with_clock(AHEAD_SECONDS - 30)
    table.put("b", n=0)
    node.restart_with_clock(0)
    assert_is_refused(table, deployed)


def test_a_time_is_refused_though_the_clock_was_ahead_for_longer_than_its_leap(node):
    """The clock is five minutes ahead for eight, with a write every two. So the correction leaves no pause."""
    table = Table(node)
    for real_seconds in range(-500, 0, 120):
        node.restart_with_clock(AHEAD_SECONDS + real_seconds)
        table.put("b", n=real_seconds)
    node.restart_with_clock(0)
    assert_is_refused(table, shifted(mark(), -150))


@pytest.mark.parametrize("offset_seconds", [AHEAD_SECONDS, -AHEAD_SECONDS])
def test_an_age_is_refused_while_the_clock_of_the_node_differs(node, offset_seconds):
    table = Table(node)
    node.restart_with_clock(offset_seconds)
    table.put("b", n=5)
    for words in [
        ["undo", table.name, "--from", "1s", "--yes"],
        ["undo", table.name, "--from", shifted(mark(), -1000), "--to", "now", "--yes"],
        ["item", "get", table.name, '{"id":"b"}', "--at", "now"],
    ]:
        assert "this machine's clock" in node.run(*words, code=2), words
    assert table.numbers() == {"b": 5}
    assert "warning: the node's clock" in node.attempt("undo", table.name, "--from", shifted(mark(), -1000)).stderr


def test_a_table_that_is_created_in_a_misdated_span_counts_from_its_first_change(node):
    node.restart_with_clock(AHEAD_SECONDS)
    Table(node)
    node.restart_with_clock(0)
    too_early = mark()
    table = Table(node)
    table.put("a", n=5)
    deployed = deploy(table)

    get = ["item", "get", table.name, json.dumps({"id": "a"}), "--at"]
    assert json.loads(node.run(*get, deployed, "--output", "json"))["n"] == 5
    assert "a clock was ahead" in node.run(*get, too_early, code=2)
    refusal = node.run("undo", table.name, "--from", too_early, "--yes", code=2)
    assert "a clock was ahead" in refusal
    assert "could empty it" in refusal
    assert table.undo(deployed, "--yes") == {"restored": 1}
    assert table.numbers() == {"a": 5}

    # The creation time has passed for this clock, so only the table's changes show that it is wrong.
    node.restart_with_clock(2 * AHEAD_SECONDS)
    assert "a clock was ahead" in node.run("undo", table.name, "--from", too_early, "--yes", code=2)


def test_a_stream_that_began_later_than_its_misdated_table_counts_from_its_beginning(node):
    node.restart_with_clock(AHEAD_SECONDS)
    Table(node)
    node.restart_with_clock(0)
    table = Table(node)
    node.run("stream", "disable", "--yes", table.name)
    table.put("a", n=5)
    too_early = mark()
    node.run("stream", "enable", table.name)
    deployed = deploy(table)

    get = ["item", "get", table.name, json.dumps({"id": "a"}), "--at"]
    assert json.loads(node.run(*get, deployed, "--output", "json"))["n"] == 5
    assert "has all changes only from" in node.run("undo", table.name, "--from", too_early, "--yes", code=2)
    assert table.undo(deployed, "--yes") == {"restored": 1}
    assert table.numbers() == {"a": 5}
