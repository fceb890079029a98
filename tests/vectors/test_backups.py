"""Backups, restores and imports carry vector indexes."""

import json

import pytest
from harness.nodes import until
from harness.served import KEY, fails, moment, new_name
from reference import FUNCTIONS, active_indexes, check_table, index_of, item_of, random_vectors

VECTORS = random_vectors(seed=1, count=50)
ITEMS = [item_of(key, vector) | {"tenant": {"S": key[-1]}} for key, vector in VECTORS.items()]
INDEXES = {function: index_of(function) for function in FUNCTIONS}
INDEXES["by-tenant"] = index_of("COSINE") | {
    "IndexName": "by-tenant",
    "SearchSchema": [{"AttributeName": "tenant", "SearchSchemaElementType": "HASH"}],
    "Projection": {"ProjectionType": "KEYS_ONLY"},
}
DEFINITION = {
    "AttributeDefinitions": [*KEY["AttributeDefinitions"], {"AttributeName": "tenant", "AttributeType": "S"}],
    "VectorIndexes": list(INDEXES.values()),
}


@pytest.fixture(scope="module")
def source(nodes):
    """The members of a request for each kind of restore. The table has changed since."""
    node = nodes[0]
    name = node.create(ITEMS, recovery=True, **DEFINITION)
    arn = node.back_up(name)
    point_in_time = moment()
    for key, vector in random_vectors(seed=2, count=10).items():
        node.db.put_item(TableName=name, Item=item_of(key, vector))
    return {"backup": {"arn": arn}, "point in time": {"SourceTableName": name, "RestoreDateTime": point_in_time}}


def check_whole_copy(nodes, table):
    assert active_indexes(nodes[0], table) == INDEXES
    for node, function in zip(nodes, FUNCTIONS, strict=True):
        check_table(node, table, function, VECTORS)


def test_a_backup_describes_the_vector_indexes(nodes, source):
    described = nodes[0].backup(source["backup"]["arn"])["SourceTableFeatureDetails"]["VectorIndexes"]
    assert {index["IndexName"]: index for index in described} == INDEXES


@pytest.mark.parametrize("kind", ["backup", "point in time"])
def test_a_restore_has_the_vector_indexes(nodes, source, kind):
    check_whole_copy(nodes, nodes[0].restore(**source[kind]))


@pytest.mark.parametrize("kind", ["backup", "point in time"])
def test_an_override_keeps_some_of_the_vector_indexes(nodes, source, kind):
    node = nodes[0]
    table = node.restore(**source[kind], VectorIndexOverride=[INDEXES["EUCLIDEAN"]])
    assert active_indexes(node, table) == {"EUCLIDEAN": INDEXES["EUCLIDEAN"]}
    assert node.describe(table)["AttributeDefinitions"] == KEY["AttributeDefinitions"]
    check_table(node, table, "EUCLIDEAN", VECTORS)

    table = node.restore(**source[kind], VectorIndexOverride=[])
    assert active_indexes(node, table) == {}
    assert len(node.scan(table, ConsistentRead=True)) == len(ITEMS)

    with fails("ValidationException", "does not match a vector index"):
        node.restore(**source[kind], VectorIndexOverride=[INDEXES["EUCLIDEAN"] | {"Dimensions": 2}])


def test_a_restore_keeps_an_older_item_that_does_not_fit_the_index(nodes):
    node = nodes[0]
    unfit = {"id": {"S": "unfit"}, "embedding": {"L": [{"N": "1"}]}}
    name = node.create([*ITEMS, unfit])
    node.db.update_table(TableName=name, VectorIndexUpdates=[{"Create": INDEXES["COSINE"]}])
    active_indexes(node, name)
    table = node.restore(node.back_up(name))
    assert unfit in node.scan(table, ConsistentRead=True)
    assert list(active_indexes(node, table)) == ["COSINE"]
    check_table(node, table, "COSINE", VECTORS)


def import_items(node, bucket, items):
    """Imports items into a table with all the indexes. Returns the table's name and the import's description."""
    name = new_name()
    (bucket / name).write_text("".join(json.dumps({"Item": item}) + "\n" for item in items))
    started = node.db.import_table(
        S3BucketSource={"S3Bucket": "files", "S3KeyPrefix": name},
        InputFormat="DYNAMODB_JSON",
        TableCreationParameters={"TableName": name, "BillingMode": "PAY_PER_REQUEST"} | KEY | DEFINITION,
    )

    def description_if_ended():
        response = node.db.describe_import(ImportArn=started["ImportTableDescription"]["ImportArn"])
        description = response["ImportTableDescription"]
        return description["ImportStatus"] != "IN_PROGRESS" and description

    return name, until("the import has ended", description_if_ended)


def test_an_import_fills_its_vector_indexes(nodes, bucket):
    table, description = import_items(nodes[0], bucket, ITEMS)
    assert (description["ImportStatus"], description["ImportedItemCount"]) == ("COMPLETED", len(ITEMS))
    described = description["TableCreationParameters"]["VectorIndexes"]
    assert {index["IndexName"]: index for index in described} == INDEXES
    check_whole_copy(nodes, table)


def test_an_import_counts_an_item_that_does_not_fit_as_an_error(nodes, bucket):
    unfit = {"id": {"S": "unfit"}, "embedding": {"L": [{"N": "1"}]}}
    table, description = import_items(nodes[0], bucket, [unfit, *ITEMS])
    assert (description["ErrorCount"], description["ImportedItemCount"]) == (1, len(ITEMS))
    check_whole_copy(nodes, table)
