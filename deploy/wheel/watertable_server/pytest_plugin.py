"""The fixture `watertable`."""

from collections.abc import Iterator

import pytest

from . import Node


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("watertable_template", "a template of CloudFormation or SAM, relative to this file")
    parser.addini("watertable_parameters", "its parameters, as NAME=VALUE", type="linelist")


@pytest.fixture(scope="session")
def watertable_node(pytestconfig: pytest.Config) -> Iterator[Node]:
    """One node for all tests of this process."""
    template, folder = pytestconfig.getini("watertable_template"), pytestconfig.inipath
    parameters = dict(line.split("=", 1) for line in pytestconfig.getini("watertable_parameters"))
    with Node(template and (folder.parent if folder else pytestconfig.rootpath) / template, parameters) as node:
        yield node


@pytest.fixture
def watertable(watertable_node: Node, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    """A node with nothing but what the template has. Clients of boto3 that the test makes lead to it."""
    for name, value in watertable_node.environment.items():
        monkeypatch.setenv(name, value)
    try:
        yield watertable_node
        watertable_node.wait_idle()
    finally:
        watertable_node.reset()
