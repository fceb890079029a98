"""A node in memory, and ways to run the program."""

import os
import subprocess

import boto3
import pytest

from harness.nodes import Node

PROGRAM = os.environ["WATERTABLE_PROGRAM"]


class Served(Node):
    def __init__(self, folder, *flags, port=None):
        super().__init__(PROGRAM, folder, *flags, port=port)
        self.db = boto3.client("dynamodb", endpoint_url=self.url)

    def run(self, *words, code=0, stdin=b"", terminal=None):
        """What a command prints."""
        given = {"input": stdin} if terminal is None else {"stdin": terminal}
        done = subprocess.run([PROGRAM, *words, "--endpoint", self.address], **given, capture_output=True, timeout=60)
        assert done.returncode == code, done
        return (done.stdout + done.stderr).decode()


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("node"), "--memory") as served:
        yield served


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
