"""What the archive does about holes, old copies of a node and jobs that cannot succeed; and who may read through it."""

import datetime
import json
import re
import shutil

import boto3
import pytest
from harness.nodes import until
from harness.served import QUICK, Served, fails, items, moment, run
from test_exports import export, import_table

LATEST = {"UseLatestRestorableTime": True}


def put(node, name, *ids):
    for item in items(*ids):
        node.db.put_item(TableName=name, Item=item)


def status_of(node, arn):
    return node.json("backup", "describe", arn)["status"]


@pytest.mark.parametrize("harm", ["missing", "damaged"])
def test_an_audit_finds_a_harmed_chunk_and_the_table_is_copied_anew(tmp_path, harm):
    with Served(tmp_path, *QUICK) as node:
        name = node.create(items("a"), recovery=True)
        first = node.back_up(name)
        put(node, name, "b")
        second = node.back_up(name)
        path = max(node.data.glob("archive/*/*/*/log/*"))
        content = path.read_bytes()
        path.unlink()
        if harm == "damaged":
            path.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
        until("the status names it", lambda: f"is {harm}" in node.health())
        assert re.search(r"\nwatertable_archive_unrestorable [12]\n", node.get("/metrics")[1])
        assert (status_of(node, first), status_of(node, second)) == ("AVAILABLE", "FAILED")
        assert node.scan(node.restore(node.back_up(name))) == items("a", "b")
        assert node.scan(node.restore(SourceTableName=name, **LATEST)) == items("a", "b")
        path.write_bytes(content)
        until("the backup is available again", lambda: status_of(node, second) == "AVAILABLE")
        assert node.scan(node.restore(second)) == items("a", "b")


def test_a_node_from_an_old_copy_begins_a_new_folder(tmp_path):
    flags = ["--archive", tmp_path / "archive", *QUICK]
    with Served(tmp_path / "node", *flags) as node:
        name = node.create(items("a"), recovery=True)
        node.back_up(name)
    shutil.copytree(node.data, tmp_path / "image")
    with node:
        put(node, name, "b", "c")
        later = node.back_up(name)
    shutil.rmtree(node.data)
    shutil.copytree(tmp_path / "image", node.data)
    with node:
        put(node, name, "x", "y", "z")
        until("there is a new folder", lambda: len(list(tmp_path.glob("archive/*/cluster"))) == 2)
        assert node.scan(node.restore(node.back_up(name))) == items(*"axyz")
        assert node.scan(node.restore(later)) == items(*"abc")


def test_an_archive_that_moves_onto_itself_stays(tmp_path):
    with Served(tmp_path, *QUICK) as node:
        arn = node.back_up(node.create(items("a")))
        (tmp_path / "link").symlink_to(node.data / "archive")
        node.restart("--archive", tmp_path / "link")
        until("it has moved", lambda: "data directory" not in node.status())
        assert node.scan(node.restore(arn)) == items("a")


def test_a_reset_keeps_the_records_in_the_archive(tmp_path):
    with Served(tmp_path, *QUICK, "--local-retention", "1s", "--log", "info,watertable::node::shards=debug") as node:
        node.run("table", "create", "long", "--key", "id:S", "--stream", "NEW_IMAGE", "--retention", "30d")
        ids = []

        def is_read_from(folders):
            lines = node.run("stream", "tail", "long", "--from", "trim-horizon", "--until-idle", "--output", "json")
            assert [json.loads(line)["keys"]["id"] for line in lines.splitlines()] == ids
            return len(set(re.findall('from the archive path="(.*?)/', (tmp_path / "log").read_text()))) == folders

        for folders in 1, 2, 3:
            ids.append(f"in-{folders}")
            put(node, "long", ids[-1])
            until("records are read from the archive", lambda folders=folders: is_read_from(folders))
            node.run("backup", "reset", "--yes")


def test_a_restore_leaves_off_a_later_time_to_live(node):
    name = node.create([{"id": {"S": "a"}, "at": {"N": "1700000000"}}], recovery=True)
    before = moment()
    node.db.update_time_to_live(TableName=name, TimeToLiveSpecification={"Enabled": True, "AttributeName": "at"})
    time = datetime.datetime.fromtimestamp(before).astimezone().isoformat(timespec="milliseconds")
    node.run("restore", name, "--suffix", "_old", "--with-settings", "--time", time)
    described = node.db.describe_time_to_live(TableName=f"{name}_old")["TimeToLiveDescription"]
    assert (described["TimeToLiveStatus"], len(node.scan(f"{name}_old"))) == ("DISABLED", 1)


def test_a_repeated_restore_does_not_pass_off_another_state(node):
    name = node.create(items("a"), recovery=True)
    node.db.delete_table(TableName=name)
    node.run("restore", name)
    put(node, name, "b")
    assert "restored earlier" in node.run("restore", name, code=1)
    arn = node.back_up(name)
    node.db.delete_table(TableName=name)
    assert f"--backup {arn.rsplit('/', 1)[1]}" in node.run("restore", name, code=1)
    node.create(TableName=name)
    [window] = node.json("backup", "list", name)["windows"]
    assert "already exists" in node.run("restore", name, "--window", window["windowId"], code=1)


def test_a_manifest_that_is_lost_is_written_again(tmp_path):
    with Served(tmp_path, *QUICK) as node:
        arn = node.back_up(node.create(items("a")))
        [manifests] = node.data.glob("archive/*/backups")
        shutil.rmtree(manifests)
        until("it is back", lambda: list(manifests.glob("[0-9]" * 20)))
    assert json.loads(run("backup", "drill", "--data", node.data, "--backup", arn, "--output", "json"))["ok"]


@pytest.mark.parametrize("harm", ["missing", "damaged"])
def test_a_manifest_that_cannot_be_read_fails_a_restore(tmp_path, harm):
    flags = ["--archive", tmp_path / "archive", *QUICK]
    with Served(tmp_path / "old", *flags) as node:
        name = node.create(items("a"), recovery=True)
        node.back_up(name)
        node.run("backup", "reset", "--yes")
        put(node, name, "b")
        node.back_up(name)
    # Not the file of an upload that the kill has cut short: its name ends in "#1".
    manifest = max(tmp_path.glob("archive/*/tables/" + "[0-9]" * 20))
    manifest.write_bytes(manifest.read_bytes()[:-1])
    if harm == "missing":
        shutil.rmtree(manifest.parent)
    named = str(manifest.parent.relative_to(tmp_path / "archive"))
    assert named in run("backup", "drill", *flags[:2], code=1)
    with Served(tmp_path / "new", *flags) as node:
        assert named in node.run("restore", "--all", code=1)
        assert not node.exists(name)


def test_an_export_that_is_refused_fails_and_one_that_waits_is_cancelled(node, bucket):
    name = node.create(items("a"), recovery=True)
    (bucket / "a-file").touch()
    failed = export(node, name, S3Prefix="a-file")
    assert (failed["ExportStatus"], "refuses" in failed["FailureMessage"]) == ("FAILED", True)
    (bucket / "loop").symlink_to(bucket / "loop")  # writing there fails, for the time being
    request = {"TableArn": node.describe(name)["TableArn"], "S3Bucket": "files", "S3Prefix": "loop"}
    arns = [node.db.export_table_to_point_in_time(**request)["ExportDescription"]["ExportArn"] for _ in range(2)]
    assert node.scan(node.restore(SourceTableName=name, **LATEST)) == items("a")
    assert sorted(node.json("backup", "cancel", name)["cancelled"]) == sorted(arns)
    assert node.db.describe_export(ExportArn=arns[0])["ExportDescription"]["ExportStatus"] == "FAILED"
    (bucket / "loop").unlink()


def test_a_key_imports_only_what_it_may_read(tmp_path):
    (tmp_path / "files" / "mine").mkdir(parents=True)
    (tmp_path / "files" / "mine" / "one").write_text(json.dumps({"Item": items("mine")[0]}))
    with Served(tmp_path / "node", "--bucket", f"files={tmp_path / 'files'}", *QUICK) as node:
        secret, public = (node.create(items("a"), recovery=True) for _ in range(2))
        for name in secret, public:
            export(node, name)
        admin = node.run("key", "create", "admin", "--quiet").strip()

        def act_as(name, *statements):
            statements = [{"Effect": "Allow", "Action": "dynamodb:*", "Resource": "*"}, *statements]
            (tmp_path / "policy").write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
            key = node.run("key", "create", name, "--quiet", "--policy", tmp_path / "policy", "--access-key", admin)
            keys = dict(zip(["aws_access_key_id", "aws_secret_access_key"], key.strip().split(":"), strict=True))
            node.db = boto3.client("dynamodb", endpoint_url=f"http://{node.address}", **keys)

        def outcome(prefix):
            options = {} if prefix == "mine/" else {"InputCompressionType": "GZIP"}
            name, done = import_table(node, prefix, **options)
            return done.get("FailureCode"), len(node.scan(name)) if node.exists(name) else None

        def files_of(name):
            [data] = tmp_path.glob(f"files/{name}/AWSDynamoDB/*/data")
            return f"{data.relative_to(tmp_path / 'files')}/"

        prefixes = files_of(secret), files_of(public), "mine/"
        denied, done = ("S3AccessDenied", None), (None, 1)
        act_as("team", {"Effect": "Deny", "Action": "dynamodb:Scan", "Resource": f"arn:*:*:*:*:table/{secret}"})
        assert list(map(outcome, prefixes)) == [denied, done, done]
        act_as("limited", {"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::files/mine/*"})
        assert list(map(outcome, prefixes)) == [denied, denied, done]
        with fails("AccessDeniedException", "s3:PutObject"):
            export(node, public)
        assert export(node, public, S3Prefix="mine/exports")["ExportStatus"] == "COMPLETED"
