"""Messages, and what a log cannot make up for."""

import pytest
from conftest import Table, rfc3339
from harness.destinations import Nats
from harness.served import moment, new_name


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


@pytest.mark.parametrize(
    ("start", "expected"),
    [("snapshot", [2]), ("trim-horizon", [1, 2]), ("a time", [2]), ("1h", [1, 2]), ("latest", [])],
)
def test_from_chooses_where_a_new_sink_begins(node, nats, start, expected):
    table = Table(node, {"id": "a", "n": 1})
    between = rfc3339(moment())
    table.put({"id": "a", "n": 2})
    flags = ["--format", "plain", "--from", between if start == "a time" else start]
    table.sink(nats, *flags)
    table.put({"id": "a", "n": 3})
    # A sink that has progress goes on from there.
    table.sink(nats, *flags)
    assert [message["newImage"]["n"] for message in nats.messages(table)] == [*expected, 3]


def test_after_a_gap_it_can_send_what_the_stream_still_has(node, nats):
    table, flags = Table(node, {"id": "sent"}), ["--format", "plain"]
    table.sink(nats, *flags)
    before_gap = rfc3339(moment())
    with table.gap():
        table.put({"id": "missed"})
    table.put({"id": "kept"})
    assert "--from trim-horizon" in table.sink(nats, *flags, code=1)
    assert "has all changes only from" in table.sink(nats, *flags, "--copy-again", "--from", before_gap, code=2)
    table.sink(nats, *flags, "--copy-again", "--from", "trim-horizon")
    assert [message["keys"]["id"] for message in nats.messages(table)] == ["sent", "kept"]


def test_a_subject_mapping_is_no_loss_of_messages(node):
    class MappingNats(Nats):
        def prepare(self):
            (self.folder / "mappings.conf").write_text('mappings { "watertable.*": "shop.$1" }')
            return [*super().prepare(), "-c", "mappings.conf"]

    table = Table(node, {"id": "a"})
    with MappingNats() as nats:
        nats.call(lambda it: it.add_stream(name="shop", subjects=["shop.*"]))
        table.sink(nats)
        table.put({"id": "b"})
        table.sink(nats)
        assert nats.call(lambda it: it.stream_info("shop")).state.messages == 2
