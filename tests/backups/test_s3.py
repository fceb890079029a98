"""Clusters whose archive is in a real S3 server, through the procedures of the manual, and through kills."""

import contextlib
import itertools
import json
import os
import re
import subprocess
import threading
import time

import botocore.exceptions
import pytest
from harness.nodes import until
from harness.seaweed import Seaweed
from harness.served import PROGRAM, Served, cluster, fails, items, moment, new_name, run
from test_exports import export, import_table

ITEMS = 30_000


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with Seaweed(tmp_path_factory.mktemp("store") / "seaweed") as seaweed:
        yield seaweed


def flags(store, prefix):
    return ["--archive", f"s3://backups/{prefix}", "--s3-endpoint", store.endpoint, "--archive-interval", "500ms"]


class Transfers(threading.Thread):
    """Moves money between two tables."""

    def __init__(self, node, tables):
        super().__init__(daemon=True)
        self.node, self.tables, self.done, self.ending = node, tables, 0, threading.Event()

    def run(self):
        for number in itertools.takewhile(lambda _: not self.ending.is_set(), itertools.count()):
            update = {"Key": items(f"account-{number % 7}")[0], "UpdateExpression": "ADD n :n"}
            actions = [
                {"Update": update | {"TableName": table, "ExpressionAttributeValues": {":n": {"N": amount}}}}
                for table, amount in zip(self.tables, ["1", "-1"], strict=True)
            ]
            with contextlib.suppress(botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError):
                self.node.db.transact_write_items(TransactItems=actions)
                self.done += 1

    def go_on(self):
        count = self.done + 20
        until("transfers go on", lambda: self.done > count)


def test_nodes_and_the_store_are_killed_during_a_backup_and_a_restore(store, tmp_path):
    rows = [{"id": f"{number:06}", "pad": os.urandom(400).hex()} for number in range(ITEMS)]
    (tmp_path / "rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))

    def kill_all(nodes, while_down):
        store.kill()
        while_down()
        for node in nodes:
            node.kill()
        store.__enter__()
        for node in nodes:
            node.start()
        nodes[0].run("cluster", "status", "--wait", "--nodes", "3")

    with cluster(tmp_path / "old", *flags(store, "kills"), "--partitions", "2") as nodes:
        node = nodes[0]
        node.run("load", tmp_path / "rows.jsonl", "--table", "large", "--key", "id:S")
        tables = [node.create(recovery=True) for _ in range(2)]
        transfers = Transfers(node, tables)
        transfers.start()
        command = [PROGRAM, "backup", "create", "large", "--endpoint", node.address]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as waiting:
            [backup] = until("the backup has begun", lambda: node.db.list_backups()["BackupSummaries"])

            def check_outage():
                assert node.backup(backup["BackupArn"])["BackupDetails"]["BackupStatus"] == "CREATING"
                until("the status warns", lambda: "The archive fails" in node.health())
                transfers.go_on()

            kill_all(nodes, check_outage)
            waiting.kill()
        arn = backup["BackupArn"]
        until("it is available", lambda: node.backup(arn)["BackupDetails"]["BackupStatus"] == "AVAILABLE")
        transfers.go_on()
        done = transfers.done
        node.restore(SourceTableName=tables[0], UseLatestRestorableTime=True)
        node.restore(SourceTableName=tables[1], UseLatestRestorableTime=True)
        node.back_up(tables[0])  # so the manifests are written
    transfers.ending.set()

    with cluster(tmp_path / "new", *flags(store, "kills")) as nodes:
        node = nodes[0]
        request = {"TargetTableName": "large", "BackupArn": arn}
        restoring = threading.Thread(target=node.db.restore_table_from_backup, kwargs=request)
        restoring.start()
        until("the restore has begun", lambda: node.exists("large"))

        def check_restore():
            restoring.join()
            assert node.describe("large")["TableStatus"] == "CREATING"

        kill_all(nodes, check_restore)
        node.active("large")
        assert [{name: value["S"] for name, value in item.items()} for item in node.scan("large")] == rows
        node.run("restore", "--all")
        plus, minus = (sum(int(item["n"]["N"]) for item in node.scan(table)) for table in tables)
        assert plus == -minus >= done
        for table in tables:
            node.back_up(table)  # so their new copies are complete
    assert "All of it can be restored" in run("backup", "verify", *flags(store, "kills")[:4])


def test_a_bucket_of_s3_takes_exports_and_imports(store, tmp_path):
    buckets = ["--bucket", "files=s3://backups/files", "--bucket", "missing=s3://missing"]
    with Served(tmp_path, *flags(store, new_name()), *buckets) as node:
        name = node.create(items("a", "b"), recovery=True)
        manifest = export(node, name, S3Prefix="with space+é")["ExportManifest"]
        assert f"files/{manifest}" in store.keys("files/")
        summary = json.load(store.s3.get_object(Bucket="backups", Key=f"files/{manifest}")["Body"])
        assert summary["manifestFilesS3Key"] in store.keys("files/")
        imported, _ = import_table(node, manifest.replace("manifest-summary.json", "data"), InputCompressionType="GZIP")
        assert node.scan(imported) == items("a", "b")
        assert import_table(node, "any", bucket="missing")[1]["FailureCode"] == "S3NoSuchBucket"


def test_wrong_credentials_fail_the_first_command(store, tmp_path):
    (tmp_path / "keys").write_text("local:wrong")
    with Served(tmp_path, *flags(store, new_name()), "--s3-credentials", f"file:{tmp_path}/keys") as node:
        assert "denies access" in node.run("backup", "enable", node.create(), code=2)
        assert node.json("backup", "list")["windows"] == []


def put(node, name, *ids):
    for item in items(*ids):
        node.db.put_item(TableName=name, Item=item)


def copy(store, source, target):
    for key in set(store.keys(f"{source}/")) - {source + key[len(target) :] for key in store.keys(f"{target}/")}:
        with contextlib.suppress(store.s3.exceptions.NoSuchKey):
            content = store.s3.get_object(Bucket="backups", Key=key)["Body"].read()
            store.s3.put_object(Bucket="backups", Key=target + key[len(source) :], Body=content)


def test_another_store_heals_what_its_copy_has_missed(store, tmp_path):
    with Served(tmp_path, *flags(store, "old-store")) as node:
        name = node.create(items("a"), recovery=True)
        node.back_up(name)
        copy(store, "old-store", "new-store")
        put(node, name, "b")
        missed = node.back_up(name)
    with node.again(*flags(store, "new-store")):
        put(node, name, "c")
        assert node.scan(node.restore(node.back_up(name))) == items(*"abc")
        until("the status names the backup", lambda: "Backup backup cannot be restored" in node.health())
        copy(store, "old-store", "new-store")
        until("it is whole again", lambda: node.backup(missed)["BackupDetails"]["BackupStatus"] == "AVAILABLE")
        assert node.scan(node.restore(missed)) == items(*"ab")
    with node.again(*flags(store, "empty-store")):
        node.run("backup", "reset", "--yes")
        assert node.scan(node.restore(node.back_up(name))) == items(*"abc")


def test_another_key_frees_quiet_tables_of_the_former(store, tmp_path):
    def keys(current, *former):
        for name in current, *former:
            (tmp_path / name).touch(0o600)
            (tmp_path / name).write_text(name * 64)
        words = [word for name in former for word in ("--former-archive-key", f"file:{tmp_path / name}")]
        return [*flags(store, "keys"), "--archive-key", f"file:{tmp_path / current}", *words]

    with Served(tmp_path / "node", *keys("1", "2")) as node:
        name = node.create(items("a", "b"), recovery=True)
        old = node.back_up(name)
    with node.again(*keys("2", "1")):
        needed = f"needed by backup backup.* {name} up to"
        until("the table is copied anew", lambda: re.search(needed, node.status()))
        new = node.back_up(name)
        assert node.scan(node.restore(old)) == items("a", "b")
    with node.again(*keys("2")):
        until("the status names the key", lambda: "add it as --former-archive-key" in node.health())
        assert node.backup(old)["BackupDetails"]["BackupStatus"] == "DELETED"
        assert node.scan(node.restore(new)) == items("a", "b")
        assert node.scan(node.restore(SourceTableName=name, UseLatestRestorableTime=True)) == items("a", "b")


def test_rehearsals_do_not_change_what_a_restore_brings(store, tmp_path):
    where = flags(store, "rehearsed")
    with Served(tmp_path / "production", *where) as node:
        name = node.create(items("a"), recovery=True)
        node.back_up(name)
        with Served(tmp_path / "rehearsal", *where) as rehearsal:
            rehearsal.run("restore", "--all")
            put(node, name, "b", "c")
            node.back_up(name)
            rehearsal.back_up(name)
        source = node.json("restore", name, "--suffix", "_new", "--dry-run")["cluster"]
    before = store.keys("rehearsed/")
    drill = ["backup", "drill", *where[:4], "--from", source, "--scratch", tmp_path]
    [table] = json.loads(run(*drill, "--output", "json"))["tables"]
    assert (table["tableName"], table["items"], table["failure"]) == (name, 3, None)
    assert "older than --max-age" in run(*drill, "--max-age", "1ms", code=1)
    assert (store.keys("rehearsed/"), list(tmp_path.glob("watertable-*"))) == (before, [])
    with Served(tmp_path / "new", *where) as node:
        for words in ["--all"], [name], [name, "--time", time.strftime("%FT%TZ", time.gmtime(time.time() + 1))]:
            assert f"--from {source} has 1" in node.run("restore", *words, code=1)
        with fails("PointInTimeRecoveryUnavailableException", "Several clusters"):
            node.restore(SourceTableName=name, UseLatestRestorableTime=True)
        node.run("restore", "--all", "--from", source)
        assert node.scan(name) == items(*"abc")


def test_undeleting_brings_the_last_state_also_after_a_reset(store, tmp_path):
    with Served(tmp_path, *flags(store, "undeleted")) as node:
        names = [node.create(items("a"), recovery=True) for _ in range(2)]
        node.back_up(names[1])
        node.run("backup", "reset", "--yes")
        for name in names:
            node.back_up(name)
            put(node, name, "b")
            before = moment()
            node.db.delete_table(TableName=name)
        node.run("restore", *names)
        assert [node.scan(name) for name in names] == [items("a", "b")] * 2
        put(node, names[1], "c")
        assert node.scan(node.restore(SourceTableName=names[1], RestoreDateTime=before)) == items("a", "b")
