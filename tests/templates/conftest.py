"""A node that the tests share."""

import pytest
from harness.served import Served


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("node"), "--memory") as served:
        yield served
