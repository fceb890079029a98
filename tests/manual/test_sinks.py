"""docs/sinks.md: its guide, and its list of metrics."""

import contextlib
import re
import urllib.request

import pytest
from harness.destinations import PASSWORD, OpenSearch, Postgres, program
from harness.guides import follow_guide
from harness.nodes import ROOT, reserve_port
from harness.served import STREAM, Served, items
from harness.sinks import Sink


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("node"), "--memory", "--partitions", "2") as served:
        yield served


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
        yield server


@pytest.fixture(scope="module")
def opensearch():
    with OpenSearch() as server:
        yield server


def test_the_guide_leads_to_a_join(node, postgres, tmp_path):
    replaced = {"postgres://me@localhost/shop": postgres.url.replace(f":{PASSWORD}", ""), "=secret": f"={PASSWORD}"}
    programs = {"psql": program("psql")}
    output = follow_guide("sinks.md", "A join in SQL", tmp_path, replaced, programs, WATERTABLE_ENDPOINT=node.address)
    assert re.search(r"Ada +\| +42.5", output), output


@pytest.mark.parametrize("kind", ["postgres", "opensearch"])
def test_the_metrics_are_those_of_the_manual(node, kind, request, tmp_path):
    destination = request.getfixturevalue(kind)
    table = node.create(items("a"), StreamSpecification=STREAM)
    address = f"127.0.0.1:{reserve_port()}"
    with contextlib.ExitStack() as stack:
        sink = Sink(tmp_path / "reports", [node], [table, "--to", destination.url, "--metrics", address])
        stack.callback(sink.kill)
        sink.reaches("FOLLOWING")
        with urllib.request.urlopen(f"http://{address}/metrics") as response:
            metrics = response.read().decode()
    page = (ROOT / "docs" / "sinks.md").read_text()
    name = re.compile(r"watertable_sink_\w+")
    assert set(name.findall(metrics)) == set(name.findall(page))
