"""What a node asks of an S3 server, and what it makes of the answers of a proxy before it."""

import json
import urllib.parse

import pytest
from harness.gateway import NO_ROUTE, Gateway
from harness.nodes import until
from harness.seaweed import Seaweed
from harness.served import Served, items, new_name
from test_exports import import_table

# More than a job makes for an object that the store says is missing, with the attempts of its client.
REFUSALS = 12


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with Seaweed(tmp_path_factory.mktemp("store") / "seaweed") as seaweed:
        yield seaweed


@pytest.fixture
def gateway(store):
    with Gateway(store.endpoint.removeprefix("http://")) as proxy:
        yield proxy


def flags(gateway):
    archive = ["--archive", f"s3://backups/{new_name()}", "--archive-interval", "500ms"]
    return [*archive, "--s3-endpoint", f"http://{gateway.address}"]


@pytest.mark.parametrize("status", [NO_ROUTE, 403])
def test_a_restore_that_has_begun_outlasts_refusals(gateway, tmp_path, status):
    def refuse_items(request):
        is_of_items = request.method == "GET" and "/base" in urllib.parse.urlsplit(request.path).path
        has_begun = any(earlier.method == "GET" and "/base" in earlier.path for earlier in gateway.requests[:-1])
        return is_of_items and has_begun and len(gateway.refused) < REFUSALS and status

    with Served(tmp_path, *flags(gateway), "--partitions", "2") as node:
        backup = node.back_up(node.create(items(*"abcdefgh")))
        gateway.requests.clear()
        gateway.refusal = refuse_items
        assert node.scan(node.restore(backup)) == items(*"abcdefgh")
        assert len(gateway.refused) == REFUSALS
        until("nothing is said to be missing", lambda: "missing" not in node.health())


def test_an_import_lists_only_its_prefix(store, gateway, tmp_path):
    for key in "orders-1.json", "other.json":
        store.s3.put_object(Bucket="backups", Key=f"lake/{key}", Body=json.dumps({"Item": items(key)[0]}))
    with Served(tmp_path, *flags(gateway), "--bucket", "files=s3://backups/lake") as node:
        assert node.scan(import_table(node, "orders")[0]) == items("orders-1.json")
    queries = [urllib.parse.parse_qs(urllib.parse.urlsplit(request.path).query) for request in gateway.requests]
    prefixes = {prefix for query in queries for prefix in query.get("prefix", []) if prefix.startswith("lake")}
    assert prefixes == {"lake/orders"}


def test_a_bucket_that_demands_a_header_for_encryption_gets_it(gateway, tmp_path):
    gateway.refusal = lambda request: (
        request.method == "PUT" and request.headers["x-amz-server-side-encryption"] != "AES256" and 403
    )
    with Served(tmp_path, *flags(gateway), "--s3-encryption", "aes256") as node:
        assert node.scan(node.restore(node.back_up(node.create(items("a"))))) == items("a")
    assert not gateway.refused
