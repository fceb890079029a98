"""`process` in each client.

The agents' handler notes each call, and takes `millis`; the first call takes `first_millis`. If its batch has the
number `stop_at`, it stops the loop. If its batch has `poison`, it fails in the first `failures` attempts. With
`transactions`, it adds the size of its batch to an item of the table `totals`."""

import itertools

from conftest import AGENTS
from harness.closed import until
from test_scenarios import PROCESS, create, fill, item

KEYS = 10


def handled(calls):
    """The numbers, in the order in which their handlers have ended."""
    return [n for call in sorted(calls, key=lambda call: call["ended"]) for n in call["numbers"]]


def assert_in_order(calls, count):
    for key in range(KEYS):
        assert [n for n in handled(calls) if n % KEYS == key] == list(range(key, count, KEYS))


def overlapping(calls):
    pairs = itertools.combinations(calls, 2)
    return [(one, other) for one, other in pairs if one["begun"] < other["ended"] and other["begun"] < one["ended"]]


def members(cluster, table):
    listed = cluster.json("consumer", "list", table["table"])
    return sum(len(consumer["members"]) for consumer in listed)


def test_a_failed_batch_comes_again_and_holds_up_only_its_shard(agent):
    table = create(agent, stream=True, partitions=2)
    fill(agent, table, 40)
    calls = agent("process", **table, **PROCESS | {"poison": 0, "failures": 3})["calls"]
    attempts = [call for call in calls if 0 in call["numbers"]]
    assert [call["attempt"] for call in attempts] == [1, 2, 3, 4]
    assert all(call["numbers"] == attempts[0]["numbers"] for call in attempts)
    assert [call for call in calls if call["shard"] == attempts[0]["shard"]][:4] == attempts
    assert any(call not in attempts for call in calls[calls.index(attempts[0]) : calls.index(attempts[3])])
    assert attempts[3]["begun"] - attempts[2]["ended"] >= 399, "the pause has doubled twice"
    assert sorted(n for call in calls if call not in attempts[:3] for n in call["numbers"]) == list(range(40))


def test_a_pool_counts_each_record_once_and_never_has_two_batches_of_a_shard(agent):
    table, totals = create(agent, stream=True, partitions=4), create(agent)
    fill(agent, table, 100)
    pool = {"workers": 4, "millis": 100, "first_millis": 100, "transactions": True, "totals": totals["table"]}
    calls = agent("process", **table, **PROCESS | pool | {"poison": 33, "failures": 1})["calls"]
    assert agent("get", **totals, key=item("total")) == item("total", 100)
    assert overlapping(calls)
    assert all(one["shard"] != other["shard"] for one, other in overlapping(calls))
    assert_in_order([call for call in calls if 33 not in call["numbers"] or call["attempt"] == 2], 100)


def test_batches_grow_behind_a_slow_handler(cluster, agent, start):
    table = create(agent, stream=True)
    agent.send(
        "process", **table, **PROCESS | {"until_idle": False, "credit": 1000, "first_millis": 1000, "millis": 1000}
    )
    until("it has joined", lambda: members(cluster, table))
    writer = start("rust")
    fill(writer, table, 60, keys=1)
    writer("drop", **table)
    calls = agent.result()["calls"]
    assert handled(calls) == list(range(60))
    assert len(calls) < 30


def test_a_second_member_does_not_overtake_a_slow_first(cluster, start):
    """The first handler outlasts the 5 seconds after which `consume` would lose a shard."""
    writer = start("rust")
    tables = {language: create(writer, stream=True, partitions=2) for language in AGENTS}
    firsts = {language: start(language) for language in AGENTS}
    seconds = {language: start(language) for language in AGENTS}
    for language, table in tables.items():
        fill(writer, table, 60)
        firsts[language].send(
            "process",
            **table,
            **PROCESS | {"workers": 2, "first_millis": 9000, "millis": 9000, "credit": 5, "stop_at": 0},
        )
        until("the first has joined", lambda table=table: members(cluster, table))
        seconds[language].send("process", **table, **PROCESS)
    for language in AGENTS:
        first, second = firsts[language].result()["calls"], seconds[language].result()["calls"]
        assert first and second, language
        assert_in_order(first + second, 60)


def test_a_stop_acknowledges_the_running_batch_and_starts_no_other(agent):
    table = create(agent, stream=True)
    fill(agent, table, 30, keys=1)
    first = agent("process", **table, **PROCESS | {"until_idle": False, "stop_at": 12, "millis": 50})["calls"]
    assert 12 in first[-1]["numbers"]
    assert handled(first + agent("process", **table, **PROCESS)["calls"]) == list(range(30))


def test_a_callback_stops_at_a_batch_or_skips_it(agent):
    table, totals = create(agent, stream=True), create(agent)
    fill(agent, table, 6, keys=1)
    options = PROCESS | {"credit": 1, "poison": 2, "failures": 100, "transactions": True, "totals": totals["table"]}
    stopped = agent("process", **table, **options | {"on_error": "stop"})
    assert (stopped["failed"], handled(stopped["calls"])) == (True, [0, 1, 2])
    skipped = agent("process", **table, **options | {"on_error": "skip"})
    assert (skipped["failed"], handled(skipped["calls"])) == (False, [2, 3, 4, 5])
    assert agent("get", **totals, key=item("total")) == item("total", 5)


def test_a_batch_that_fails_during_a_stop_is_not_skipped(agent):
    table = create(agent, stream=True)
    fill(agent, table, 3, keys=1)
    agent("process", **table, **PROCESS | {"stop_at": 0, "poison": 0, "failures": 1, "on_error": "skip"})
    assert handled(agent("process", **table, **PROCESS)["calls"]) == [0, 1, 2]


def test_a_gap_stops_the_loop_until_the_program_accepts_it(cluster, agent):
    table = create(agent, stream=True)
    assert agent("process", **table, **PROCESS)["calls"] == []
    cluster.run("stream", "disable", "--yes", table["table"])
    agent("put", **table, item=item("missed", 0))
    cluster.run("stream", "enable", table["table"])
    assert agent.error("process", **table, **PROCESS) == "Gap", "also if no record follows the gap"
    agent("put", **table, item=item("seen", 1))
    assert agent.error("process", **table, **PROCESS) == "Gap"
    calls = agent("process", **table, **PROCESS | {"skip_gaps": True})["calls"]
    assert (calls[0]["gap"], handled(calls)) == (True, [1])


def test_a_removed_stream_is_a_gap_also_without_a_later_one(cluster, agent):
    table = create(agent, stream=True)
    agent("process", **table, **PROCESS)
    agent("put", **table, item=item("missed", 0))
    cluster.run("stream", "disable", "--yes", table["table"])
    cluster.run("stream", "discard", table["table"], "--yes")
    until("the stream is removed", lambda: not cluster.json("consumer", "list", table["table"])[0]["shards"])
    assert agent.error("process", **table, **PROCESS) == "Gap"


def test_by_default_a_batch_fits_into_a_transaction(agent):
    table, totals = create(agent, stream=True), create(agent)
    fill(agent, table, 125, keys=25)
    options = PROCESS | {"credit": None, "transactions": True, "totals": totals["table"]}
    assert max(len(call["numbers"]) for call in agent("process", **table, **options)["calls"]) == 99


def test_transactions_end_with_an_error_at_the_last_records_of_a_deleted_table(agent):
    table, totals = create(agent, stream=True), create(agent)
    agent("process", **table, **PROCESS)
    fill(agent, table, 10)
    agent("drop", **table)
    assert agent.error("process", **table, **PROCESS | {"transactions": True, "totals": totals["table"]}) == "Rejected"
    assert sorted(handled(agent("process", **table, **PROCESS)["calls"])) == list(range(10))
