"""All triggers of a node share one memory budget."""

import collections
import subprocess

import pytest
from harness.nodes import TIMEOUT_SECONDS, until
from hook import Gate, Hook, key_of
from tables import Table, TriggerNode

MIB = 1 << 20
BUDGET_MIB = 32
TRIGGERS = 12
PARTITIONS = 4
KEYS = 40
VERSIONS = 4
# The backlog has 16 MB. Without a budget, each trigger would hold all of it.
PADDING = "x" * 100_000


@pytest.fixture
def node(tmp_path):
    with TriggerNode(tmp_path / "node", "--trigger-memory-mib", BUDGET_MIB) as node:
        yield node


@pytest.fixture
def table(node):
    table = Table(node, PARTITIONS, view="NEW_IMAGE")
    for version in range(VERSIONS):
        table.put(*(f"user{number}" for number in range(KEYS)), version=version, padding=PADDING)
    return table


class Function:
    """A `respond` that fails on all paths but those in `working`, and notes the versions that each path has got."""

    def __init__(self):
        self.working = set()
        self.versions = collections.defaultdict(lambda: collections.defaultdict(list))

    def __call__(self, call):
        records = call.records
        # The hook keeps its calls, and these are large.
        call.body = {}
        if call.path not in self.working:
            return 503
        for record in records:
            self.versions[call.path][key_of(record)].append(int(record["dynamodb"]["NewImage"]["version"]["S"]))
        return 200


def wait_within_budget(node, what, condition):
    """Like `until`, but it also checks the metric at each look. Returns the largest value."""
    samples = []

    def sample_and_check():
        samples.append(node.metric("trigger_memory_bytes"))
        assert samples[-1] <= BUDGET_MIB * MIB
        return condition()

    until(what, sample_and_check)
    return max(samples)


def have_all_shards_failed(node):
    shards = [shard for trigger in node.json("trigger", "list") for shard in trigger["shards"]]
    return all(shard["lastError"] for shard in shards)


@pytest.mark.parametrize(
    ("start", "versions"),
    [("trim-horizon", list(range(VERSIONS))), ("snapshot", [VERSIONS - 1])],
    ids=["changes", "items"],
)
def test_triggers_whose_function_is_down_stay_within_the_budget_and_lose_nothing(node, table, hook, start, versions):
    expected = {f"user{number}": versions for number in range(KEYS)}
    hook.respond = function = Function()
    paths = [f"/down{number}" for number in range(TRIGGERS)]
    resident_before = node.metric("process_resident_memory_bytes")
    triggers = [table.create_trigger(hook.origin + path, "--from", start) for path in paths]

    peak = wait_within_budget(node, "every shard has failed", lambda: have_all_shards_failed(node))
    assert peak > 0
    # The metric could be wrong. The process grows by more than the budget, since the allocator keeps freed memory.
    assert node.metric("process_resident_memory_bytes") - resident_before < 4 * BUDGET_MIB * MIB

    function.working.add("/up")
    table.create_trigger(f"{hook.origin}/up", "--from", start)
    wait_within_budget(node, "a working function has all records", lambda: function.versions["/up"] == expected)

    function.working.update(paths)
    for trigger in triggers:
        wait_within_budget(node, "the trigger has caught up", trigger.is_idle)
    assert [path for path in paths if function.versions[path] != expected] == []
    until("the memory is given back", lambda: node.metric("trigger_memory_bytes") == 0)


def test_functions_that_hang_do_not_hold_up_a_trigger_that_has_caught_up(node, table, hook):
    users = Table(node)
    users.create_trigger(hook.url)
    users.put("anna")
    hook.wait_for("anna")

    with Hook() as hanging:
        hanging.respond = gate = Gate(0)
        for number in range(6):
            table.create_trigger(f"{hanging.origin}/{number}", "--from", "trim-horizon", "--call-timeout", "15m")
        gate.wait_until_reached()
        for number in range(20):
            users.put(f"user{number}")
            hook.wait_for(f"user{number}")
            assert hanging.accepted() == [], "the record has arrived only after a hanging call had ended"


def test_the_metric_shows_the_lag_of_a_trigger_that_waits_for_memory(node, hook):
    table = Table(node, view="NEW_IMAGE")
    table.put(*(f"user{number}" for number in range(8)), padding="x" * 300_000)
    with Hook() as hanging:
        hanging.respond = Gate(0)
        # Each of these holds the whole backlog of 2.4 MB, until the budget is used up.
        for number in range(17):
            table.create_trigger(f"{hanging.origin}/{number}", "--from", "trim-horizon", "--call-timeout", "15m")
        # Triggers with a backlog share seven eighths of the budget, and a read reserves 6 MiB.
        full_bytes = (BUDGET_MIB * 7 / 8 - 6) * MIB
        until("no further read fits into the budget", lambda: node.metric("trigger_memory_bytes") > full_bytes)
        starved = table.create_trigger(hook.url, "--from", "trim-horizon")
        until("the metric shows a lag", lambda: hook.calls or node.metric("trigger_lag_seconds", trigger=starved.id))
        assert hook.calls == [], "the trigger did not have to wait for memory"


def test_a_budget_that_is_too_small_is_refused(tmp_path):
    command = TriggerNode(tmp_path, "--trigger-memory-mib", BUDGET_MIB - 1).command
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert done.returncode == 2
    assert "trigger-memory-mib: 31 is less than 32" in done.stderr
