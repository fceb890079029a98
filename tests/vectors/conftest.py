"""Three nodes that the tests of a file share."""

import os

import pytest
from harness.served import QUICK, cluster

# The libraries read these variables when they are imported. Without them, they may call their makers.
os.environ.update(HAYSTACK_TELEMETRY_ENABLED="false", LANGSMITH_TRACING="false", LANGCHAIN_TRACING_V2="false")


@pytest.fixture(scope="module")
def bucket(tmp_path_factory):
    return tmp_path_factory.mktemp("bucket")


@pytest.fixture(scope="module")
def nodes(tmp_path_factory, bucket):
    folder = tmp_path_factory.mktemp("cluster")
    flags = ["--partitions", "3", "--archive", folder / "archive", "--bucket", f"files={bucket}", *QUICK]
    with cluster(folder / "nodes", *flags) as started:
        yield started
