"""PartiQL: ExecuteStatement, BatchExecuteStatement and ExecuteTransaction."""

import re

import pytest

from dynamo import CONDITION_FAILED, NOT_FOUND, VALIDATION, av, item_of, plain, refused, unique

DUPLICATE = "DuplicateItemException"
CANCELLED = "TransactionCanceledException"
MALFORMED = "Statement wasn't well formed, can't be processed: "


def run(table, statement, *parameters, **more):
    """Executes a statement, in which `T` is the table; gives the items."""
    if parameters:
        more["Parameters"] = [av(value) for value in parameters]
    answer = table.db.execute_statement(Statement=re.sub(r"\bT\b", f'"{table.name}"', statement, count=1), **more)
    return [plain(item) for item in answer["Items"]]


@pytest.fixture(scope="module")
def flights(tables):
    """Ten flights of one airport, and one of another."""
    table = tables.create("p:S c:N")
    table.put_many([{"p": "BER", "c": at, "seats": at * 10, "m": {"a": [at, {"b": at}]}} for at in range(10)])
    table.put({"p": "TXL", "c": 1, "seats": 5})
    return table


@pytest.mark.parametrize("condition, parameters, found", [
    ("p = 'BER'", [], range(10)),
    ("p = 'BER' AND c = 3", [], [3]),
    ("c = ? AND p = ?", [3, "BER"], [3]),
    ("p = 'BER' AND c > 7", [], [8, 9]),
    ("p = 'BER' AND c BETWEEN 2 AND 4 AND seats <> 30", [], [2, 4]),
    ("p = 'BER' AND c IN [1, 5, 77]", [], [1, 5]),
    ("p = 'BER' AND 7 < c", [], [8, 9]),
    ("p = 'BER' AND NOT seats < 80", [], [8, 9]),
    ("p = 'BER' AND m.a[1].b = 6", [], [6]),
    ("p = 'BER' AND c >= 2 AND c < 5", [], [2, 3, 4]),
    ("p = 'BER' AND (c = 2 OR c > 7)", [], [2, 8, 9]),
    ("p = 'BER' AND (c < 2 OR c > 2)", [], [0, 1, *range(3, 10)]),
    ("p = 'BER' AND (c > 7 OR c = 7) ORDER BY c", [], [7, 8, 9]),
    ("p = 'BER' AND c <> 0 OR p = 'BER' AND c = 2", [], range(1, 10)),
    ("p = 'BER' AND NOT c > 2 OR p = 'BER' AND c = 2 OR p = 'TXL'", [], [0, 1, 2, 1]),
    ("p = 'BER' ORDER BY c DESC", [], reversed(range(10))),
    ("p IN ['TXL', 'BER'] AND c < 2 ORDER BY p, c DESC", [], [1, 0, 1]),
    ("p IN ['TXL', 'BER'] AND c = 1", [], [1, 1]),
    ("(p = 'BER' AND c = 2) OR (p = 'TXL' AND c = 1)", [], [2, 1]),
])
def test_queries(flights, condition, parameters, found):
    assert [item["c"] for item in run(flights, f"SELECT * FROM T WHERE {condition}", *parameters)] == list(found)


def test_scans(flights):
    assert len(run(flights, "SELECT * FROM T")) == 11
    assert {item["c"] for item in run(flights, "select c from T where seats >= 80 or seats = 5")} == {8, 9, 1}


def test_columns_have_the_last_part_of_their_path(flights):
    found = run(flights, "SELECT c, m.a[0], m.a[1].b, gone FROM T WHERE p = 'BER' AND c = 4")
    assert found == [{"c": 4, "a[0]": 4, "b": 4}]
    assert run(flights, "SELECT gone FROM T WHERE p = 'BER' AND c = 4") == [{}]


def test_pages(flights):
    statement, seen, token = f'SELECT c FROM "{flights.name}" WHERE p = \'BER\'', [], {}
    while True:
        answer = flights.db.execute_statement(Statement=statement, Limit=4, **token)
        seen += [plain(item)["c"] for item in answer["Items"]]
        if "NextToken" not in answer:
            break
        token = {"NextToken": answer["NextToken"]}
    assert seen == list(range(10))
    with refused(VALIDATION, "NextToken does not match request"):
        flights.db.execute_statement(Statement=statement + " AND c > 1", **token)
    with refused(VALIDATION, "Invalid NextToken"):
        flights.db.execute_statement(Statement=statement, NextToken="nonsense")


def test_writes(hash_table):
    key = hash_table.key()
    run(hash_table, "INSERT INTO T VALUE {'p': ?, 'n': 1, 's': <<'a', 'b'>>, 'l': [1, true, null]}", key["p"])
    assert hash_table.get(key) == key | {"n": 1, "s": {"a", "b"}, "l": [1, True, None]}
    with refused(DUPLICATE, "Duplicate primary key exists in table"):
        run(hash_table, "INSERT INTO T VALUE {'p': ?}", key["p"])
    update = "UPDATE T SET n = n + 1, l = list_append(l, [2]) SET s = set_add(s, <<'c'>>) REMOVE gone WHERE p = ?"
    assert run(hash_table, update, key["p"]) == []
    assert hash_table.get(key) == key | {"n": 2, "s": {"a", "b", "c"}, "l": [1, True, None, 2]}
    modified = run(hash_table, "UPDATE T SET n = 7 WHERE p = ? AND n = 2 RETURNING MODIFIED OLD *", key["p"])
    assert modified == [{"n": 2}]
    with refused(CONDITION_FAILED):
        run(hash_table, "UPDATE T SET n = 8 WHERE p = ? AND n = 2", key["p"])
    with refused(CONDITION_FAILED):
        run(hash_table, "UPDATE T SET n = 8 WHERE p = ?", unique())
    with refused(CONDITION_FAILED):
        run(hash_table, "DELETE FROM T WHERE p = ? AND n = 2", key["p"])
    assert run(hash_table, "DELETE FROM T WHERE p = ? RETURNING ALL OLD *", key["p"])[0]["n"] == 7
    assert run(hash_table, "DELETE FROM T WHERE p = ? AND n = 2", key["p"]) == []


@pytest.mark.parametrize("statement, why", [
    ("SELCT * FROM T", MALFORMED + "Expected data manipulation"),
    ("SELECT * FROM T WHERE p = 'a' AND", MALFORMED + "Missing right-hand side expression of infix operator"),
    ("SELECT * FROM T WHERE p = ?", "Number of parameters in request and statement don't match."),
    ("UPDATE T SET n = 1 WHERE n = 1", "Where clause does not contain a mandatory equality on all key attributes"),
    ("DELETE FROM T", "Where clause does not contain a mandatory equality on all key attributes"),
    ("DROP TABLE T", "Unsupported operation: DropTable"),
    ("SELECT * FROM T WHERE p = 1", "Key attribute's data type should match its data type in table's schema: Key p"),
    ("SELECT * FROM missing WHERE n > true", "Incorrect operand type for operator or function; operator or function: >, operand type: BOOL"),
])
def test_wrong_statements(hash_table, statement, why):
    with refused(VALIDATION, why):
        run(hash_table, statement)


def test_a_missing_table_and_a_missing_index(hash_table, db):
    with refused(NOT_FOUND, "Requested resource not found"):
        db.execute_statement(Statement=f"SELECT * FROM \"{'missing-' + unique()}\"")
    with refused(VALIDATION, "The table does not have the specified index"):
        run(hash_table, "SELECT * FROM T.\"none\"")


def test_a_batch(hash_table, db):
    one, two = hash_table.key()["p"], hash_table.key()["p"]
    insert = f"INSERT INTO \"{hash_table.name}\" VALUE {{'p': ?}}"
    statements = [{"Statement": insert, "Parameters": [av(one)]}, {"Statement": insert, "Parameters": [av(one)]}]
    answers = db.batch_execute_statement(Statements=statements[:1])["Responses"]
    assert answers == [{"TableName": hash_table.name}]
    answers = db.batch_execute_statement(Statements=[*statements[1:], {"Statement": "nonsense"}])["Responses"]
    assert [answer["Error"]["Code"] for answer in answers] == ["DuplicateItem", "ValidationError"]
    scan = f'SELECT * FROM "{hash_table.name}" WHERE n = 1'
    answers = db.batch_execute_statement(Statements=[{"Statement": scan}])["Responses"]
    assert answers[0]["Error"]["Message"].endswith("must specify the primary key in the where clause.")
    select = f'SELECT * FROM "{hash_table.name}" WHERE p = ?'
    answers = db.batch_execute_statement(Statements=[{"Statement": select + " AND n = 1", "Parameters": [av(one)]}])["Responses"]
    assert answers[0]["Error"]["Message"].endswith("must specify the primary key in the where clause.")
    with refused(VALIDATION, "Provided list of item keys contains duplicates"):
        db.batch_execute_statement(Statements=[{"Statement": select, "Parameters": [av(one)]}] * 2)
    answers = db.batch_execute_statement(Statements=[{"Statement": select, "Parameters": [av(p)]} for p in (one, two)])
    assert answers["Responses"] == [{"TableName": hash_table.name, "Item": {"p": av(one)}}, {"TableName": hash_table.name}]


def test_a_transaction(hash_table, db):
    one, two = hash_table.key(), hash_table.key()
    hash_table.put(one | {"n": 1})

    def transact(*statements):
        texts = [{"Statement": re.sub(r"\bT\b", f'"{hash_table.name}"', text, count=1), "Parameters": [av(p["p"])]} for text, p in statements]
        return db.execute_transaction(TransactStatements=texts)["Responses"]

    insert, update = "INSERT INTO T VALUE {'p': ?}", "UPDATE T SET n = n + 1 WHERE p = ?"
    exists = "EXISTS(SELECT * FROM T WHERE p = ? AND n = 1)"
    assert transact((insert, two), (exists, one)) == []
    with refused(CANCELLED, "[DuplicateItem, None]"):
        transact((insert, two), (update, one))
    transact((update, one))
    with refused(CANCELLED, "[None, ConditionalCheckFailed]"):
        transact(("DELETE FROM T WHERE p = ?", two), (exists, one))
    select = "SELECT n FROM T WHERE p = ?"
    assert transact((select, one), (select, two), (select, hash_table.key())) == [{"Item": item_of({"n": 2})}, {"Item": {}}, {}]
    with refused(VALIDATION, "does not support both read and write operations"):
        transact((select, one), (update, one))


@pytest.mark.parametrize("condition", ["(n = 1 OR n = 2)", "n IS NOT NULL", "n NOT IN [2]", "NOT (n = 2 AND n = 3)"])
def test_every_statement_takes_every_kind_of_condition(hash_table, condition):
    key = unique()
    hash_table.put({"p": key, "n": 1})
    where = f"WHERE p = '{key}' AND {condition}"
    assert len(run(hash_table, f"SELECT * FROM T {where}", ConsistentRead=True)) == 1
    exists = [{"Statement": f'EXISTS(SELECT * FROM "{hash_table.name}" {where})'}]
    hash_table.db.execute_transaction(TransactStatements=exists)
    run(hash_table, f"UPDATE T SET m = 2 {where}")
    assert run(hash_table, f"DELETE FROM T {where} RETURNING ALL OLD *") == [{"p": key, "n": 1, "m": 2}]
    with refused(CANCELLED):  # a missing item does not exist, whatever the condition says of it
        hash_table.db.execute_transaction(TransactStatements=exists)


@pytest.mark.parametrize("chain, result", [("n + 1 + 2", 13), ("n - 1 - 2 + 4", 11), ("1 - n - 2", -11), ("1 - 2 - n", -11)])
def test_chains_of_sums(hash_table, chain, result):
    key = unique()
    hash_table.put({"p": key, "n": 10})
    assert run(hash_table, f"UPDATE T SET n = {chain} WHERE p = ? RETURNING MODIFIED NEW *", key) == [{"n": result}]


def pages_of(table, rest, **more):
    while True:
        page = table.db.execute_statement(Statement=f'SELECT * FROM "{table.name}" {rest}', **more)
        yield page
        if "NextToken" not in page:
            return
        more["NextToken"] = page["NextToken"]


@pytest.mark.parametrize("rest", ["c IN [1, 2, 3]", "c BETWEEN 1 AND 3", "c BETWEEN 1 AND 3 ORDER BY c DESC"])
def test_a_closed_range_ends_with_its_last_item(flights, rest):
    pages = pages_of(flights, f"WHERE p = 'BER' AND {rest}", Limit=1)
    assert [(len(page["Items"]), "LastEvaluatedKey" in page) for page in pages] == [(1, True), (1, True), (1, False)]


def test_a_page_of_many_keys_ends_at_a_megabyte(hash_table):
    keys = [unique() for _ in range(5)]
    hash_table.put_many([{"p": key, "v": "x" * 400_000} for key in keys])
    assert [len(page["Items"]) for page in pages_of(hash_table, f"WHERE p IN {keys}")] == [3, 2]


def test_a_statement_reads_at_most_fifty_ranges(flights):
    airports = ["TXL", *map(str, range(24))]
    assert len(run(flights, f"SELECT * FROM T WHERE c IN [0, 1] AND p IN {airports} ORDER BY p")) == 1
    with refused(VALIDATION, "Too many decomposed read operations for a given query."):
        run(flights, f"SELECT * FROM T WHERE c IN [0, 1] AND p IN {[*airports, 'BER']}")
    assert len(run(flights, f"SELECT * FROM T WHERE c IN {list(range(100))}")) == 11


def test_a_read_of_a_missing_table_cancels(flights):
    reads = [{"Statement": f"SELECT * FROM \"{name}\" WHERE p = 'a' AND c = 1"} for name in (flights.name, "missing")]
    with pytest.raises(flights.db.exceptions.TransactionCanceledException, match=r"\[None, ResourceNotFound\]"):
        flights.db.execute_transaction(TransactStatements=reads)


def test_different_binary_prefixes_do_not_overlap(binary_table):
    key = unique().encode()
    binary_table.put_many([{"p": key, "c": sort} for sort in (b"\1\xff", b"\2", b"\3")])
    assert len(run(binary_table, "SELECT * FROM T WHERE p = ? AND (begins_with(c, ?) OR begins_with(c, ?))", key, b"\1", b"\2")) == 2
