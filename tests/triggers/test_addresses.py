"""Tokens in the addresses of functions reach the function, and nobody else."""

import json

import pytest
from harness.nodes import reserve_port, until
from hook import Response
from tables import Table, TriggerNode, failure_table

PATH_TOKEN = "qT7xw0LmZp4RkV9sYb2NcE8u"
QUERY_TOKEN = "opensesame"
SECRET_PATH = f"/services/{PATH_TOKEN}?code={QUERY_TOKEN}"


def assert_hidden(texts):
    """`texts` maps the name of each place to what it shows."""
    leaks = {
        place: line
        for place, text in texts.items()
        for line in text.splitlines()
        if PATH_TOKEN in line or QUERY_TOKEN in line
    }
    assert leaks == {}


def repeat_address(call):
    """An error page like that of many web frameworks."""
    return Response(404, body=f"Cannot POST {call.path}")


def everything_about(node, trigger):
    texts = {}
    commands = [
        ["trigger", "list"],
        ["trigger", "describe", trigger.id],
        ["trigger", "logs", trigger.id],
        ["cluster", "status"],
    ]
    for words in commands:
        for output in "table", "json":
            texts[" ".join([*words, output])] = node.run(*words, "--output", output)
    texts["trigger test"] = trigger.run("test", code=1)
    request = {"triggerId": trigger.id}
    for name, body in [("ListTriggers", {}), ("GetTrigger", request), ("ListTriggerCalls", request)]:
        status, texts[name] = node.call(f"Triggers.{name}", body)
        assert status == 200, texts[name]
    texts["mappings"] = str(node.client("lambda").list_event_source_mappings())
    texts["metrics"] = node.get("/metrics")[1]
    texts["log"] = node.log()
    assert trigger.id in texts["log"]
    return texts


@pytest.fixture
def node(tmp_path):
    """A node of the test's own, so that its log has only this test's lines."""
    with TriggerNode(tmp_path / "node", "--log", "debug,h2=off") as node:
        yield node


def test_the_tokens_of_a_failing_function_are_shown_nowhere(node, table, hook):
    hook.respond = repeat_address
    flags = ["--retries", 0, "--outage", "0s", *failure_table()]
    trigger = table.create_trigger(hook.origin + SECRET_PATH, *flags)
    table.put("anna")
    trigger.wait_for_failures(1)
    assert {call.path for call in hook.calls} == {SECRET_PATH}

    failures = trigger.describe()["settings"]["onFailure"].removeprefix("table:")
    texts = {
        "trigger failures": trigger.run("failures", "--output", "json"),
        "trigger redrive": trigger.run("redrive", code=1),
        "the failure table": str(node.db.scan(TableName=failures)["Items"]),
        **everything_about(node, trigger),
    }
    assert "Cannot POST /services/" in texts["ListTriggerCalls"]
    assert_hidden(texts)


def test_the_tokens_of_an_unreachable_function_are_shown_nowhere(node, table):
    url = f"http://127.0.0.1:{reserve_port()}{SECRET_PATH}"
    created = node.execute("trigger", "create", table.name, url, "--name", "mailer")
    assert "a call without records failed" in created.stderr
    trigger = table.trigger("mailer")
    table.put("anna")
    trigger.wait_for_result("PROBLEM")
    assert_hidden({"trigger create": created.stdout + created.stderr, **everything_about(node, trigger)})


def test_the_tokens_of_a_failing_destination_are_shown_nowhere(node, table, hook):
    hook.respond = repeat_address
    flags = ["--retries", 0, "--outage", "0s", "--on-failure", hook.origin + SECRET_PATH]
    trigger = table.create_trigger(f"{hook.url}?code={QUERY_TOKEN}", *flags)
    table.put("anna")
    until("the destination's failure is logged", lambda: "could not send failed records" in node.log())

    report = next(call for call in hook.calls if call.path == SECRET_PATH)
    assert_hidden({"the report": json.dumps(report.body), **everything_about(node, trigger)})


def test_the_tokens_of_a_mapping_are_shown_nowhere(node, table, hook):
    hook.respond = repeat_address
    url = hook.origin + SECRET_PATH
    client = node.client("lambda")
    created = client.create_event_source_mapping(
        FunctionName=url,
        EventSourceArn=node.describe(table.name)["LatestStreamArn"],
        StartingPosition="TRIM_HORIZON",
        DestinationConfig={"OnFailure": {"Destination": url}},
    )
    trigger = table.trigger(created["UUID"])
    table.put("anna")
    trigger.wait_for_result("PROBLEM")

    found = client.list_event_source_mappings(FunctionName=url)["EventSourceMappings"]
    assert [mapping["UUID"] for mapping in found] == [created["UUID"]]
    assert_hidden({"create": str(created), **everything_about(node, trigger)})


@pytest.mark.parametrize(
    "url",
    [
        f"ftp://127.0.0.1{SECRET_PATH}",
        f"http://127.0.0.1:99999{SECRET_PATH}",
        f"http://127.0.0.1:99999{SECRET_PATH}#part",
        f"http://mailer:{QUERY_TOKEN}@127.0.0.1:99999/hook",
    ],
    ids=["scheme", "port", "fragment", "password"],
)
def test_the_refusal_of_an_address_does_not_repeat_its_tokens(node, table, url):
    error = node.run("trigger", "create", table.name, url, code=2)
    assert "Target must" in error
    assert_hidden({"error": error, "log": node.log()})


def test_the_refusal_of_a_second_trigger_does_not_repeat_the_tokens(node, table, hook):
    url = hook.origin + SECRET_PATH
    table.create_trigger(url)
    error = node.run("trigger", "create", table.name, url, code=1)
    assert "already exists" in error
    assert_hidden({"error": error, "log": node.log()})


def test_an_address_as_it_is_shown_keeps_the_tokens_but_makes_no_new_trigger(node, table, hook):
    trigger = table.create_trigger(hook.origin + SECRET_PATH)
    shown = trigger.describe()["target"]
    assert shown.startswith(f"{hook.origin}/services/~hidden~")

    trigger.run("update", "--target", shown, "--batch-size", 5)
    trigger.run("test")
    assert [call.path for call in hook.calls] == [SECRET_PATH]

    refusal = "a part of this address is hidden"
    assert refusal in node.run("trigger", "create", table.name, shown, code=2)
    assert refusal in trigger.run("update", "--target", shown.replace("/services/", "/other/"), code=2)


def test_neither_a_key_that_may_only_read_nor_the_audit_shows_tokens(node, hook):
    node.close_with_key()
    trigger = Table(node).create_trigger(hook.origin + SECRET_PATH)
    reader = node.create_key("reader", "--read-only")
    described = trigger.run("describe", key=reader)
    assert hook.origin in described
    audit = until(
        "the audit has the trigger", lambda: trigger.id in (events := node.run("cluster", "audit")) and events
    )
    assert_hidden({"trigger describe": described, "audit": audit, "log": node.log()})
