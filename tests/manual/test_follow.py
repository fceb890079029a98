"""The guides of the manual, followed literally. Only addresses are replaced."""

import os

import boto3
from served import KEY, follow_guide, items


def test_a_sam_project_runs_with_its_functions_in_the_real_emulator(tmp_path):
    programs = {"aws-lambda-rie": os.environ["WATERTABLE_EMULATOR"]}
    output = follow_guide("templates.md", "A SAM project on a laptop", tmp_path, programs=programs)
    assert "ada has spent 30" in output


def test_moving_an_application(moto, node, tmp_path):
    db = boto3.client("dynamodb", endpoint_url=moto)
    db.create_table(TableName="orders", BillingMode="PAY_PER_REQUEST", **KEY)
    db.put_item(TableName="orders", Item=items("a")[0])
    variables = {"AWS_ENDPOINT_URL": moto, "WATERTABLE_ENDPOINT": node.address}
    replaced = {"--from aws": f"--from {moto}"}
    output = follow_guide("follow.md", "Move an application from AWS", tmp_path, replaced, **variables)
    assert all(words in output for words in ("A comparison has found both tables equal", "create trigger Mails"))
    assert node.db.describe_time_to_live(TableName="orders")["TimeToLiveDescription"]["AttributeName"] == "expires"
    node.db.put_item(TableName="orders", Item=items("b")[0])
    assert node.scan("orders") == items("a", "b")


def test_a_second_site_and_the_failover(tmp_path):
    output = follow_guide("follow.md", "A second site", tmp_path)
    assert all(word in output.rsplit("+ watertable item scan", 1)[1] for word in ("before", "after"))
