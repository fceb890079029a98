"""A node that the tests of one file share, and a table and a webhook for each test."""

import pytest
from harness.served import QUICK
from hook import Hook
from tables import Table, TriggerNode


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("triggers")
    with TriggerNode(folder / "node", "--archive", folder / "archive", *QUICK) as node:
        yield node


@pytest.fixture
def node(shared_node):
    yield shared_node
    # A trigger that is left would keep calling a port that the webhook of a later test may get.
    for trigger in shared_node.json("trigger", "list"):
        shared_node.run("trigger", "delete", trigger["triggerId"], "--yes")


@pytest.fixture
def closed_node(tmp_path):
    """A node of the test's own, which has access keys and logs much."""
    with TriggerNode(tmp_path / "node", "--log", "debug,h2=off") as node:
        node.close_with_key()
        yield node


@pytest.fixture
def table(node):
    return Table(node)


@pytest.fixture
def hook():
    with Hook() as hook:
        yield hook
