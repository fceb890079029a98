"""Master keys from moto's KMS server. WATERTABLE_PROGRAM is the program; `.ci/long kms` runs this."""

import os
import socket
import subprocess
import time

import boto3
import pytest
from moto.server import ThreadedMotoServer

PROGRAM = os.environ["WATERTABLE_PROGRAM"]
VARIABLES = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}


class Node:
    """A node, and the address of its key service, at which nothing listens until `start_service`."""

    def __init__(self, folder):
        self.folder, self.process, self.service = folder, None, None
        self.reserved = [socket.socket(), socket.socket()]
        for reserved in self.reserved:
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind(("127.0.0.1", 0))
        port, self.service_port = (reserved.getsockname()[1] for reserved in self.reserved)
        self.address, self.url = f"127.0.0.1:{port}", f"http://127.0.0.1:{self.service_port}"
        self.kms = boto3.client(
            "kms", "us-east-1", endpoint_url=self.url, aws_access_key_id="test", aws_secret_access_key="test"
        )

    def start_service(self):
        self.service = ThreadedMotoServer("127.0.0.1", self.service_port, verbose=False)
        self.service.start()

    def new_key(self):
        return self.kms.create_key()["KeyMetadata"]["Arn"]

    def start(self, key, former=None):
        self.kill()
        command = [PROGRAM, "serve", "--listen", self.address, "--data", self.folder / "data"]
        command += [f"--encryption-key=kms:{self.url}#{key}"]
        command += [f"--former-encryption-key=kms:{self.url}#{former}"] if former else []
        with open(self.folder / "log", "w") as log:
            self.process = subprocess.Popen(command, env=VARIABLES, stderr=log)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def log(self):
        return (self.folder / "log").read_text()

    def await_log(self, text):
        deadline = time.monotonic() + 60
        while text not in self.log():
            assert self.process.poll() is None and time.monotonic() < deadline, self.log()
            time.sleep(0.02)

    def run(self, *words):
        self.await_log(": ready")
        command = [PROGRAM, *words, "--endpoint", self.address, "--timeout", "60s"]
        return subprocess.check_output(command, env={}, text=True)


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path)
    yield node
    node.kill()
    if node.service:
        node.service.stop()


def test_an_alias_moves_and_the_old_key_can_go(node):
    node.start_service()
    old, new = node.new_key(), node.new_key()
    node.kms.create_alias(AliasName="alias/moved", TargetKeyId=old)
    node.start("alias/moved")
    node.run("table", "create", "kept", "--key", "id:S")
    node.run("item", "put", "kept", '{"id": "precious"}')
    node.kms.update_alias(AliasName="alias/moved", TargetKeyId=new)
    for key, former, rotates in [("alias/moved", None, True), (new, None, False), (old, "alias/moved", True)]:
        node.start(key, former)
        assert "precious" in node.run("item", "scan", "kept")
        assert ("encrypted with the new master key" in node.log()) == rotates
    node.start(new)
    assert node.process.wait(60) == 1 and "this is not the master key" in node.log()


def test_a_node_waits_for_its_service(node):
    node.start_service()
    key = node.new_key()
    node.service.stop()
    node.start(key)
    node.await_log("could not get the master key; retrying")
    node.start_service()
    node.run("table", "list")


def test_a_service_that_stays_away_is_worth_a_restart_and_a_wrong_key_is_not(node):
    node.start("alias/absent")
    assert node.process.wait(180) == 1
    node.start_service()
    node.start("alias/absent")
    assert node.process.wait(60) == 2 and "NotFoundException" in node.log()
