"""What nodes read from their disks and write to them."""

import pathlib
import re
import secrets
import subprocess

from harness.nodes import until
from harness.served import STREAM, Served, items


def metric(node, name):
    return float(re.search(f"^watertable_{name} (.*)", node.get("/metrics")[1], re.MULTILINE)[1])


def stop(node):
    """Flushes the store."""
    node.process.terminate()
    assert node.process.wait() == 0


def records(node, table):
    return node.run("stream", "tail", table, "--from", "trim-horizon", "--until-idle", "--output", "json").splitlines()


def test_updates_of_orders_take_less_than_half_their_size_in_the_log(tmp_path):
    load = ["bench", "update", "--table", "orders", "--stream", "new-and-old-images", "--items", "orders", "--keys", 10]

    def has_updated_much():
        node.run(*load, "--duration", "100ms", "--warm-up", "0s")
        return metric(node, "raft_entry_bytes_total") > 500_000

    with Served(tmp_path) as node:
        until("many orders are updated", has_updated_much)
        assert metric(node, "log_bytes_total") < 0.45 * metric(node, "raft_entry_bytes_total")
        orders, before = node.scan("orders"), records(node, "orders")
        assert len({order["customerId"]["S"] for order in orders}) == 10
        assert "`" not in str(orders)
        node.restart()
        assert node.scan("orders", ConsistentRead=True) == orders
        assert records(node, "orders") == before


def test_trims_share_a_flush(tmp_path):
    with Served(tmp_path, "--log", "debug,h2=off") as node:
        node.run("table", "create", "brief", "--key", "id:S", "--stream", "new-image", "--retention", "8s")
        written = []

        def has_trimmed_often():
            written.extend(items(f"{len(written):06}"))
            node.db.put_item(TableName="brief", Item=written[-1])
            return len(re.findall(r"trimmer\S* trimmed", (tmp_path / "log").read_text())) >= 8

        until("the log is trimmed often", has_trimmed_often)
        # Each flush takes the next number for its table.
        assert max(int(path.name) for path in node.data.glob("items/fjall/keyspaces/1/tables/*")) < 6
        node.restart()
        assert node.scan("brief", ConsistentRead=True) == written


def test_the_items_of_one_request_are_read_side_by_side(tmp_path):
    library, overlap = tmp_path / "overlap.so", tmp_path / "overlap"
    subprocess.run(["cc", "-shared", "-fPIC", pathlib.Path(__file__).with_name("overlap.c"), "-o", library], check=True)
    with Served(tmp_path) as node:
        name = node.create(items(*map(str, range(100)), text="x" * 5000))
        stop(node)
    node.command[:0] = ["env", f"LD_PRELOAD={library}", f"OVERLAP={overlap}"]
    db = node.db
    requests = [
        lambda keys: db.batch_get_item(RequestItems={name: {"Keys": keys}}),
        lambda keys: db.batch_write_item(RequestItems={name: [{"PutRequest": {"Item": it}} for it in keys]}),
        lambda keys: db.transact_get_items(TransactItems=[{"Get": {"TableName": name, "Key": it}} for it in keys]),
        lambda keys: db.transact_write_items(TransactItems=[{"Put": {"TableName": name, "Item": it}} for it in keys]),
    ]
    with node:
        for number, request in enumerate(requests):
            overlap.unlink(missing_ok=True)
            request(items(*map(str, range(number, 100, len(requests)))))
            assert overlap.exists(), number


def test_a_new_encrypted_replica_gets_a_snapshot_and_the_whole_stream(tmp_path):
    (tmp_path / "key").write_text(secrets.token_hex(32))
    flags = ["--encryption-key", f"file:{tmp_path}/key"]
    written = items(*"abcdefghijklmnop", text=secrets.token_hex(150_000))
    with Served(tmp_path / "1", *flags) as first:
        name = first.create(written, StreamSpecification=STREAM)
        before = records(first, name)
        flags += ["--join", first.address]
        with Served(tmp_path / "2", *flags) as second, Served(tmp_path / "3", *flags) as third:
            first.run("cluster", "status", "--wait", "--nodes", "3")
            first.run("cluster", "plan", "--wait")
            stop(first)
            for node in second, third:
                assert "snapshot installed group=1" in (node.folder / "log").read_text()
                assert node.scan(name) == written
                assert records(node, name) == before
