"""Pages and hints of `item`, and `bench stream-tail`."""

import json
import shlex

import pytest

ITEMS = 12


@pytest.fixture(scope="module")
def paged(node):
    """A table whose pages end after four items."""
    node.run("table", "create", "paged", "--key", "id:S", "--sort", "at:N")
    for at in range(ITEMS):
        item = {"id": {"S": "O'Hare"}, "at": {"N": str(at)}, "text": {"S": "x" * 300_000}}
        node.db.put_item(TableName="paged", Item=item)
    return "paged"


def read(node, *words):
    """The sort keys that a command prints, and the options with which it says to go on."""
    printed = node.run("item", *words, "--projection", "#at", "--name", "#at=at", "--output", "json")
    items, _, rest = printed.partition("There may be more:")
    return [json.loads(line)["at"] for line in items.splitlines()], rest


@pytest.mark.parametrize("limit", [3, 4, 5, 9])
@pytest.mark.parametrize("command", [["scan"], ["query", "--key", "id = :id", "--value", ':id="O\'Hare"']])
def test_a_limit_counts_over_all_pages(node, paged, command, limit):
    keys, _ = read(node, *command, paged, "--limit", str(limit))
    assert keys == list(range(limit))


def test_the_option_that_goes_on_can_be_pasted_into_a_shell(node, paged):
    _, option = read(node, "scan", paged, "--limit", "3")
    assert read(node, "scan", paged, *shlex.split(option)) == (list(range(3, ITEMS)), "")


def test_the_hint_at_quotation_marks_can_be_pasted_into_a_shell(node):
    node.run("table", "create", "hinted", "--key", "id:S")
    update = ("item", "update", "hinted", '{"id": "1"}')
    _, _, option = node.run(*update, "--set", "airport=O'Hare", code=2).partition("quotation marks:")
    node.run(*update, *shlex.split(option))
    assert node.db.scan(TableName="hinted", ConsistentRead=True)["Items"][0]["airport"] == {"S": "O'Hare"}


@pytest.mark.parametrize(
    ("table", "valid", "invalid", "suggested"),
    [
        ("literal", "ok=true", "city=Paris", ["--set", 'city="Paris"']),
        ("hyphen", "ok=true", "city=Saint-Denis", ["--set", 'city="Saint-Denis"']),
        ("copied", "twin=id", "city=Paris", ["--set", 'PATH="TEXT"']),
        ("dated", "twin=id", "due=2026-01-02", ["--set", 'PATH="TEXT"']),
        ("overlap", "twin=id", "twin=1", []),
        ("decrement", "ok=true", "stock=stock-1", []),
        ("difference", "ok=true", "rest=stock - sold", []),
    ],
)
def test_the_hint_at_quotation_marks_names_only_bare_text(node, table, valid, invalid, suggested):
    node.run("table", "create", table, "--key", "id:S")
    said = node.run("item", "update", table, '{"id": "1"}', "--set", valid, "--set", invalid, code=2)
    assert shlex.split(said.partition("quotation marks:")[2]) == suggested


def test_bench_fills_a_named_table_only_if_it_creates_it(node):
    for keys in ("50", "70"):
        node.run("bench", "stream-tail", "--table", "tailed", "--keys", keys, "--duration", "1s", "--warm-up", "0s")
        assert node.db.scan(TableName="tailed", Select="COUNT")["Count"] == 50
