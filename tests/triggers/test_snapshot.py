"""`trigger create --from snapshot`: the function gets the table's items, and then every later change."""

import contextlib
import itertools
import json
import random
import subprocess
import threading

import pytest
from harness.closed import ARN, allow, document
from harness.nodes import TIMEOUT_SECONDS, until
from hook import Gate, Response, key_of
from tables import Table, TriggerNode, failure_table

FROM_SNAPSHOT = ("--from", "snapshot")
# A page of the copy has fewer than 1,000 items. With several pages, writes hit items on both sides of the copy.
MANY_ITEMS = 2400


class Writer:
    """Changes, deletes and adds items. Each write has a higher version than the ones before."""

    def __init__(self, table, keys):
        self.table = table
        self.random = random.Random(1)
        # With few keys, most are written several times.
        self.keys = [*self.random.sample(keys, 30), *(f"new{number}" for number in range(10))]
        self.versions = itertools.count(1)
        self.lock = threading.Lock()

    def write(self, count):
        with self.lock:
            for key in self.random.choices(self.keys, k=count):
                if self.random.random() < 0.25:
                    self.table.delete(key)
                else:
                    self.table.put(key, version=next(self.versions))

    def write_during_copy(self, call):
        """A `respond` for the hook. The copy cannot end before these writes, however slow the machine is."""
        if any(is_copied(record) for record in call.records):
            self.write(6)
        return 200


def is_copied(record):
    return record.get("copied", False)


def exact_mirror(records):
    """The items that the records lead to. Fails if a key's record is missing, repeated or out of order."""
    mirror = {}
    for record in records:
        change = record["dynamodb"]
        assert change.get("OldImage") == mirror.pop(key_of(record), None), record
        if "NewImage" in change:
            mirror[key_of(record)] = change["NewImage"]
    return mirror


def mirror_without_duplicates(records):
    """The items of a function that skips event ids that it has seen. Fails if a key goes back to an older version."""
    mirror = {}
    versions = {}
    seen = set()
    for record in records:
        if record["eventID"] in seen:
            continue
        seen.add(record["eventID"])
        key = key_of(record)
        image = record["dynamodb"].get("NewImage")
        if image is None:
            mirror.pop(key, None)
            continue
        version = int(image["version"]["S"])
        assert version >= versions.get(key, 0), record
        versions[key] = version
        mirror[key] = image
    return mirror


def test_items_come_first_and_are_marked_as_copied(table, hook):
    table.put("anna", "ben", "gone", plan="free")
    table.put("anna", plan="paid")
    table.delete("gone")

    trigger = table.create_trigger(hook.url, *FROM_SNAPSHOT, "--wait")
    copies = hook.accepted()
    assert exact_mirror(copies) == table.items()
    assert [(record["eventName"], record["copied"]) for record in copies] == [("INSERT", True)] * 2

    table.put("ben", plan="paid")
    trigger.wait_until_idle()
    [change] = hook.accepted()[2:]
    assert change["eventName"] == "MODIFY"
    assert "copied" not in change
    assert len({record["eventID"] for record in hook.accepted()}) == 3


def test_a_copied_item_is_whole_even_if_the_stream_has_only_keys(node, hook):
    table = Table(node, view="KEYS_ONLY")
    table.put("anna", plan="free")
    table.create_trigger(hook.url, *FROM_SNAPSHOT, "--wait", "--format", "plain")
    [record] = hook.accepted()
    assert record["isCopy"] is True
    assert record["newImage"] == {"id": "anna", "plan": "free"}


def test_the_copy_of_an_empty_table_ends(table, hook):
    trigger = table.create_trigger(hook.url, *FROM_SNAPSHOT, "--wait")
    assert "complete, 0 items copied" in trigger.run("describe")
    table.put("anna")
    hook.wait_for("anna")


@pytest.mark.parametrize(("partitions", "parallel"), [(1, 1), (2, 3)])
def test_a_mirror_equals_the_table_under_writes_and_deletes(node, hook, partitions, parallel):
    table = Table(node, partitions)
    writer = Writer(table, table.load(MANY_ITEMS, version="0"))
    hook.respond = writer.write_during_copy

    trigger = table.create_trigger(hook.url, *FROM_SNAPSHOT, "--wait", "--parallel", parallel)
    writer.write(20)
    trigger.wait_until_idle()

    records = hook.accepted()
    assert exact_mirror(records) == table.items()
    last_copy = max(place for place, record in enumerate(records) if is_copied(record))
    assert not all(map(is_copied, records[:last_copy])), "no change was delivered during the copy"


def test_progress_is_shown_and_wait_ends_with_the_last_item(node, table, hook):
    keys = table.load(50)
    hook.respond = gate = Gate(20)
    words = ["trigger", "create", table.name, hook.url, "--name", "mirror", "--batch-size", 10, *FROM_SNAPSHOT]
    command = node.command_line(*words, "--wait", "--output", "json")
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as waiting:
        try:
            until("a call waits", lambda: gate.has_waiting_call.is_set() or waiting.poll() is not None)
            assert waiting.poll() is None, waiting.communicate()
            trigger = table.trigger("mirror")
            until(
                "the progress is shown", lambda: "20 items copied so far, 1 partition left" in trigger.run("describe")
            )
            assert "copying" in node.run("trigger", "list", table.name)
            assert waiting.poll() is None
        finally:
            gate.open()
        output, errors = waiting.communicate(timeout=TIMEOUT_SECONDS)

    assert waiting.returncode == 0, errors
    assert sorted(hook.accepted_keys()) == keys
    described = json.loads(output)
    assert (described["copying"], described["copiedItems"]) == (False, 50)


def test_the_copy_continues_after_a_kill(node, table, hook):
    writer = Writer(table, table.load(MANY_ITEMS, version="0"))
    hook.respond = gate = Gate(1300)
    trigger = table.create_trigger(hook.url, *FROM_SNAPSHOT)
    gate.wait_until_reached()
    writer.write(60)

    node.kill()
    calls_before = len(hook.calls)
    gate.open()
    node.restart()
    writer.write(20)
    trigger.wait_until_idle()

    assert mirror_without_duplicates(hook.accepted()) == table.items()
    copies_after = [record for call in hook.calls[calls_before:] for record in call.records if is_copied(record)]
    assert copies_after
    first_page = set(hook.accepted_keys()[:900])
    assert not first_page & set(map(key_of, copies_after)), "more than the last page was repeated"
    ids_and_keys = {(record["eventID"], key_of(record)) for record in hook.accepted() if is_copied(record)}
    assert len(ids_and_keys) == len({key for _, key in ids_and_keys}), "a repeated item has another event id"


def test_the_copy_continues_on_another_node_after_a_failover(tmp_path, hook):
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(TriggerNode(tmp_path / "1"))]
        nodes += [stack.enter_context(TriggerNode(tmp_path / name, "--join", nodes[0].address)) for name in "23"]
        nodes[0].run("cluster", "status", "--wait", "--nodes", 3)
        table = Table(nodes[0])
        writer = Writer(table, table.load(MANY_ITEMS, version="0"))
        hook.respond = gate = Gate(1300)
        trigger = table.create_trigger(hook.url, *FROM_SNAPSHOT)
        gate.wait_until_reached()
        writer.write(60)

        [shard] = trigger.describe()["shards"]
        # The nodes have joined one after the other, so their ids are 1 to 3.
        nodes.pop(shard["nodeId"] - 1).kill()
        table.node = trigger.node = nodes[0]
        gate.open()
        trigger.wait_until_idle()

        assert trigger.describe()["shards"][0]["nodeId"] != shard["nodeId"]
        assert mirror_without_duplicates(hook.accepted()) == table.items()


def test_the_copy_continues_in_the_children_of_a_split(node, table, hook):
    writer = Writer(table, table.load(MANY_ITEMS, version="0"))
    hook.respond = gate = Gate(300)
    trigger = table.create_trigger(hook.url, *FROM_SNAPSHOT)
    gate.wait_until_reached()
    writer.write(40)

    node.run("table", "split", table.name, "--partitions", 4)
    writer.write(40)
    hook.respond = writer.write_during_copy
    gate.open()
    trigger.wait_until_idle()

    assert exact_mirror(hook.accepted()) == table.items()
    described = trigger.describe()
    assert described["copiedItems"] == sum(map(is_copied, hook.accepted()))
    assert sum(bool(shard["copiedItems"]) for shard in described["shards"]) > 1, "no child has copied items"


def test_the_copy_continues_after_a_pause_and_new_settings(table, hook):
    writer = Writer(table, table.load(MANY_ITEMS, version="0"))
    hook.respond = gate = Gate(300)
    trigger = table.create_trigger(hook.url, *FROM_SNAPSHOT, "--parallel", 2)
    gate.wait_until_reached()

    trigger.run("pause")
    gate.open()
    writer.write(60)
    trigger.run("update", "--parallel", 3, "--batch-size", 70)
    trigger.run("resume")
    trigger.wait_until_idle()

    assert mirror_without_duplicates(hook.accepted()) == table.items()


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ({"copied": [True]}, ["old-free", "old-paid"]),
        ({"copied": [False]}, ["new-free", "new-paid"]),
        ({"dynamodb.NewImage.plan.S": ["paid"]}, ["new-paid", "old-paid"]),
    ],
)
def test_filters_apply_to_copied_items(table, hook, pattern, expected):
    table.put("old-free", plan="free")
    table.put("old-paid", plan="paid")
    last = json.dumps({"dynamodb.Keys.id.S": ["last"]})
    table.create_trigger(hook.url, *FROM_SNAPSHOT, "--wait", "--filter", json.dumps(pattern), "--filter", last)
    table.put("new-free", plan="free")
    table.put("new-paid", plan="paid")
    table.put("last")
    hook.wait_for("last")
    assert sorted(hook.accepted_keys()[:-1]) == expected


def test_failed_items_and_changes_have_ids_of_their_own_and_are_redriven(table, hook):
    table.put("anna", "ben", "cleo")
    hook.respond = lambda call: 500 if call.records else 200
    trigger = table.create_trigger(hook.url, *FROM_SNAPSHOT, "--retries", 0, *failure_table())
    trigger.wait_until_idle()
    table.put("cleo", plan="paid")

    failures = trigger.wait_for_failures(4)
    assert len({failure["failureId"] for failure in failures}) == 4
    assert [is_copied(failure["record"]) for failure in failures] == [True, True, True, False]

    hook.respond_with(200)
    assert trigger.json("redrive")["redriven"] == 4
    assert exact_mirror(hook.accepted()) == table.items()
    assert trigger.json("failures") == []


def test_a_function_can_report_a_copied_item_as_failed(table, hook):
    keys = table.load(5)

    def fail_third_record_once(call):
        if len(call.records) < len(keys):
            return 200
        failed = {"itemIdentifier": call.records[2]["dynamodb"]["SequenceNumber"]}
        return Response(body=json.dumps({"batchItemFailures": [failed]}))

    hook.respond = fail_third_record_once
    table.create_trigger(hook.url, *FROM_SNAPSHOT, "--wait", "--report-failures")
    first, second = hook.calls
    assert second.keys == first.keys[2:]


def test_a_rewind_to_a_snapshot_copies_the_items_again_with_new_ids(table, hook):
    table.put("anna", "ben")
    trigger = table.create_trigger(hook.url, *FROM_SNAPSHOT, "--wait")
    table.put("cleo")
    table.delete("anna")
    trigger.wait_until_idle()
    before = hook.accepted()

    trigger.run("rewind", "--to", "snapshot")
    trigger.wait_until_idle()

    again = hook.accepted()[len(before) :]
    assert all(map(is_copied, again))
    assert exact_mirror(again) == table.items()
    assert not {record["eventID"] for record in before} & {record["eventID"] for record in again}
    batch_names = [call.headers["X-Watertable-Batch"] for call in hook.calls]
    assert len(set(batch_names)) == len(batch_names)


def test_a_snapshot_needs_the_right_to_scan(closed_node, hook, tmp_path):
    node = closed_node
    table = Table(node)
    table.put("anna")

    def key_with(name, *more_rights):
        rights = [allow("lambda:*"), allow("dynamodb:GetRecords", f"{ARN}{table.name}/stream/*"), *more_rights]
        (tmp_path / "policy.json").write_text(document(*rights))
        return node.create_key(name, "--policy", tmp_path / "policy.json")

    reader = key_with("reader")
    scanner = key_with("scanner", allow("dynamodb:Scan", ARN + table.name))
    create = ["trigger", "create", table.name, "--no-test"]

    assert "dynamodb:Scan" in node.run(*create, hook.url, *FROM_SNAPSHOT, key=reader, code=2)
    node.run(*create, f"{hook.origin}/changes", "--name", "changes", key=reader)
    assert "dynamodb:Scan" in node.run("trigger", "rewind", "changes", "--to", "snapshot", "--yes", key=reader, code=2)

    node.run(*create, hook.url, "--name", "items", "--paused", *FROM_SNAPSHOT, key=scanner)
    redirect = ["trigger", "update", "items", "--target", f"{hook.origin}/other"]
    assert "dynamodb:Scan" in node.run(*redirect, key=reader, code=2)
    assert hook.accepted() == []

    node.run("trigger", "resume", "items", key=scanner)
    hook.wait_for("anna")

    hook.respond = lambda call: 500 if call.records else 200
    failing = table.create_trigger(
        f"{hook.origin}/failing", "--retries", "0", "--on-failure", "table:failures", *FROM_SNAPSHOT
    )
    failing.wait_for_failures(1)
    assert "dynamodb:Scan" in failing.run("failures", key=reader, code=2)
    assert "dynamodb:Scan" in failing.run("redrive", key=reader, code=2)
    assert "anna" in failing.run("failures", "--output", "json", key=scanner)


def test_a_copy_stays_in_order_if_the_stream_is_turned_off_and_on(node, table, hook):
    table.put("anna", version=1)
    trigger = table.create_trigger(hook.url, "--paused", *FROM_SNAPSHOT)
    node.run("stream", "disable", "--yes", table.name)
    node.run("stream", "enable", table.name)
    table.put("anna", version=2)
    table.put("anna", version=3)
    trigger.run("resume")
    hook.wait_for("anna")
    table.put("last")
    hook.wait_for("last")
    of_anna = [record for record in hook.accepted() if key_of(record) == "anna"]
    assert [record["dynamodb"]["NewImage"]["version"]["S"] for record in of_anna] == ["3"]


def test_a_copy_that_is_paused_for_longer_than_the_retention_loses_nothing(node, table, hook):
    node.run("stream", "retention", table.name, "3s", "--yes")
    table.put("anna")
    trigger = table.create_trigger(hook.url, "--paused", *FROM_SNAPSHOT)
    table.put("ben")

    def is_trimmed():
        # The command fails if the trim comes while it reads.
        tail = node.attempt("stream", "tail", table.name, "--from", "trim-horizon", "--until-idle", "--output", "json")
        return tail.returncode == 0 and "ben" not in tail.stdout

    until("the changes are trimmed", is_trimmed)
    assert [shard["gap"] for shard in trigger.describe()["shards"]] == [False]

    trigger.run("resume")
    trigger.wait_until_idle()
    assert sorted(hook.accepted_keys()) == ["anna", "ben"]
    assert not trigger.describe()["lostMillis"]
    assert node.warnings_about(trigger) == []


def test_waiting_for_a_copy_fails_if_the_items_were_given_up(node, table, hook):
    table.put("anna")
    hook.respond = lambda call: 500 if call.records else 200
    create = ["trigger", "create", table.name, hook.url, "--retries", "0", "--wait"]
    assert "has not accepted" in node.run(*create, *FROM_SNAPSHOT, code=1)


def test_a_snapshot_is_refused_with_a_tumbling_window(node, table, hook):
    refusal = "a trigger with a tumbling window cannot start from a snapshot"
    create = ["trigger", "create", table.name, hook.url, "--tumbling", "10s"]
    assert refusal in node.run(*create, *FROM_SNAPSHOT, code=2)
    assert node.json("trigger", "list", table.name) == []

    trigger = table.create_trigger(hook.url, "--tumbling", "10s")
    assert refusal in trigger.run("rewind", "--to", "snapshot", "--yes", code=2)


def test_a_tumbling_window_that_is_added_during_the_copy_begins_after_it(table, hook):
    table.put("anna")
    hook.respond_with(Response(body=json.dumps({"state": {}})))
    trigger = table.create_trigger(hook.url, *FROM_SNAPSHOT, "--paused")
    trigger.run("update", "--tumbling", "10s")
    trigger.run("resume")
    trigger.wait_until_idle()
    table.put("ben")
    hook.wait_for("ben")
    assert [(call.keys, "window" in call.body) for call in hook.calls[:2]] == [(["anna"], False), (["ben"], True)]


def test_wait_is_refused_without_a_snapshot(node, table, hook):
    assert "--wait needs --from snapshot" in node.run("trigger", "create", table.name, hook.url, "--wait", code=2)
