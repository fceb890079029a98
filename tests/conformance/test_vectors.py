"""Vector indexes: their definitions and life cycle, the writes that feed them, and SearchVectors."""

from decimal import Decimal

import pytest
from botocore.exceptions import ClientError
from dynamo import NOT_FOUND, VALIDATION, Raw, Table, av, item_of, plain, referred, refused, schema_of, unique, until

LIMIT_EXCEEDED = "LimitExceededException"
INDEX = "nearest"
ORIGIN = [0, 0]
# The attributes of the search schema that most tests use, with their types.
TYPES = {"tenant": "S", "label": "S", "price": "N", "code": "B"}


def vector_index(name=INDEX, partition_key=None, filters=(), attribute="v", **members):
    index = {
        "IndexName": name,
        "VectorAttribute": {"AttributeName": attribute},
        "Dimensions": 2,
        "DistanceFunction": "EUCLIDEAN",
        "Projection": {"ProjectionType": "ALL"},
    }
    elements = [element(partition_key, "HASH")] if partition_key else []
    elements += [element(name, "INLINE_FILTER") for name in filters]
    if elements:
        index["SearchSchema"] = elements
    return index | members


def element(name, kind):
    return {"AttributeName": name, "SearchSchemaElementType": kind}


def definitions(types):
    return [{"AttributeName": name, "AttributeType": kind} for name, kind in types.items()]


def create(tables, *indexes, types=None, schema="p:S", **members):
    """An active table with vector indexes. `types` has the attributes to define besides the key."""
    name = tables.name()
    request = {"TableName": name, "BillingMode": "PAY_PER_REQUEST", "VectorIndexes": indexes} | schema_of(schema)
    request["AttributeDefinitions"] += definitions(types or {})
    description = tables.db.create_table(**request | members)["TableDescription"]
    table = Table(tables.db, name, schema, description)
    until_idle(table)
    return table


def describe(table):
    return table.db.describe_table(TableName=table.name)["Table"]


def indexes_of(table):
    return {index["IndexName"]: index for index in describe(table).get("VectorIndexes", [])}


def until_idle(table):
    def is_idle():
        description = describe(table)
        statuses = {index["IndexStatus"] for index in description.get("VectorIndexes", [])}
        return statuses | {description["TableStatus"]} == {"ACTIVE"}

    until(is_idle, "the table and its vector indexes being active")


def change(table, *updates, **members):
    return table.db.update_table(TableName=table.name, VectorIndexUpdates=updates, **members)["TableDescription"]


def search(table, vector=ORIGIN, condition=None, values=None, **members):
    request = {"TableName": table.name, "IndexName": INDEX, "SearchVector": av(vector)["L"], "TopK": 100}
    if condition:
        request["SearchConditionExpression"] = condition
    if values:
        request["ExpressionAttributeValues"] = item_of(values)
    return table.db.search_vectors(**request | members)["SearchResults"]


def keys_of(results):
    return [result["Item"]["p"]["S"] for result in results]


def until_found(table, keys, **arguments):
    """Searches are eventually consistent. Returns the first results that have exactly these keys, in this order."""
    results = []

    def has_keys():
        results[:] = search(table, **arguments)
        return keys_of(results) == list(keys)

    until(has_keys, f"a search finding {keys}")
    return results


@pytest.fixture(scope="module")
def shared(tables):
    """A table whose index has the partition key `tenant`, and a filter of each type."""
    return create(tables, vector_index(partition_key="tenant", filters=["label", "price", "code"]), types=TYPES)


@pytest.fixture
def tenant():
    return unique()


def of_tenant(tenant):
    return {"condition": "tenant = :t", "values": {":t": tenant}}


# Definitions


def test_an_index_is_described_as_it_was_defined(shared):
    expected = vector_index(partition_key="tenant", filters=["label", "price", "code"])
    expected |= {"IndexStatus": "ACTIVE", "IndexArn": f"{shared.arn}/index/{INDEX}"}
    described = indexes_of(shared)[INDEX]
    assert described.keys() == expected.keys() | {"ItemCount", "IndexSizeBytes"}
    assert {name: described[name] for name in expected} == expected
    assert "Backfilling" not in shared.description["VectorIndexes"][0]
    defined = {entry["AttributeName"]: entry["AttributeType"] for entry in describe(shared)["AttributeDefinitions"]}
    assert defined == {"p": "S"} | TYPES


def numbered(count):
    return [f"name{number}" for number in range(count)]


def including(names):
    return {"ProjectionType": "INCLUDE", "NonKeyAttributes": names}


def test_definitions_at_the_limits_are_accepted(tables):
    filters = numbered(18)
    widest = vector_index("widest", "p", filters, attribute="wide", Dimensions=4096)
    others = [vector_index(name, Dimensions=1) for name in numbered(4)]
    table = create(tables, widest, *others, types=dict.fromkeys(filters, "N"))
    table.put({"p": "a", "wide": [1] * 4096})
    arguments = {"vector": [0] * 4096, "condition": "p = :p", "values": {":p": "a"}, "IndexName": "widest"}
    [result] = until_found(table, ["a"], **arguments)
    assert result["Score"] == pytest.approx(64)
    with refused(VALIDATION, "VectorIndex count exceeds the per-table limit of 5"):
        change(table, {"Create": vector_index("sixth", Dimensions=1)})


BAD_DEFINITIONS = {
    "six indexes": ([vector_index(name) for name in numbered(6)], {}, "per-table limit of 5"),
    "no dimensions": ([vector_index(Dimensions=0)], {}, "greater than or equal to 1"),
    "too many dimensions": ([vector_index(Dimensions=4097)], {}, "between 1 and 4096"),
    "unknown function": ([vector_index(DistanceFunction="MANHATTAN")], {}, "enum value set"),
    "one name twice": ([vector_index(), vector_index(attribute="w")], {}, "Duplicate index name"),
    "two lengths": ([vector_index(), vector_index("other", Dimensions=3)], {}, "same dimensions"),
    "a key as the vector": ([vector_index(attribute="p")], {}, "key attribute"),
    "undefined partition key": ([vector_index(partition_key="a")], {}, "not defined in attribute definitions"),
    "undefined filter": ([vector_index(filters=["a"])], {}, "not defined in attribute definitions"),
    "unused definition": ([vector_index()], {"a": "S"}, "AttributeDefinitions"),
    "one attribute twice": ([vector_index(partition_key="a", filters=["a"])], {"a": "S"}, "Duplicate attribute"),
    "two partition keys": (
        [vector_index(SearchSchema=[element("p", "HASH"), element("a", "HASH")])],
        {"a": "S"},
        "at most 1 HASH",
    ),
    "19 filters": ([vector_index(filters=numbered(19))], dict.fromkeys(numbered(19), "S"), "at most 18"),
    "the vectors count as projected": (
        [vector_index(name, Projection=including(numbered(20))) for name in numbered(5)],
        {},
        "projected attributes",
    ),
}


@pytest.mark.parametrize("case", BAD_DEFINITIONS)
def test_a_bad_definition_creates_no_table(db, tables, case):
    indexes, types, message = BAD_DEFINITIONS[case]
    with refused(VALIDATION, message):
        create(tables, *indexes, types=types)
    with refused(NOT_FOUND):
        db.describe_table(TableName=tables.names[-1])


def test_only_tables_on_demand_have_vector_indexes(db, tables, shared):
    throughput = {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1}
    provisioned = {"BillingMode": "PROVISIONED", "ProvisionedThroughput": throughput}
    with refused(VALIDATION, "PAY_PER_REQUEST"):
        create(tables, vector_index(), **provisioned)
    with refused(VALIDATION, "PAY_PER_REQUEST"):
        change(tables.create(**provisioned), {"Create": vector_index()})
    with refused(VALIDATION, "PAY_PER_REQUEST"):
        db.update_table(TableName=shared.name, **provisioned)


def test_a_global_index_and_a_vector_index_cannot_share_a_name(tables):
    key = [{"AttributeName": "a", "KeyType": "HASH"}]
    other = {"IndexName": INDEX, "KeySchema": key, "Projection": {"ProjectionType": "ALL"}}
    with refused(VALIDATION, "Duplicate index name"):
        create(tables, vector_index(), types={"a": "S"}, GlobalSecondaryIndexes=[other])


# Life cycle


def test_an_added_index_has_the_older_items_that_fit(tables):
    table = tables.create()
    table.put_many([{"p": "a", "v": [1, 0]}, {"p": "b", "v": [2, 0], "price": 7}])
    table.put_many([{"p": "short", "v": [1]}, {"p": "text", "v": "1, 0"}, {"p": "none"}])
    index = vector_index(filters=["price"])
    description = change(table, {"Create": index}, AttributeDefinitions=definitions({"price": "N"}))
    [added] = description["VectorIndexes"]
    assert (added["IndexStatus"], added["Backfilling"]) == ("CREATING", False)

    def first_results():
        try:
            return [search(table)]
        except ClientError as error:
            assert f"Cannot search backfilling vector index: {INDEX}" in str(error)
            return None

    until(first_results, "the end of the backfill")
    until_idle(table)
    assert "Backfilling" not in indexes_of(table)[INDEX]
    until_found(table, ["a", "b"])
    until_found(table, ["b"], condition="price = :n", values={":n": 7})

    # An older item that does not fit can still be changed, and enters the index once it fits.
    table.update({"p": "short"}, "SET note = :n", {":n": 1})
    table.update({"p": "text"}, "SET v = :v", {":v": [3, 0]})
    until_found(table, ["a", "b", "text"])


def test_a_deleted_index_leaves_nothing_behind(tables):
    table = create(tables, vector_index(filters=["price"]), types={"price": "N"})
    table.put({"p": "old", "v": [1, 0]})
    change(table, {"Delete": {"IndexName": INDEX}})
    until_idle(table)
    assert "VectorIndexes" not in describe(table)
    assert describe(table)["AttributeDefinitions"] == definitions({"p": "S"})
    with refused(VALIDATION, INDEX):
        search(table)
    table.put({"p": "new", "v": [1, 2, 3], "price": "free"})
    change(table, {"Create": vector_index(Dimensions=3)})
    until_idle(table)
    until_found(table, ["new"], vector=[0, 0, 0])


def test_bad_changes_of_indexes_are_refused(shared):
    with refused(LIMIT_EXCEEDED):
        change(shared, {"Create": vector_index("one")}, {"Create": vector_index("two")})
    with refused(VALIDATION, "already exists"):
        change(shared, {"Create": vector_index()})
    with refused(VALIDATION, "same dimensions"):
        change(shared, {"Create": vector_index("longer", Dimensions=3)})
    with refused(VALIDATION, "not defined in attribute definitions"):
        change(shared, {"Create": vector_index("filtered", filters=["undefined"])})
    with refused(VALIDATION):
        change(shared, {})
    with refused(NOT_FOUND):
        change(shared, {"Delete": {"IndexName": "unknown"}})
    assert list(indexes_of(shared)) == [INDEX]


def test_the_item_count_follows_the_writes(tables):
    table = create(tables, vector_index())
    table.put_many([{"p": "a", "v": [1, 0]}, {"p": "b", "v": [2, 0]}, {"p": "c", "v": [3, 0]}, {"p": "none"}])
    until(lambda: indexes_of(table)[INDEX]["ItemCount"] == 3, "a count of 3")
    assert indexes_of(table)[INDEX]["IndexSizeBytes"] >= 3 * 2 * 4
    table.put({"p": "a", "v": [4, 0]})
    table.delete({"p": "b"})
    table.update({"p": "c"}, "REMOVE v")
    until(lambda: indexes_of(table)[INDEX]["ItemCount"] == 1, "a count of 1")


# Writes

UNFIT = {
    "too short": ("v", [1], "Expected: 2, Actual: 1"),
    "too long": ("v", [1, 2, 3], "Expected: 2, Actual: 3"),
    "empty": ("v", [], "Expected: 2, Actual: 0"),
    "a text in the list": ("v", [1, "2"], "v[1]"),
    "beyond 32-bit floats": ("v", [Decimal("1e39"), 1], "v[0]"),
    "a set": ("v", {1, 2}, "Invalid type for parameter v"),
    "null": ("v", None, "Invalid type for parameter v"),
    "a partition key of another type": ("tenant", 1, "tenant"),
    "an empty partition key": ("tenant", "", "empty"),
    "a filter of another type": ("price", "free", "price"),
}


@pytest.mark.parametrize("case", UNFIT)
def test_every_kind_of_write_refuses_an_item_that_does_not_fit(db, shared, tenant, case):
    name, value, message = UNFIT[case]
    key = shared.key()
    other_key = shared.key()
    good = key | {"tenant": tenant, "v": [1, 0]}
    bad = good | {name: value}
    shared.put(good)

    with refused(VALIDATION, message):
        shared.put(bad)
    with refused(VALIDATION, message):
        shared.update(key, f"SET {name} = :x", {":x": value})
    with refused(VALIDATION, message):
        shared.put_many([good | other_key, bad])
    with refused(VALIDATION, message):
        statement = f'UPDATE "{shared.name}" SET {name} = ? WHERE p = ?'
        db.execute_statement(Statement=statement, Parameters=[av(value), av(key["p"])])

    harmless = {"Put": {"TableName": shared.name, "Item": item_of(good | other_key)}}
    put = {"TableName": shared.name, "Item": item_of(bad)}
    update = {"TableName": shared.name, "Key": item_of(key), "UpdateExpression": f"SET {name} = :x"}
    update["ExpressionAttributeValues"] = item_of({":x": value})
    for action in {"Put": put}, {"Update": update}:
        with refused("TransactionCanceledException") as refusal:
            db.transact_write_items(TransactItems=[harmless, action])
        assert [reason["Code"] for reason in refusal.response["CancellationReasons"]] == ["None", "ValidationError"]

    assert shared.get(key) == good
    assert shared.get(other_key) is None


def test_an_update_of_a_part_of_the_vector_is_checked_and_indexed(shared, tenant):
    key = shared.key()
    shared.put(key | {"tenant": tenant, "v": [3, 0]})
    with refused(VALIDATION, "Expected: 2, Actual: 1"):
        shared.update(key, "REMOVE v[0]")
    shared.update(key, "SET v[1] = :n", {":n": 4})
    until(lambda: [result["Score"] for result in search(shared, **of_tenant(tenant))] == [5], "the new score")


def test_items_enter_and_leave_the_index(db, shared, tenant):
    first, second, third, fourth = (unique() for _ in range(4))
    shared.put_many([{"p": first, "tenant": tenant}, {"p": second, "v": [2, 0]}])
    shared.put_many([{"p": third, "tenant": tenant, "v": [3, 0]}])
    until_found(shared, [third], **of_tenant(tenant))

    shared.update({"p": first}, "SET v = :v", {":v": [1, 0]})
    shared.update({"p": second}, "SET tenant = :t", {":t": tenant})
    until_found(shared, [first, second, third], **of_tenant(tenant))

    put = {"TableName": shared.name, "Item": item_of({"p": fourth, "tenant": tenant, "v": [0, 0]})}
    delete = {"TableName": shared.name, "Key": item_of({"p": third})}
    db.transact_write_items(TransactItems=[{"Put": put}, {"Delete": delete}])
    until_found(shared, [fourth, first, second], **of_tenant(tenant))

    other_tenant = unique()
    shared.update({"p": first}, "REMOVE v")
    shared.update({"p": second}, "REMOVE tenant")
    shared.update({"p": fourth}, "SET tenant = :t", {":t": other_tenant})
    until_found(shared, [], **of_tenant(tenant))
    until_found(shared, [fourth], **of_tenant(other_tenant))


# Results


@pytest.mark.parametrize(
    ("function", "scores"),
    [
        ("COSINE", {"along": 0, "slanted": 0.4, "across": 1, "against": 2}),
        ("EUCLIDEAN", {"along": 1, "against": 3, "across": 13**0.5, "slanted": 17**0.5}),
        ("DOT_PRODUCT", {"slanted": 6, "along": 2, "across": 0, "against": -2}),
    ],
)
def test_the_nearest_items_come_first(tables, function, scores):
    table = create(tables, vector_index(DistanceFunction=function))
    vectors = {"along": [1, 0], "slanted": [3, 4], "across": [0, 3], "against": [-1, 0]}
    table.put_many([{"p": key, "v": vector} for key, vector in vectors.items()])
    results = until_found(table, scores, vector=[2, 0])
    assert [result["Score"] for result in results] == pytest.approx(list(scores.values()), abs=1e-6)
    until_found(table, list(scores)[:2], vector=[2, 0], TopK=2)


def test_the_cosine_distance_of_a_zero_vector_is_1(tables):
    table = create(tables, vector_index(DistanceFunction="COSINE"))
    table.put_many([{"p": "zero", "v": ORIGIN}, {"p": "one", "v": [1, 0]}])
    assert until_found(table, ["one", "zero"], vector=[1, 0])[1]["Score"] == 1
    assert {result["Score"] for result in search(table, ORIGIN)} == {1}


def test_the_partition_key_of_the_table_can_be_that_of_the_index(tables):
    table = create(tables, vector_index(partition_key="p"), schema="p:S c:N")
    table.put_many([{"p": key, "c": number, "v": [-number, 0]} for key in ("a", "ab") for number in range(3)])
    results = until_found(table, ["a"] * 3, vector=[-9, 0], condition="p = :p", values={":p": "a"})
    assert [plain(result["Item"])["c"] for result in results] == [2, 1, 0]


@pytest.mark.parametrize(
    ("projection", "returned"),
    [
        ({"ProjectionType": "ALL"}, ["p", "price", "title", "details"]),
        (including(["title"]), ["p", "price", "title"]),
        ({"ProjectionType": "KEYS_ONLY"}, ["p", "price"]),
    ],
    ids=["all", "include", "keys only"],
)
def test_a_search_returns_projected_attributes_and_the_vector_only_on_request(tables, projection, returned):
    table = create(tables, vector_index(filters=["price"], Projection=projection), types={"price": "N"})
    item = {"p": "a", "v": [Decimal("0.1234567890123456789"), 1], "price": 2, "title": "t", "details": {"x": 1}}
    table.put(item)
    [result] = until_found(table, ["a"])
    assert plain(result["Item"]) == {name: item[name] for name in returned}
    names = {"#v": "v"}
    [result] = until_found(table, ["a"], ProjectionExpression="p, #v, title", ExpressionAttributeNames=names)
    assert plain(result["Item"]) == {name: item[name] for name in ("p", "v", "title") if name in [*returned, "v"]}


def test_capacity_is_reported_on_request(db, shared, tenant):
    request = {"TableName": shared.arn, "IndexName": INDEX, "SearchVector": av(ORIGIN)["L"], "TopK": 1}
    request |= {"SearchConditionExpression": "tenant = :t", "ExpressionAttributeValues": item_of({":t": tenant})}
    assert "ConsumedCapacity" not in db.search_vectors(**request)
    capacity = db.search_vectors(**request, ReturnConsumedCapacity="TOTAL")["ConsumedCapacity"]
    assert capacity["VectorSearchRequestBytes"] > 0


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ({"TopK": 0}, "greater than or equal to 1"),
        ({"TopK": 101}, "Provided TopK value '101' is out of valid range"),
        ({"vector": [1]}, "Input search vector dimension 1 does not match vector index dimension 2"),
        ({"vector": [[1, 2]]}, "Search vector contains invalid values"),
        ({"vector": [1, "2"]}, "Search vector contains invalid values"),
        ({"vector": [1, Raw(N="1e39")]}, "Search vector contains invalid values"),
        ({"IndexName": "unknown"}, "does not have the specified index"),
        ({"ExpressionAttributeNames": {"#unused": "a"}}, "unused"),
    ],
)
def test_a_bad_search_is_refused(shared, tenant, members, message):
    with refused(VALIDATION, message):
        search(shared, **of_tenant(tenant), **members)


def test_a_search_of_an_unknown_table_is_refused(shared):
    with refused(NOT_FOUND):
        search(shared, TableName=unique())


def test_only_a_search_reads_a_vector_index(db, shared):
    of_index = {"TableName": shared.name, "IndexName": INDEX}
    with refused(VALIDATION):
        db.query(**of_index, KeyConditionExpression="tenant = :t", ExpressionAttributeValues=item_of({":t": "a"}))
    with refused(VALIDATION):
        db.scan(**of_index)
    with refused(VALIDATION):
        db.execute_statement(Statement=f'SELECT * FROM "{shared.name}"."{INDEX}"')


# Conditions

VALUES = {":t": "shop", ":red": "red", ":blue": "blue", ":one": 1, ":two": 2, ":three": 3, ":byte": b"\x01"}
# As a 64-bit float, this number is 2.
VALUES[":almost_two"] = Decimal("2.00000000000000000001")


@pytest.fixture(scope="module")
def shop(shared):
    """The items a to d of the tenant `shop`, from near to far, and a nearer item of another tenant."""
    items = [
        {"p": "a", "label": "red", "price": 1, "code": b"\x01"},
        {"p": "b", "label": "blue", "price": 2, "code": b"\x02"},
        {"p": "c", "label": "red", "price": 3},
        {"p": "d"},
    ]
    shared.put({"p": "foreign", "tenant": "other shop", "v": ORIGIN, "label": "red", "price": 1})
    shared.put_many([item | {"tenant": "shop", "v": [rank, 1]} for rank, item in enumerate(items)])
    until_found(shared, "abcd", **of_tenant("shop"))
    return shared


@pytest.mark.parametrize(
    ("condition", "keys"),
    [
        ("label = :red", "ac"),
        ("price = :two", "b"),
        ("price = :almost_two", ""),
        ("price < :almost_two", "ab"),
        ("price >= :almost_two", "c"),
        ("code = :byte", "a"),
        ("label <> :red", "bd"),
        ("price <> :two", "acd"),
        ("code <> :byte", "bcd"),
        ("label IN (:red, :blue)", "abc"),
        ("price IN (:one, :three)", "ac"),
        ("code IN (:byte)", "a"),
        ("price < :two", "a"),
        ("price <= :two", "ab"),
        ("price > :two", "c"),
        ("price >= :two", "bc"),
        ("price BETWEEN :two AND :three", "bc"),
        ("attribute_exists(code)", "ab"),
        ("attribute_not_exists(code)", "cd"),
        ("NOT (label = :red)", "bd"),
        ("label = :red AND price > :one", "c"),
        ("(label = :blue OR price = :three)", "bc"),
        ("NOT (label = :blue OR (price < :two AND attribute_exists(code)))", "cd"),
        ("price > :three", ""),
    ],
)
def test_a_condition_chooses_the_items(shop, condition, keys):
    for whole in f"tenant = :t AND {condition}", f"{condition} AND (tenant = :t)":
        until_found(shop, keys, condition=whole, values=referred(whole, VALUES, ":"))


def test_a_condition_applies_before_the_nearest_are_chosen(shop):
    condition = "#t = :t AND price = :three"
    values = referred(condition, VALUES, ":")
    until_found(shop, "c", condition=condition, values=values, TopK=1, ExpressionAttributeNames={"#t": "tenant"})


NEEDS_EQUALS = "must use = on the HASH attribute, not inside OR or NOT; HASH attribute: tenant"
WRONG_FORM = "Invalid SearchConditionExpression"


@pytest.mark.parametrize(
    ("condition", "message"),
    [
        (None, "SearchConditionExpression must be provided when SearchSchema has a HASH key"),
        ("label = :red", "must have all HASH attributes in configured SearchSchema"),
        ("tenant <> :t", NEEDS_EQUALS),
        ("tenant IN (:t)", NEEDS_EQUALS),
        ("NOT tenant = :t", NEEDS_EQUALS),
        ("tenant = :t OR label = :red", NEEDS_EQUALS),
        ("tenant = :t AND tenant = :red", NEEDS_EQUALS),
        ("tenant = :one", "Type of 'tenant' attribute in SearchConditionExpression (N) does not match"),
        ("tenant = :t AND price = :red", "(S) does not match type in search schema (N)"),
        ("tenant = :t AND price IN (:one, :red)", "(S) does not match type in search schema (N)"),
        ("tenant = :t AND label < :red", "operator: <, attribute: label, attribute type: S"),
        ("tenant = :t AND code BETWEEN :byte AND :byte", "operator: BETWEEN, attribute: code, attribute type: B"),
        ("tenant = :t AND title = :red", "not in SearchSchema. Invalid attribute: title"),
        ("tenant = :t AND begins_with(label, :red)", WRONG_FORM),
        ("tenant = :t AND contains(label, :red)", WRONG_FORM),
        ("tenant = :t AND size(label) = :one", WRONG_FORM),
        ("tenant = :t AND label.shade = :red", WRONG_FORM),
        ("tenant = :t AND label = tenant", WRONG_FORM),
        ("tenant = :t AND :red = label", WRONG_FORM),
        ("tenant = :t AND", "Syntax error"),
        ("tenant = :undefined", ":undefined"),
        # The form is checked first, then the partition key, then the attributes from left to right.
        ("title = :red AND begins_with(label, :red)", WRONG_FORM),
        ("title = :red AND tenant <> :t", NEEDS_EQUALS),
        ("tenant = :t AND label < :red AND title = :red", "attribute: label"),
    ],
)
def test_a_bad_condition_is_refused(shared, condition, message):
    with refused(VALIDATION, message):
        search(shared, condition=condition, values=referred(condition or "", VALUES, ":"))


def test_in_takes_at_most_100_values(shop):
    def among(count):
        prices = {f":n{number}": number for number in range(count)}
        return {"condition": f"tenant = :t AND price IN ({', '.join(prices)})", "values": prices | {":t": "shop"}}

    until_found(shop, "abc", **among(100))
    with refused(VALIDATION, "IN"):
        search(shop, **among(101))
