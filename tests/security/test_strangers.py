"""Every route and every gRPC method, without a key, with a wrong one, and with one that lacks the right.

The methods come from the node's reflection and from AWS's service models, so a new one is tested without being listed. The
requests are valid and about things that exist: only the guard stands between them and an answer."""

import base64
import json
from urllib.parse import quote

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_reflection.v1alpha import reflection_pb2

from harness.closed import ARN, allow, document, signed

TABLE = "walked"
KEY = {"id": {"S": "a"}}
SELECT = f"SELECT * FROM {TABLE} WHERE id = 'a'"
RECORD = ARN + TABLE + "/{}/01767225600000-00000000"
UNAUTHENTICATED = ["MissingAuthenticationTokenException", "UnrecognizedClientException", "InvalidSignatureException"]


@pytest.fixture(scope="module")
def keys(cluster):
    """No key, an unknown one, a wrong secret, and a key for other things."""
    useless = cluster.key("useless", allow("*", ARN + "another"))
    return [None, "WTUNKNOWN:secret", cluster.admin.split(":")[0] + ":wrong", useless]


@pytest.fixture(scope="module")
def things(cluster):
    stream, streams = cluster.table(TABLE), cluster.client(service="dynamodbstreams")
    shard = streams.describe_stream(StreamArn=stream)["StreamDescription"]["Shards"][0]["ShardId"]
    place = {"StreamArn": stream, "ShardId": shard, "ShardIteratorType": "LATEST"}
    mapping = {"EventSourceArn": stream, "FunctionName": "http://127.0.0.1:9/", "StartingPosition": "LATEST"}
    made = cluster.client(service="lambda").create_event_source_mapping(**mapping)
    return {**place, **made, "mapping": mapping, "ShardIterator": streams.get_shard_iterator(**place)["ShardIterator"]}


@pytest.fixture(scope="module")
def methods(cluster):
    pool, loaded = descriptor_pool.DescriptorPool(), set()

    def ask(**request):
        message = reflection_pb2.ServerReflectionRequest(**request).SerializeToString()
        path = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
        return reflection_pb2.ServerReflectionResponse.FromString(cluster.grpc(cluster.admin, path, message)[1])

    def load(**request):
        file = descriptor_pb2.FileDescriptorProto.FromString(ask(**request).file_descriptor_response.file_descriptor_proto[0])
        for name in file.dependency:
            load(file_by_filename=name)
        if file.name not in loaded:
            loaded.add(file.name)
            pool.Add(file)

    names = [service.name for service in ask(list_services="").list_services_response.service]
    for name in names:
        load(file_containing_symbol=name)
    return [method for name in names for method in pool.FindServiceByName(name).methods]


def request_of(method, things):
    key = {"attributes": {"id": {"s": "a"}}}
    of_table = {"table_name": TABLE}
    schema = {"partition_key": {"name": "id", "type": 1}}
    members = {
        **of_table, "item": key, "key": key, "key_schema": schema, "stream": {"enabled": False}, "name": "reader",
        "stream_arn": things["StreamArn"], "shard_id": things["ShardId"], "shard_iterator": things["ShardIterator"],
        "type": 1, "trigger_id": things["UUID"], "target": "http://127.0.0.1:9/", "open": {**of_table, "name": "reader"},
        "requests": [{**of_table, "put": key, "keys": [key]}], "writes": [{**of_table, "put": key}],
        "gets": [{**of_table, "key": key}], "statement": {"text": SELECT}, "statements": [{"text": SELECT}],
        "backup_arn": RECORD.format("backup"), "backup_name": "backup", "source_table_name": TABLE, "target_table_name": "target",
    }
    if method.name == "Query":
        members |= {"key_condition_expression": "id = :a", "expression_attribute_values": {":a": {"s": "a"}}}
    if method.name == "RewindConsumer":
        members["start"] = "CONSUMER_START_LATEST"
    if method.name in ("PlanUndo", "Undo"):
        members["selection"] = {"from_ms": 1}
    if method.name == "Subscribe":
        del members["table_name"]
    return json_format.ParseDict(members, message_factory.GetMessageClass(method.input_type)(), ignore_unknown_fields=True)


def test_grpc_answers_only_health(cluster, keys, things, methods):
    assert len(methods) > 50
    for method in methods:
        service = method.containing_service.full_name
        path, message = f"/{service}/{method.name}", request_of(method, things).SerializeToString()
        if method.name == "Bundle":
            continue  # it answers for each call, see below
        expected = {
            "grpc.health.v1.Health": 4 * ["OK"], "watertable.peer.v1.Peer": 4 * ["PERMISSION_DENIED"],
        }.get(service, 3 * ["UNAUTHENTICATED"] + ["PERMISSION_DENIED"])
        answers = [cluster.grpc(key, path, message) for key in keys]
        assert [status for status, _ in answers] == expected, (path, answers)
        if "peer" in service:
            assert cluster.grpc(cluster.admin, path)[0] == "PERMISSION_DENIED", "no access key makes a node"


def test_each_call_of_a_bundle_needs_its_own_right(cluster, keys, things, methods):
    named = {method.name: method for method in methods}
    request, response = (message_factory.GetMessageClass(it) for it in (named["Bundle"].input_type, named["Bundle"].output_type))
    operations = enumerate(["PutItem", "GetItem", "UpdateItem", "DeleteItem"], 1)
    calls = [{"operation": number, "request": request_of(named[name], things).SerializeToString()} for number, name in operations]

    def codes(key):
        status, answer = cluster.grpc(key, "/watertable.v1.Items/Bundle", request(calls=calls).SerializeToString())
        return [it.code for it in response.FromString(answer).answers] if status == "OK" else status

    denied = 7
    assert [codes(key) for key in keys] == 3 * ["UNAUTHENTICATED"] + [4 * [denied]]
    assert codes(cluster.key("getter", allow("dynamodb:GetItem"))) == [denied, 0, denied, denied]


def test_the_dynamodb_protocol_answers_nothing(cluster, keys, things, methods):
    of_table = {"TableName": TABLE}
    members = {
        **of_table, **things, "Item": KEY, "Key": KEY, "ResourceArn": ARN + TABLE, "Tags": [{"Key": "a", "Value": "b"}],
        "TagKeys": ["a"], "Policy": document(allow("*", Principal="*")), "Statement": SELECT, "BillingMode": "PAY_PER_REQUEST",
        "Statements": [{"Statement": SELECT}], "TransactStatements": [{"Statement": SELECT}],
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        "TimeToLiveSpecification": {"Enabled": True, "AttributeName": "until"},
        "KeyConditions": {"id": {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": "a"}]}},
        **{f"{kind}Arn": RECORD.format(kind.lower()) for kind in ("Backup", "Export", "Import")},
        "BackupName": "backup", "TargetTableName": "target", "SourceTableName": TABLE, "UseLatestRestorableTime": True,
        "PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}, "TableArn": ARN + TABLE, "S3Bucket": "files",
        "S3BucketSource": {"S3Bucket": "files"}, "InputFormat": "ION", "GlobalTableName": TABLE,
    }
    members["TableCreationParameters"] = {it: members[it] for it in ("TableName", "KeySchema", "AttributeDefinitions", "BillingMode")}
    special = {
        "BatchGetItem": {"RequestItems": {TABLE: {"Keys": [KEY]}}},
        "SearchVectors": {**of_table, "IndexName": "near", "SearchVector": [{"N": "1"}], "TopK": 1},
        "BatchWriteItem": {"RequestItems": {TABLE: [{"PutRequest": {"Item": KEY}}]}},
        "TransactGetItems": {"TransactItems": [{"Get": {**of_table, "Key": KEY}}]},
        "TransactWriteItems": {"TransactItems": [{"Put": {**of_table, "Item": KEY}}]},
    }
    bodies = {method.full_name: json_format.MessageToDict(request_of(method, things)) for method in methods}
    for service in ("dynamodb", "dynamodbstreams"):
        model = cluster.client(service=service).meta.service_model
        for name in model.operation_names:
            known = {it: members[it] for it in model.operation_model(name).input_shape.members if it in members}
            bodies[f"{model.metadata['targetPrefix']}.{name}"] = special.get(name, known)
    node, guarded = cluster.nodes[0], 0
    for target, body in bodies.items():
        body, headers = json.dumps(body).encode(), {"content-type": "application/x-amz-json-1.0", "x-amz-target": target}
        answers = [node.http("POST", "/", body, signed(key, "dynamodb", "POST", node.url, body, headers))[1] for key in keys]
        if not all("UnknownOperationException" in answer for answer in answers):
            assert all(name in answer for name, answer in zip([*UNAUTHENTICATED, "AccessDenied"], answers)), (target, answers)
            guarded += 1
    assert guarded > 55


def test_lambdas_api_answers_nothing(cluster, keys, things):
    node, mappings = cluster.nodes[0], "/2015-03-31/event-source-mappings"
    body, headers = json.dumps(things["mapping"]).encode(), {"content-type": "application/json"}
    for path in [mappings, mappings + "/", f"{mappings}/{things['UUID']}", "/2017-03-31/tags/" + quote(things["EventSourceMappingArn"])]:
        for method in ("GET", "POST", "PUT", "DELETE", "PATCH"):
            said = [node.http(method, path, body, signed(key, "lambda", method, node.url + path, body, headers))[0] for key in keys]
            assert said[:3] == [400] * 3, (method, path)
            assert said[3] == (404 if method in ("PUT", "DELETE") and path.rstrip("/") == mappings else 403), (method, path)


def test_other_routes_say_only_that_the_node_is_there(cluster, keys):
    node = cluster.nodes[0]

    def get(path, key):
        return node.http("GET", path, headers=key and {"authorization": "Basic " + base64.b64encode(key.encode()).decode()})

    for key in keys:
        assert get("/health", key) == (200, "ready\n")
        assert get("/ready", key) == (200, "ready\n")
        assert get("/", key) == get("/ping", key) == (200, f"healthy: {node.address} ")
        assert get("/metrics", key)[0] == (403 if key == keys[-1] else 401)
        for path in ("/metrics/", "//metrics", "/console/../metrics", "/%6detrics", "/other"):
            assert get(path, key)[0] == 404, path
    assert "raft_leaderships" in get("/metrics", cluster.admin)[1]
    assert get("/health", cluster.admin)[1].split()[0] in ("ok", "warning", "critical")


def test_web_pages_cannot_use_grpc(cluster):
    path = "/watertable.v1.Tables/ListTables"
    assert cluster.grpc(cluster.admin, path)[0] == "OK"
    assert cluster.grpc(cluster.admin, path, headers={"origin": "https://evil.example"})[0] == "PERMISSION_DENIED"


def test_the_id_of_a_call_belongs_to_its_key(cluster, things, methods):
    put, delete = (request_of(next(it for it in methods if it.name == name), things) for name in ("PutItem", "DeleteItem"))
    other, same = cluster.key("other", allow("*")), {"idempotency-key": "order-1"}
    assert cluster.grpc(other, "/watertable.v1.Items/DeleteItem", delete.SerializeToString(), same)[0] == "OK"
    assert cluster.grpc(cluster.admin, "/watertable.v1.Items/PutItem", put.SerializeToString(), same)[0] == "OK"
    assert cluster.client().get_item(TableName=TABLE, Key=KEY, ConsistentRead=True)["Item"] == KEY
