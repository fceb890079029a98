"""`apply` and `serve --apply`."""

import json

import boto3
import pytest
from harness.closed import Cluster
from harness.served import KEY, Served, items, new_name, run

TEMPLATE = """\
Parameters:
  Size: {Type: Number, Default: 10}
  Unused: {Type: AWS::SSM::Parameter::Value<String>, Default: /somewhere}
Resources:
  Orders:
    Type: AWS::DynamoDB::Table
    Properties:
      BillingMode: PAY_PER_REQUEST
      AttributeDefinitions:
        - {AttributeName: id, AttributeType: S}
        - {AttributeName: kind, AttributeType: S}
      KeySchema: [{AttributeName: id, KeyType: HASH}]
      GlobalSecondaryIndexes:
        - IndexName: by_kind
          KeySchema: [{AttributeName: kind, KeyType: HASH}]
          Projection: {ProjectionType: ALL}
      StreamSpecification: {StreamViewType: NEW_IMAGE}
      TimeToLiveSpecification: {AttributeName: expires, Enabled: true}
      PointInTimeRecoverySpecification: {PointInTimeRecoveryEnabled: true}
      SSESpecification: {SSEEnabled: true}
      Tags: [{Key: team, Value: blue}]
  Dead: {Type: AWS::SQS::Queue}
  Mailer:
    Type: AWS::Serverless::Function
    Properties:
      Environment: {Variables: {TABLE: !Ref Orders}}
      Events:
        Changes:
          Type: DynamoDB
          Properties:
            Stream: !GetAtt Orders.StreamArn
            StartingPosition: TRIM_HORIZON
            BatchSize: !Ref Size
            DestinationConfig: {OnFailure: {Destination: !GetAtt Dead.Arn}}
"""


class Stack:
    def __init__(self, node, folder):
        self.node, self.file, self.name = node, folder / "template.yaml", new_name()
        self.table = f"{self.name}-Orders"
        # The node itself stands in for the function.
        self.words = ["apply", self.file, "--stack", self.name, "--function", f"Mailer=http://{node.address}"]

    def write(self, changes=()):
        text = TEMPLATE
        for old, new in dict(changes).items():
            assert old in text
            text = text.replace(old, new)
        self.file.write_text(text)

    def apply(self, *words):
        return [step.replace(self.table, "T") for step in self.node.json(*self.words, *words)["steps"]]

    def mappings(self):
        listed = boto3.client("lambda", endpoint_url=f"http://{self.node.address}").list_event_source_mappings()
        return [it for it in listed["EventSourceMappings"] if self.table in it["EventSourceArn"]]


@pytest.fixture
def stack(node, tmp_path):
    stack = Stack(node, tmp_path)
    stack.write()
    return stack


def test_a_template_is_planned_applied_and_applied_again(node, stack):
    planned = node.json(*stack.words, "--dry-run")
    assert not node.exists(stack.table)
    assert planned["leftAlone"] == [{"id": "Dead", "type": "AWS::SQS::Queue"}]
    assert planned["functions"][0]["environment"] == {"TABLE": stack.table}
    assert "line 34" in planned["warnings"][0]
    assert node.json(*stack.words)["steps"] == planned["steps"]
    [mapping] = stack.mappings()
    assert (mapping["BatchSize"], mapping["EventSourceArn"]) == (10, node.describe(stack.table)["LatestStreamArn"])
    assert "Dead-failures" in mapping["DestinationConfig"]["OnFailure"]["Destination"]
    assert len(node.json("backup", "list", stack.table)["windows"]) == 1
    assert stack.apply() == []


def test_changes_keep_the_items(node, stack):
    stack.apply()
    node.db.put_item(TableName=stack.table, Item=items("a", kind="x")[0])
    assert stack.apply("--parameter", "Size=3") == ["change trigger MailerChanges of T"]
    assert stack.mappings()[0]["BatchSize"] == 3
    provisioned = "ProvisionedThroughput: {ReadCapacityUnits: 2, WriteCapacityUnits: 3}"
    changes = {"NEW_IMAGE": "KEYS_ONLY", "expires": "ends", "blue": "red"}
    changes |= {"BillingMode: PAY_PER_REQUEST": provisioned, "Type: ALL}": f"Type: ALL}}\n          {provisioned}"}
    stack.write(changes)
    assert len(stack.apply()) == 6
    table = node.describe(stack.table)
    assert [it["EventSourceArn"] for it in stack.mappings()] == [table["LatestStreamArn"]]
    assert table["GlobalSecondaryIndexes"][0]["ProvisionedThroughput"]["WriteCapacityUnits"] == 3
    stack.write(changes | {"by_kind": "renamed", "Type: DynamoDB": "Type: Api"})
    expected = ["delete index by_kind of T", "create index renamed of T", "delete the former trigger MailerChanges"]
    assert stack.apply("--yes") == expected
    assert (stack.apply(), stack.mappings()) == ([], [])
    assert node.scan(stack.table, IndexName="renamed") == items("a", kind="x")


@pytest.mark.parametrize(
    ("changes", "line", "words"),
    [
        ({"Default: 10": "Default: 99999"}, 28, "batchSize"),
        ({"NEW_IMAGE": "ALL_IMAGES"}, 17, "streamViewType"),
        ({"Orders.StreamArn": "Order.StreamArn"}, 31, "no parameter or resource Order"),
        ({"      StreamSpecification: {StreamViewType: NEW_IMAGE}": ""}, 28, "has no stream"),
        ({"Tags:": "Tag:"}, 21, "no property Tag"),
        ({"  Dead:": " Dead:"}, 22, ""),
    ],
)
def test_a_fault_is_named_by_its_line_and_changes_nothing(node, stack, changes, line, words):
    stack.write(changes)
    output = node.run(*stack.words, code=2)
    assert f"template.yaml, line {line}:" in output
    assert words in output
    assert not node.exists(stack.table)


def test_a_table_is_never_replaced_and_a_function_needs_an_address(node, stack):
    assert "give --function Mailer=URL" in node.run(*stack.words[:4], code=2)
    assert not node.exists(stack.table)
    stack.apply()
    stack.write({"AttributeName: id": "AttributeName: key", "blue": "red"})
    assert "line 12: Orders: table" in node.run(*stack.words, code=2)
    stack.write()
    assert stack.apply() == []


def test_a_node_is_ready_once_its_template_is_applied(stack, tmp_path):
    flags = ["--apply", stack.file, "--function-endpoint", f"http://{stack.node.address}"]
    # The template asks for encryption.
    with Served(tmp_path, *flags, "--encrypted-volume") as served:
        for _ in range(2):
            assert served.describe("Orders")["TableStatus"] == "ACTIVE"
            assert "/functions/Mailer/invocations" in served.run("trigger", "list", "--output", "json")
            served.restart()
    stack.write({"NEW_IMAGE": "ALL_IMAGES"})
    assert "line 17" in run("serve", "--apply", stack.file, "--data", tmp_path / "never", code=2)
    assert not (tmp_path / "never").exists()


def test_encryption_that_the_nodes_lack_is_refused_before_any_step(tmp_path):
    keys = {"BillingMode": "PAY_PER_REQUEST", **KEY}
    tables = {"Cities": keys, "Patients": keys | {"SSESpecification": {"SSEEnabled": True}}}
    resources = {name: {"Type": "AWS::DynamoDB::Table", "Properties": table} for name, table in tables.items()}
    template = tmp_path / "template.json"
    template.write_text(json.dumps({"Resources": resources}))
    with Served(tmp_path) as plain:
        for flags in (["--dry-run"], []):
            assert "Patients: the table asks for encryption" in plain.run("apply", template, *flags, code=2)
        assert plain.db.list_tables()["TableNames"] == []


def test_a_node_keeps_the_declaration_that_a_table_relies_on(tmp_path):
    with Served(tmp_path, "--encrypted-volume") as node:
        node.db.create_table(
            TableName="patients", BillingMode="PAY_PER_REQUEST", SSESpecification={"Enabled": True}, **KEY
        )
        node.kill()
        assert node.again().start().process.wait(20) != 0
        assert "would now store it in the clear" in node.log()


def test_a_closed_cluster_takes_a_template(stack, tmp_path):
    cluster = Cluster(tmp_path)
    try:
        cluster.start(1)
        where = ["--endpoint", cluster.nodes[0].url, "--ca", cluster.ca, "--access-key", cluster.admin]
        words = [*stack.words[:2], "--function-endpoint", f"http://{stack.node.address}", *where, "--output", "json"]
        assert [len(json.loads(run(*words))["steps"]) for _ in range(2)] == [5, 0]
    finally:
        cluster.end()


def test_a_deny_in_the_policy_of_a_replica_s_stream_is_not_left_out(node, tmp_path):
    policy = {"PolicyDocument": {"Statement": [{"Effect": "Deny", "Principal": "*", "Action": "dynamodb:GetRecords"}]}}
    replica = {"Region": "us-east-1", "ReplicaStreamSpecification": {"ResourcePolicy": policy}}
    table = {"TableName": new_name(), "BillingMode": "PAY_PER_REQUEST", "Replicas": [replica], **KEY}
    resource = {"Type": "AWS::DynamoDB::GlobalTable", "Properties": table}
    template = tmp_path / "template.json"
    template.write_text(json.dumps({"Resources": {"Users": resource}}))
    assert "Deny" in node.run("apply", template, code=2)
    assert not node.exists(table["TableName"])
