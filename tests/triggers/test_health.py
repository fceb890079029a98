"""No trigger is dead in silence: the status and the metrics name it, and its failed records can still be redriven."""

import re

import pytest
from harness.closed import ARN, allow, document
from harness.nodes import ROOT, until
from harness.served import new_name
from tables import Table, failure_table

ALERTS = ROOT / "deploy" / "alerts.yaml"


def metric_of_alert(alert):
    """The metric that an alert reads, without its prefix. The alert must fire when the metric is above 0."""
    rule = rf"alert: {alert}\n +expr: max by \(trigger, table\) \(watertable_(\w+)\) > 0\n"
    [metric] = re.findall(rule, ALERTS.read_text())
    return metric


def fail_records(call):
    return 500 if call.records else 200


def test_a_failing_trigger_is_named_until_its_function_works(node, table, hook):
    metric = metric_of_alert("WatertableTriggerFailing")
    hook.respond = lambda call: 500 if call.path == "/failing" else 200
    failing = table.create_trigger(f"{hook.origin}/failing")
    working = table.create_trigger(f"{hook.origin}/working")
    table.put("anna")

    # Each new failure must not start the count again.
    until("the metric has grown", lambda: (node.metric(metric, trigger=failing.id, table=table.name) or 0) >= 2)
    [warning] = node.warnings_about(failing)
    assert "is blocked" in warning
    assert "500" in warning
    assert node.metric(metric, trigger=working.id) == 0
    assert node.warnings_about(working) == []

    hook.respond_with(200)
    until("the metric is 0", lambda: node.metric(metric, trigger=failing.id) == 0)
    until("the warning is gone", lambda: not node.warnings_about(failing))


def test_a_trigger_whose_records_are_discarded_at_once_is_named(node, table, hook):
    hook.respond = fail_records
    trigger = table.create_trigger(hook.url, "--retries", 0, "--on-failure", "none")
    table.put("anna")
    until("the metric is above 0", lambda: node.metric("trigger_failing_seconds", trigger=trigger.id))
    [warning] = node.warnings_about(trigger)
    assert "keeps them nowhere" in warning


def test_a_failing_copy_is_named(node, table, hook):
    table.put("anna")
    hook.respond_with(500)
    trigger = table.create_trigger(hook.url, "--from", "snapshot")
    until("the metric is above 0", lambda: node.metric("trigger_failing_seconds", trigger=trigger.id))
    [warning] = node.warnings_about(trigger)
    assert "is blocked" in warning


def test_a_deleted_failure_table_is_named_as_the_problem(node, table, hook):
    failures = new_name()
    hook.respond = fail_records
    trigger = table.create_trigger(hook.url, "--retries", 0, "--on-failure", f"table:{failures}")
    node.db.delete_table(TableName=failures)
    until("the failure table is gone", lambda: not node.exists(failures))
    table.put("anna")

    until("the logs name the destination", lambda: "the on-failure destination" in trigger.run("logs"))
    assert any("is blocked" in warning and failures in warning for warning in node.warnings_about(trigger))

    # The command creates the table again.
    trigger.run("update", "--on-failure", f"table:{failures}")
    assert len(trigger.wait_for_failures(1)) == 1


def test_a_trigger_is_named_as_orphaned_after_an_undelete(node, table, hook):
    metric = metric_of_alert("WatertableTriggerOrphaned")
    node.set_recovery(table.name)
    orphan = table.create_trigger(hook.url)
    table.put("anna")
    hook.wait_for("anna")
    assert node.metric(metric, trigger=orphan.id) == 0

    node.db.delete_table(TableName=table.name)
    until("the table is gone", lambda: not node.exists(table.name))
    node.run("restore", table.name, "--with-settings")

    assert node.metric(metric, trigger=orphan.id, table=table.name) == 1
    assert orphan.describe()["tableDeleted"] is True
    [warning] = node.warnings_about(orphan)
    assert "gets no changes" in warning
    assert warning in " ".join(node.run("cluster", "status").split())

    successor = table.create_trigger(hook.url, name=orphan.name)
    table.put("ben")
    hook.wait_for("ben")
    assert node.metric(metric, trigger=successor.id) == 0
    assert node.json("trigger", "describe", orphan.name)["triggerId"] == successor.id


def test_every_metric_that_an_alert_about_triggers_reads_exists(node, table, hook):
    table.create_trigger(hook.url)
    table.put("anna")
    hook.wait_for("anna")
    names = set(re.findall(r"watertable_(trigger_\w+)", ALERTS.read_text()))
    assert {"trigger_failing_seconds", "trigger_orphaned"} <= names
    assert [name for name in names if node.metric(name) is None] == []


@pytest.mark.parametrize("shared", ["name", "function"])
def test_a_trigger_that_is_made_again_redrives_the_failures_of_the_former_one(node, table, hook, shared):
    destination = failure_table()
    hook.respond = fail_records
    former = table.create_trigger(f"{hook.url}?code=opensesame", "--retries", 0, *destination)
    keys = ["anna", "ben", "cleo"]
    table.put(*keys)
    former.wait_for_failures(len(keys))
    assert "failed records of the trigger stay" in node.execute("trigger", "delete", former.id).stderr

    hook.respond_with(200)
    if shared == "name":
        trigger = table.create_trigger(f"{hook.origin}/moved", *destination, name=former.name)
    else:
        trigger = table.create_trigger(f"{hook.url}?code=opensesame", *destination)
    [warning] = node.warnings_about(trigger)
    assert "wait in its table of failures" in warning

    assert trigger.json("redrive")["redriven"] == len(keys)
    assert hook.accepted_keys() == keys
    assert trigger.json("failures") == []
    assert node.warnings_about(trigger) == []


def test_other_triggers_of_a_failure_table_do_not_inherit_failures(node, table, hook):
    destination = failure_table()
    hook.respond = fail_records
    former = table.create_trigger(hook.url, "--retries", 0, *destination)
    table.put("anna")
    former.wait_for_failures(1)

    # The owner of the records still exists, but has another function by now.
    former.run("update", "--target", f"{hook.origin}/moved")
    assert table.create_trigger(hook.url, *destination).json("failures") == []
    former.run("delete")

    other_function = table.create_trigger(f"{hook.origin}/other", *destination)
    assert other_function.json("failures") == []
    other_table = Table(node).create_trigger(hook.url, *destination, name=former.name)
    assert other_table.json("failures") == []


def test_the_preview_of_a_retention_counts_a_trigger_that_the_caller_may_not_see(closed_node, hook, tmp_path):
    node = closed_node
    table = Table(node)
    trigger = table.create_trigger(hook.url, "--paused")
    table.put("anna")
    rights = allow(["dynamodb:UpdateTable", "dynamodb:DescribeTable", "watertable:*"], f"{ARN}{table.name}*")
    (tmp_path / "policy.json").write_text(document(rights, allow("lambda:ListEventSourceMappings")))
    operator = node.create_key("operator", "--policy", tmp_path / "policy.json")
    assert node.json("trigger", "list", key=operator) == []

    preview = ["stream", "retention", table.name, "1s", "--dry-run"]
    until("the record is older than a second", lambda: node.json(*preview)["triggerIds"] == [trigger.id])
    assert node.json(*preview, key=operator)["triggerIds"] == ["(hidden)"]
    assert "Trigger (hidden) has not delivered" in node.run(*preview, key=operator)
