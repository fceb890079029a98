"""Nodes whose item stores are damaged, and have the only copy of their other tables."""

import contextlib
import secrets
import shutil

import pytest
from harness.nodes import until
from harness.served import Served, cluster, fails, items, run
from test_storage import metric, stop

KEPT = items(*"abcdefghijklmnop", text="x" * 2000)


def flip_bit(file, offset):
    content = bytearray(file.read_bytes())
    content[offset] ^= 1
    file.write_bytes(content)


@pytest.fixture(params=["plain", "encrypted"])
def node(request, tmp_path):
    """A stopped node whose table `bad` is damaged."""
    (tmp_path / "key").write_text(secrets.token_hex(32))
    flags = ["--encryption-key", f"file:{tmp_path}/key"] if request.param == "encrypted" else []
    with Served(tmp_path, *flags) as node:
        node.create(KEPT, TableName="kept")
        node.run("bench", "get", "--table", "bad", "--keys", 4000, "--duration", "10ms", "--warm-up", "0s")
        stop(node)
    files = [*node.data.glob("items/redb/db"), *node.data.glob("items/fjall/keyspaces/1/tables/*")]
    flip_bit(max(files, key=lambda path: path.stat().st_size), 2_000_000)
    return node


def test_deleting_the_damaged_table_does_not_cost_the_other(node):
    with node:
        node.db.delete_table(TableName="bad")
        until("the deletion meets the damage", lambda: metric(node, "storage_damaged"))
    for _ in range(2):
        with node:
            assert node.scan("kept", ConsistentRead=True) == KEPT
            node.db.put_item(TableName="kept", Item=KEPT[0])
            stop(node)
    assert not list(node.data.glob("items/*.quarantined-*"))


def test_damage_is_reported_after_a_restart(node):
    with node:
        assert not metric(node, "storage_damaged")
        with fails("InternalServerError"):
            node.scan("bad")
        assert metric(node, "storage_damaged")
    with node:
        assert metric(node, "storage_damaged")
        assert node.scan("kept", ConsistentRead=True) == KEPT


def test_a_node_keeps_its_only_copy_while_its_catalog_catches_up(tmp_path):
    (tmp_path / "key").write_text(secrets.token_hex(32))
    with Served(tmp_path, "--encryption-key", f"file:{tmp_path}/key") as node:
        names = [node.create(KEPT[:1]) for _ in range(10)]
    (node.data / "items/redb.damaged").touch()
    with node:
        node.wait(lambda: "there is no other replica to rebuild it from" in (tmp_path / "log").read_text())
        assert node.scan(names[0], ConsistentRead=True) == KEPT[:1]


@pytest.mark.parametrize("file", ["version", "keyspaces/0/current", "keyspaces/1/current"])
def test_a_store_that_lacks_a_file_is_quarantined_whole(tmp_path, file):
    with Served(tmp_path) as node:
        name = node.create(KEPT)
        stop(node)
    (node.data / "items/fjall" / file).unlink()
    with node:
        assert node.scan(name, ConsistentRead=True) == KEPT
    assert list(node.data.glob("items/fjall.quarantined-1/keyspaces/1/tables/*"))


def create_brief(node, table):
    node.run("table", "create", table, "--key", "id:S", "--stream", "new-image", "--retention", "2s")


def wait_for_cuts(node, *tables):
    """Until no running node has the entries so far in its log, but for the last two of each table."""

    def replicas():
        answers = node.json("cluster", "status")["answers"]
        return [it for answer in answers for it in answer.get("replicas", []) if it["tableName"] in tables]

    ends = {replica["group"]: replica["lastIndex"] for replica in replicas()}
    until("the logs are cut", lambda: all(it["floorIndex"] >= max(1, ends[it["group"]] - 2) for it in replicas()))


def test_the_last_node_with_items_keeps_them_and_passes_on_the_intact_tables(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        last = nodes[0]
        for table, written in ("bad", items("large", text=secrets.token_hex(50_000))), ("kept", KEPT):
            create_brief(last, table)
            for item in written:
                last.db.put_item(TableName=table, Item=item)
        until("all have the items", lambda: all(node.scan("bad") and node.scan("kept") == KEPT for node in nodes))
        wait_for_cuts(last, "bad", "kept")
        for node in nodes:
            stop(node)
        [blob] = last.data.glob("items/fjall/keyspaces/1/blobs/*")
        flip_bit(blob, 20_000)
        for node in nodes[1:]:
            shutil.rmtree(node.data / "items")
        for node in nodes:
            node.start()
        last.wait(lambda: "is kept until other replicas have all its items" in (last.folder / "log").read_text())
        assert last.scan("kept", ConsistentRead=True) == KEPT
        assert "is damaged" in last.health()
        until("the status says so", lambda: "3 replicas, 1 alive: table bad cannot be written" in last.health())
        assert "has lost its items of table bad" in last.health()
        assert "wait for their items" in run("recover", "--partition", 1, "--endpoint", last.address, code=2)

        last.db.delete_table(TableName="bad")
        last.run("stream", "discard", "bad", "--yes")
        assert until("its store is no longer needed", last.process.poll) == 1
        last.restart()
        last.run("cluster", "status", "--wait", "--nodes", "3")
        assert last.scan("kept") == KEPT


def test_a_snapshot_that_meets_damage_does_not_cost_the_other_tables(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        first, behind = nodes[0], nodes[2]
        create_brief(first, "bad")
        first.create(KEPT, TableName="kept")
        for number in range(200):
            first.db.put_item(TableName="bad", Item=items(str(number), text=secrets.token_hex(1000))[0])
        until("it has the items", lambda: len(behind.scan("bad")) == 200 and behind.scan("kept") == KEPT)
        stop(behind)
        file = max(behind.data.glob("items/fjall/keyspaces/1/tables/*"), key=lambda path: path.stat().st_size)
        flip_bit(file, file.stat().st_size // 2)
        for item in KEPT:
            first.db.put_item(TableName="bad", Item=item)
        wait_for_cuts(first, "bad")
        # They can still send snapshots, but no node can rely on them.
        for node in nodes[:2]:
            node.kill()
            (node.data / "items/fjall.damaged").touch()
        for node in nodes:
            node.start()
        assert until("the snapshot meets the damage", behind.process.poll) == 1
        (behind.folder / "log").unlink()
        behind.restart()
        assert not list(behind.data.glob("items/*.quarantined-*"))
        behind.wait(lambda: "is kept until other replicas have all its items" in (behind.folder / "log").read_text())
        first.kill()
        behind.db.put_item(TableName="kept", Item=KEPT[0])
        assert behind.scan("kept") == KEPT

        stop(behind)
    assert "store is damaged" in run("recover", "--data", behind.data, "--yes")
    with behind.again():
        assert behind.scan("kept", ConsistentRead=True) == KEPT
        # The item would be hidden with the damaged ones.
        run("item", "put", "bad", '{"id": "new"}', "--endpoint", behind.address, "--timeout", "5s", code=3)


def test_recover_keeps_a_condemned_store_until_new_nodes_have_its_items(tmp_path):
    with Served(tmp_path / "1") as node:
        name = node.create(KEPT)
        stop(node)
    (node.data / "items/fjall.condemned").touch()
    run("recover", "--data", node.data, "--yes")
    assert not list(node.data.glob("items/*.quarantined-*"))
    with node:
        node.wait(lambda: "there is no other replica to rebuild it from" in (node.folder / "log").read_text())
        others = [Served(tmp_path / folder, "--join", node.address) for folder in "23"]
        with contextlib.ExitStack() as stack:
            for other in others:
                other.start()
                stack.callback(other.kill)
            assert until("its store is no longer needed", node.process.poll) == 1
            node.restart()
            assert not metric(node, "storage_damaged")
            assert node.scan(name, ConsistentRead=True) == KEPT


def test_a_catalog_that_is_behind_its_log_is_refused(tmp_path):
    with Served(tmp_path) as node:
        arn = node.describe(node.create())["TableArn"]

        def is_cut():
            for number in range(200):
                node.db.tag_resource(ResourceArn=arn, Tags=[{"Key": "number", "Value": str(number)}])
            [answer] = node.json("cluster", "status")["answers"]
            return any(it["group"] == 0 and it["floorIndex"] for it in answer["replicas"])

        assert any(is_cut() for _ in range(50))
        stop(node)
    shutil.rmtree(node.data / "catalog")
    for command in ["recover"], ["serve", "--listen", node.address]:
        assert "the catalog cannot be read" in run(*command, "--data", node.data, code=1)
