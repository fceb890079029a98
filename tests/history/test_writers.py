"""Records name the access key and the trace of their changes, if their table asks for that."""

import json
import time

import boto3
import pytest
from harness.nodes import until
from harness.served import QUICK, STREAM, Served, items, new_name
from readers import Function, Grpc, id_of, json_lines, only_shard, read_until, tail

TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
# The keys of one write are spread over both partitions of a table.
IDS = [f"user{number}" for number in range(8)]


class KeyedNode(Served):
    """A node with the access keys `admin`, `signup` and `verifier`. Its own clients and commands use `admin`."""

    def __init__(self, folder, *flags):
        super().__init__(folder, *flags)
        self.keys = {}

    def create_keys(self):
        self.grpc = Grpc(self)
        for name in ("admin", "signup", "verifier"):
            self.keys[name] = self.run("key", "create", name, "--quiet").strip()
        self.db = self.client("admin")
        self.streams = self.client("admin", service="dynamodbstreams")

    def run(self, *words, key="admin", code=0):
        signature = ["--access-key", self.keys[key]] if self.keys else []
        return super().run(*words, *signature, code=code)

    def client(self, key, traceparent=None, service="dynamodb"):
        key_id, secret = self.keys[key].split(":")
        client = boto3.client(service, endpoint_url=self.url, aws_access_key_id=key_id, aws_secret_access_key=secret)
        if traceparent is not None:
            client.meta.events.register(
                "before-sign", lambda request, **_: request.headers.add_header("traceparent", traceparent)
            )
        return client

    def put(self, key, table, id, traceparent=None, **attributes):
        self.client(key, traceparent).put_item(TableName=table, Item=items(id, **attributes)[0])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with KeyedNode(tmp_path_factory.mktemp("node"), *QUICK) as started:
        started.create_keys()
        yield started


def create_table(node, *flags, partitions=1):
    name = new_name()
    stream = ["--stream", "NEW_AND_OLD_IMAGES", "--partitions", partitions]
    node.run("table", "create", name, "--key", "id:S", *stream, *flags)
    node.run("stream", "writers", name, "on")
    return name


@pytest.fixture
def table(node):
    return create_table(node)


def writer(name, traceparent=None):
    return {"name": name, "traceparent": traceparent}


def writers(node, table):
    return [record["writer"] for record in tail(node, table)]


def records_writers(node, table):
    return node.json("table", "describe", table)["recordWriters"]


# Ways to write. Each changes the items IDS, which exist.


def key_of(id):
    return {"id": {"S": id}}


def put_items(db, table):
    for item in items(*IDS, plan="pro"):
        db.put_item(TableName=table, Item=item)


def update_items(db, table):
    for id in IDS:
        db.update_item(TableName=table, Key=key_of(id), UpdateExpression="SET alias = id")


def delete_items(db, table):
    for id in IDS:
        db.delete_item(TableName=table, Key=key_of(id))


def write_batch(db, table):
    puts = [{"PutRequest": {"Item": item}} for item in items(*IDS[1:], plan="pro")]
    db.batch_write_item(RequestItems={table: [{"DeleteRequest": {"Key": key_of(IDS[0])}}, *puts]})


def write_transaction(db, table):
    delete = {"Delete": {"TableName": table, "Key": key_of(IDS[0])}}
    update = {"Update": {"TableName": table, "Key": key_of(IDS[1]), "UpdateExpression": "SET alias = id"}}
    puts = [{"Put": {"TableName": table, "Item": item}} for item in items(*IDS[2:], plan="pro")]
    db.transact_write_items(TransactItems=[delete, update, *puts])


def statements(table):
    updates = [f"UPDATE {table} SET tier = 'pro' WHERE id = '{id}'" for id in IDS[1:]]
    return [{"Statement": text} for text in (f"DELETE FROM {table} WHERE id = '{IDS[0]}'", *updates)]


def execute_statements(db, table):
    for statement in statements(table):
        db.execute_statement(**statement)


def execute_batch(db, table):
    db.batch_execute_statement(Statements=statements(table))


def execute_transaction(db, table):
    db.execute_transaction(TransactStatements=statements(table))


DYNAMODB_WRITES = [
    put_items,
    update_items,
    delete_items,
    write_batch,
    write_transaction,
    execute_statements,
    execute_batch,
    execute_transaction,
]


def grpc_requests(method, table):
    keys = [{"attributes": {"id": {"s": id}}} for id in IDS]
    changed = [{"attributes": {"id": {"s": id}, "plan": {"s": "pro"}}} for id in IDS]
    puts = [{"tableName": table, "put": item} for item in changed]
    texts = [{"statement": {"text": statement["Statement"]}} for statement in statements(table)]
    return {
        "Items.PutItem": [{"tableName": table, "item": item} for item in changed],
        "Items.UpdateItem": [{"tableName": table, "key": key, "updateExpression": "SET alias = id"} for key in keys],
        "Items.DeleteItem": [{"tableName": table, "key": key} for key in keys],
        "Items.BatchWriteItem": [{"requests": puts}],
        "Transactions.TransactWriteItems": [{"writes": puts}],
        "Statements.ExecuteStatement": texts,
    }[method]


GRPC_WRITES = [
    "Items.PutItem",
    "Items.UpdateItem",
    "Items.DeleteItem",
    "Items.BatchWriteItem",
    "Transactions.TransactWriteItems",
    "Statements.ExecuteStatement",
]


@pytest.fixture
def filled(node):
    """A table of two partitions with the items IDS."""
    name = create_table(node, partitions=2)
    node.db.batch_write_item(RequestItems={name: [{"PutRequest": {"Item": item}} for item in items(*IDS)]})
    return name


def assert_changed_by(node, table, expected):
    changes = [record for record in tail(node, table) if record["eventName"] != "INSERT"]
    assert len({record["shardId"] for record in changes}) == 2
    assert [record["writer"] for record in changes] == [expected] * len(IDS)


@pytest.mark.parametrize("write", DYNAMODB_WRITES)
def test_a_write_in_the_dynamodb_protocol(node, filled, write):
    write(node.client("signup", TRACE), filled)
    assert_changed_by(node, filled, writer("signup", TRACE))


@pytest.mark.parametrize("method", GRPC_WRITES)
def test_a_write_in_grpc(node, filled, method):
    for request in grpc_requests(method, filled):
        node.grpc.call(method, request, node.keys["signup"], traceparent=TRACE)
    assert_changed_by(node, filled, writer("signup", TRACE))


def test_the_command_line_writes_with_its_key(node, table):
    node.run("item", "put", table, '{"id": "a"}', key="signup")
    assert writers(node, table) == [writer("signup")]
    assert node.run("stream", "tail", table, "--from", "trim-horizon", "--until-idle").rstrip().endswith("by signup")


def test_an_invalid_traceparent_is_ignored(node, table):
    invalid = [
        "",
        "nonsense",
        TRACE.upper(),
        TRACE[:-1],
        f"{TRACE}-more",
        f"00-{'0' * 32}-b7ad6b7169203331-01",
        "a" * 4000,
    ]
    for number, header in enumerate(invalid):
        node.put("signup", table, str(number), traceparent=header)
    assert writers(node, table) == [writer("signup")] * len(invalid)


def test_only_changes_while_the_table_asks_have_a_writer(node):
    name = node.create(StreamSpecification=STREAM)
    node.put("signup", name, "before", TRACE)
    assert not records_writers(node, name)
    node.run("stream", "writers", name, "on")
    node.put("signup", name, "meanwhile", TRACE)
    assert records_writers(node, name)
    node.run("stream", "writers", name, "off")
    node.put("signup", name, "after", TRACE)
    assert writers(node, name) == [None, writer("signup", TRACE), None]


def test_in_a_transaction_only_the_table_that_asks_has_a_writer(node, table):
    other = node.create(StreamSpecification=STREAM)
    for id, names in [("a", (table, other)), ("b", (other, table))]:
        puts = [{"Put": {"TableName": name, "Item": key_of(id)}} for name in names]
        node.client("signup").transact_write_items(TransactItems=puts)
    assert writers(node, table) == [writer("signup")] * 2
    assert writers(node, other) == [None] * 2


def test_expiry_names_itself_and_only_expiry_has_a_user_identity(node, table):
    node.db.update_time_to_live(TableName=table, TimeToLiveSpecification={"Enabled": True, "AttributeName": "ends"})
    with Function() as function:
        node.run("trigger", "create", table, function.url)
        expired = key_of("a") | {"ends": {"N": str(int(time.time()) - 60)}}
        node.client("signup", TRACE).put_item(TableName=table, Item=expired)
        until("the item has expired", lambda: len(function.records()) >= 2)
    insert, remove = function.records()[:2]
    assert insert["writer"] == {"name": "signup", "traceparent": TRACE}
    assert "userIdentity" not in insert
    assert remove["writer"] == {"name": "(expiry)"}
    assert remove["userIdentity"] == {"type": "Service", "principalId": "dynamodb.amazonaws.com"}

    node.put("signup", table, "last")
    start = node.streams.get_shard_iterator(**only_shard(node, table), ShardIteratorType="TRIM_HORIZON")
    records, _ = read_until(node, start["ShardIterator"], "last")
    assert ["userIdentity" in record for record in records] == [False, True, False]


def test_the_plain_format_has_the_writer(node, table):
    with Function() as function:
        node.run("trigger", "create", table, function.url, "--format", "plain")
        node.put("signup", table, "a", TRACE)
        [record, *_] = until("the function is called", function.records)
    assert record["writer"] == {"name": "signup", "traceparent": TRACE}


def test_a_function_skips_its_own_writes(node):
    """It also gets the changes from before the table recorded writers."""
    name = node.create(items("early"), StreamSpecification=STREAM)
    node.run("stream", "writers", name, "on")
    db = node.client("verifier")

    def verify(record):
        values = {":one": {"N": "1"}}
        db.update_item(
            TableName=name,
            Key=key_of(id_of(record)),
            UpdateExpression="ADD checks :one",
            ExpressionAttributeValues=values,
        )

    not_own = json.dumps({"writer": {"name": [{"anything-but": ["verifier"]}]}})
    with Function(verify) as function:
        node.run("trigger", "create", name, function.url, "--from", "trim-horizon", "--filter", not_own)
        # The function's write for one item comes before the next item, so the trigger has passed it by the end.
        function.wait_for("early")
        for id in ("first", "last"):
            node.put("signup", name, id)
            function.wait_for(id)
    assert function.ids() == ["early", "first", "last"]


def test_searches_and_consumers_select_by_writer(node, table):
    node.put("signup", table, "a", TRACE)
    node.put("verifier", table, "b")
    node.put("signup", table, "c")
    node.client("signup").delete_item(TableName=table, Key=key_of("c"))

    def found(*flags):
        return [record["keys"]["id"] for record in tail(node, table, *flags)]

    assert found("--writer", "signup") == ["a", "c", "c"]
    assert found("--writer", "nobody") == []
    assert found("--writer", "signup", "--filter", '{"eventName": ["REMOVE"]}') == ["c"]
    assert found("--filter", json.dumps({"writer": {"traceparent": [{"prefix": TRACE[:35]}]}})) == ["a"]
    read = ["consumer", "read", table, "audit", "--filter", '{"writer": {"name": ["verifier"]}}', "--until-idle"]
    [record] = json_lines(node.run(*read, "--output", "json"))
    assert record["writer"] == writer("verifier")


def test_a_selection_that_cannot_work_is_refused(node, table):
    search = ["stream", "tail", table, "--to", "now"]
    assert "name and traceparent" in node.run(*search, "--filter", '{"writer": ["signup"]}', code=2)
    both = ["--writer", "signup", "--filter", '{"writer": {"name": ["verifier"]}}']
    assert "leave out --writer" in node.run(*search, *both, code=2)
    assert "--to" in node.run("stream", "tail", table, "--writer", "signup", code=2)


def test_only_a_key_that_may_update_the_table_turns_writers_off(node, table):
    node.keys["app"] = node.run("key", "create", "app", "--table", table, "--quiet").strip()
    assert "dynamodb:UpdateTable" in node.run("stream", "writers", table, "off", key="app", code=2)
    assert records_writers(node, table)


def test_a_restore_with_settings_keeps_the_setting(node, table):
    node.put("signup", table, "a")
    arn = node.back_up(table)
    node.run("restore", "--backup", arn, "--to", f"{table}_settings", "--with-settings")
    node.run("restore", "--backup", arn, "--to", f"{table}_bare")
    node.put("signup", f"{table}_settings", "b")
    assert writers(node, f"{table}_settings") == [writer("signup")]
    assert not records_writers(node, f"{table}_bare")


def test_applying_a_template_keeps_the_setting(node, tmp_path):
    name = new_name()

    def apply(**more):
        properties = {
            "TableName": name,
            "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
            "StreamSpecification": {"StreamViewType": "NEW_IMAGE"},
        }
        template = {"Resources": {"Users": {"Type": "AWS::DynamoDB::Table", "Properties": properties | more}}}
        (tmp_path / "template.json").write_text(json.dumps(template))
        node.run("apply", tmp_path / "template.json", "--stack", name)

    apply()
    node.run("stream", "writers", name, "on")
    apply(
        BillingMode="PROVISIONED",
        ProvisionedThroughput={"ReadCapacityUnits": 5, "WriteCapacityUnits": 5},
        StreamSpecification={"StreamViewType": "NEW_AND_OLD_IMAGES"},
        Tags=[{"Key": "team", "Value": "blue"}],
    )
    node.put("signup", name, "a")
    assert writers(node, name) == [writer("signup")]


def test_records_from_the_archive_have_their_writers(tmp_path):
    with KeyedNode(tmp_path, *QUICK, "--local-retention", "1s", "--log", "info,watertable::node::shards=debug") as node:
        node.create_keys()
        name = create_table(node, "--retention", "30d")
        node.put("signup", name, "a", TRACE)
        node.put("verifier", name, "b")

        def is_read_from_archive():
            assert writers(node, name) == [writer("signup", TRACE), writer("verifier")]
            return "from the archive" in node.log()

        until("the records are read from the archive", is_read_from_archive)
        node.restart()
        assert [record["keys"]["id"] for record in tail(node, name, "--writer", "verifier")] == ["b"]
