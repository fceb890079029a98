"""A node that the tests share, and what the tests of a lost service start from."""

import contextlib
import itertools

import pytest
from harness.served import QUICK, Served
from service import Function, Site, key_source


@pytest.fixture(scope="session")
def bucket(tmp_path_factory):
    return tmp_path_factory.mktemp("bucket")


@pytest.fixture(scope="session")
def node(tmp_path_factory, bucket):
    flags = ["--memory", "--partitions", "2", "--bucket", f"files={bucket}", *QUICK]
    with Served(tmp_path_factory.mktemp("node"), *flags) as served:
        yield served


@pytest.fixture
def function():
    with Function() as served:
        yield served


@pytest.fixture
def archive(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def new_site(tmp_path, archive):
    """Each call starts a new cluster. All clusters of a test share one archive."""
    numbers = itertools.count(1)
    with contextlib.ExitStack() as stack:

        def start(*flags):
            return stack.enter_context(Site(tmp_path / f"site-{next(numbers)}", ["--archive", archive], *flags))

        yield start


@pytest.fixture
def new_keyed_site(new_site, tmp_path):
    """The same with an archive that has a key, and so takes secrets."""
    archive_key = ["--archive-key", key_source(tmp_path / "archive.key")]

    def start(*flags):
        site = new_site(*archive_key, *flags)
        site.archive += archive_key
        return site

    return start
