"""Master keys from moto's KMS server."""

import contextlib
import os
import subprocess
import types

import boto3
import pytest
from harness.moto import moto_server
from harness.nodes import Node, reserve_port

PROGRAM = os.environ["WATERTABLE_PROGRAM"]


class KmsNode(Node):
    """A node, and the address of its key service, at which nothing listens until `start_service`."""

    inherited_variables = types.MappingProxyType({})

    def __init__(self, folder):
        super().__init__(PROGRAM, folder)
        self.variables = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
        self.service = contextlib.ExitStack()
        self.service_port = reserve_port()
        self.service_url = f"http://127.0.0.1:{self.service_port}"
        self.kms = boto3.client(
            "kms", "us-east-1", endpoint_url=self.service_url, aws_access_key_id="test", aws_secret_access_key="test"
        )

    def start_service(self):
        self.service.enter_context(moto_server(self.service_port))

    def stop_service(self):
        self.service.close()

    def new_key(self):
        return self.kms.create_key()["KeyMetadata"]["Arn"]

    def start_with(self, key, former=None):
        """Starts the node again, with an empty log."""
        self.kill()
        self.log_file.unlink(missing_ok=True)
        flags = [f"--encryption-key=kms:{self.service_url}#{key}"]
        if former:
            flags.append(f"--former-encryption-key=kms:{self.service_url}#{former}")
        self.command = self.serve_command(PROGRAM, *flags)
        self.start()

    def await_log(self, text):
        self.wait(lambda: text in self.log())

    def run(self, *words):
        self.await_log(": ready")
        command = [PROGRAM, *words, "--endpoint", self.address, "--timeout", "60s"]
        return subprocess.check_output(command, env={}, text=True)


@pytest.fixture
def node(tmp_path):
    node = KmsNode(tmp_path)
    yield node
    node.kill()
    node.stop_service()


def test_an_alias_moves_and_the_old_key_can_go(node):
    node.start_service()
    old, new = node.new_key(), node.new_key()
    node.kms.create_alias(AliasName="alias/moved", TargetKeyId=old)
    node.start_with("alias/moved")
    node.run("table", "create", "kept", "--key", "id:S")
    node.run("item", "put", "kept", '{"id": "precious"}')
    node.kms.update_alias(AliasName="alias/moved", TargetKeyId=new)
    for key, former, rotates in [("alias/moved", None, True), (new, None, False), (old, "alias/moved", True)]:
        node.start_with(key, former)
        assert "precious" in node.run("item", "scan", "kept")
        assert ("encrypted with the new master key" in node.log()) == rotates
    node.start_with(new)
    assert node.process.wait(60) == 1 and "this is not the master key" in node.log()


def test_a_node_waits_for_its_service(node):
    node.start_service()
    key = node.new_key()
    node.stop_service()
    node.start_with(key)
    node.await_log("could not get the master key; retrying")
    node.start_service()
    node.run("table", "list")


def test_a_service_that_stays_away_is_worth_a_restart_and_a_wrong_key_is_not(node):
    node.start_with("alias/absent")
    assert node.process.wait(180) == 1
    node.start_service()
    node.start_with("alias/absent")
    assert node.process.wait(60) == 2 and "NotFoundException" in node.log()
