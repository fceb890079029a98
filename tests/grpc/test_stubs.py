"""The generated stubs work on the connections of `Cluster`. WATERTABLE_STUBS has a program for each language."""

import json
import os
import subprocess

import pytest

PROGRAMS = json.loads(os.environ["WATERTABLE_STUBS"])


@pytest.fixture(scope="module")
def address(cluster):
    cluster.run("table", "create", "orders", "--key", "id:S")
    return cluster.nodes[0].address


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_stub_signs_its_calls_over_tls(cluster, address, name):
    def run(access_key):
        return subprocess.run([*PROGRAMS[name], access_key, cluster.ca, address], capture_output=True, text=True)

    assert run(cluster.admin).stdout == "orders\n"
    assert "unauthenticated" in run(f"{cluster.admin}wrong").stderr.lower()
