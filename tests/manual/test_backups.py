"""The guide of docs/backups.md, with a real S3 server."""

import re

import pytest
from harness.guides import follow_guide
from harness.seaweed import Seaweed
from harness.served import run


@pytest.fixture
def store(tmp_path_factory):
    with Seaweed(tmp_path_factory.mktemp("store") / "seaweed") as seaweed:
        yield seaweed


def test_the_guide_brings_back_a_lost_cluster(store, tmp_path):
    output = follow_guide("backups.md", "A lost cluster", tmp_path, {"http://127.0.0.1:8333": store.endpoint})
    assert "open sesame" in output.rsplit("+ watertable item get", 1)[1]
    for key in store.keys("drill/"):
        content = key.encode() + store.s3.get_object(Bucket="backups", Key=key)["Body"].read()
        assert not re.search(b"sesame|secrets", content)
    wrong = ["--archive", "s3://backups/drill", "--s3-endpoint", store.endpoint]
    assert "encrypted" in run("backup", "verify", *wrong, code=1)
