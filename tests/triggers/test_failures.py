"""What a trigger discards, where that goes, and how it is delivered again."""

import concurrent.futures
import json

import pytest
from harness.nodes import until
from hook import Response
from tables import Table


def rejecting(*bad_keys):
    return lambda call: 500 if set(bad_keys) & set(call.keys) else 200


def failed_keys(trigger):
    return sorted(failure["record"]["dynamodb"]["Keys"]["id"]["S"] for failure in trigger.json("failures"))


def test_only_the_bad_record_goes_to_the_implied_failure_table(node, table, hook):
    keys = table.load(100)
    hook.respond = rejecting(keys[40])
    trigger = table.create_trigger(hook.url, "--from", "trim-horizon", "--retries", 1)
    trigger.wait_until_idle()
    assert sorted(hook.accepted_keys()) == keys[:40] + keys[41:]
    assert failed_keys(trigger) == [keys[40]]
    assert trigger.describe()["settings"]["onFailure"] == f"table:{table.name}-trigger-failures"
    assert any("has given up records" in warning for warning in node.warnings_about(trigger))


def test_a_dropped_record_is_shown_until_it_is_dismissed(node, table, hook):
    hook.respond = rejecting("bad")
    trigger = table.create_trigger(hook.url, "--retries", 0, "--on-failure", "none")
    table.put("bad", "good")
    hook.wait_for("good")
    assert trigger.describe()["droppedRecords"] == 1
    assert "dropped 1 records" in node.run("trigger", "list")
    assert any("keeps them nowhere" in warning for warning in node.warnings_about(trigger))
    assert node.metric("trigger_loss", trigger=trigger.id) == 1
    trigger.run("dismiss")
    assert node.warnings_about(trigger) == []
    assert node.metric("trigger_loss", trigger=trigger.id) == 0


def test_deleting_a_failure_table_is_a_loss(node, table, hook):
    hook.respond = rejecting("bad", "worse")
    trigger = table.create_trigger(hook.url, "--retries", 0)
    table.put("bad", "worse", "good")
    trigger.wait_for_failures(2)
    failures = f"{table.name}-trigger-failures"
    question = node.execute("table", "delete", failures, code=1).stderr
    assert f"Trigger {trigger.name} loses its failed records" in question
    node.client("dynamodb").delete_table(TableName=failures)
    assert trigger.describe()["droppedRecords"] == 2
    assert any("keeps them nowhere: 2" in warning for warning in node.warnings_about(trigger))


def test_the_status_names_failed_records_whose_trigger_is_gone(node, table, hook):
    hook.respond = rejecting("bad")
    trigger = table.create_trigger(hook.url, "--retries", 0)
    table.put("bad")
    trigger.wait_for_failures(1)
    failures = f"{table.name}-trigger-failures"
    warning = f"Table {failures} has failed records of a trigger that is gone"
    assert warning not in node.run("cluster", "status")
    trigger.run("delete", "--yes")
    assert warning in node.run("cluster", "status")
    node.run("table", "delete", failures, "--yes")
    assert warning not in node.run("cluster", "status")


def test_a_list_of_failures_counts_without_an_option(table, hook):
    keys = table.load(3)

    def fail_second_once(call):
        hook.respond_with(200)
        failures = [{"itemIdentifier": call.records[1]["dynamodb"]["SequenceNumber"]}]
        return Response(body=json.dumps({"batchItemFailures": failures}))

    hook.respond = fail_second_once
    table.create_trigger(hook.url, "--from", "trim-horizon").wait_until_idle()
    first, second = (call.keys for call in hook.calls)
    assert (sorted(first), second) == (keys, first[1:])


@pytest.mark.parametrize("status", [404, 502, 504])
def test_the_errors_of_a_gateway_use_up_no_retries_of_a_mapping(node, table, hook, status):
    hook.respond_with(status)
    stream = node.describe(table.name)["LatestStreamArn"]
    mapping = {"EventSourceArn": stream, "StartingPosition": "TRIM_HORIZON", "MaximumRetryAttempts": 0}
    node.client("lambda").create_event_source_mapping(FunctionName=hook.url, **mapping)
    table.put("a")
    until("the batch has been refused three times", lambda: len(hook.refused()) >= 3)
    hook.respond_with(200)
    hook.wait_for("a")


@pytest.fixture
def failed(node, hook):
    """A trigger with 150 failed records, and their keys."""
    table = Table(node, partitions=2)
    keys = table.load(150)
    hook.respond = rejecting(*keys)
    trigger = table.create_trigger(hook.url, "--from", "trim-horizon", "--retries", 0)
    trigger.wait_for_failures(150)
    return trigger, keys


def test_two_redrives_at_once_deliver_each_record_once_and_get_past_a_bad_one(hook, failed):
    trigger, keys = failed
    hook.respond = rejecting(keys[7])
    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(lambda _: trigger.run("redrive", code=1), range(2)))
    assert sorted(hook.accepted_keys()) == keys[:7] + keys[8:]
    assert all(record["redriven"] for record in hook.accepted())
    assert failed_keys(trigger) == [keys[7]]


def test_single_records_are_redriven_or_dismissed(hook, failed):
    trigger, _ = failed
    first, second, *rest = trigger.json("failures")
    hook.respond_with(200)
    trigger.run("redrive", "--record", first["failureId"])
    trigger.run("dismiss", "--record", second["failureId"])
    assert [record["eventID"] for record in hook.accepted()] == [first["record"]["eventID"]]
    assert trigger.json("failures") == rest
    assert "148 failed records" in trigger.run("dismiss", "--all-records", code=1)
    trigger.run("dismiss", "--all-records", "--yes")
    assert trigger.json("failures") == []


def test_failed_records_are_left_behind_only_with_consent(failed):
    trigger, _ = failed
    assert "has failed records" in trigger.run("update", "--on-failure", "none", code=1)
    assert len(trigger.json("failures")) == 150


def test_a_key_that_is_denied_a_table_cannot_read_its_implied_failure_table(closed_node, hook):
    table = Table(closed_node)
    hook.respond = rejecting("secret")
    trigger = table.create_trigger(hook.url, "--retries", 0)
    table.put("secret")
    trigger.wait_for_failures(1)
    statements = [
        {"Effect": "Allow", "Action": "dynamodb:*", "Resource": "*"},
        {"Effect": "Deny", "Action": "dynamodb:*", "Resource": f"arn:aws:dynamodb:*:*:table/{table.name}"},
    ]
    policy = closed_node.folder / "policy.json"
    policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
    db = closed_node.client("dynamodb", closed_node.create_key("limited", "--policy", policy))
    with pytest.raises(db.exceptions.ClientError, match="explicit deny"):
        db.scan(TableName=f"{table.name}-trigger-failures")
