"""`undo --by-attribute` puts back what the selected changes altered, and keeps later changes of other attributes."""

import collections
import concurrent.futures
import json
import random
import threading

import pytest
from conftest import Table, item, mark
from harness.nodes import until
from harness.served import Served

BAD = json.dumps({"changed": ["price"], "dynamodb.NewImage.price.N": ["0"]})


def damage(table, *ids):
    """Creates items, and then sets their prices to 0. Returns the time in between."""
    for id in ids:
        table.put(id, price=12, stock=100)
    since = mark()
    for id in ids:
        table.update(id, price=0)
    return since


def test_prices_come_back_and_sales_are_kept(table):
    since = damage(table, "quiet", "sold", "corrected")
    table.update("sold", stock=99)
    table.update("corrected", price=3, stock=98)
    damaged = table.contents()

    assert table.undo(since, "--filter", BAD) == {"restored": 1, "conflict": 2}
    assert (table.report["resolvableConflicts"], table.report["byAttribute"]) == (1, 0)
    assert table.undo(since, "--filter", BAD, "--by-attribute") == {"restored": 2, "conflict": 1}
    assert (table.report["resolvableConflicts"], table.report["byAttribute"]) == (0, 1)
    assert "--by-attribute" in table.report["command"]
    assert table.contents() == damaged

    undone = mark()
    repaired = {
        "quiet": {"price": 12, "stock": 100},
        "sold": {"price": 12, "stock": 99},
        "corrected": {"price": 3, "stock": 98},
    }
    assert table.undo(since, "--filter", BAD, "--by-attribute", "--yes") == {"restored": 2, "conflict": 1}
    assert table.contents() == repaired
    assert table.undo(since, "--filter", BAD, "--by-attribute", "--yes") == {"unchanged": 2, "conflict": 1}
    assert table.contents() == repaired

    assert table.undo(undone, "--revert-undo", "--yes") == {"restored": 2}
    assert table.contents() == damaged


def test_an_attribute_that_every_write_sets_can_be_kept(table):
    for id in ("quiet", "sold", "corrected"):
        table.put(id, price=12, stock=100, updatedAt=1)
    since = mark()
    for id in ("quiet", "sold", "corrected"):
        table.update(id, price=0, updatedAt=2)
    table.update("sold", stock=99, updatedAt=3)
    table.update("corrected", price=3, updatedAt=3)

    flags = ["--filter", BAD, "--by-attribute"]
    assert table.undo(since, *flags) == {"restored": 1, "conflict": 2}
    assert table.undo(since, *flags, "--keep", "updatedAt", "--yes") == {"restored": 2, "conflict": 1}
    assert "--keep" in table.report["command"]
    assert table.listed()["corrected"]["conflict"]["overwrittenAttributes"] == ["price"]
    assert table.contents() == {
        "quiet": {"price": 12, "stock": 100, "updatedAt": 1},
        "sold": {"price": 12, "stock": 99, "updatedAt": 3},
        "corrected": {"price": 3, "stock": 100, "updatedAt": 3},
    }


def test_the_json_shows_what_became_of_each_conflict(table):
    since = damage(table, "sold", "corrected", "deleted")
    table.update("sold", stock=99)
    table.update("corrected", price=3)
    table.delete("deleted")

    def listed(id, outcome, current, attributes, overwritten):
        return {
            "key": {"id": id},
            "outcome": outcome,
            "before": {"id": id, "price": 12, "stock": 100},
            "after": {"id": id, "price": 0, "stock": 100},
            "conflict": {
                "current": current and {"id": id} | current,
                "attributes": attributes,
                "overwrittenAttributes": overwritten,
                "resolvable": id == "sold",
            },
        }

    for flags, outcome in ([], "conflict"), (["--by-attribute", "--yes"], "restored"):
        table.undo(since, "--filter", BAD, *flags)
        assert table.listed() == {
            "sold": listed("sold", outcome, {"price": 0, "stock": 99}, ["price"], []),
            "corrected": listed("corrected", "conflict", {"price": 3, "stock": 100}, ["price"], ["price"]),
            "deleted": listed("deleted", "conflict", None, [], []),
        }


def test_the_text_says_what_the_option_would_resolve_and_what_it_has_done(table):
    since = damage(table, "sold", "corrected")
    table.update("sold", stock=99)
    table.update("corrected", price=3)
    undo = ["undo", table.name, "--from", since, "--filter", BAD]

    plan = table.node.run(*undo)
    assert "1 of these can be resolved with --by-attribute" in plan
    assert "add --by-attribute, and name it with --keep" in plan
    assert '{"id":"corrected"}  another change has also altered ["price"]' in plan
    result = table.node.run(*undo, "--by-attribute", "--yes", code=1)
    assert '{"id":"sold"} gets back only ["price"]' in result
    assert "1 of these by attribute" in result
    assert "can be resolved" not in result


def test_added_and_removed_attributes_are_put_back_all_or_none(table):
    later = {
        "other": {"stock": 99},
        "set again": {"weight": 8},
        "added changed": {"flag": 2},
        "added removed": {"flag": None},
        "all back": {"flag": None, "weight": 7, "stock": 99},
    }
    for id in later:
        table.put(id, weight=7, stock=100)
    since = mark()
    for id in later:
        table.update(id, weight=None, flag=1)
    ended = mark()
    for id, numbers in later.items():
        table.update(id, **numbers)
    damaged = table.contents()

    assert table.undo(since, "--to", ended, "--by-attribute", "--yes") == {"restored": 1, "unchanged": 1, "conflict": 3}
    assert table.contents() == damaged | {"other": {"weight": 7, "stock": 99}}
    assert {id: listed["conflict"]["overwrittenAttributes"] for id, listed in table.listed().items()} == {
        "other": [],
        "set again": ["weight"],
        "added changed": ["flag"],
        "added removed": ["flag"],
        "all back": [],
    }


def test_an_item_that_was_created_or_deleted_stays_a_conflict(table):
    for id in "deleted by the bad write", "deleted later", "created again":
        table.put(id, price=12)
    since = mark()
    table.put("created by the bad write", price=0)
    table.delete("deleted by the bad write")
    table.update("deleted later", price=0)
    table.update("created again", price=0)
    ended = mark()
    table.update("created by the bad write", stock=1)
    table.update("deleted by the bad write", stock=1)
    table.delete("deleted later")
    table.delete("created again")
    table.put("created again", price=0, stock=1)
    damaged = table.contents()

    assert table.undo(since, "--to", ended, "--by-attribute", "--yes") == {"conflict": 4}
    assert table.contents() == damaged


def test_a_good_write_between_bad_ones_is_kept_unless_it_altered_the_same_attribute(table):
    for id in "sold", "corrected":
        table.put(id, price=12, stock=100)
    since = mark()
    for id, good in {"sold": {"stock": 99}, "corrected": {"price": 3}}.items():
        table.update(id, price=0, run=1)
        table.update(id, **good)
        table.update(id, price=0, run=2)

    selection = ["--filter", '{"changed":["run"]}']
    assert table.undo(since, *selection, "--by-attribute", "--yes") == {"restored": 1, "conflict": 1}
    assert table.contents() == {"sold": {"price": 12, "stock": 99}, "corrected": {"price": 0, "stock": 100, "run": 2}}
    assert table.listed()["corrected"]["conflict"]["overwrittenAttributes"] == ["price"]


def test_attributes_of_every_type_and_name_are_compared_by_value(table):
    def put(attributes):
        table.node.db.put_item(TableName=table.name, Item=item("a") | attributes)

    good = {
        "a.b[0] #c": {"S": "dots are no path"},
        "size": {"B": b"\x00\xff"},
        "tags": {"SS": ["old"]},
        "address": {"M": {"city": {"S": "Oslo"}}},
        "amount": {"N": "1E+20"},
        "note": {"NULL": True},
    }
    bad = {
        "a.b[0] #c": {"BOOL": False},
        "size": {"L": [{"NULL": True}, {"NS": ["2", "10"]}]},
        "tags": {"SS": ["x", "y"]},
        "address": {"M": {"city": {"S": ""}, "zip": {"N": "0"}}},
        "amount": {"N": "1.5"},
    }
    spelt_otherwise = {
        "size": {"L": [{"NULL": True}, {"NS": ["10.0", "2"]}]},
        "tags": {"SS": ["y", "x"]},
        "address": {"M": {"zip": {"N": "0.0"}, "city": {"S": ""}}},
        "amount": {"N": "1.50"},
    }
    put(good)
    [stored], since = table.scan(), mark()
    put(bad)
    ended = mark()
    put(bad | spelt_otherwise | item("a", stock=1))

    assert table.undo(since, "--to", ended, "--by-attribute", "--yes") == {"restored": 1}
    assert table.scan() == [stored | item("a", stock=1)]


def test_a_transaction_is_put_back_by_attribute_as_a_whole_or_not_at_all(table):
    for id in "abcd":
        table.put(id, n=10)
    since = mark()
    table.transfer("a", "b", 1)
    table.transfer("c", "d", 1)
    ended = mark()
    table.update("a", stock=1)
    table.update("c", stock=1)
    table.update("d", n=50)

    # `c` could be put back by attribute, but not without `d`.
    assert table.undo(since, "--to", ended) == {"conflict": 3, "partialTransaction": 1}
    assert table.report["resolvableConflicts"] == 1
    counts = table.undo(since, "--to", ended, "--by-attribute", "--yes")
    assert counts == {"restored": 2, "conflict": 1, "partialTransaction": 1}
    assert (table.numbers(), table.numbers("stock")) == ({"a": 10, "b": 10, "c": 9, "d": 50}, {"a": 1, "c": 1})
    first, second = [record["transaction"] for record in table.tail("--from", ended, "--to", "now")[-2:]]
    assert first is not None
    assert first["id"] == second["id"]


def test_an_item_in_which_only_kept_attributes_changed_does_not_hold_up_its_transaction(table):
    table.put("priced", price=12, version=1)
    table.put("touched", version=1)
    since = mark()
    changed = [item("priced", price=0, version=2), item("touched", version=2)]
    table.node.db.transact_write_items(TransactItems=[{"Put": {"TableName": table.name, "Item": it}} for it in changed])
    ended = mark()
    table.update("touched", version=3)

    flags = ["--to", ended, "--by-attribute", "--keep", "version"]
    assert "except for the attributes of --keep" in table.node.run("undo", table.name, "--from", since, *flags)
    assert table.undo(since, *flags, "--yes") == {"restored": 1, "unchanged": 1}
    assert table.contents() == {"priced": {"price": 12, "version": 2}, "touched": {"version": 3}}


def test_a_kept_attribute_stays_in_both_halves_of_a_transfer(table):
    table.put("payer", balance=100)
    table.put("payee", balance=100)
    since = mark()
    changed = [item("payer", balance=90), item("payee", balance=110)]
    table.node.db.transact_write_items(
        TransactItems=[{"Put": {"TableName": table.name, "Item": one}} for one in changed]
    )
    ended = mark()
    table.update("payer", visits=1)

    assert table.undo(since, "--to", ended, "--by-attribute", "--keep", "balance", "--yes") == {"unchanged": 2}
    assert table.numbers("balance") == {"payer": 90, "payee": 110}


def test_keep_does_not_tear_a_transfer_to_a_new_item(table):
    table.put("payer", balance=100)
    since = mark()
    changed = [item("payer", balance=90, note=1), item("payee", balance=10)]
    table.node.db.transact_write_items(
        TransactItems=[{"Put": {"TableName": table.name, "Item": one}} for one in changed]
    )
    flags = ["--to", mark(), "--by-attribute", "--keep", "balance"]
    assert table.undo(since, *flags) == {"restored": 2}, "without a later change, the transfer is put back whole"

    table.update("payer", visits=1)
    assert table.undo(since, *flags, "--yes") == {"partialTransaction": 2}
    assert table.numbers("balance") == {"payer": 90, "payee": 10}


def test_new_images_stay_hidden(nodes):
    table = Table(nodes[0], "OLD_IMAGE")
    since, ended = damage(table, "a"), mark()
    table.update("a", stock=99)
    assert table.undo(since, "--to", ended, "--by-attribute", "--yes") == {"restored": 1}
    assert table.contents() == {"a": {"price": 12, "stock": 99}}
    assert (table.listed()["a"]["after"], table.listed()["a"]["conflict"]["current"]) == (None, None)


def test_an_expiry_time_in_the_past_comes_back_only_if_asked(table):
    table.put("a", due=1_700_000_000)
    since = mark()
    table.update("a", due=None)
    ended = mark()
    table.update("a", stock=1)
    expiry = {"Enabled": True, "AttributeName": "due"}
    table.node.db.update_time_to_live(TableName=table.name, TimeToLiveSpecification=expiry)
    assert table.undo(since, "--to", ended, "--by-attribute", "--yes") == {"expired": 1}
    assert table.undo(since, "--to", ended, "--by-attribute", "--expired") == {"restored": 1}


def test_putting_back_attributes_needs_the_right_to_update(tmp_path):
    with Served(tmp_path / "node", "--memory") as node:
        table = Table(node)
        since = damage(table, "a")
        table.update("a", stock=99)
        admin = ["--access-key", node.run("key", "create", "admin", "--quiet").strip()]

        def key_for(action):
            actions = ["dynamodb:GetRecords", "dynamodb:DescribeTable", f"dynamodb:{action}"]
            policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": actions, "Resource": "*"}]}
            (tmp_path / "policy").write_text(json.dumps(policy))
            key = node.run("key", "create", action, "--quiet", "--policy", tmp_path / "policy", *admin)
            return ["--access-key", key.strip()]

        flags = ["--filter", BAD, "--by-attribute", "--yes"]
        assert "dynamodb:UpdateItem" in node.run(
            "undo", table.name, "--from", since, *flags, *key_for("PutItem"), code=2
        )
        assert table.undo(since, *flags, *key_for("UpdateItem")) == {"restored": 1}


@pytest.mark.parametrize("is_sold_before", [True, False], ids=["sold_before", "first_sold_meanwhile"])
def test_writes_that_race_with_the_undo_are_kept(table, nodes, tmp_path, is_sold_before):
    count = 3000
    table.load(tmp_path, count, price=12)
    since = mark()
    table.load(tmp_path, count, price=0)
    ended = mark()
    if is_sold_before:
        table.load(tmp_path, count, price=0, shelf=1)
    stop = threading.Event()
    sales = []
    corrected = set()

    def write(node, chance):
        while not stop.is_set():
            id = str(chance.randrange(count))
            if chance.random() < 0.5:
                node.db.update_item(**table.addition(id, 1, "sold"))
                sales.append(id)
            else:
                table.update(id, price=3)
                corrected.add(id)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        tasks = [pool.submit(write, node, random.Random(seed)) for seed, node in enumerate(nodes)]
        try:
            until("the writers write", lambda: sales)
            table.undo(since, "--to", ended, "--by-attribute", "--yes")
        finally:
            stop.set()
    assert [task.exception() for task in tasks] == [None] * len(nodes)

    assert table.numbers("sold") == collections.Counter(sales)
    assert table.numbers("price") == {str(id): 3 if str(id) in corrected else 12 for id in range(count)}
    assert {id for id, listed in table.listed().items() if listed["outcome"] == "conflict"} <= corrected
