"""The rules for webhooks: outages, `Retry-After` and 413. Lambda's mappings keep Lambda's rules."""

import email.utils
import math

import pytest
from harness.nodes import until
from hook import Response
from tables import failure_table

LAMBDA_PATH = "/2015-03-31/functions/function/invocations"


def create_mapping(table, url, **members):
    node = table.node
    stream = node.describe(table.name)["LatestStreamArn"]
    node.client("lambda").create_event_source_mapping(
        FunctionName=url, EventSourceArn=stream, StartingPosition="TRIM_HORIZON", **members
    )


def fail_on(key, status=500):
    return lambda call: status if key in call.keys else 200


def refuse_above(size):
    return lambda call: 413 if call.size > size else 200


@pytest.mark.parametrize("status", [401, 404, 500, 504])
def test_an_outage_does_not_use_up_retries(table, hook, status):
    hook.respond_with(status)
    trigger = table.create_trigger(hook.url, "--retries", 1, *failure_table())
    table.put("anna")
    until("the record has failed too often", lambda: len(hook.refused()) > 2 or trigger.json("failures"))
    assert trigger.json("failures") == []

    hook.respond_with(200)
    hook.wait_for("anna")
    assert trigger.json("failures") == []


def test_a_poison_record_uses_up_its_retries(table, hook):
    hook.respond = fail_on("poison")
    trigger = table.create_trigger(hook.url, "--paused", "--retries", 1, "--bisect", *failure_table())
    table.put("anna", "poison", "ben", "cleo")
    trigger.run("resume")

    hook.wait_for("cleo")
    assert hook.accepted_keys() == ["anna", "ben", "cleo"]
    [failure] = trigger.json("failures")
    assert failure["condition"] == "RetryAttemptsExhausted"
    first, second = [call for call in hook.calls if call.keys == ["poison"]]
    assert second.arrived - first.arrived > 0.99, "the pause before a retry is a second or more"


def test_a_poison_record_is_discarded_after_an_outage(table, hook):
    hook.respond_with(504)
    trigger = table.create_trigger(hook.url, "--retries", 0, "--batch-size", 1, *failure_table())
    table.put("anna", "poison", "ben")
    until("calls have failed", lambda: len(hook.refused()) > 1)

    hook.respond = fail_on("poison")
    hook.wait_for("ben")
    assert hook.accepted_keys() == ["anna", "ben"]
    assert len(trigger.json("failures")) == 1


def test_an_outage_that_lasts_too_long_uses_up_retries(table, hook):
    hook.respond_with(500)
    trigger = table.create_trigger(hook.url, "--retries", 0, "--outage", "1s", *failure_table())
    table.put("anna")
    trigger.wait_for_failures(1)
    calls = hook.refused()
    assert calls[-1].arrived - calls[0].arrived > 0.5, "the first failure was counted"


def test_with_an_outage_of_zero_every_failure_counts(table, hook):
    hook.respond_with(504)
    trigger = table.create_trigger(hook.url, "--retries", 2, "--outage", "0s", *failure_table())
    table.put("anna")
    trigger.wait_for_failures(1)
    assert [call.keys for call in hook.calls] == [["anna"]] * 3


def test_a_connection_that_the_server_has_closed_uses_up_no_retry(table, hook):
    def close_once(_):
        hook.respond_with(200)
        raise ConnectionAbortedError

    hook.respond = close_once
    trigger = table.create_trigger(hook.url, "--retries", 0, *failure_table())
    table.put("anna")
    trigger.wait_until_idle()
    assert hook.accepted_keys() == ["anna"]


def test_an_outage_of_more_than_a_day_is_refused(node, table, hook):
    assert "Outage" in node.run("trigger", "create", table.name, hook.url, "--outage", "25h", code=2)


def test_a_mapping_counts_every_failure(table, hook):
    hook.respond_with(500)
    destination = {"OnFailure": {"Destination": f"{hook.origin}/failures"}}
    create_mapping(table, hook.url, MaximumRetryAttempts=2, DestinationConfig=destination)
    table.put("anna")
    until("the record is discarded", lambda: any(call.path == "/failures" for call in hook.calls))
    assert [call.keys for call in hook.calls if call.path == "/hook"] == [["anna"]] * 3


def test_a_trigger_for_the_invoke_api_counts_every_failure(table, hook):
    hook.respond_with(Response(headers={"X-Amz-Function-Error": "Unhandled"}, body="{}"))
    trigger = table.create_trigger(hook.origin + LAMBDA_PATH, "--retries", 2, *failure_table())
    table.put("anna")
    trigger.wait_for_failures(1)
    assert [call.keys for call in hook.calls] == [["anna"]] * 3


def test_a_mapping_does_not_halve_a_batch_that_is_too_large(table, hook):
    hook.respond_with(413)
    table.put("anna", "ben")
    create_mapping(table, hook.url)
    until("the batch was retried", lambda: len(hook.refused()) > 2)
    assert all(call.keys == ["anna", "ben"] for call in hook.calls)


def test_a_mapping_ignores_retry_after(table, hook):
    hook.respond_with(Response(429, {"Retry-After": 3600}))
    create_mapping(table, hook.url)
    table.put("anna")
    until("the batch was retried", lambda: len(hook.refused()) > 1)


@pytest.mark.parametrize(("status", "is_date"), [(429, False), (503, True), (500, False)])
def test_retry_after_is_honoured(table, hook, status, is_date):
    def refuse_once(call):
        hook.respond_with(200)
        date = email.utils.formatdate(math.ceil(call.arrived) + 2, usegmt=True)
        return Response(status, {"Retry-After": date if is_date else 2})

    hook.respond = refuse_once
    table.create_trigger(hook.url)
    table.put("anna")
    hook.wait_for("anna")
    refused, accepted = hook.calls
    assert accepted.arrived - refused.arrived > 1.99


def test_a_batch_that_is_too_large_is_halved_without_using_up_retries(table, hook):
    hook.respond = refuse_above(20_000)
    trigger = table.create_trigger(hook.url, "--paused", "--retries", 0, *failure_table())
    keys = [f"user{number:02}" for number in range(32)]
    table.put(*keys, padding="x" * 4000)
    trigger.run("resume")
    trigger.wait_until_idle()

    assert hook.accepted_keys() == keys
    assert [len(call.records) for call in hook.calls[:4]] == [32, 16, 8, 4]
    assert trigger.json("failures") == []


def test_later_batches_stay_small_after_a_413(table, hook):
    hook.respond = refuse_above(20_000)
    keys = [f"user{number:02}" for number in range(48)]
    table.put(*keys, padding="x" * 4000)
    table.create_trigger(hook.url, "--from", "trim-horizon", "--batch-size", 8)
    hook.wait_for(*keys)
    assert hook.accepted_keys() == keys
    assert len(hook.refused()) == 1


def test_batches_grow_again_after_a_passing_413(table, hook):
    def refuse_once(_):
        hook.respond_with(200)
        return 413

    hook.respond = refuse_once
    keys = table.load(400, padding="x" * 100)
    table.create_trigger(hook.url, "--from", "trim-horizon", "--batch-size", 4).wait_until_idle()
    assert sorted(hook.accepted_keys()) == keys
    sizes = [len(call.records) for call in hook.calls]
    assert sizes[:2] == [4, 2]
    assert 4 in sizes[2:]


def test_copied_items_are_halved_too(table, hook):
    hook.respond = refuse_above(20_000)
    keys = table.load(32, padding="x" * 4000)
    table.create_trigger(hook.url, "--from", "snapshot", "--wait")
    assert sorted(hook.accepted_keys()) == keys


def test_a_single_record_that_is_too_large_is_discarded(table, hook):
    hook.respond = refuse_above(20_000)
    trigger = table.create_trigger(hook.url, "--paused", "--retries", 0, *failure_table())
    table.put("anna")
    table.put("large", padding="x" * 30_000)
    table.put("ben")
    trigger.run("resume")

    hook.wait_for("ben")
    assert hook.accepted_keys() == ["anna", "ben"]
    [failure] = trigger.json("failures")
    assert "413" in failure["error"]


def test_a_redrive_halves_a_batch_that_is_too_large(table, hook):
    hook.respond = lambda call: 500 if call.records else 200
    trigger = table.create_trigger(hook.url, "--retries", 0, *failure_table())
    keys = [f"user{number:02}" for number in range(16)]
    table.put(*keys, padding="x" * 4000)
    trigger.wait_for_failures(len(keys))

    hook.respond = refuse_above(20_000)
    assert trigger.json("redrive")["redriven"] == len(keys)
    assert hook.accepted_keys() == keys
