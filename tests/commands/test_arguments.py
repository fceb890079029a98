"""The table as the first argument, files without a header, and `verify` after a trim."""

import json

import pytest
from harness.nodes import until
from harness.served import STREAM, Served, items, new_name


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("node"), "--memory") as served:
        yield served


def test_the_table_may_follow_options(node, tmp_path):
    name = node.create(items("a"), StreamSpecification=STREAM)
    assert json.loads(node.run("export", "--plain", name)) == {"id": "a"}
    assert json.loads(node.run("verify", "--output", "json", name))["agrees"]
    node.run("export", tmp_path / "old form.json", "--table", name)
    node.run("load", "--dry-run", name, tmp_path / "old form.json")
    assert "give a table, and then a file" in node.run("load", "data.csv", "--key", "k:S", code=2)


def test_a_file_without_a_header_keeps_its_first_row(node, tmp_path):
    file, name = tmp_path / "staff.csv", new_name()
    file.write_text("e1;Ada\ne2;Bo, Jr.\n")
    load = ["load", name, file, "--key", "id:S"]
    assert "--header" in node.run(*load, code=2)
    renamed = node.attempt(*load, "--dry-run", "--column", "1=id", "--column", "2=name")
    assert '"e1" by id' in renamed.stdout + renamed.stderr
    node.run(*load, "--header", "id,name")
    assert node.scan(name) == items("e1", name="Ada") + items("e2", name="Bo, Jr.")


def test_verify_compares_what_it_can_after_records_are_trimmed(node):
    name = new_name()
    node.run("table", "create", name, "--key", "id:S", "--stream", "NEW_AND_OLD_IMAGES", "--retention", "1s")
    for item in items("changed", "deleted", "untouched"):
        node.db.put_item(TableName=name, Item=item)
    tail = ["stream", "tail", name, "--from", "trim-horizon", "--until-idle"]
    until("the records are trimmed", lambda: "INSERT" not in node.run(*tail))
    node.run("stream", "retention", name, "1h")
    node.db.put_item(TableName=name, Item=items("changed", n="2")[0])
    node.db.delete_item(TableName=name, Key=items("deleted")[0])
    report = node.json("verify", name)
    assert (report["agrees"], report["items"], report["comparedItems"]) == (True, 2, 1)
    assert "1 item without a record could not be compared" in node.run("verify", name)
