"""A node that the tests share, and moto as a source that is not ours."""

import pytest
from harness.served import Served


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("node"), "--memory") as served:
        yield served


@pytest.fixture(scope="session")
def moto():
    from harness.moto import moto_server  # It takes seconds to import, and few tests need it.

    with moto_server() as url:
        yield url
