"""Transactions: TransactWriteItems and TransactGetItems, their refusals, cancellations, tokens and capacity."""

import concurrent.futures
import random
import time

import pytest

from dynamo import NOT_FOUND, VALIDATION, item_of, plain, refused, unique

CANCELLED = "TransactionCanceledException"
MISMATCH = "IdempotentParameterMismatchException"
DETECTED = "1 validation error detected: "
FAILED = "failed to satisfy constraint: Member must "
DOUBLE = "Transaction request cannot include multiple operations on one item"
CONFLICT_ATTEMPTS = 12


def put(table, item, **more):
    return {"Put": {"TableName": table.name, "Item": item_of(item), **more}}


def delete(table, key, **more):
    return {"Delete": {"TableName": table.name, "Key": item_of(key), **more}}


def update(table, key, expression, values=None, **more):
    if values is not None:
        more["ExpressionAttributeValues"] = item_of(values)
    return {"Update": {"TableName": table.name, "Key": item_of(key), "UpdateExpression": expression, **more}}


def check(table, key, condition, values=None, **more):
    if values is not None:
        more["ExpressionAttributeValues"] = item_of(values)
    return {"ConditionCheck": {"TableName": table.name, "Key": item_of(key), "ConditionExpression": condition, **more}}


def get(table, key, **more):
    return {"Get": {"TableName": table.name, "Key": item_of(key), **more}}


def write(table, *actions, **more):
    return table.db.transact_write_items(TransactItems=list(actions), **more)


def read(table, *keys, **more):
    answer = table.db.transact_get_items(TransactItems=[get(table, key) for key in keys], **more)
    return [plain(found.get("Item")) for found in answer["Responses"]]


@pytest.fixture
def keys(hash_table):
    """Eight keys, which lie in several partitions."""
    return [hash_table.key() for _ in range(8)]


def test_all_actions_are_done_together(hash_table, keys):
    one, two, three, four = keys[:4]
    hash_table.put(two | {"n": 1})
    hash_table.put(three | {"n": 1})
    hash_table.put(four | {"n": 1})
    actions = [
        put(hash_table, one | {"n": 5}),
        update(hash_table, two, "ADD n :n", {":n": 2}),
        delete(hash_table, three),
        check(hash_table, four, "n = :n", {":n": 1}),
    ]
    assert set(write(hash_table, *actions)) == {"ResponseMetadata"}
    assert read(hash_table, one, two, three, four) == [one | {"n": 5}, two | {"n": 3}, None, four | {"n": 1}]


@pytest.mark.parametrize("failing", range(4))
def test_one_failed_condition_cancels_all(hash_table, keys, failing):
    hash_table.put(keys[failing] | {"n": 1})
    exists = {"ConditionExpression": "attribute_not_exists(p)"}
    with refused(CANCELLED, "[" + ", ".join("ConditionalCheckFailed" if at == failing else "None" for at in range(4)) + "]") as refusal:
        write(hash_table, *(put(hash_table, key | {"n": 9}, **exists) for key in keys[:4]))
    reasons = refusal.response["CancellationReasons"]
    assert reasons[failing] == {"Code": "ConditionalCheckFailed", "Message": "The conditional request failed"}
    assert all(reason == {"Code": "None"} for at, reason in enumerate(reasons) if at != failing)
    assert [hash_table.get(key) for key in keys[:4]] == [keys[at] | {"n": 1} if at == failing else None for at in range(4)]


def test_every_failed_condition_is_told_with_its_item(hash_table, keys):
    one, two, three = keys[:3]
    hash_table.put(one | {"n": 1})
    all_old = {"ReturnValuesOnConditionCheckFailure": "ALL_OLD"}
    with refused(CANCELLED) as refusal:
        write(
            hash_table,
            check(hash_table, one, "n = :n", {":n": 2}, **all_old),
            put(hash_table, two),
            delete(hash_table, three, ConditionExpression="attribute_exists(p)", **all_old),
        )
    first, second, third = refusal.response["CancellationReasons"]
    assert plain(first["Item"]) == one | {"n": 1}
    assert (second, third.get("Item"), third["Code"]) == ({"Code": "None"}, None, "ConditionalCheckFailed")


@pytest.mark.parametrize("expression, values, message", [
    ("ADD n :n", {":n": 1}, "An operand in the update expression has an incorrect data type"),
    ("SET x = gone", None, "The provided expression refers to an attribute that does not exist in the item"),
    ("SET p = :n", {":n": "x"}, "Cannot update attribute p. This attribute is part of the key"),
])
def test_an_update_that_is_impossible_cancels(hash_table, keys, expression, values, message):
    hash_table.put(keys[0] | {"n": "text"})
    with refused(CANCELLED, "[ValidationError, None]") as refusal:
        write(hash_table, update(hash_table, keys[0], expression, values), put(hash_table, keys[1]))
    assert message in refusal.response["CancellationReasons"][0]["Message"]
    assert hash_table.get(keys[1]) is None


def test_a_key_that_does_not_suit_the_table_cancels(hash_table, keys):
    wrong = {"p": 7}
    with refused(CANCELLED, "[None, ValidationError]") as refusal:
        write(hash_table, put(hash_table, keys[0]), delete(hash_table, wrong))
    assert refusal.response["CancellationReasons"][1]["Message"] == "The provided key element does not match the schema"
    with refused(CANCELLED, "[ValidationError]"):
        read(hash_table, wrong)


def test_an_empty_key_refuses_the_call(hash_table, keys):
    for action in (put(hash_table, {"p": ""}), update(hash_table, {"p": ""}, "REMOVE n"), delete(hash_table, {"p": ""})):
        with refused(VALIDATION, "The AttributeValue for a key attribute cannot contain an empty string value. Key: p"):
            write(hash_table, put(hash_table, keys[0]), action)


def test_items_and_tables_are_checked_first(hash_table, db, keys):
    with refused(VALIDATION, DOUBLE):
        write(hash_table, put(hash_table, keys[0]), delete(hash_table, keys[0]))
    with refused(VALIDATION, DOUBLE):
        read(hash_table, keys[0], keys[0])
    missing = {"Put": {"TableName": "missing-" + unique(), "Item": item_of(keys[1])}}
    with refused(NOT_FOUND, "Requested resource not found"):
        write(hash_table, put(hash_table, keys[0]), missing)
    assert hash_table.get(keys[0]) is None


def test_the_shape_is_checked_before_anything_else(hash_table, db, keys):
    long = "x" * 37
    with refused(VALIDATION, DETECTED + "Value at 'ClientRequestToken' " + FAILED + "have length less than or equal to 36"):
        write(hash_table, put(hash_table, keys[0]), ClientRequestToken=long, ReturnConsumedCapacity="BOGUS")
    with refused(VALIDATION, "Value at 'TransactItems' " + FAILED + "have length greater than or equal to 1"):
        write(hash_table)
    with refused(VALIDATION, "Value at 'TransactItems' " + FAILED + "have length less than or equal to 100"):
        write(hash_table, *(put(hash_table, hash_table.key()) for _ in range(101)))
    with refused(VALIDATION, "TransactWriteRequest should contain Delete or Put or Update or ConditionCheck"):
        write(hash_table, {})
    bad = {"Update": {"TableName": "bad name", "Key": item_of(keys[0]), "UpdateExpression": "SET x = p"}}
    place = "Value 'bad name' at 'transactItems.2.member.update.tableName' " + FAILED + "satisfy regular expression pattern"
    with refused(VALIDATION, place):
        write(hash_table, put(hash_table, keys[0]), bad)
    unused = {"ConditionExpression": "attribute_exists(p)", "ExpressionAttributeValues": item_of({":x": 1})}
    with refused(VALIDATION, "unused in expressions: keys: {:x}"):
        write(hash_table, put(hash_table, keys[0]), put(hash_table, keys[1], **unused))


def test_a_token_makes_a_call_take_effect_once(hash_table, keys):
    token, one, two = unique()[:36], *keys[:2]
    add = [update(hash_table, one, "ADD n :n", {":n": 1}), update(hash_table, two, "ADD n :n", {":n": 1})]
    for _ in range(3):
        write(hash_table, *add, ClientRequestToken=token)
    assert read(hash_table, one, two) == [one | {"n": 1}, two | {"n": 1}]
    again = write(hash_table, *add, ClientRequestToken=unique()[:36], ReturnConsumedCapacity="TOTAL")
    assert again["ConsumedCapacity"][0]["WriteCapacityUnits"] == 4
    for other in ([add[0]], [*add, put(hash_table, keys[2])], list(reversed(add))):
        with refused(MISMATCH, "Specified idempotent token was used with different request parameters"):
            write(hash_table, *other, ClientRequestToken=token)
    with refused(MISMATCH):
        write(hash_table, *add, ClientRequestToken=token, ReturnConsumedCapacity="TOTAL")


def test_a_repeated_call_costs_reads(hash_table, keys):
    call = {"ClientRequestToken": unique()[:36], "ReturnConsumedCapacity": "TOTAL"}
    actions = [put(hash_table, keys[0] | {"x": "y" * 1500}), put(hash_table, keys[1])]
    first, again = (write(hash_table, *actions, **call)["ConsumedCapacity"][0] for _ in range(2))
    assert (first["CapacityUnits"], first["WriteCapacityUnits"]) == (6, 6)
    assert (again["CapacityUnits"], again["ReadCapacityUnits"]) == (4, 4)


def test_a_cancelled_call_does_not_use_up_its_token(hash_table, keys):
    token, one, two = unique()[:36], *keys[:2]
    actions = [check(hash_table, one, "attribute_exists(p)"), put(hash_table, two)]
    with refused(CANCELLED):
        write(hash_table, *actions, ClientRequestToken=token)
    hash_table.put(one)
    write(hash_table, *actions, ClientRequestToken=token)
    assert hash_table.get(two) == two


def test_what_cannot_be_too_large(hash_table):
    large = "x" * 399_000
    items = [hash_table.key() | {"x": large} for _ in range(11)]
    write(hash_table, *(put(hash_table, item) for item in items[:10]))
    with refused(VALIDATION, "Transaction payload size cannot exceed 4MB. Payload Size: 4"):
        write(hash_table, *(put(hash_table, item) for item in items))
    hash_table.put(items[10])
    with refused(VALIDATION, "Payload in response is too large."):
        read(hash_table, *({"p": item["p"]} for item in items))


def test_reads(hash_table, keys):
    one, two, three = keys[:3]
    hash_table.put(one | {"a": {"b": 1, "c": 2}})
    hash_table.put(two | {"a": 1})
    gets = [
        get(hash_table, one, ProjectionExpression="a.#b", ExpressionAttributeNames={"#b": "b"}),
        get(hash_table, two, ProjectionExpression="gone"),
        get(hash_table, three),
    ]
    answer = hash_table.db.transact_get_items(TransactItems=gets, ReturnConsumedCapacity="INDEXES")
    assert answer["Responses"] == [{"Item": item_of({"a": {"b": 1}})}, {}, {}]
    units = {"CapacityUnits": 6, "ReadCapacityUnits": 6}
    assert answer["ConsumedCapacity"] == [{"TableName": hash_table.name, "Table": units, **units}]


def test_in_the_stream_each_item_has_a_record(streamed):
    table, reader = streamed("NEW_AND_OLD_IMAGES")
    keys = [table.key() for _ in range(4)]
    for key in keys[:3]:
        table.put(key | {"n": 1})
    write(
        table,
        put(table, keys[0] | {"n": 2}),
        update(table, keys[1], "SET n = :n", {":n": 1}),
        check(table, keys[2], "n = :n", {":n": 1}),
        put(table, keys[3]),
    )
    changed = reader.until_count(keys[0], 2)[-1]["dynamodb"]
    assert (plain(changed["OldImage"])["n"], plain(changed["NewImage"])["n"]) == (1, 2)
    assert reader.until_count(keys[3], 1)[0]["eventName"] == "INSERT"
    assert [len(reader.until_count(key, 1)) for key in keys[1:3]] == [1, 1]


def test_transfers_keep_their_sum(hash_table):
    accounts = [hash_table.key() for _ in range(4)]
    write(hash_table, *(put(hash_table, key | {"n": 100}) for key in accounts))

    # How often a transaction conflicts depends on the speed of the disks. So each one is repeated until it succeeds.
    def with_retries(transaction, *members):
        for attempt in range(CONFLICT_ATTEMPTS):
            try:
                return transaction(hash_table, *members)
            except hash_table.db.exceptions.TransactionCanceledException as error:
                assert "TransactionConflict" in str(error)
            # Without a random backoff, the same transactions would conflict again.
            time.sleep(random.uniform(0, 0.1 * 2**attempt))
        pytest.fail(f"a transaction has conflicted {CONFLICT_ATTEMPTS} times")

    def move(transfer):
        source, target = transfer
        withdrawal = update(hash_table, accounts[source], "ADD n :n", {":n": -1})
        deposit = update(hash_table, accounts[target], "ADD n :n", {":n": 1})
        with_retries(write, withdrawal, deposit)
        return sum(account["n"] for account in with_retries(read, *accounts))

    transfers = [(number % 4, (number + 1 + number // 4 % 3) % 4) for number in range(100)]
    with concurrent.futures.ThreadPoolExecutor(8) as threads:
        assert list(threads.map(move, transfers)) == [400] * 100

    balances = [100] * 4
    for source, target in transfers:
        balances[source] -= 1
        balances[target] += 1
    assert [account["n"] for account in read(hash_table, *accounts)] == balances


def test_plain_writes_beside_transactions_are_done(hash_table, keys):
    one, two = keys[:2]

    def both(_):
        try:
            write(hash_table, update(hash_table, one, "ADD n :n", {":n": 1}), update(hash_table, two, "ADD n :n", {":n": 1}))
            return 1
        except hash_table.db.exceptions.TransactionCanceledException:
            return 0

    def single(_):
        hash_table.update(one, "ADD n :n", {":n": 1})
        return 1

    with concurrent.futures.ThreadPoolExecutor(8) as threads:
        together, alone = threads.map(both, range(50)), threads.map(single, range(50))
        together, alone = sum(together), sum(alone)
    assert read(hash_table, one, two) == [one | {"n": together + alone}, two | {"n": together}]


def test_a_check_needs_a_condition(hash_table, keys):
    without = {"ConditionCheck": {"TableName": hash_table.name, "Key": item_of(keys[0])}}
    with refused(VALIDATION, "conditionCheck.conditionExpression' " + FAILED + "not be null"):
        write(hash_table, without)


def test_compared_values_nest_less_deeply_than_elsewhere(hash_table, keys):
    def nested(levels):
        return {"N": "1"} if levels == 0 else {"L": [nested(levels - 1)]}

    def compare(levels):
        condition = check(hash_table, keys[0], "q <> :v", ExpressionAttributeValues={":v": nested(levels)})
        write(hash_table, condition)

    compare(32)
    with refused(VALIDATION, "ExpressionAttributeValues contains invalid value: Nesting Levels have exceeded", "for key :v"):
        compare(33)


def test_an_empty_key_is_refused_before_anything_is_read(hash_table, keys):
    with refused(VALIDATION, "cannot contain an empty string value"):
        read(hash_table, keys[0], {name: "" for name in keys[0]})


def test_only_a_wrong_key_hides_other_reasons(hash_table):
    table, new = hash_table, {"p": unique()}
    unfit = update(table, {"p": unique()}, "SET p = :v", {":v": "x"})
    for other, reasons in [
        (check(table, new, "attribute_exists(p)"), "ValidationError, ConditionalCheckFailed"),
        (put(table, new), "ValidationError, None"),
        (delete(table, {"p": 7}), "None, ValidationError"),
    ]:
        with pytest.raises(table.db.exceptions.TransactionCanceledException, match=reasons):
            write(table, unfit, other)
    assert read(table, new) == [None]


def test_the_values_of_conditions_count_for_the_size(hash_table):
    checks = [check(hash_table, {"p": unique()}, "a <> :v", {":v": "x" * 400_000}) for _ in range(11)]
    with pytest.raises(hash_table.db.exceptions.ClientError, match="Transaction payload size cannot exceed 4MB"):
        write(hash_table, *checks)
