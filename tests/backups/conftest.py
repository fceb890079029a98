"""A node that the tests share."""

import pytest
from harness.served import QUICK, Served


@pytest.fixture(scope="session")
def bucket(tmp_path_factory):
    return tmp_path_factory.mktemp("bucket")


@pytest.fixture(scope="session")
def node(tmp_path_factory, bucket):
    flags = ["--memory", "--partitions", "2", "--bucket", f"files={bucket}", *QUICK]
    with Served(tmp_path_factory.mktemp("node"), *flags) as served:
        yield served
