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
    restored, item, records = re.split(r"\+ watertable (?:item get|consumer read)", output)[1:]
    assert "access key admin is restored" in restored
    assert "open sesame" in item
    assert "open sesame" in records
    [secret] = set(re.findall(r"WATERTABLE_ACCESS_KEY=\w+:(\w+)", output))
    for key in store.keys("drill/"):
        content = key.encode() + store.s3.get_object(Bucket="backups", Key=key)["Body"].read()
        assert not re.search(f"sesame|secrets|{secret}".encode(), content)
    wrong = ["--archive", "s3://backups/drill", "--s3-endpoint", store.endpoint]
    assert "encrypted" in run("backup", "verify", *wrong, code=1)
