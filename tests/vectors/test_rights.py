"""A search needs dynamodb:SearchVectors on the index, without conditions that limit items or attributes."""

import json

import pytest
from harness.closed import ARN, Cluster, allow, code, document, until
from harness.served import KEY, new_name
from reference import index_of, item_of, random_vectors, search_request

DENIED = "AccessDeniedException"
SEARCH = "dynamodb:SearchVectors"
TABLE = "documents"
INDEX_ARN = f"{ARN}{TABLE}/index/COSINE"
[(ITEM_ID, VECTOR)] = random_vectors(seed=1, count=1).items()
OWN_ITEMS = {"ForAllValues:StringEquals": {"dynamodb:LeadingKeys": [ITEM_ID]}}
SOME_ATTRIBUTES = {"ForAllValues:StringEquals": {"dynamodb:Attributes": ["id"]}}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    closed = Cluster(tmp_path_factory.mktemp("closed"))
    try:
        closed.start(1)
        db = closed.client()
        indexes = [index_of("COSINE"), index_of("EUCLIDEAN")]
        db.create_table(TableName=TABLE, BillingMode="PAY_PER_REQUEST", VectorIndexes=indexes, **KEY)
        until("the table is active", lambda: db.describe_table(TableName=TABLE)["Table"]["TableStatus"] == "ACTIVE")
        db.put_item(TableName=TABLE, Item=item_of(ITEM_ID, VECTOR))
        yield closed
    finally:
        closed.end()


def search_error(cluster, key, index="COSINE", table=TABLE):
    """The name of the error that a search with this key gets, or None."""
    request = search_request(table, index, VECTOR, 1)
    return code(cluster.client(key).search_vectors, **request, ProjectionExpression="id")


def test_the_right_on_one_index_allows_searches_of_only_that_index(cluster):
    key = cluster.key(new_name(), allow(SEARCH, INDEX_ARN))
    assert search_error(cluster, key) is None
    assert search_error(cluster, key, index="EUCLIDEAN") == DENIED
    assert search_error(cluster, key, index="unknown") == DENIED
    assert search_error(cluster, key, table="unknown") == DENIED
    assert code(cluster.client(key).scan, TableName=TABLE) == DENIED


def test_the_command_line_needs_the_same_right(cluster):
    key = cluster.key(new_name(), allow(SEARCH, INDEX_ARN))
    words = ["item", "search", TABLE, json.dumps(VECTOR.tolist()), "--index"]
    assert ITEM_ID in cluster.run(*words, "COSINE", key=key)
    assert SEARCH in cluster.run(*words, "EUCLIDEAN", key=key, fails=True)


@pytest.mark.parametrize(
    "statements",
    [
        [allow(SEARCH, f"{ARN}{TABLE}")],
        [allow(["dynamodb:Query", "dynamodb:Scan", "dynamodb:GetItem"])],
        [allow("dynamodb:*"), allow(SEARCH, INDEX_ARN, Effect="Deny")],
    ],
    ids=["the table's ARN", "other reads", "an explicit denial"],
)
def test_other_rights_allow_no_search(cluster, statements):
    assert search_error(cluster, cluster.key(new_name(), *statements)) == DENIED


def all_except(condition):
    return [allow("dynamodb:*"), allow("dynamodb:*", Effect="Deny", Condition=condition)]


@pytest.mark.parametrize(
    "statements",
    [
        [allow("dynamodb:*", Condition=OWN_ITEMS)],
        [allow("dynamodb:*", Condition=SOME_ATTRIBUTES)],
        all_except({"ForAnyValue:StringEquals": {"dynamodb:LeadingKeys": ["secret"]}}),
        all_except({"ForAnyValue:StringEquals": {"dynamodb:Attributes": ["secret"]}}),
    ],
    ids=["allowed keys", "allowed attributes", "denied keys", "denied attributes"],
)
def test_a_key_that_is_limited_to_some_items_or_attributes_gets_no_search(cluster, statements):
    key = cluster.key(new_name(), *statements)
    read = {"TableName": TABLE, "Key": {"id": {"S": ITEM_ID}}, "ProjectionExpression": "id"}
    assert code(cluster.client(key).get_item, **read) is None
    assert search_error(cluster, key) == DENIED


def test_a_separate_statement_gives_a_limited_key_searches(cluster):
    key = cluster.key(new_name(), allow("dynamodb:*", Condition=OWN_ITEMS), allow(SEARCH, INDEX_ARN))
    assert search_error(cluster, key) is None


@pytest.mark.parametrize("flags", [["--read-only"], ["--table", TABLE]], ids=["read-only", "one table"])
def test_keys_with_ready_made_policies_may_search(cluster, flags):
    key = cluster.known(cluster.run("key", "create", new_name(), "--quiet", *flags))
    assert search_error(cluster, key) is None


def test_the_policy_of_the_table_can_allow_a_search(cluster):
    name = new_name()
    key = cluster.key(name, allow("dynamodb:ListTables"))
    assert search_error(cluster, key) == DENIED
    statement = allow(SEARCH, INDEX_ARN, Principal={"AWS": f"arn:aws:iam::000000000000:user/{name}"})
    cluster.client().put_resource_policy(ResourceArn=f"{ARN}{TABLE}", Policy=document(statement))
    until("the policy allows the search", lambda: search_error(cluster, key) is None)
