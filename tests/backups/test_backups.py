"""Backups, point-in-time recovery and restores in DynamoDB's protocol, and where a node keeps its archive."""

import json
import re
import shutil
import time

import pytest
from harness.nodes import until
from harness.served import KEY, QUICK, STREAM, Served, fails, items, moment, new_name, run

INVALID = "ValidationException"
BY_KIND = {"KeySchema": [{"AttributeName": "kind", "KeyType": "HASH"}], "Projection": {"ProjectionType": "ALL"}}
INDEXED = {
    "AttributeDefinitions": [*KEY["AttributeDefinitions"], {"AttributeName": "kind", "AttributeType": "S"}],
    "GlobalSecondaryIndexes": [{"IndexName": "by_kind"} | BY_KIND],
}


def test_a_backup_is_as_of_its_request_and_outlives_its_table(node):
    name = node.create(items("a", "b"))
    details = node.db.create_backup(TableName=name, BackupName="first")["BackupDetails"]
    node.db.put_item(TableName=name, Item=items("c")[0])
    node.db.delete_table(TableName=name)
    arn = details["BackupArn"]
    assert (details["BackupStatus"], details["BackupType"]) == ("CREATING", "USER")
    assert re.fullmatch(rf"arn:aws:dynamodb:.*:table/{name}/backup/\d{{14}}-[0-9a-f]{{8}}", arn)
    until("it is available", lambda: node.backup(arn)["BackupDetails"]["BackupStatus"] == "AVAILABLE")
    assert node.backup(arn)["SourceTableDetails"]["KeySchema"] == KEY["KeySchema"]
    assert node.scan(node.restore(arn)) == items("a", "b")
    assert node.db.delete_backup(BackupArn=arn)["BackupDescription"]["BackupDetails"]["BackupStatus"] == "DELETED"
    for call in node.db.describe_backup, node.db.delete_backup:
        with fails("BackupNotFoundException", f"Backup not found: {arn}"):
            call(BackupArn=arn)


@pytest.mark.parametrize("folder", ["a\ttab", "latin-\udce9", "50% #1?"])
def test_any_data_directory_holds_an_archive(tmp_path, folder):
    with Served(tmp_path / folder) as node:
        arn = node.back_up(node.create(items("a")))
        assert node.scan(node.restore(arn)) == items("a")


def test_backups_are_listed_oldest_first_in_pages(node):
    name = node.create()
    arns = [node.back_up(name) for _ in range(3)]
    first = node.db.list_backups(TableName=name, Limit=2)
    rest = node.db.list_backups(TableName=name, Limit=1, ExclusiveStartBackupArn=first["LastEvaluatedBackupArn"])
    summaries = first["BackupSummaries"] + rest["BackupSummaries"]
    assert [it["BackupArn"] for it in summaries] == arns
    assert "LastEvaluatedBackupArn" not in rest
    times = [it["BackupCreationDateTime"] for it in summaries]
    between = node.db.list_backups(TableName=name, TimeRangeLowerBound=times[1], TimeRangeUpperBound=times[2])
    assert between["BackupSummaries"] == summaries[1:2]
    assert node.db.list_backups(TableName=name, BackupType="SYSTEM")["BackupSummaries"] == []
    assert node.db.list_backups(TableName=new_name())["BackupSummaries"] == []
    with fails(INVALID, "lower bound must be less than or equal to upper bound"):
        node.db.list_backups(TimeRangeLowerBound=times[2], TimeRangeUpperBound=times[0])


def test_wrong_requests_for_backups(node):
    name = node.create()
    arn = node.back_up(name)
    with fails(INVALID, "2 validation errors"):
        node.db.create_backup(TableName=name, BackupName="!")
    with fails("TableNotFoundException", "Table not found: nowhere"):
        node.db.create_backup(TableName="nowhere", BackupName="backup")
    with fails(INVALID, "Invalid Backup ARN"):
        node.backup(arn.replace("/backup/", "/stream/"))
    with fails(INVALID, "BackupArn is not valid"):
        node.backup(arn.replace(":dynamodb:", ":kinesis:"))
    with fails("TableAlreadyExistsException", f"Table already exists: {name}"):
        node.db.restore_table_from_backup(TargetTableName=name, BackupArn=arn)


def test_recovery_is_turned_on_and_off(node):
    name = node.create()
    described = node.db.describe_continuous_backups(TableName=name)["ContinuousBackupsDescription"]
    off = {"PointInTimeRecoveryStatus": "DISABLED"}
    assert described == {"ContinuousBackupsStatus": "ENABLED", "PointInTimeRecoveryDescription": off}
    on = node.set_recovery(name)
    assert on["RecoveryPeriodInDays"] == 35
    assert on["EarliestRestorableDateTime"] <= on["LatestRestorableDateTime"]
    again = node.set_recovery(name, RecoveryPeriodInDays=7)
    assert (again["RecoveryPeriodInDays"], again["EarliestRestorableDateTime"]) == (7, on["EarliestRestorableDateTime"])
    with fails(INVALID, "Cannot specify RecoveryPeriodInDays when disabling"):
        node.set_recovery(name, False, RecoveryPeriodInDays=7)
    with fails(INVALID):
        node.set_recovery(name, RecoveryPeriodInDays=36)
    assert node.set_recovery(name, False) == off
    until("the next second has begun", lambda: time.time() > on["EarliestRestorableDateTime"].timestamp() + 1)
    assert node.set_recovery(name)["EarliestRestorableDateTime"] > on["EarliestRestorableDateTime"]
    with fails("TableNotFoundException"):
        node.set_recovery("nowhere")
    with fails("TableNotFoundException"):
        node.db.describe_continuous_backups(TableName="nowhere")


def test_any_moment_is_restored_also_after_a_split_and_a_deletion(node):
    name = node.create(items("a", "b", "c", v="1"))
    node.set_recovery(name)
    first = moment()
    node.db.delete_item(TableName=name, Key=items("a")[0])
    node.run("table", "split", name)
    node.db.put_item(TableName=name, Item=items("b", v="2")[0])
    second = moment()
    node.db.put_item(TableName=name, Item=items("d")[0])
    states = {first: items("a", "b", "c", v="1"), second: items("b", v="2") + items("c", v="1")}
    for is_deleted in False, True:
        if is_deleted:
            node.db.delete_table(TableName=name)
            until("it is gone", lambda: not node.exists(name))
        for at, expected in states.items():
            assert node.scan(node.restore(SourceTableName=name, RestoreDateTime=at)) == expected
        latest = node.restore(SourceTableName=name, UseLatestRestorableTime=True)
        assert node.scan(latest) == states[second] + items("d")
    [system] = node.db.list_backups(TableName=name, BackupType="SYSTEM")["BackupSummaries"]
    assert system["BackupName"] == f"{name}$DeletedTableBackup"
    assert node.scan(node.restore(system["BackupArn"])) == states[second] + items("d")


def test_wrong_requests_for_moments_leave_no_table(node):
    name, plain, target = node.create(recovery=True), node.create(), new_name()
    latest, source = {"UseLatestRestorableTime": True}, {"SourceTableName": name}
    for members, code, words in [
        (latest, INVALID, "exactly one of: sourceTableArn, sourceTableName"),
        (source, INVALID, "Either one of RestoreDateTime or UseLatestRestorableTime"),
        (source | latest | {"RestoreDateTime": 1}, INVALID, "but not both"),
        ({"SourceTableName": "nowhere"} | latest, "TableNotFoundException", ""),
        ({"SourceTableName": plain} | latest, "PointInTimeRecoveryUnavailableException", f"for table '{plain}'"),
        (source | {"RestoreDateTime": time.time() - 3600}, "InvalidRestoreTimeException", "must be within"),
        (source | {"RestoreDateTime": time.time() + 3600}, "InvalidRestoreTimeException", "must be within"),
        (source | latest | {"BillingModeOverride": "PROVISIONED"}, INVALID, "Must override ProvisionedThroughput"),
        (source | latest | {"GlobalSecondaryIndexOverride": INDEXED["GlobalSecondaryIndexes"]}, INVALID, "not match"),
    ]:
        with fails(code, words):
            node.db.restore_table_to_point_in_time(TargetTableName=target, **members)
    assert not node.exists(target)


def test_indexes_are_carried_over_and_settings_are_not(node):
    tags = [{"Key": "team", "Value": "blue"}]
    name = node.create(items("a", kind="x"), True, **INDEXED, StreamSpecification=STREAM, Tags=tags)
    node.db.update_time_to_live(TableName=name, TimeToLiveSpecification={"Enabled": True, "AttributeName": "ttl"})
    arn, target = node.back_up(name), new_name()
    begun = node.db.restore_table_from_backup(TargetTableName=target, BackupArn=arn)["TableDescription"]
    assert (begun["TableStatus"], begun["RestoreSummary"]["SourceBackupArn"]) == ("CREATING", arn)
    plain = node.active(target)
    assert not {"RestoreSummary", "StreamSpecification"} & set(plain)
    assert node.scan(target, IndexName="by_kind") == items("a", kind="x")
    assert node.db.list_tags_of_resource(ResourceArn=plain["TableArn"])["Tags"] == []
    assert "GlobalSecondaryIndexes" not in node.describe(node.restore(arn, GlobalSecondaryIndexOverride=[]))
    throughput = {"ReadCapacityUnits": 3, "WriteCapacityUnits": 4}
    index = {"IndexName": "renamed", "ProvisionedThroughput": throughput} | BY_KIND
    overrides = {"BillingModeOverride": "PROVISIONED", "ProvisionedThroughputOverride": throughput}
    with fails(INVALID, "Must specify provisioned throughput for index by_kind"):
        node.restore(arn, **overrides)
    overridden = node.restore(arn, **overrides, GlobalSecondaryIndexOverride=[index])
    assert node.describe(overridden)["ProvisionedThroughput"]["WriteCapacityUnits"] == 4
    assert node.scan(overridden, IndexName="renamed") == items("a", kind="x")

    node.run("restore", name, "--suffix", "_all", "--with-settings")
    whole = node.describe(f"{name}_all")
    assert whole["StreamSpecification"] == STREAM
    assert node.db.list_tags_of_resource(ResourceArn=whole["TableArn"])["Tags"] == tags
    assert node.db.describe_time_to_live(TableName=f"{name}_all")["TimeToLiveDescription"]["AttributeName"] == "ttl"
    assert len(node.json("backup", "list", f"{name}_all")["windows"]) == 1


def test_a_table_is_closed_while_it_is_restored(tmp_path):
    archive = tmp_path / "archive"
    with Served(tmp_path / "node", "--archive", archive, *QUICK) as node:
        name = node.create(items("a"))
        arn = node.back_up(name)
        [page] = archive.glob("*/*/*/base/*")
        page.rename(tmp_path / "page")
        page.symlink_to(page)  # reading it fails, for the time being
        node.db.restore_table_from_backup(TargetTableName="target", BackupArn=arn)
        assert node.describe("target")["RestoreSummary"]["RestoreInProgress"]
        with fails("ResourceNotFoundException"):
            node.scan("target")
        with fails("ResourceInUseException"):
            node.db.delete_table(TableName="target")
        with fails("TableNotFoundException"):
            node.back_up("target")
        with fails("BackupInUseException", "being used to restore table"):
            node.db.delete_backup(BackupArn=arn)
        with fails("BackupInUseException", "another table"):
            node.restore(arn)
        with fails("TableInUseException", "already being restored"):
            node.db.restore_table_from_backup(TargetTableName="target", BackupArn=node.back_up(name))
        node.run("restore", "--cancel", "target")
        assert not node.exists("target")


@pytest.mark.parametrize("kind", ["base", "log"])
@pytest.mark.parametrize("harm", ["missing", "damaged"])
def test_a_harmed_object_fails_the_restore_by_name(tmp_path, kind, harm):
    with Served(tmp_path, *QUICK) as node:
        name = node.create(items("a"))
        node.set_recovery(name)
        node.back_up(name)
        node.db.put_item(TableName=name, Item=items("b")[0])
        arn = node.back_up(name)
        assert "do not survive the loss of its disk" in node.run("cluster", "status")
        assert "All of it can be restored" in run("backup", "verify", "--data", node.data)
        [path] = node.data.glob(f"archive/*/*/*/{kind}/*")
        content = path.read_bytes()
        path.unlink()
        if harm == "damaged":
            path.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
        named = str(path.parent.relative_to(node.data / "archive"))
        restore = node.run("restore", "--backup", arn, "--to", "target", code=1)
        for output in restore, run("backup", "verify", "--data", node.data, code=1):
            assert named in output
            assert f"is {harm}" in output
        assert not node.exists("target")


def test_what_nothing_needs_is_deleted_from_the_archive(tmp_path):
    with Served(tmp_path, *QUICK) as node:
        name = node.create(items("a"))
        arn = node.back_up(name)
        assert list(node.data.glob("archive/*/*/*/base/*"))
        node.db.delete_backup(BackupArn=arn)
        until("its objects are gone", lambda: not list(node.data.glob("archive/*/*/*/*/*")))


def test_a_cluster_needs_an_archive(tmp_path):
    with Served(tmp_path / "1") as first, Served(tmp_path / "2", "--join", first.address):
        name = first.create()
        with fails(INVALID, "--archive"):
            first.back_up(name)
        with fails(INVALID, "--archive"):
            first.set_recovery(name)


def test_the_backups_of_a_single_node_move_to_the_archive_of_its_cluster(tmp_path):
    with Served(tmp_path / "1", *QUICK) as first:
        arn = first.back_up(first.create(items("a")))
        with Served(tmp_path / "2", "--join", first.address, *QUICK) as second:
            assert second.scan(second.restore(arn)) == items("a")
            until("the status asks for an archive", lambda: "--archive" in second.status())
            for node in first, second:
                node.restart("--archive", tmp_path / "archive")
            until("they have moved", lambda: "data directory" not in second.status())
            shutil.rmtree(first.data / "archive")
            assert second.scan(second.restore(arn)) == items("a")


def test_a_stream_reaches_back_into_the_archive(tmp_path):
    with Served(tmp_path, *QUICK, "--local-retention", "1s", "--log", "info,watertable::node::shards=debug") as node:
        node.run("table", "create", "long", "--key", "id:S", "--stream", "NEW_IMAGE", "--retention", "30d")
        ids = [f"{number:02}" for number in range(20)]
        for item in items(*ids):
            node.db.put_item(TableName="long", Item=item)

        def read(*words):
            lines = node.run(*words, "--until-idle", "--output", "json").splitlines()
            return [json.loads(line)["keys"]["id"] for line in lines]

        def is_from_archive():
            assert read("stream", "tail", "long", "--from", "trim-horizon") == ids
            return "from the archive" in (tmp_path / "log").read_text()

        until("records are read from the archive", is_from_archive)
        node.db.put_item(TableName="long", Item=items("new")[0])
        node.restart()
        assert read("consumer", "read", "long", "late", "--from", "trim-horizon") == [*ids, "new"]
