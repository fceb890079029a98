"""An undo selects the writes of one access key, and names itself in its own."""

import json
import subprocess

import pytest
from conftest import mark
from harness.closed import Cluster
from harness.nodes import TIMEOUT_SECONDS
from harness.served import new_name


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    made = Cluster(tmp_path_factory.mktemp("closed"))
    try:
        yield made.start(1)
    finally:
        made.end()


def put(db, table, **prices):
    for id, price in prices.items():
        db.put_item(TableName=table, Item={"id": {"S": id}, "price": {"N": str(price)}})


def prices_in(db, table):
    items = db.scan(TableName=table, ConsistentRead=True)["Items"]
    return {item["id"]["S"]: int(item["price"]["N"]) for item in items}


def client_of_new_key(cluster, name):
    return cluster.client(cluster.run("key", "create", name, "--quiet"))


def warnings_of(cluster, *words):
    done = subprocess.run(cluster.command(*words), capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert done.returncode == 0, done
    return "\n".join(line for line in done.stderr.splitlines() if line.startswith("warning:"))


def test_only_the_writes_of_one_key_are_undone(cluster):
    cluster.table("products")
    cluster.run("stream", "writers", "products", "on")
    shop = client_of_new_key(cluster, "shop")
    job = client_of_new_key(cluster, "job")
    put(shop, "products", tea=12, rice=12, salt=12)
    since = mark()
    put(job, "products", tea=0, salt=0, dust=0)
    put(shop, "products", rice=0, salt=3)
    undo = ["undo", "products", "--from", since, "--writer", "job"]

    # The command that a plan prints must select the same writes.
    assert "--writer='job'" in cluster.run(*undo)
    cluster.run(*undo, "--yes", fails=True)  # `salt` has a later write, and is left alone
    assert prices_in(shop, "products") == {"tea": 12, "rice": 0, "salt": 3}

    search = ["stream", "tail", "products", "--from", since, "--to", "now", "--writer", "(undo)", "--output", "json"]
    records = [json.loads(line) for line in cluster.run(*search).splitlines()]
    assert sorted(record["keys"]["id"] for record in records) == ["dust", "tea"]


def test_an_undo_by_writer_is_refused_in_a_table_without_writers(cluster):
    cluster.table("plain")
    job = client_of_new_key(cluster, "other-job")
    since = mark()
    put(job, "plain", tea=0)
    command = cluster.command("undo", "plain", "--from", since, "--writer", "other-job", "--yes")
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert done.returncode == 2 and "does not record writers" in done.stderr
    assert prices_in(job, "plain") == {"tea": 0}


def test_a_search_by_writer_warns_of_a_table_without_writers(cluster):
    cluster.table("anonymous")
    search = ["stream", "tail", "anonymous", "--from", mark(), "--to", "now"]
    assert "does not record writers" in warnings_of(cluster, *search, "--writer", "admin")
    assert warnings_of(cluster, *search) == ""


@pytest.mark.parametrize("command", [["undo"], ["stream", "tail"]], ids=["undo", "tail"])
def test_a_range_that_begins_before_writers_were_recorded_is_noticed(cluster, command):
    table = new_name()
    cluster.table(table)
    db = cluster.client(cluster.admin)
    before = mark()
    put(db, table, tea=0)
    cluster.run("stream", "writers", table, "on")
    after = mark()
    put(db, table, rice=0)

    words = [*command, table, "--to", mark(), "--writer", "admin"]
    early = cluster.command(*words, "--from", before)
    done = subprocess.run(early, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert "the first change of this range names no writer" in done.stderr
    assert done.returncode == (2 if command == ["undo"] else 0)
    assert warnings_of(cluster, *words, "--from", after) == ""


def test_an_undo_warns_of_a_misspelt_writer(cluster):
    cluster.table("misspelt")
    cluster.run("stream", "writers", "misspelt", "on")
    db = cluster.client(cluster.admin)
    since = mark()
    put(db, "misspelt", tea=0)
    warnings = warnings_of(cluster, "undo", "misspelt", "--from", since, "--writer", "amdin", "--yes")
    assert 'no selected change names the writer "amdin"' in warnings
    assert prices_in(db, "misspelt") == {"tea": 0}
