"""What an undo leaves alone, when it refuses, and how it is interrupted."""

import json
import time

import pytest
from conftest import Table, mark
from harness.nodes import until
from harness.served import Served

BAD = '{"dynamodb.NewImage.n.N":["0"]}'


def test_a_good_write_between_bad_ones_is_a_conflict(table):
    since = mark()
    for id, numbers in {"plain": [5, 0], "between": [5, 0, 6, 0], "after": [5, 0, 6], "new": [0]}.items():
        for number in numbers:
            table.put(id, n=number)
    assert table.undo(since, "--filter", BAD, "--yes") == {"restored": 2, "conflict": 2}
    assert table.numbers() == {"plain": 5, "between": 0, "after": 6}
    assert (table.report["deleted"], table.node.address in table.report["command"]) == (1, True)


def test_a_selection_that_catches_good_writes_is_refused_or_named(table):
    table.put("a", n=5, stock=100)
    since = mark()
    table.put("a", n=0, stock=100)
    table.put("a", n=0, stock=99)
    assert (table.undo(since, "--filter", BAD), table.report["changedRepeatedly"]) == ({"restored": 1}, 1)
    assert table.undo(since, "--filter", json.dumps(json.loads(BAD) | {"changed": ["n"]})) == {"conflict": 1}
    always = '{"dynamodb.NewImage.n":[{"exists":false}]}'
    assert "every record" in table.node.run("undo", table.name, "--from", since, "--filter", always, "--yes", code=2)


def test_a_table_that_was_made_again_does_not_speak_for_the_earlier_one(table):
    table.put("a", n=1)
    assert is_refused(table, "1h")
    since = mark()
    table.node.run("table", "delete", table.name, "--yes")
    table.node.run("table", "create", table.name, "--key", "id:S", "--stream", "NEW_AND_OLD_IMAGES")
    table.put("a", n=2)
    assert is_refused(table, since)
    assert "not known" in table.node.run("item", "get", table.name, '{"id":"a"}', "--at", since, code=2)
    table.node.run("stream", "disable", "--yes", table.name)
    assert "has ended" in table.start("stream", "tail", table.name, "--to", "now").communicate()[1]


def test_a_part_of_a_transaction_is_undone_only_if_asked(table):
    other, since = Table(table.node), mark()
    table.transfer("a", "b", 1)
    table.transfer("c", "elsewhere", 2, other)
    assert table.undo(since, "--key", '{"id":"a"}', "--yes") == {"partialTransaction": 1}
    assert table.undo(since, "--yes") == {"restored": 2, "partialTransaction": 1}
    assert table.numbers() == {"c": -2}
    assert table.undo(since, "--partial-transactions", "--yes") == {"restored": 1, "unchanged": 2}
    assert (table.numbers(), other.numbers()) == ({}, {"elsewhere": 2})


def test_an_expired_item_comes_back_only_if_asked(table):
    table.put("old", due=int(time.time()) - 60)
    since, expiry = mark(), {"Enabled": True, "AttributeName": "due"}
    table.node.db.update_time_to_live(TableName=table.name, TimeToLiveSpecification=expiry)
    until("it has expired", lambda: not table.scan())
    assert table.undo(since, "--yes") == {"expired": 1}
    assert table.undo(since, "--expired", "--yes") == {"restored": 1}


def test_old_images_are_enough_and_new_ones_stay_hidden(nodes):
    table = Table(nodes[0], "OLD_IMAGE")
    table.put("a", n=1)
    since = mark()
    table.put("a", n=2)
    assert table.undo(since, "--yes") == {"restored": 1}
    assert (table.numbers(), table.report["items"][0]["after"]) == ({"a": 1}, None)


def is_refused(table, since):
    before, said = table.scan(), table.node.run("undo", table.name, "--from", since, "--yes", code=2)
    return "watertable restore" in said and table.scan() == before


def test_without_old_images_or_a_stream_nothing_is_changed(nodes):
    new, late = Table(nodes[0], "NEW_IMAGE"), Table(nodes[0], None)
    new.put("a", n=1)
    since = mark()
    for table in (new, late):
        table.put("a", n=2)
        assert is_refused(table, since)
    assert nodes[0].json("item", "get", new.name, '{"id":"a"}', "--at", since) == {"id": "a", "n": 1}
    nodes[0].run("stream", "enable", late.name, "--view", "NEW_AND_OLD_IMAGES")
    late.put("a", n=3)
    assert is_refused(late, since)
    assert "not known" in nodes[0].run("item", "get", late.name, '{"id":"a"}', "--at", since, code=2)


@pytest.mark.parametrize("splits", [False, True])
def test_a_trim_counts_even_if_the_retention_is_raised_again(table, splits):
    since = mark()
    table.put("trimmed", n=1)
    if splits:
        table.node.run("table", "split", table.name)
    later = mark()
    table.node.run("stream", "retention", table.name, "1s", "--yes")
    until("it is trimmed", lambda: not table.tail("--to", "now"))
    table.node.run("stream", "retention", table.name, "1h")
    table.put("kept", n=1)
    assert is_refused(table, since)
    assert (
        "may be missing" in table.start("stream", "tail", table.name, "--from", since, "--to", "now").communicate()[1]
    )
    assert table.undo(later, "--yes") == {"restored": 1}


@pytest.mark.parametrize("victim", ["command", "node"])
def test_one_that_is_too_large_for_memory_is_killed_and_run_again(tmp_path, victim):
    with Served(tmp_path / "node") as node:
        table, count = Table(node), 2500
        table.load(tmp_path, count, n=1, text="x" * 8000)
        since = mark()
        table.load(tmp_path, count, n=0, text="y" * 8000)
        ended = mark()
        with table.start("undo", table.name, "--from", since, "--to", ended, "--yes") as child:
            table.tail("--from", ended, "--limit", 1)
            if victim == "command":
                child.kill()
            else:
                node.restart()
                output, errors = child.communicate()
                assert (child.returncode, json.loads(output)["complete"], "Continue with" in errors) == (4, False, True)
        counts = table.undo(since, "--to", ended, "--yes")
        assert counts["restored"] + counts["unchanged"] == count
        assert set(table.numbers().values()) == {1}


def test_it_needs_the_right_for_each_item_and_is_audited(tmp_path):
    with Served(tmp_path / "node", "--memory") as node:
        table = Table(node)
        table.put("a", n=1)
        since = mark()
        table.put("a", n=0)
        table.put("b", n=0)
        admin = ["--access-key", node.run("key", "create", "admin", "--quiet").strip()]
        actions = ["dynamodb:GetRecords", "dynamodb:DescribeTable", "dynamodb:PutItem"]
        policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": actions, "Resource": "*"}]}
        (tmp_path / "policy").write_text(json.dumps(policy))
        key = [
            "--access-key",
            node.run("key", "create", "mender", "--quiet", "--policy", tmp_path / "policy", *admin).strip(),
        ]
        assert "dynamodb:DeleteItem" in node.run("undo", table.name, "--from", since, "--yes", *key, code=2)
        assert table.undo(since, *key) == {"restored": 2}
        assert table.undo(since, "--key", '{"id":"a"}', "--yes", *key) == {"restored": 1}

        def audited():
            events = node.json("cluster", "audit", *admin)
            return sorted((it["operation"], it["outcome"]) for it in events if it["user"] == "mender")

        until("all is audited", lambda: len(audited()) >= 3)
        assert audited() == [("BeginUndo", "done"), ("Undo", "denied"), ("Undo", "done")]
