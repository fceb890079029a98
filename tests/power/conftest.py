import secrets

import pytest
from disk import compile_library


@pytest.fixture(scope="session")
def library(tmp_path_factory):
    return compile_library(tmp_path_factory.mktemp("library"))


@pytest.fixture(params=["plain", "encrypted"])
def flags(request, tmp_path):
    """The flags of both kinds of node. They keep their items and their catalog in different engines."""
    if request.param == "plain":
        return []
    key = tmp_path / "key"
    key.write_text(secrets.token_hex(32))
    return ["--encryption-key", f"file:{key}"]
