"""Messages, and what a log cannot make up for."""

from conftest import Table
from harness.served import new_name


def test_each_change_is_a_record_of_lambda_and_a_repeated_one_is_dropped(node, nats):
    table = Table(node, {"id": "old"}, name=f"a..{new_name()}")
    token = table.name.replace(".", "~")
    table.sink(nats)
    subject = f"_WATERTABLE_SINKS.watertable.{token}"
    earlier = nats.call(lambda it: it.get_last_msg("WATERTABLE_SINKS", subject)).data
    table.put({"id": "old", "n": 1})
    table.delete(id="old")
    for _ in range(2):
        assert "2 changes" in table.sink(nats)
        nats.call(lambda it: it.publish(subject, earlier))
    records = nats.messages(token)
    assert [it["eventName"] for it in records] == ["INSERT", "MODIFY", "REMOVE"]
    assert [it["dynamodb"]["Keys"] for it in records] == [{"id": {"S": "old"}}] * 3


def test_a_gap_and_a_lost_stream_stop_it(node, nats):
    table, flags = Table(node, {"id": "old"}), ["--no-copy", "--format", "plain"]
    table.sink(nats, *flags)
    table.put({"id": "sent"})
    table.sink(nats, *flags)
    with table.gap():
        table.put({"id": "missed"})
    for _ in range(2):
        assert "missing from its stream" in table.sink(nats, *flags, code=1)
    assert nats.items(table) == [{"id": "sent"}]
    nats.call(lambda it: it.delete_stream(f"watertable-{table}"))
    assert "has lost messages" in table.sink(nats, *flags, code=1)
    nats.call(lambda it: it.add_stream(name="shared", subjects=[f"watertable.{table}", "other"]))
    nats.call(lambda it: it.publish("other"))
    assert "has lost messages" in table.sink(nats, *flags, code=1)
    nats.call(lambda it: it.delete_stream("shared"))
    assert "for one table" in table.sink(nats, Table(node), "--copy-again", code=2)
    table.sink(nats, "--format", "plain", "--copy-again")
    assert len(nats.items(table)) == 3


def test_replicas_on_a_single_server_are_not_waited_for(node, nats):
    assert "replicas" in Table(node).sink(f"{nats.url}?replicas=3", code=1)


def test_a_message_that_is_too_large_is_not_overtaken(node, nats):
    table = Table(node)
    table.sink(nats)
    table.put({"id": "a", "text": "\1" * 300_000}, {"id": "a"})
    assert '{"id":"a"}' in table.sink(nats, code=1)
    assert nats.messages(table) == []
    assert "1 of these were refused" in table.sink(nats, "--on-failure", f"table:{table}-failures")
    assert len(nats.messages(table)) == 1
