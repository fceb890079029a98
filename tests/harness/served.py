"""Nodes that tests start themselves, with boto3 clients and helpers for tables and backups."""

import contextlib
import json
import os
import subprocess
import time
import uuid

import boto3
import botocore.config
import botocore.exceptions
import pytest

from harness.nodes import TIMEOUT_SECONDS, Node, until

PROGRAM = os.environ["WATERTABLE_PROGRAM"]
QUICK = ["--archive-interval", "100ms"]
KEY = {
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
}
STREAM = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}


@contextlib.contextmanager
def fails(code, words=""):
    with pytest.raises(botocore.exceptions.ClientError) as caught:
        yield
    error = caught.value.response["Error"]
    assert (error["Code"], words in error["Message"]) == (code, True), error


def new_name():
    return f"t{uuid.uuid4().hex[:12]}"


def run(*words, code=0):
    """What the program prints."""
    done = subprocess.run([PROGRAM, *map(str, words)], capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert done.returncode == code, done
    return done.stdout + (done.stderr if code else "")


class Served(Node):
    def __init__(self, folder, *flags):
        super().__init__(PROGRAM, folder, *flags)
        config = botocore.config.Config(parameter_validation=False)
        self.db = boto3.client("dynamodb", endpoint_url=self.url, config=config)
        self.streams = boto3.client("dynamodbstreams", endpoint_url=self.url, config=config)

    def restart(self, *flags):
        self.kill()
        self.command += map(str, flags)
        self.__enter__()

    def again(self, *flags):
        """The stopped node with other flags."""
        self.command = self.serve_command(PROGRAM, *flags)
        return self

    def run(self, *words, code=0):
        return run(*words, "--endpoint", self.address, "--timeout", "30s", code=code)

    def attempt(self, *words, timeout="30s"):
        """The finished command, whatever its exit code is."""
        command = [PROGRAM, *map(str, words), "--endpoint", self.address, "--timeout", timeout]
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)

    def json(self, *words):
        return json.loads(self.run(*words, "--output", "json"))

    def status(self, *flags):
        """What `cluster status` prints, also in a critical state, as after a restart."""
        done = self.attempt("cluster", "status", *flags)
        assert done.returncode == 0 or "state is critical" in done.stderr, done
        return done.stdout

    def health(self):
        return self.get("/health")[1]

    def create(self, items=(), recovery=False, **members):
        name = members.get("TableName") or new_name()
        self.db.create_table(**{"TableName": name, "BillingMode": "PAY_PER_REQUEST"} | KEY | members)
        self.active(name)
        if recovery:
            self.set_recovery(name)
        for item in items:
            self.db.put_item(TableName=name, Item=item)
        return name

    def set_recovery(self, name, enabled=True, **members):
        specification = {"PointInTimeRecoveryEnabled": enabled} | members
        answer = self.db.update_continuous_backups(TableName=name, PointInTimeRecoverySpecification=specification)
        return answer["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]

    def describe(self, name):
        return self.db.describe_table(TableName=name)["Table"]

    def active(self, name):
        return until(f"{name} is active", lambda: (it := self.describe(name))["TableStatus"] == "ACTIVE" and it)

    def exists(self, name):
        return any(name in page["TableNames"] for page in self.db.get_paginator("list_tables").paginate())

    def scan(self, name, **members):
        pages = self.db.get_paginator("scan").paginate(TableName=name, **members)
        return sorted((item for page in pages for item in page["Items"]), key=lambda item: str(item["id"]))

    def back_up(self, name):
        arn = self.db.create_backup(TableName=name, BackupName="backup")["BackupDetails"]["BackupArn"]
        until("the backup is available", lambda: self.backup(arn)["BackupDetails"]["BackupStatus"] == "AVAILABLE")
        return arn

    def backup(self, arn):
        return self.db.describe_backup(BackupArn=arn)["BackupDescription"]

    def restore(self, arn=None, **members):
        """Restores a backup, or else a moment. Returns the name of the new table."""
        name = new_name()
        if arn:
            self.db.restore_table_from_backup(TargetTableName=name, BackupArn=arn, **members)
        else:
            self.db.restore_table_to_point_in_time(TargetTableName=name, **members)
        return self.active(name)["TableName"]


def moment():
    """A time after all writes so far, and before all later ones."""
    began = time.time()
    until("the clock has moved", lambda: time.time() > began + 0.01)
    return round(began + 0.005, 3)


def items(*ids, **attributes):
    return [{"id": {"S": id}} | {name: {"S": text} for name, text in attributes.items()} for id in ids]


@contextlib.contextmanager
def cluster(folder, *flags):
    folder.mkdir()
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(Served(folder / "1", *flags))]
        nodes += [stack.enter_context(Served(folder / name, *flags, "--join", nodes[0].address)) for name in "23"]
        nodes[0].run("cluster", "status", "--wait", "--nodes", "3")
        yield nodes
