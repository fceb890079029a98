"""A node that the tests of one file share."""

import pytest
from harness.served import Served


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("functions") / "node") as node:
        yield node


@pytest.fixture
def node(shared_node):
    yield shared_node
    for trigger in shared_node.json("trigger", "list"):
        shared_node.run("trigger", "delete", trigger["triggerId"], "--yes")
