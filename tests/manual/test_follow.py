"""The guides of docs/follow.md, followed literally. Only addresses are replaced."""

import boto3
import pytest
from harness.guides import follow_guide
from harness.moto import moto_server
from harness.served import KEY, Served, items


@pytest.fixture
def node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("node"), "--memory") as served:
        yield served


@pytest.fixture
def moto():
    with moto_server() as url:
        yield url


def test_moving_an_application(moto, node, tmp_path):
    db = boto3.client("dynamodb", endpoint_url=moto)
    db.create_table(TableName="orders", BillingMode="PAY_PER_REQUEST", **KEY)
    db.put_item(TableName="orders", Item=items("a")[0])
    variables = {"AWS_ENDPOINT_URL": moto, "WATERTABLE_ENDPOINT": node.address}
    replaced = {"--from aws": f"--from {moto}"}
    output = follow_guide("follow.md", "Move an application from AWS", tmp_path, replaced, **variables)
    assert all(words in output for words in ("has found the same items in both tables", "create trigger Mails"))
    assert node.db.describe_time_to_live(TableName="orders")["TimeToLiveDescription"]["AttributeName"] == "expires"
    node.db.put_item(TableName="orders", Item=items("b")[0])
    assert node.scan("orders") == items("a", "b")


def test_a_second_site_and_the_failover(tmp_path):
    output = follow_guide("follow.md", "A second site", tmp_path)
    assert all(word in output.rsplit("+ watertable item scan", 1)[1] for word in ("before", "after"))
