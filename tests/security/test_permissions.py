"""What keys may do, their life, and the record of it."""

import base64
import json
import os
import subprocess

import pytest
from botocore.exceptions import ClientError

from harness.closed import ARN, PATIENCE_SECONDS, allow, code, document, signed, until

DENIED = "AccessDeniedException"


@pytest.mark.parametrize("story", json.loads(os.environ["WATERTABLE_STORIES"]))
def test_clients_work_unchanged(cluster, story):
    name, secret = cluster.admin.split(":")
    subprocess.run(story, check=True, env={
        **os.environ, "AWS_ACCESS_KEY_ID": name, "AWS_SECRET_ACCESS_KEY": secret, "AWS_CA_BUNDLE": cluster.ca,
        "NODE_EXTRA_CA_CERTS": cluster.ca, "WATERTABLE_ENDPOINTS": ",".join(node.url for node in cluster.nodes),
    })


def test_a_key_that_may_not_scan_loads_only_without_the_check_of_types(cluster, tmp_path):
    cluster.table("blind")
    key = cluster.key("blind", allow(["dynamodb:DescribeTable", "dynamodb:BatchWriteItem", "dynamodb:PutItem"]))
    rows = tmp_path / "rows.csv"
    rows.write_text("id,zip\na,1234\n")
    assert "--mixed-types" in cluster.run("load", "blind", rows, key=key, fails=True)
    assert cluster.client().scan(TableName="blind")["Count"] == 0
    cluster.run("load", "blind", rows, "--mixed-types", key=key)
    assert cluster.client().scan(TableName="blind")["Count"] == 1


def test_the_console_s_import_tells_no_types_to_a_key_that_may_not_scan(cluster):
    cluster.table("unseen")
    key = cluster.key("importer", allow(["dynamodb:BatchWriteItem"]))
    node = cluster.nodes[0]
    headers = {"content-type": "application/x-amz-json-1.0", "x-amz-target": "WatertableConsole.ReadFile"}

    def read(**settings):
        content = base64.b64encode(b"id,zip\na,1234\n").decode()
        body = json.dumps({"TableName": "unseen", "FileName": "rows.csv", "Content": content, **settings}).encode()
        return node.http("POST", "/", body, signed(key, "dynamodb", "POST", node.url, body, headers))[1]

    assert "may not scan" in read()
    assert json.loads(read(MixedTypes=True))["Items"] == 1


def test_a_key_for_one_table_or_for_reading(cluster):
    cluster.table("shop"), cluster.table("shop2")
    shop = cluster.known(cluster.run("key", "create", "shop", "-q", "--table", "shop"))
    reader = cluster.known(cluster.run("key", "create", "reader", "-q", "--read-only"))
    cluster.run("item", "put", "shop", '{"id": "a"}', key=shop)
    assert '"a"' in cluster.run("consumer", "read", "shop", "c", "--from", "snapshot", "--until-idle", key=shop)
    assert "INSERT" in cluster.run("stream", "tail", "shop", "--from", "trim-horizon", "--until-idle", key=reader)
    assert "dynamodb:PutItem" in cluster.run("item", "put", "shop", '{"id": "b"}', key=reader, fails=True)
    assert "dynamodb:DeleteTable" in cluster.run("table", "delete", "shop", "--yes", key=shop, fails=True)
    for table in ("shop2", "absent"):
        with pytest.raises(ClientError) as raised:
            cluster.client(shop).scan(TableName=table)
        assert raised.value.response["Error"] == {"Code": DENIED, "Message": (
            f"User: arn:aws:iam::000000000000:user/shop is not authorized to perform: dynamodb:Scan on resource: {ARN}{table} "
            "because no identity-based policy allows the dynamodb:Scan action"
        )}


def test_leading_keys_hold_for_every_way_to_an_item(cluster):
    cluster.table("tenants")
    own_items = {"ForAllValues:StringLike": {"dynamodb:LeadingKeys": "${aws:username}*"}, "Bool": {"dynamodb:FullTableScan": False}}
    db = cluster.client(cluster.key("anna", allow("dynamodb:*", "arn:aws:dynamodb:eu-west-1:123456789012:table/tenants", Condition=own_items)))
    table, mine = {"TableName": "tenants"}, {"id": {"S": "anna2"}}
    for name, expected in [("anna", None), ("ben", DENIED)]:
        key = {"id": {"S": name}}
        check = {**table, "Key": key, "ConditionExpression": "attribute_not_exists(x)"}
        for call, request in [
            (db.put_item, {**table, "Item": key}),
            (db.get_item, {**table, "Key": key}),
            (db.update_item, {**table, "Key": key}),
            (db.delete_item, {**table, "Key": key}),
            (db.query, {**table, "KeyConditionExpression": "id = :a", "ExpressionAttributeValues": {":a": key["id"]}}),
            (db.batch_get_item, {"RequestItems": {"tenants": {"Keys": [mine, key]}}}),
            (db.batch_write_item, {"RequestItems": {"tenants": [{"PutRequest": {"Item": it}} for it in (mine, key)]}}),
            (db.transact_get_items, {"TransactItems": [{"Get": {**table, "Key": it}} for it in (mine, key)]}),
            (db.transact_write_items, {"TransactItems": [{"Put": {**table, "Item": mine}}, {"ConditionCheck": check}]}),
            (db.execute_statement, {"Statement": f"SELECT * FROM tenants WHERE id IN ['anna2', '{name}']"}),
            (db.execute_transaction, {"TransactStatements": [{"Statement": f"DELETE FROM tenants WHERE id = '{name}'"}]}),
        ]:
            assert code(call, **request) == expected, request
    assert code(db.scan, **table) == code(db.execute_statement, Statement="SELECT * FROM tenants") == DENIED
    assert cluster.client().scan(**table, ConsistentRead=True)["Items"] == [mine]


def test_attributes_that_are_not_allowed_cannot_be_read_written_or_probed(cluster):
    cluster.table("staff")
    db = cluster.client(cluster.key("clerk", allow(["dynamodb:*Item", "dynamodb:Scan"], Condition={
        "ForAllValues:StringEquals": {"dynamodb:Attributes": ["id", "phone"]},
        "StringEqualsIfExists": {"dynamodb:Select": "SPECIFIC_ATTRIBUTES", "dynamodb:ReturnValues": ["NONE", "UPDATED_NEW"]},
    })))
    item = {"TableName": "staff", "Key": {"id": {"S": "a"}}}
    for call, request, expected in [
        (db.get_item, {"ProjectionExpression": "phone"}, None),
        (db.get_item, {}, DENIED),
        (db.get_item, {"AttributesToGet": ["salary"]}, DENIED),
        (db.update_item, {"UpdateExpression": "SET phone = id"}, None),
        (db.update_item, {"UpdateExpression": "SET phone = if_not_exists(salary, id)"}, DENIED),
        (db.update_item, {"UpdateExpression": "REMOVE salary.bonus"}, DENIED),
        (db.update_item, {"ConditionExpression": "size(salary) > phone"}, DENIED),
        (db.update_item, {"ReturnValues": "ALL_OLD"}, DENIED),
        (db.update_item, {"ConditionExpression": "id <> phone", "ReturnValuesOnConditionCheckFailure": "ALL_OLD"}, DENIED),
    ]:
        assert code(call, **item, **request) == expected, request
    assert code(db.scan, TableName="staff", ProjectionExpression="id") is None
    assert code(db.scan, TableName="staff", ProjectionExpression="id", FilterExpression="salary > id") == DENIED


def test_the_source_address_counts(cluster):
    for name, network, expected in [("near", "127.0.0.0/8", None), ("far", "10.0.0.0/8", DENIED)]:
        condition = {"IpAddress": {"aws:SourceIp": network}, "Bool": {"aws:SecureTransport": "true"}}
        assert code(cluster.client(cluster.key(name, allow("*", Condition=condition))).list_tables) == expected


def test_lists_are_authorized_on_what_they_show(cluster):
    lists = ["dynamodb:ListTables", "dynamodb:ListStreams"]
    for name, statements, expected in [
        ("lists-all", [allow(lists)], None),
        ("lists-tables", [allow(lists, Resource=ARN + "*")], None),
        ("lists-one", [allow(lists, Resource=ARN + "one")], DENIED),
        ("lists-none", [allow("*"), allow(lists, Effect="Deny", Resource=ARN + "*")], DENIED),
    ]:
        key = cluster.key(name, *statements)
        assert code(cluster.client(key).list_tables) == code(cluster.client(key, "dynamodbstreams").list_streams) == expected


def test_a_stranger_is_denied_before_expressions_are_looked_at(cluster):
    cluster.table("private")
    stranger = cluster.client(cluster.key("stranger", allow("*", Resource=ARN + "other")))
    wrong = {"TableName": "private", "Key": {"id": {"S": "a"}}, "UpdateExpression": "SET a = :undefined"}
    assert code(stranger.update_item, **wrong) == code(stranger.transact_write_items, TransactItems=[{"Update": wrong}]) == DENIED
    assert code(stranger.scan, TableName="private", FilterExpression="a = :undefined") == DENIED
    assert code(stranger.execute_statement, Statement="SELECT * FROM private WHERE a < true") == DENIED


def test_resource_policies(cluster):
    stream, admin, table = cluster.table("shared"), cluster.client(), {"ResourceArn": ARN + "shared"}
    key = cluster.key("guest", allow("dynamodb:ListTables"))
    guest, streams = cluster.client(key), cluster.client(key, "dynamodbstreams")
    invites = document(allow("dynamodb:*", Principal={"AWS": "arn:aws:iam::000000000000:user/guest"}))
    assert code(admin.get_resource_policy, **table) == "PolicyNotFoundException"
    assert code(admin.put_resource_policy, **table, Policy=document(allow("*"))) == "ValidationException"
    assert code(guest.scan, TableName="shared") == DENIED
    revision = admin.put_resource_policy(**table, Policy=invites, ExpectedRevisionId="NO_POLICY")["RevisionId"]
    assert admin.put_resource_policy(**table, Policy=invites)["RevisionId"] == revision
    assert code(admin.delete_resource_policy, **table, ExpectedRevisionId="1") == "PolicyNotFoundException"
    assert admin.get_resource_policy(**table)["Policy"] == invites
    assert (code(guest.scan, TableName="shared"), code(streams.describe_stream, StreamArn=stream)) == (None, DENIED)
    admin.put_resource_policy(ResourceArn=stream, Policy=invites)
    assert code(streams.describe_stream, StreamArn=stream) is None
    locks = document(allow("*", Principal="*", Effect="Deny"))
    assert code(admin.put_resource_policy, **table, Policy=locks) == DENIED
    admin.put_resource_policy(**table, Policy=locks, ConfirmRemoveSelfResourceAccess=True)
    assert code(admin.scan, TableName="shared") == code(guest.delete_resource_policy, **table) == DENIED
    admin.delete_resource_policy(**table)
    assert (code(admin.scan, TableName="shared"), code(guest.scan, TableName="shared")) == (None, DENIED)
    admin.delete_table(TableName="shared")
    admin.delete_resource_policy(ResourceArn=stream)
    assert code(streams.describe_stream, StreamArn=stream) == DENIED


def test_a_call_that_is_held_back_does_not_outlive_its_key(cluster):
    key = cluster.run("key", "create", "eve", "-q")

    def late():
        until("the call's head", lambda: any(it["name"] == "eve" and it["lastUsedMs"] for it in cluster.json("key", "list")))
        cluster.run("key", "delete", "eve")
        yield b""

    assert cluster.grpc(key, "/watertable.v1.AccessKeys/CreateAccessKey", late())[0] == "PERMISSION_DENIED"


def test_a_trigger_reaches_no_further_than_its_creator_and_the_operator_allow(cluster):
    mine, other = cluster.table("mine"), cluster.table("other")
    client = cluster.client(cluster.key("hooks", allow("lambda:*"), allow("dynamodb:GetRecords", ARN + "mine/*")), "lambda")
    mapping = {"FunctionName": "http://localhost:9/", "StartingPosition": "LATEST"}
    foreign = cluster.client(service="lambda").create_event_source_mapping(**mapping, EventSourceArn=other)["UUID"]
    assert code(client.create_event_source_mapping, **mapping, EventSourceArn=other) == DENIED
    assert code(client.update_event_source_mapping, UUID=foreign, FunctionName="http://127.0.0.1:10/") == DENIED
    made = client.create_event_source_mapping(**mapping, EventSourceArn=mine)["UUID"]
    into_other = {"OnFailure": {"Destination": ARN + "other"}}
    assert code(client.update_event_source_mapping, UUID=made, DestinationConfig=into_other) == DENIED
    assert [it["UUID"] for it in client.list_event_source_mappings()["EventSourceMappings"]] == [made]
    cluster.run("item", "put", "mine", '{"id": "a"}')
    until("the call being refused", lambda: "--function-deny" in client.get_event_source_mapping(UUID=made)["LastProcessingResult"])


RESTORE = ["dynamodb:RestoreTableFromBackup", "dynamodb:ListBackups", "dynamodb:Describe*", "dynamodb:Scan", "dynamodb:Query",
           "dynamodb:*Item", "dynamodb:TagResource", "dynamodb:PutResourcePolicy"]


def back_up(cluster, table):
    """Returns the ARN of a backup, once that is available."""
    client = cluster.client()
    arn = client.create_backup(TableName=table, BackupName="backup")["BackupDetails"]["BackupArn"]

    def status():
        return client.describe_backup(BackupArn=arn)["BackupDescription"]["BackupDetails"]["BackupStatus"]

    until("the backup is available", lambda: status() == "AVAILABLE")
    return arn


def test_restoring_triggers_needs_the_rights_to_create_them(own):
    own.start(1, {"--archive": own.folder / "archive", "--archive-key": own.flags["--encryption-key"]})
    own.table("users")
    own.run("trigger", "create", "users", own.nodes[0].url, "--no-test", "--paused", "--name", "verify", "--on-failure", "table:failed")
    restore = ["restore", "--backup", back_up(own, "users"), "--to", "copy", "--with-triggers"]
    everything = allow([*RESTORE, "dynamodb:GetRecords", "lambda:CreateEventSourceMapping"])
    withheld = [
        ("lambda:CreateEventSourceMapping", "*"),
        ("dynamodb:GetRecords", ARN + "users/stream/*"),
        ("dynamodb:GetRecords", ARN + "copy/stream/*"),
        ("dynamodb:PutItem", ARN + "failed"),
    ]
    for number, (action, resource) in enumerate(withheld):
        key = own.key(f"lacking{number}", everything, allow(action, resource, Effect="Deny"))
        assert action in own.run(*restore, key=key, fails=True)
    assert code(own.client().describe_table, TableName="copy") == "ResourceNotFoundException"
    own.run(*restore, key=own.key("restorer", everything))
    assert sorted(trigger["name"] for trigger in own.json("trigger", "list")) == ["verify", "verify-restored"]


def test_restoring_access_keys_needs_an_action_of_its_own(cluster):
    method = "/watertable.v1.AccessKeys/RestoreAccessKeys"
    action = "watertable:RestoreAccessKeys"
    status, message = cluster.grpc(cluster.key("all-but-restore", allow("*"), allow(action, Effect="Deny")), method)
    assert (status, action in message) == ("PERMISSION_DENIED", True)
    # This cluster has no archive, which only an authorized caller learns.
    assert "archive" in cluster.grpc(cluster.key("key-restorer", allow(action)), method)[1]


def test_the_life_of_a_key(cluster):
    def said(*keys):
        return [code(cluster.client(key).list_tables) for key in keys]

    def used():
        return next(key for key in cluster.json("key", "list") if key["name"] == "app")["lastUsedMs"]

    first = cluster.run("key", "create", "app", "-q")
    assert "already" in cluster.run("key", "create", "app", fails=True)
    assert used() is None and said(first) == [None]
    until("the use being shown", used)
    second = cluster.run("key", "rotate", "app", "-q")
    assert said(first, second) == [None, None]
    third = cluster.run("key", "rotate", "app", "-q", "--overlap", "1s", "--yes")
    until("the overlap ending", lambda: said(first, second, third) == 2 * ["InvalidSignatureException"] + [None])
    cluster.run("key", "disable", "app")
    assert said(third) == ["UnrecognizedClientException"]
    cluster.run("key", "enable", "app", "--data", cluster.nodes[0].data, "--encryption-key", cluster.flags["--encryption-key"], key=None)
    assert said(third) == [None]
    cluster.run("key", "policy", "app", "--table", "something")
    assert said(third) == [DENIED]


@pytest.mark.parametrize("words", [["stream", "tail", "tailed"], ["consumer", "read", "consumed", "c"]], ids=lambda words: words[0])
def test_a_reader_is_cut_off_with_its_key(cluster, words):
    table = words[2]
    cluster.table(table)
    key = cluster.known(cluster.run("key", "create", table, "-q", "--table", table))
    cluster.run("item", "put", table, '{"id": "before"}')
    command = cluster.command(*words, "--from", "trim-horizon", "--output", "json", key=key)
    reader = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert "before" in reader.stdout.readline()
    cluster.run("key", "delete", table)
    cluster.run("item", "put", table, '{"id": "after"}')
    assert reader.wait(PATIENCE_SECONDS) != 0 and "after" not in reader.stdout.read()


def test_a_key_that_may_consume_may_rewind(cluster):
    cluster.table("rewound")
    cluster.run("item", "put", "rewound", '{"id": "one"}')
    read = ["consumer", "read", "rewound", "c", "--until-idle", "--output", "json"]
    assert len(cluster.run(*read).splitlines()) == 1
    key = cluster.key("rewinder", allow(["watertable:Consume", "watertable:GetConsumer", "dynamodb:GetRecords"]))
    cluster.run("consumer", "rewind", "rewound", "c", "--to", "trim-horizon", key=key)
    assert len(cluster.run(*read).splitlines()) == 1
    assert [it["name"] for it in cluster.json("consumer", "list", "rewound")] == ["c"]


def test_changes_are_audited_through_every_api(cluster):
    key = cluster.key("audited", allow("dynamodb:CreateTable"), allow("dynamodb:DescribeTable"))
    create = ["table", "create", "ledger", "--key", "id:S"]
    cluster.run(*create, key=key), cluster.run(*create, key=key, fails=True)
    code(cluster.client(key).delete_table, TableName="ledger")
    code(cluster.client(key, "lambda").create_event_source_mapping, FunctionName="f")
    expected = [("CreateTable", "done"), ("CreateTable", "rejected"), ("DeleteTable", "denied"), ("CreateTrigger", "denied")]

    def events():
        return [event for event in cluster.json("cluster", "audit") if event["user"] == "audited"]

    until("the events", lambda: [(event["operation"], event["outcome"]) for event in events()] == expected)
    label = events()[0]["resource"].removeprefix("table/ledger ").strip("()")
    line = f'audit: user="audited" source="127.0.0.1" operation="DeleteTable" resource="table/{label}" outcome="denied"'
    assert line in cluster.nodes[0].log()
