"""A single node with a flipped bit in its items. It has the only copy of its other tables."""

import secrets

import pytest
from served import Served, fails, items, until
from test_storage import metric, stop

KEPT = items(*"abcdefghijklmnop", text="x" * 2000)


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
    file = max(files, key=lambda path: path.stat().st_size)
    content = bytearray(file.read_bytes())
    content[2_000_000] ^= 1
    file.write_bytes(content)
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
