"""Secondary indexes: defining, adding and deleting them, what writes and reads do with them, and what both cost."""

import pytest

from dynamo import IN_USE, NOT_FOUND, VALIDATION, Raw, av, item_of, plain, refused, schema_of, unique, until, until_active

INVALID = "One or more parameter values were invalid: "
NOT_VALID = "One or more parameter values are not valid. "
LIMIT = "LimitExceededException"
ON_DEMAND = {"BillingMode": "PAY_PER_REQUEST"}


def index(name, key, projection="ALL", attributes=None, **more):
    """An index with its keys as in `schema_of`; without types."""
    roles = {"KeySchema": [{"AttributeName": part.rstrip("+"), "KeyType": role} for part, role in zip(key.split(), roles_of(key))]}
    projected = {"ProjectionType": projection} | ({} if attributes is None else {"NonKeyAttributes": attributes})
    return {"IndexName": name, **roles, "Projection": projected, **more}


def roles_of(key):
    """`a b` is partition key and sort key; `a+ b` has two partition keys."""
    roles, role = [], "HASH"
    for part in key.split():
        roles.append(role)
        role = "HASH" if part.endswith("+") else "RANGE"
    return roles


def units(read, write):
    return {"ReadCapacityUnits": read, "WriteCapacityUnits": write}


@pytest.fixture(scope="module")
def orders(tables, db):
    """Orders with two global indexes and a local one."""
    name = tables.name()
    definitions = schema_of("id:S at:N shop:S total:N")["AttributeDefinitions"]
    db.create_table(
        TableName=name, AttributeDefinitions=definitions, KeySchema=schema_of("id:S at:N")["KeySchema"],
        GlobalSecondaryIndexes=[index("by-shop", "shop total", "INCLUDE", ["state"]), index("keys", "shop", "KEYS_ONLY")],
        LocalSecondaryIndexes=[index("by-total", "id total", "KEYS_ONLY")], **ON_DEMAND,
    )
    until_active(db, name)
    return name


def put(db, table, **item):
    return db.put_item(TableName=table, Item=item_of(item), ReturnConsumedCapacity="INDEXES")["ConsumedCapacity"]


def query(db, table, index_name, condition, **more):
    values = item_of(more.pop("values"))
    return db.query(TableName=table, IndexName=index_name, KeyConditionExpression=condition, ExpressionAttributeValues=values, **more)


def settled(db, table, index_name, hash_name, value, count):
    """The entries with one partition key, once there are so many."""
    def look():
        found = query(db, table, index_name, f"{hash_name} = :v", values={":v": value})["Items"]
        return [plain(item) for item in found] if len(found) == count else None
    return until(look, f"{count} entries") if count else []


# ----------------------------------------------------------------------------------------------------------------------
# Defining indexes.


def create_fails(db, tables, text, schema="p:S c:S", definitions=None, code=VALIDATION, billing=None, **more):
    parameters = schema_of(schema) | (billing or ON_DEMAND) | more
    if definitions:
        parameters["AttributeDefinitions"] = schema_of(definitions)["AttributeDefinitions"]
    with refused(code) as refusal:
        db.create_table(TableName=tables.name(), **parameters)
    assert refusal.message == text


LOCAL, GLOBAL = "LocalSecondaryIndexes", "GlobalSecondaryIndexes"
MISMATCH = "Some index key attributes are not defined in AttributeDefinitions. Keys: [q], AttributeDefinitions: [p]"


@pytest.mark.parametrize(
    "text, parameters",
    [
        (INVALID + "List of LocalSecondaryIndexes is empty", {LOCAL: []}),
        (INVALID + "List of GlobalSecondaryIndexes is empty", {GLOBAL: []}),
        (
            INVALID + "Some AttributeDefinitions are not used. AttributeDefinitions: [a, b, c, p], keys used: [a, c, p]",
            {GLOBAL: [index("one", "a")], "definitions": "p:S c:S a:S b:S"},
        ),
        (
            "Invalid KeySchema: The first KeySchemaElement is not a HASH key type",
            {GLOBAL: [index("one", "p") | {"KeySchema": [{"AttributeName": "p", "KeyType": "RANGE"}]}]},
        ),
        (
            INVALID + "Table KeySchema does not have a range key, which is required when specifying a LocalSecondaryIndex",
            {LOCAL: [index("one", "p a")], "schema": "p:S", "definitions": "p:S a:S"},
        ),
        (INVALID + "Index KeySchema does not have a range key for index: one", {LOCAL: [index("one", "p")]}),
        (
            INVALID + "Index KeySchema does not have the same leading hash key as table KeySchema for index: one. index hash "
            "key: c, table hash key: p",
            {LOCAL: [index("one", "c p")]},
        ),
        (
            INVALID + "ProjectionType is KEYS_ONLY, but NonKeyAttributes is specified",
            {GLOBAL: [index("one", "p", "KEYS_ONLY", ["x"])]},
        ),
        (
            INVALID + "ProjectionType is INCLUDE, but NonKeyAttributes is not specified",
            {GLOBAL: [index("one", "p", "INCLUDE")]},
        ),
        (
            INVALID + "Duplicate element in NonKeyAttributes: x",
            {GLOBAL: [index("one", "p", "INCLUDE", ["x", "x"])]},
        ),
        (
            INVALID + "ProvisionedThroughput should not be specified for index: one when BillingMode is PAY_PER_REQUEST",
            {GLOBAL: [index("one", "p", ProvisionedThroughput=units(1, 1))]},
        ),
        (
            INVALID + "ProvisionedThroughput is not specified for index: one",
            {GLOBAL: [index("one", "p")], "billing": {"ProvisionedThroughput": units(1, 1)}},
        ),
        (
            INVALID + "Number of LocalSecondaryIndexes exceeds per-table limit of 5",
            {LOCAL: [index(f"one-{number}", "p c") for number in range(6)]},
        ),
        (
            INVALID + "GlobalSecondaryIndex count exceeds the per-table limit of 20",
            {GLOBAL: [index(f"one-{number}", "p") for number in range(21)]},
        ),
        (
            INVALID + "Duplicate index name: one",
            {LOCAL: [index("one", "p c")], GLOBAL: [index("one", "p")]},
        ),
        (
            INVALID + "Number of projected attributes in all indexes exceeds limit of 100, number of projected attributes:120",
            {GLOBAL: [index(f"one-{at}", "p", "INCLUDE", [f"x{number}" for number in range(20)]) for at in range(6)]},
        ),
    ],
)
def test_wrong_definitions(db, tables, text, parameters):
    create_fails(db, tables, text, **parameters)


def test_definitions_as_described(db, orders):
    described = db.describe_table(TableName=orders)["Table"]
    assert [attribute["AttributeName"] for attribute in described["AttributeDefinitions"]] == ["at", "id", "shop", "total"]
    by_shop, keys = described[GLOBAL]
    assert by_shop["IndexArn"] == f"{described['TableArn']}/index/by-shop" and by_shop["IndexStatus"] == "ACTIVE"
    assert by_shop["Projection"] == {"ProjectionType": "INCLUDE", "NonKeyAttributes": ["state"]}
    assert units_of(by_shop) == (0, 0) and "Backfilling" not in by_shop and keys["IndexName"] == "keys"
    (local,) = described[LOCAL]
    assert "IndexStatus" not in local and "ProvisionedThroughput" not in local


def units_of(described):
    given = described["ProvisionedThroughput"]
    return given["ReadCapacityUnits"], given["WriteCapacityUnits"]


# ----------------------------------------------------------------------------------------------------------------------
# Changing them.


def updated(db, table, *updates, **more):
    return db.update_table(TableName=table, GlobalSecondaryIndexUpdates=list(updates), **more)["TableDescription"]


def until_ready(db, table, name):
    def look():
        described = db.describe_table(TableName=table)["Table"].get(GLOBAL, [])
        return any(it["IndexName"] == name and it["IndexStatus"] == "ACTIVE" for it in described)
    until(look, f"index {name} being active")


def test_the_life_of_an_added_index(db, tables):
    table = tables.create("p:S c:S")
    table.put_many([{"p": "one", "c": f"{at:03}", "g": f"g{at % 3}", "odd": at} for at in range(60)])
    table.put({"p": "one", "c": "other", "g": 5})  # what the index cannot take stays out of it
    definition = {"AttributeDefinitions": schema_of("g:S")["AttributeDefinitions"]}
    created = updated(db, table.name, {"Create": index("late", "g")}, **definition)
    assert {attribute["AttributeName"] for attribute in created["AttributeDefinitions"]} == {"p", "c", "g"}
    assert (created["TableStatus"], created[GLOBAL][0].get("Backfilling", False)) == ("UPDATING", False)
    until_ready(db, table.name, "late")
    assert "Backfilling" not in db.describe_table(TableName=table.name)["Table"][GLOBAL][0]
    assert len(settled(db, table.name, "late", "g", "g1", 20)) == 20
    with refused(VALIDATION, "Type mismatch for Index Key g Expected: S Actual: N IndexName: late"):
        table.put({"p": "one", "c": "new", "g": 5})
    with refused(VALIDATION, "Attempting to create an index which already exists"):
        updated(db, table.name, {"Create": index("late", "g")}, **definition)
    deleted = updated(db, table.name, {"Delete": {"IndexName": "late"}})
    assert (deleted["TableStatus"], deleted[GLOBAL][0]["IndexStatus"]) == ("UPDATING", "DELETING")
    until(lambda: GLOBAL not in db.describe_table(TableName=table.name)["Table"], "the index being deleted")
    assert len(db.describe_table(TableName=table.name)["Table"]["AttributeDefinitions"]) == 2
    table.put({"p": "one", "c": "new", "g": 5})
    with refused(VALIDATION, "The table does not have the specified index: late"):
        query(db, table.name, "late", "g = :v", values={":v": "g1"})


def test_refused_updates(db, orders):
    def fails(text, *updates, code=VALIDATION, **more):
        with refused(code) as refusal:
            updated(db, orders, *updates, **more)
        assert refusal.message == text
    definition = {"AttributeDefinitions": schema_of("g:S")["AttributeDefinitions"]}
    create = {"Create": index("new", "g")}
    fails(
        INVALID + "One of GlobalSecondaryIndexUpdate.Update, GlobalSecondaryIndexUpdate.Create, "
        "GlobalSecondaryIndexUpdate.Delete must not be null", {},
    )
    fails(
        INVALID + "Only one global secondary index action is allowed per GlobalSecondaryIndexUpdate object",
        create | {"Delete": {"IndexName": "keys"}}, **definition,
    )
    fails(
        INVALID + "Only one global secondary index update per index is allowed simultaneously. Index: keys",
        {"Delete": {"IndexName": "keys"}}, {"Delete": {"IndexName": "keys"}},
    )
    fails(
        "Subscriber limit exceeded: Only 1 online index can be created or deleted simultaneously per table",
        create, {"Delete": {"IndexName": "keys"}}, code=LIMIT, **definition,
    )
    fails(INVALID + "AttributeDefinitions is not specified for index: new", create)
    fails(
        INVALID + "Some index key attributes are not defined in AttributeDefinitions. Keys: [g], AttributeDefinitions: [h]",
        create, AttributeDefinitions=schema_of("h:S")["AttributeDefinitions"],
    )
    fails(f"Requested resource not found: Index none for table {orders}", {"Delete": {"IndexName": "none"}}, code=NOT_FOUND)
    fails(
        "Cannot delete an index that is not a GlobalSecondaryIndex: by-total", {"Delete": {"IndexName": "by-total"}},
    )
    fails(
        INVALID + "The only Updates for index: keys when TableThroughputMode is PAY_PER_REQUEST can be to "
        "OnDemandThroughput, WarmThroughput",
        {"Update": {"IndexName": "keys", "ProvisionedThroughput": units(5, 5)}},
    )
    assert len(db.describe_table(TableName=orders)["Table"][GLOBAL]) == 2


def test_alternatives_of_a_statement_may_filter_by_what_an_index_lacks(db, orders):
    select = f'SELECT id FROM "{orders}"."keys" WHERE '
    assert db.execute_statement(Statement=select + "(shop = 'a' AND n = 1) OR (shop = 'b' AND n = 2)")["Items"] == []
    with refused(VALIDATION, "does not project one or more filter attributes: [n]"):
        db.execute_statement(Statement=select + "shop = 'a' AND n = 1")


def test_throughput_of_indexes(db, tables):
    table = tables.create("p:S", GlobalSecondaryIndexes=[index("one", "p"), index("two", "p")])
    with refused(VALIDATION, INVALID + "ProvisionedThroughput must be specified for index: two"):
        update = {"Update": {"IndexName": "one", "ProvisionedThroughput": units(3, 4)}}
        updated(db, table.name, update, BillingMode="PROVISIONED", ProvisionedThroughput=units(5, 6))
    both = [{"Update": {"IndexName": name, "ProvisionedThroughput": units(3, 4)}} for name in ("one", "two")]
    updated(db, table.name, *both, BillingMode="PROVISIONED", ProvisionedThroughput=units(5, 6))

    def now():
        described = db.describe_table(TableName=table.name)["Table"]
        return units_of(described), *map(units_of, described[GLOBAL])

    until(lambda: now() == ((5, 6), (3, 4), (3, 4)), "the throughput")
    more = {"Update": {"IndexName": "one", "ProvisionedThroughput": units(7, 7)}}
    with refused(NOT_FOUND, f"Requested resource not found: Index none for table {table.name}"):
        other = {"Update": {"IndexName": "none", "ProvisionedThroughput": units(7, 7)}}
        updated(db, table.name, more, other, ProvisionedThroughput=units(9, 9))
    assert now() == ((5, 6), (3, 4), (3, 4)), "a refused request changes nothing"
    with refused(VALIDATION, "The provisioned throughput for the index one will not change."):
        updated(db, table.name, both[0])
    db.update_table(TableName=table.name, BillingMode="PAY_PER_REQUEST")
    until(lambda: now() == ((0, 0), (0, 0), (0, 0)), "the end of provisioned throughput")


# ----------------------------------------------------------------------------------------------------------------------
# Writes.


def test_what_an_index_cannot_take(db, orders):
    key = {"id": unique(), "at": 1}
    mismatch = INVALID + "Type mismatch for Index Key shop Expected: S Actual: N IndexName: by-shop"
    with refused(VALIDATION, mismatch):
        put(db, orders, **key, shop=1)
    empty = "The AttributeValue for a key attribute cannot contain an empty string value."
    with refused(VALIDATION, NOT_VALID + f"A value specified for a secondary index key is not supported. {empty} IndexName: by-shop, IndexKey: shop"):
        put(db, orders, **key, shop="")
    with refused(VALIDATION, INVALID + "Size limit exceeded for Index Key shop Actual Size: 2049 bytes Max Size: 2048 bytes IndexName: by-shop"):
        put(db, orders, **key, shop="x" * 2049)
    put(db, orders, **key, x=1)
    update = {"TableName": orders, "Key": item_of(key), "UpdateExpression": "SET shop = :v"}
    with refused(VALIDATION, mismatch):
        db.update_item(**update, ExpressionAttributeValues=item_of({":v": 1}))
    with refused(
        VALIDATION, NOT_VALID + f"The update expression attempted to update a secondary index key to a value that is not supported. {empty}"
    ):
        db.update_item(**update, ExpressionAttributeValues=item_of({":v": ""}))


def test_capacity_of_writes(db, orders):
    key = {"id": unique(), "at": 1}
    cost = lambda consumed: (
        consumed["CapacityUnits"], consumed["Table"]["CapacityUnits"],
        {name: it["CapacityUnits"] for name, it in (consumed.get(GLOBAL, {}) | consumed.get(LOCAL, {})).items()},
    )
    assert cost(put(db, orders, **key)) == (1, 1, {})
    assert cost(put(db, orders, **key, shop="a")) == (2, 1, {"keys": 1})
    assert cost(put(db, orders, **key, shop="a", total=1)) == (3, 1, {"by-shop": 1, "by-total": 1})
    assert cost(put(db, orders, **key, shop="a", total=1)) == (1, 1, {}), "nothing changed"
    assert cost(put(db, orders, **key, shop="a", total=1, more=1)) == (1, 1, {}), "no index has this attribute"
    assert cost(put(db, orders, **key, shop="a", total=1, state="open")) == (2, 1, {"by-shop": 1})
    assert cost(put(db, orders, **key, shop="b", total=1, state="open")) == (5, 1, {"by-shop": 2, "keys": 2})


def test_item_collections(db, orders, hash_table):
    key = {"id": unique(), "at": 1}
    sizes = {"ReturnItemCollectionMetrics": "SIZE"}
    metrics = {"ItemCollectionKey": item_of({"id": key["id"]}), "SizeEstimateRangeGB": [0, 1]}
    assert db.put_item(TableName=orders, Item=item_of(key | {"x": 1}), **sizes)["ItemCollectionMetrics"] == metrics
    assert db.update_item(TableName=orders, Key=item_of(key), **sizes)["ItemCollectionMetrics"] == metrics
    requests = [{"PutRequest": {"Item": item_of(key | {"at": at})}} for at in range(2, 5)]
    answer = db.batch_write_item(RequestItems={orders: requests}, **sizes)
    assert answer["ItemCollectionMetrics"] == {orders: [metrics]}
    assert db.delete_item(TableName=orders, Key=item_of(key), **sizes)["ItemCollectionMetrics"] == metrics
    assert "ItemCollectionMetrics" not in db.put_item(TableName=orders, Item=item_of(key))
    assert "ItemCollectionMetrics" not in hash_table.put(hash_table.key(), **sizes), "it has no local index"


# ----------------------------------------------------------------------------------------------------------------------
# Reads.


@pytest.fixture(scope="module")
def shop(db, orders):
    """The name of a shop with 30 orders, three for each total."""
    name = f"shop-{unique()}"
    for at in range(30):
        put(db, orders, id=name, at=at, shop=name, total=at // 3, state="open", more="m" * 10)
    settled(db, orders, "by-shop", "shop", name, 30)
    settled(db, orders, "keys", "shop", name, 30)
    return name


@pytest.mark.parametrize("index_name, hash_name", [("by-shop", "shop"), ("by-total", "id")])
def test_pages_through_ties(db, orders, shop, index_name, hash_name):
    whole = query(db, orders, index_name, f"{hash_name} = :v", values={":v": shop})["Items"]
    assert [plain(item)["total"] for item in whole] == [at // 3 for at in range(30)]
    for limit in (1, 2, 7):
        for forward in (True, False):
            found, start = [], {}
            while True:
                page = query(
                    db, orders, index_name, f"{hash_name} = :v", values={":v": shop}, Limit=limit,
                    ScanIndexForward=forward, **start,
                )
                found += page["Items"]
                if "LastEvaluatedKey" not in page:
                    break
                assert set(page["LastEvaluatedKey"]) == {"id", "at", "total", hash_name}
                start = {"ExclusiveStartKey": page["LastEvaluatedKey"]}
            assert found == (whole if forward else whole[::-1])


def test_what_entries_have(db, orders, shop):
    names = {"ExpressionAttributeNames": {"#t": "total"}}
    (entry, *_) = query(db, orders, "by-shop", "shop = :v AND #t = :t", values={":v": shop, ":t": 4}, **names)["Items"]
    assert set(entry) == {"id", "at", "shop", "total", "state"}
    (entry, *_) = query(db, orders, "by-total", "id = :v", values={":v": shop})["Items"]
    assert set(entry) == {"id", "at", "total"}
    whole = query(db, orders, "by-total", "id = :v", values={":v": shop}, Select="ALL_ATTRIBUTES", ConsistentRead=True)
    assert set(whole["Items"][0]) == {"id", "at", "shop", "total", "state", "more"}


def test_refused_reads(db, orders, shop):
    def fails(text, index_name="by-shop", condition="shop = :v", **more):
        with refused(VALIDATION) as refusal:
            query(db, orders, index_name, condition, **({"values": {":v": shop}} | more))
        assert refusal.message == text
    fails("Consistent reads are not supported on global secondary indexes", ConsistentRead=True)
    fails(
        INVALID + "Select type ALL_ATTRIBUTES is not supported for global secondary index by-shop because its projection type "
        "is not ALL", Select="ALL_ATTRIBUTES",
    )
    fails(INVALID + "Global secondary index by-shop does not project [more]", ProjectionExpression="id, more")
    values = {":v": shop, ":x": 1}
    fails(
        INVALID + "Secondary index by-shop does not project one or more filter attributes: [more]",
        FilterExpression="more = :x", values=values,
    )
    fails(
        "Filter Expression can only contain non-primary key attributes: Primary key attribute: total",
        FilterExpression="#t = :x", values=values, ExpressionAttributeNames={"#t": "total"},
    )
    start = item_of({"id": shop, "at": 1, "shop": shop})
    fails("The provided starting key is invalid", ExclusiveStartKey=start)
    other = item_of({"id": shop, "at": 1, "shop": "other", "total": 1})
    fails("The provided starting key is outside query boundaries based on provided conditions", ExclusiveStartKey=other)


def test_scans(db, orders, shop):
    found = []
    for segment in range(3):
        start = {}
        while True:
            page = db.scan(TableName=orders, IndexName="keys", Segment=segment, TotalSegments=3, Limit=11, **start)
            found += [item for item in page["Items"] if item["shop"] == {"S": shop}]
            if "LastEvaluatedKey" not in page:
                break
            start = {"ExclusiveStartKey": page["LastEvaluatedKey"]}
    assert sorted(plain(item)["at"] for item in found) == list(range(30))


def test_capacity_of_reads(db, orders, shop):
    consumed = query(db, orders, "keys", "shop = :v", values={":v": shop}, ReturnConsumedCapacity="INDEXES")["ConsumedCapacity"]
    assert consumed["Table"] == {"CapacityUnits": 0} and consumed[GLOBAL] == {"keys": {"CapacityUnits": 0.5}}


def test_keys_of_several_attributes(db, tables):
    name = tables.name()
    definitions = schema_of("id:S land:S town:S year:N day:N")["AttributeDefinitions"]
    places = index("places", "land+ town year day")
    key = schema_of("id:S")["KeySchema"]
    db.create_table(TableName=name, AttributeDefinitions=definitions, KeySchema=key, GlobalSecondaryIndexes=[places], **ON_DEMAND)
    until_active(db, name)
    for at in range(12):
        put(db, name, id=f"i{at}", land="de", town="hh" if at % 2 else "b", year=at // 6, day=at)
    put(db, name, id="without", land="de", town="b", year=1)
    values = {":l": "de", ":t": "b", ":y": 1, ":d": 8}
    condition = "land = :l AND town = :t AND #y = :y AND #d > :d"
    names = {"ExpressionAttributeNames": {"#y": "year", "#d": "day"}}
    until(lambda: len(query(db, name, "places", condition, values=values, **names)["Items"]) == 1, "an entry")
    with refused(VALIDATION, "HASH key attributes town must have equality conditions specified in the query"):
        query(db, name, "places", "land = :l", values={":l": "de"})
    with refused(
        VALIDATION,
        "RANGE key attributes year must have equality conditions specified in the query because a condition is present on key "
        "attribute day",
    ):
        query(
            db, name, "places", "land = :l AND town = :t AND #d = :d", values={":l": "de", ":t": "b", ":d": 8},
            ExpressionAttributeNames={"#d": "day"},
        )

    def legacy(**conditions):
        return {
            attribute: {"ComparisonOperator": operator, "AttributeValueList": [av(value)]}
            for attribute, (operator, value) in conditions.items()
        }

    place = legacy(land=("EQ", "de"), town=("EQ", "b"))
    asked = {"TableName": name, "IndexName": "places"}
    until(lambda: db.query(**asked, KeyConditions=place)["Count"] == 6, "all entries")
    assert db.query(**asked, KeyConditions=place | legacy(year=("EQ", 1), day=("GT", 6)))["Count"] == 2
    assert db.query(**asked, KeyConditions=place, QueryFilter=legacy(id=("EQ", "i4")))["Count"] == 1
    with refused(VALIDATION, "QueryFilter can only contain non-primary key attributes: Primary key attribute: day"):
        db.query(**asked, KeyConditions=place, QueryFilter=legacy(day=("EQ", 1)))
    with refused(VALIDATION, "Attempted conditional constraint is not an indexable operation"):
        db.query(**asked, KeyConditions=place | legacy(year=("NE", 1)))
    with refused(VALIDATION, "HASH key attributes town must have equality conditions"):
        db.query(**asked, KeyConditions=legacy(land=("EQ", "de")))


def test_no_read_has_a_path_into_the_key_of_an_index(db, orders):
    key, into = item_of({"id": "a", "at": 1}), {"ProjectionExpression": "shop.piece"}
    by_id = {"KeyConditionExpression": "id = :v", "ExpressionAttributeValues": item_of({":v": "a"})}
    for read in [
        lambda: db.get_item(TableName=orders, Key=key, **into),
        lambda: db.batch_get_item(RequestItems={orders: {"Keys": [key], **into}}),
        lambda: db.transact_get_items(TransactItems=[{"Get": {"TableName": orders, "Key": key, **into}}]),
        lambda: db.query(TableName=orders, **by_id, **into),
        lambda: db.scan(TableName=orders, FilterExpression="attribute_exists(shop[0])"),
    ]:
        with refused(VALIDATION, "Key attributes must be scalars; ", "IndexKey: shop"):
            read()


def test_a_statement_names_each_attribute_that_the_index_lacks_once(db, orders):
    with refused(VALIDATION, "does not project one or more filter attributes: [a, b]"):
        db.execute_statement(Statement=f"""SELECT * FROM "{orders}".keys WHERE shop = 's' AND (a = 1 OR b = 1 OR a = 2)""")


# ----------------------------------------------------------------------------------------------------------------------
# Capacities of indexes, and several changes in one call.


@pytest.fixture
def booked(db, tables):
    """A provisioned table with a global and a local index."""
    name = tables.name()
    definitions = schema_of("id:S at:N shop:S total:N")["AttributeDefinitions"]
    db.create_table(
        TableName=name, AttributeDefinitions=definitions, KeySchema=schema_of("id:S at:N")["KeySchema"],
        GlobalSecondaryIndexes=[index("by-shop", "shop", ProvisionedThroughput=units(1, 1))],
        LocalSecondaryIndexes=[index("by-total", "id total")], ProvisionedThroughput=units(1, 1),
    )
    until_active(db, name)
    return name


def described(db, name, index_name):
    found = db.describe_table(TableName=name)["Table"][GLOBAL]
    return next(each for each in found if each["IndexName"] == index_name)


def test_other_capacities_of_an_index_are_stored(db, tables):
    name = tables.name()
    maximum, warm = {"MaxReadRequestUnits": 7}, {"ReadUnitsPerSecond": 13000, "WriteUnitsPerSecond": 5000}
    shop = index("by-shop", "shop", OnDemandThroughput=maximum, WarmThroughput=warm)
    db.create_table(TableName=name, **schema_of("id:S shop:S") | {"KeySchema": schema_of("id:S")["KeySchema"]}, **ON_DEMAND, **{GLOBAL: [shop]})
    until_active(db, name)
    found = described(db, name, "by-shop")
    assert found["OnDemandThroughput"] == {"MaxReadRequestUnits": 7, "MaxWriteRequestUnits": -1}
    assert found["WarmThroughput"] == warm | {"Status": "ACTIVE"}
    updated(db, name, {"Update": {"IndexName": "by-shop", "OnDemandThroughput": {"MaxReadRequestUnits": -1, "MaxWriteRequestUnits": 9}}})
    assert described(db, name, "by-shop")["OnDemandThroughput"] == {"MaxReadRequestUnits": -1, "MaxWriteRequestUnits": 9}


def test_warm_throughput_of_an_index_never_falls(db, booked):
    def warm(**units):
        updated(db, booked, {"Update": {"IndexName": "by-shop", "WarmThroughput": units}})
        return described(db, booked, "by-shop")["WarmThroughput"]

    assert warm(ReadUnitsPerSecond=9) == {"ReadUnitsPerSecond": 9, "WriteUnitsPerSecond": 1, "Status": "ACTIVE"}
    assert warm(WriteUnitsPerSecond=5) == {"ReadUnitsPerSecond": 9, "WriteUnitsPerSecond": 5, "Status": "ACTIVE"}
    with refused(VALIDATION, "Requested WriteUnitsPerSecond for WarmThroughput for index by-shop is lower than current"):
        warm(WriteUnitsPerSecond=4)


def test_an_update_of_an_index_that_asks_for_nothing(db, booked):
    with refused(VALIDATION, "At least one of ProvisionedThroughput, BillingMode, "):
        updated(db, booked, {"Update": {"IndexName": "by-shop"}})


def test_only_global_indexes_are_updated(db, booked):
    with refused(VALIDATION) as refusal:
        updated(db, booked, {"Update": {"IndexName": "by-total", "ProvisionedThroughput": units(2, 2)}})
    assert refusal.message == "Cannot update an index that is not a GlobalSecondaryIndex: by-total"


def test_a_stream_and_the_throughput_of_an_index_are_not_changed_together(db, booked):
    change = {"Update": {"IndexName": "by-shop", "ProvisionedThroughput": units(2, 2)}}
    with refused(VALIDATION, "You cannot modify stream status while updating table IOPS"):
        updated(db, booked, change, StreamSpecification={"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"})
    assert described(db, booked, "by-shop")["ProvisionedThroughput"]["ReadCapacityUnits"] == 1


@pytest.mark.parametrize("what, other", [
    ("DeletionProtection modification", {"DeletionProtectionEnabled": True}),
    ("TableClass modification", {"TableClass": "STANDARD_INFREQUENT_ACCESS"}),
])
def test_what_must_be_changed_alone_is_not_changed_with_an_index(db, booked, what, other):
    change = {"Update": {"IndexName": "by-shop", "ProvisionedThroughput": units(2, 2)}}
    with refused(VALIDATION, f"{what} must be the only operation in the request"):
        updated(db, booked, change, **other)
    assert described(db, booked, "by-shop")["ProvisionedThroughput"]["ReadCapacityUnits"] == 1


def test_an_index_is_created_while_another_gets_more_throughput(db, booked):
    more = {"Update": {"IndexName": "by-shop", "ProvisionedThroughput": units(3, 3)}}
    new = {"Create": index("by-state", "state", ProvisionedThroughput=units(1, 1))}
    definitions = schema_of("state:S")["AttributeDefinitions"]
    updated(db, booked, new, more, AttributeDefinitions=definitions)
    assert described(db, booked, "by-shop")["ProvisionedThroughput"]["ReadCapacityUnits"] == 3
    until(lambda: described(db, booked, "by-state")["IndexStatus"] == "ACTIVE", "the new index")


def test_two_indexes_are_not_created_at_once(db, booked):
    new = [{"Create": index(name, "state", ProvisionedThroughput=units(1, 1))} for name in ("one", "two")]
    with refused(LIMIT, "Only 1 online index can be created or deleted simultaneously per table"):
        updated(db, booked, *new, AttributeDefinitions=schema_of("state:S")["AttributeDefinitions"])


def test_a_key_has_a_greatest_length(db, tables):
    keys = [{"AttributeName": f"h{at}", "KeyType": "HASH"} for at in range(9)]
    shown = ", ".join(f"KeySchemaElement(attributeName=h{at}, keyType=HASH)" for at in range(9))
    text = f"1 validation error detected: Value '[{shown}]' at 'keySchema' failed to satisfy constraint: Member must have length less than or equal to 8"
    long = {"IndexName": "long", "KeySchema": keys, "Projection": {"ProjectionType": "ALL"}}
    create_fails(db, tables, text, schema="h0:S", definitions=" ".join(f"h{at}:S" for at in range(9)), **{GLOBAL: [long]})


# ----------------------------------------------------------------------------------------------------------------------
# Keys of indexes in updates.


def test_the_keys_of_indexes_are_checked_before_the_condition(db, orders):
    db.put_item(TableName=orders, Item=item_of({"id": "checked", "at": 1, "shop": "x"}))

    def update(value):
        db.update_item(
            TableName=orders, Key=item_of({"id": "checked", "at": 1}), UpdateExpression="SET shop = :v",
            ConditionExpression="attribute_exists(nothing)", ExpressionAttributeValues={":v": value},
        )

    with refused(VALIDATION, "Type mismatch for Index Key shop Expected: S Actual: N IndexName: by-shop"):
        update({"N": "1"})
    with refused(VALIDATION, "The update expression attempted to update a secondary index key to a value that is not supported"):
        update({"S": ""})
    with refused("ConditionalCheckFailedException"):
        update({"S": "y"})


def test_keys_of_indexes_have_no_parts(db, orders):
    with refused(VALIDATION) as refusal:
        db.update_item(
            TableName=orders, Key=item_of({"id": "parts", "at": 1}), UpdateExpression="SET shop.a = :v",
            ExpressionAttributeValues={":v": {"N": "1"}},
        )
    assert refusal.message == (
        "Key attributes must be scalars; list random access '[]' and map lookup '.' are not allowed: IndexKey: shop"
    )


def test_a_transaction_with_an_empty_key_of_an_index_is_refused_as_a_whole(db, orders):
    update = {"TableName": orders, "Key": item_of({"id": "empty", "at": 1}), "UpdateExpression": "SET shop = :v", "ExpressionAttributeValues": {":v": {"S": ""}}}
    with refused(VALIDATION, "cannot contain an empty string value"):
        db.transact_write_items(TransactItems=[{"Update": update}])
