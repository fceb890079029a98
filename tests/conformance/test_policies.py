"""Resource policies: revisions, and the actions that they may name. What they allow is tested in `../security`."""

import json

import pytest
from dynamo import VALIDATION, refused

NO_POLICY = "PolicyNotFoundException"
NOT_FOUND = "Resource-based policy not found for the provided ResourceArn: "


def policy(arn, *actions):
    user = {"AWS": "arn:aws:iam::000000000000:user/somebody"}
    statement = {"Effect": "Allow", "Principal": user, "Action": [f"dynamodb:{it}" for it in actions], "Resource": arn}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def test_a_missing_policy_is_told_from_a_stale_revision(tables, db):
    name = tables.create().name
    arn = db.describe_table(TableName=name)["Table"]["TableArn"]
    reads = {"ResourceArn": arn, "Policy": policy(arn, "GetItem")}
    stale = NOT_FOUND + "Requested update for policy with revision id 7, but "
    with refused(NO_POLICY, NOT_FOUND + arn):
        db.get_resource_policy(ResourceArn=arn)
    with refused(NO_POLICY, f"{stale}table {name} has no associated policy."):
        db.delete_resource_policy(ResourceArn=arn, ExpectedRevisionId="7")
    revision = db.put_resource_policy(**reads)["RevisionId"]
    with refused(NO_POLICY, f"{stale}the policy associated to target table {name} has revision id {revision}."):
        db.put_resource_policy(**reads, ExpectedRevisionId="7")
    with refused(
        NO_POLICY, f"expecting none to be present for table {name}, but a policy exists with revision id {revision}."
    ):
        db.put_resource_policy(**reads, ExpectedRevisionId="NO_POLICY")


@pytest.mark.parametrize(
    "resource, valid, invalid",
    [
        ("TableArn", "Query", ["ListStreams", "GetRecords", "ListTables"]),
        ("LatestStreamArn", "GetRecords", ["ListStreams", "Query"]),
    ],
)
def test_a_policy_names_only_actions_of_its_resource(streamed, db, resource, valid, invalid):
    arn = db.describe_table(TableName=streamed("KEYS_ONLY")[0].name)["Table"][resource]
    listed = ", ".join(f'"dynamodb:{action}"' for action in invalid)
    with refused(VALIDATION, f"Invalid policy document: The following action names are invalid: {listed}"):
        db.put_resource_policy(ResourceArn=arn, Policy=policy(arn, valid, *invalid))
