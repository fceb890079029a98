"""The fixture `watertable`, and the variables that lead AWS's SDKs to its node."""

import socket
from collections.abc import Iterator

import pytest

from . import Node, _environment

# Holds the node's port until a test needs the node.
_RESERVATION = pytest.StashKey[socket.socket]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("watertable_template", "a template of CloudFormation or SAM, relative to this file")
    parser.addini("watertable_parameters", "its parameters, as NAME=VALUE", type="linelist")
    parser.addini("watertable_skip", "its pipes and properties to do without", type="linelist")
    parser.addini("watertable_environment", "set AWS's variables before any import", type="bool", default=True)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Applications make their clients of boto3 at import. Without these variables, those would lead to AWS."""
    if not early_config.getini("watertable_environment"):
        return
    reservation = socket.socket()
    reservation.bind(("127.0.0.1", 0))
    early_config.stash[_RESERVATION] = reservation
    early_config.add_cleanup(reservation.close)
    patch = pytest.MonkeyPatch()
    early_config.add_cleanup(patch.undo)
    for name, value in _environment(f"http://127.0.0.1:{reservation.getsockname()[1]}").items():
        patch.setenv(name, value)
    # These belong to a developer's real keys.
    for name in ("AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN"):
        patch.delenv(name, raising=False)


def _take_port(config: pytest.Config) -> int:
    """The port that the variables name; 0 if they are not set."""
    reservation = config.stash.get(_RESERVATION, None)
    if reservation is None:
        return 0
    with reservation:
        port: int = reservation.getsockname()[1]
        return port


@pytest.fixture(scope="session")
def watertable_node(pytestconfig: pytest.Config) -> Iterator[Node]:
    """One node for all tests of this process."""
    template, folder = pytestconfig.getini("watertable_template"), pytestconfig.inipath
    parameters = dict(line.split("=", 1) for line in pytestconfig.getini("watertable_parameters"))
    path = template and (folder.parent if folder else pytestconfig.rootpath) / template
    with Node(path, parameters, port=_take_port(pytestconfig), skip=pytestconfig.getini("watertable_skip")) as node:
        yield node


@pytest.fixture
def watertable(watertable_node: Node, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    """A node with nothing but what the template has. Clients of boto3 lead to it."""
    for name, value in watertable_node.environment.items():
        monkeypatch.setenv(name, value)
    try:
        yield watertable_node
        watertable_node.wait_idle()
    finally:
        watertable_node.reset()
