"""`follow`, `apply` and `load` carry vector indexes."""

import json

import pytest
from harness.follower import Follower
from harness.served import KEY, STREAM, Served, new_name
from reference import DIMENSIONS, FUNCTIONS, active_indexes, check_table, index_of, item_of, random_vectors

VECTORS = random_vectors(seed=1, count=40)
ITEMS = [item_of(key, vector) for key, vector in VECTORS.items()]
INDEXES = {function: index_of(function) for function in FUNCTIONS}
FILTERED = index_of("COSINE") | {
    "IndexName": "filtered",
    "SearchSchema": [
        {"AttributeName": "tenant", "SearchSchemaElementType": "HASH"},
        {"AttributeName": "year", "SearchSchemaElementType": "INLINE_FILTER"},
    ],
    "Projection": {"ProjectionType": "INCLUDE", "NonKeyAttributes": ["title"]},
}
# The attributes of a table with the index FILTERED.
ATTRIBUTES = [
    *KEY["AttributeDefinitions"],
    {"AttributeName": "tenant", "AttributeType": "S"},
    {"AttributeName": "year", "AttributeType": "N"},
]


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("source"), "--memory") as served:
        yield served


def test_a_copy_has_the_vector_indexes_of_its_source(source, nodes, tmp_path):
    indexes = INDEXES | {"filtered": FILTERED}
    definition = {"VectorIndexes": list(indexes.values()), "AttributeDefinitions": ATTRIBUTES}
    table = source.create(ITEMS, StreamSpecification=STREAM, **definition)
    with Follower(tmp_path, table, "--from", source.address, "--endpoint", nodes[0].address):
        nodes[0].run("follow", "status", table, "--wait")
        assert active_indexes(nodes[0], table) == indexes
        check_table(nodes[0], table, "COSINE", VECTORS)

        overwritten = random_vectors(seed=2, count=10)
        for key, vector in overwritten.items():
            source.db.put_item(TableName=table, Item=item_of(key, vector))
        vectors = VECTORS | overwritten
        deleted, _ = vectors.popitem()
        source.db.delete_item(TableName=table, Key={"id": {"S": deleted}})
        for node, function in zip(nodes, FUNCTIONS, strict=True):
            check_table(node, table, function, vectors)
        promoted = nodes[0].json("follow", "promote", table, "--from", source.address)
    assert not promoted.get("leftOut")
    assert active_indexes(nodes[0], table) == indexes


def test_an_older_item_that_does_not_fit_is_copied_and_left_out_of_the_index(source, nodes, tmp_path):
    unfit = {"id": {"S": "unfit"}, "embedding": {"L": [{"N": "1"}]}}
    table = source.create([*ITEMS, unfit], StreamSpecification=STREAM)
    source.db.update_table(TableName=table, VectorIndexUpdates=[{"Create": INDEXES["COSINE"]}])
    active_indexes(source, table)
    with Follower(tmp_path, table, "--from", source.address, "--endpoint", nodes[0].address):
        nodes[0].run("follow", "status", table, "--wait")
        assert unfit in nodes[0].scan(table, ConsistentRead=True)
        check_table(nodes[0], table, "COSINE", VECTORS)


def test_a_promotion_names_a_vector_index_that_only_the_source_has(source, nodes, tmp_path):
    table = source.create(ITEMS, StreamSpecification=STREAM)
    with Follower(tmp_path, table, "--from", source.address, "--endpoint", nodes[0].address):
        nodes[0].run("follow", "status", table, "--wait")
        source.db.update_table(TableName=table, VectorIndexUpdates=[{"Create": INDEXES["EUCLIDEAN"]}])
        active_indexes(source, table)
        promoted = nodes[0].json("follow", "promote", table, "--from", source.address)
    assert "EUCLIDEAN" in json.dumps(promoted["leftOut"])


def test_a_template_creates_adds_and_deletes_vector_indexes(nodes, tmp_path):
    node = nodes[0]
    table = new_name()
    file = tmp_path / "template.json"

    def apply(*indexes):
        """Applies a template with these indexes, and checks that the table then has exactly those."""
        properties = {"TableName": table, "BillingMode": "PAY_PER_REQUEST", "VectorIndexes": indexes} | KEY
        if FILTERED in indexes:
            properties["AttributeDefinitions"] = ATTRIBUTES
        resource = {"Type": "AWS::DynamoDB::Table", "Properties": properties}
        file.write_text(json.dumps({"Resources": {"Documents": resource}}))
        assert node.json("apply", file, "--stack", table)["warnings"] == []
        assert active_indexes(node, table) == {index["IndexName"]: index for index in indexes}
        assert node.json("apply", file, "--stack", table)["steps"] == []

    apply(INDEXES["COSINE"])
    for item in ITEMS:
        node.db.put_item(TableName=table, Item=item)
    check_table(node, table, "COSINE", VECTORS)
    apply(INDEXES["COSINE"], INDEXES["EUCLIDEAN"], FILTERED)
    check_table(node, table, "EUCLIDEAN", VECTORS)
    apply(INDEXES["EUCLIDEAN"])
    check_table(node, table, "EUCLIDEAN", VECTORS)


def test_load_creates_a_vector_index_and_reads_its_column_as_lists(nodes, tmp_path):
    node = nodes[0]
    table = new_name()
    file = tmp_path / "vectors.csv"
    rows = [f'{key},"{vector.tolist()}"' for key, vector in VECTORS.items()]
    file.write_text("\n".join(["id,embedding", *rows]))
    node.run("load", table, file, "--key", "id:S", "--vector-index", f"COSINE=embedding:{DIMENSIONS}")
    check_table(node, table, "COSINE", VECTORS)

    file.write_text('id,embedding\nshort,"[1, 2]"')
    assert f"a list of {DIMENSIONS} numbers" in node.attempt("load", table, file, "--dry-run").stderr
