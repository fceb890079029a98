"""What tools ask of other services of AWS, and of features that are not here."""

import boto3
import pytest
from harness.served import Served, fails


def client(node, service, key="local", secret="local"):
    keys = {"aws_access_key_id": key, "aws_secret_access_key": secret}
    return boto3.client(service, endpoint_url=f"http://{node.address}", **keys)


def test_sts_names_the_key_and_checks_its_signature(node, tmp_path):
    assert client(node, "sts", "a<b").get_caller_identity()["UserId"] == "a<b"
    secret = "s" * 32
    with Served(tmp_path, "--memory", "--access-key", f"admin:{secret}") as closed:
        identity = client(closed, "sts", "admin", secret).get_caller_identity()
        assert (identity["Account"], identity["Arn"]) == ("000000000000", "arn:aws:iam::000000000000:user/admin")
        with fails("InvalidSignatureException"):
            client(closed, "sts", "admin").get_caller_identity()
        with fails("UnrecognizedClientException"):
            client(closed, "application-autoscaling").describe_scalable_targets(ServiceNamespace="dynamodb")


def test_a_table_has_none_of_the_missing_features(node):
    table, db, scaling = {"TableName": node.create()}, node.db, client(node, "application-autoscaling")
    assert db.describe_kinesis_streaming_destination(**table)["KinesisDataStreamDestinations"] == []
    assert db.describe_contributor_insights(**table)["ContributorInsightsStatus"] == "DISABLED"
    assert db.describe_table_replica_auto_scaling(**table)["TableAutoScalingDescription"]["Replicas"] == []
    assert db.list_contributor_insights(**table)["ContributorInsightsSummaries"] == []
    assert db.list_global_tables()["GlobalTables"] == []
    assert scaling.describe_scalable_targets(ServiceNamespace="dynamodb")["ScalableTargets"] == []
    assert scaling.describe_scaling_policies(ServiceNamespace="dynamodb")["ScalingPolicies"] == []
    with fails("GlobalTableNotFoundException"):
        db.describe_global_table(GlobalTableName=table["TableName"])
    with fails("ResourceNotFoundException"):
        db.describe_contributor_insights(TableName="nowhere")
    with fails("UnknownOperationException", "a trigger or a consumer"):
        db.enable_kinesis_streaming_destination(**table, StreamArn="arn")
    with fails("UnknownOperationException", "watertable follow"):
        db.create_global_table(GlobalTableName="any", ReplicationGroup=[])


SCALED = {
    "ServiceNamespace": "dynamodb",
    "ResourceId": "table/t",
    "ScalableDimension": "dynamodb:table:ReadCapacityUnits",
}


@pytest.mark.parametrize(
    ("service", "operation", "request_", "words"),
    [
        ("cloudformation", "describe_stacks", {}, "watertable apply"),
        ("iam", "get_user", {}, "watertable key"),
        ("sts", "get_session_token", {}, "watertable key"),
        ("application-autoscaling", "register_scalable_target", SCALED, "leave auto scaling out"),
        ("kms", "list_keys", {}, "--encryption-key"),
        ("cloudwatch", "list_metrics", {}, "/metrics"),
        ("sqs", "list_queues", {}, "table:NAME"),
        ("lambda", "list_functions", {}, "event source mappings"),
        ("backup", "list_backup_vaults", {}, "watertable backup"),
        ("s3", "list_buckets", {}, "another endpoint"),
        ("s3", "put_object", {"Bucket": "files", "Key": "a.b/c", "Body": b"x"}, "another endpoint"),
        ("ec2", "describe_vpcs", {}, "another endpoint"),
    ],
)
def test_other_services_are_refused_with_a_sentence(node, service, operation, request_, words):
    with fails("UnsupportedOperation", words):
        getattr(client(node, service), operation)(**request_)
