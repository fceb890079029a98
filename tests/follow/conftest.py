"""A node that the tests share, and moto as a source that is not ours."""

import logging
import pathlib
import sys

import pytest

sys.path += [str(pathlib.Path(__file__).parent.parent / folder) for folder in ("", "security")]
from served import Served, free_ports


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("node"), "--memory") as served:
        yield served


@pytest.fixture(scope="session")
def moto():
    from moto.server import ThreadedMotoServer

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    [port] = free_ports(1)
    server = ThreadedMotoServer("127.0.0.1", port, verbose=False)
    server.start()
    yield f"http://127.0.0.1:{port}"
    server.stop()
