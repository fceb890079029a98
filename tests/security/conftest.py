import pytest

from harness.closed import Cluster


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    """Three nodes that tests share."""
    made = Cluster(tmp_path_factory.mktemp("closed"))
    try:
        yield made.start(3, {"--function-deny": "private"})
    finally:
        made.end()


@pytest.fixture
def own(tmp_path):
    """A cluster of one test, not started."""
    made = Cluster(tmp_path)
    yield made
    made.end()
