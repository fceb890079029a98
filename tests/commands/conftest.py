"""A node in memory, and ways to run the program."""

import os
import pathlib
import subprocess
import sys

import boto3
import pytest

sys.path += [str(pathlib.Path(__file__).parent.parent / folder) for folder in ("", "security")]
from cluster import Node, free_ports  # noqa: E402

PROGRAM = os.environ["WATERTABLE_PROGRAM"]


class Served(Node):
    def __init__(self, folder, *flags, port=None):
        super().__init__(PROGRAM, port or free_ports(1)[0], folder, None)
        self.address = f"127.0.0.1:{self.port}"
        self.command = [PROGRAM, "serve", "--listen", self.address, *flags]
        self.db = boto3.client("dynamodb", endpoint_url=f"http://{self.address}")

    def __enter__(self):
        self.start()
        self.wait(lambda: self.get("/ready")[0] == 200)
        return self

    def __exit__(self, *_):
        self.kill()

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
