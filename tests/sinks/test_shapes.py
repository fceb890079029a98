"""Options that fit ordinary items to a destination: other names, omissions, NULs, times and numbers."""

import datetime
import uuid
from decimal import Decimal

import pytest
from conftest import Table, by_id, metrics_at, plain, stop
from harness.nodes import reserve_port
from harness.served import new_name

NOON = datetime.datetime(2026, 1, 31, 12, tzinfo=datetime.UTC)


def sink_as(name, table, destination, *flags, code=0):
    return table.node.run("sink", f"{table}={name}", "--to", destination.url, "--until-idle", *flags, code=code)


def test_tables_and_attributes_are_renamed_or_left_out(node, destination):
    table, name = Table(node, {"id": "copied", "_version": 1, "email": "x"}, name=new_name().ljust(70, "x")), new_name()
    flags = ["--rename", "_version=version", "--omit", "email", *plain(destination)]
    sink_as(name, table, destination, *flags)
    table.put({"id": "changed", "_version": 2, "email": "x", "nested": {"email": "stays"}})
    sink_as(name, table, destination, *flags)
    expected = [{"id": "changed", "version": 2, "nested": {"email": "stays"}}, {"id": "copied", "version": 1}]
    assert by_id(destination.items(name)) == expected
    said = sink_as(new_name(), table, destination, *plain(destination), code=2)
    assert f"{table}={name} --omit 'email' --rename '_version=version'" in said


def test_verify_and_a_new_copy_go_by_the_new_names(node, mirror):
    table, name = Table(node, {"xmin": "a", "email": "x"}, keys=[("xmin", "S")]), new_name()
    flags = ["--rename", "xmin=id"]
    sink_as(name, table, mirror, *flags)
    table.verify(mirror)
    mirror.set(name, "extra", {"id": "extra"})
    assert "extra" in table.verify(mirror, code=1)
    sink_as(name, table, mirror, *flags, "--omit", "email", "--copy-again")
    assert mirror.items(name) == [{"id": "a"}]
    table.verify(mirror)
    table.delete(xmin="a")
    sink_as(name, table, mirror, *flags, "--omit", "email")
    assert mirror.items(name) == []


def test_another_name_gets_another_mirror_and_the_former_one_stays(node, mirror):
    table, name = Table(node, {"id": "a"}), new_name()
    table.sink(mirror)
    table.put({"id": "b"})
    sink_as(name, table, mirror, "--copy-again")
    assert (mirror.items(table), by_id(mirror.items(name))) == ([{"id": "a"}], table.items())
    assert "has made" in sink_as(name, Table(node), mirror, code=1)
    assert by_id(mirror.items(name)) == table.items()


def test_an_omitted_attribute_is_in_no_message_and_no_failure(node, nats):
    table = Table(node)
    node.run("stream", "disable", "--yes", table)
    node.run("stream", "enable", table, "--view", "NEW_AND_OLD_IMAGES")
    flags = ["--omit", "email", "--omit-absent", "--rename", "id=key", *table.on_failure]
    table.sink(nats, *flags)
    table.put({"id": "a", "email": "private"}, {"id": "a", "email": "private", "n": 1})
    table.put({"id": "large", "email": "private", "text": "\1" * 300_000})
    table.sink(nats, *flags)
    change = nats.messages(table)[1]["dynamodb"]
    key = {"key": {"S": "a"}}
    assert (change["Keys"], change["OldImage"], change["NewImage"]) == (key, key, key | {"n": {"N": "1"}})
    assert table.failed_ids() == ["large"]
    assert "private" not in str(node.db.scan(TableName=f"{table}-failures")["Items"])


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (["--omit", "id"], "is a key"),
        (["--rename", "n=id"], "would replace the key"),
        (["--rename", "a=c", "--rename", "b=c"], "the same name"),
        (["--rename", "a=b", "--omit", "a"], "both renamed and left out"),
        (["--rename", "a=b", "--column", "a:text"], "always be NULL"),
        (["--omit", "a", "--column", "a:text"], "always be NULL"),
        (["--rename", "id=xmin"], "reserves"),
        (["--from", "latest"], "only for NATS"),
    ],
)
def test_options_that_cannot_work_are_refused(node, postgres, flags, words):
    table = Table(node)
    assert words in table.sink(postgres, *flags, code=2)
    assert postgres.sql(f"SELECT to_regclass('{table}')") == [(None,)]


def test_a_sink_that_a_nul_has_stopped_goes_on_with_a_replacement(node, postgres):
    table, flags = Table(node, {"id": "a"}), ["--column", "note:text"]
    table.sink(postgres, *flags)
    table.put({"id": "a", "note": "x\0y", "map": {"\0": ["\0\0", "\\u0000", "\\\0"]}})
    assert "refuses the item" in table.sink(postgres, *flags, code=1)
    assert " 0 items copied" in table.sink(postgres, *flags, "--replace-nul", "?")
    assert postgres.items(table) == [{"id": "a", "note": "x?y", "map": {"?": ["??", "\\u0000", "\\?"]}}]
    assert postgres.sql(f"SELECT note FROM {table}") == [("x?y",)]
    table.verify(postgres)
    assert "other options" in table.sink(postgres, *flags, "--replace-nul", "", code=2)
    table.sink(postgres, *flags, "--replace-nul", "", "--copy-again")
    assert postgres.sql(f"SELECT note FROM {table}") == [("xy",)]


def test_a_value_that_does_not_fit_its_column_becomes_null_and_is_counted(node, postgres, start):
    # For each type: a value that fits, what the column then has, and a value that does not fit.
    cases = {
        "integer": (7, 7, Decimal("1.5")),
        "bigint": (2**40, 2**40, 2**70),
        "numeric": (Decimal("0.1"), Decimal("0.1"), {"a": 1}),
        "double precision": (Decimal("0.5"), 0.5, "many"),
        "boolean": (True, True, "perhaps"),
        "timestamptz": (NOON.isoformat(), NOON, "now"),
        "date": ("2026-01-31", NOON.date(), "2026-02-31"),
        "uuid": (str(uuid.UUID(int=1)), uuid.UUID(int=1), "1"),
        "bytea": (b"\0", b"\0", "not base64"),
    }
    fitting, lifted, unfit = ({kind: case[at] for kind, case in cases.items()} for at in range(3))
    table = Table(node, {"id": "fit"} | fitting, {"id": "unfit"} | unfit, {"id": "without", "integer": None})
    address = f"127.0.0.1:{reserve_port()}"
    flags = [*(f"--column={kind}:{kind}" for kind in cases), "--null-on-mismatch"]
    sink = start([node], table, "--to", postgres.url, *flags, "--metrics", address)
    sink.reaches("FOLLOWING")
    assert f'watertable_sink_nulled_total{{table="{table}"}} {len(cases)}\n' in metrics_at(address)
    stop(sink)
    rows = [row[1:-1] for row in postgres.sql(f"SELECT * FROM {table} ORDER BY id")]
    assert rows == [tuple(lifted.values()), (None,) * len(cases), (None,) * len(cases)]
    assert by_id(postgres.items(table))[1] == {"id": "unfit"} | unfit
    table.verify(postgres)

    table.put({"id": "fit", "integer": "many"})
    assert "1 value did not fit" in table.sink(postgres, *flags)
    assert postgres.sql(f"SELECT integer FROM {table} WHERE id = 'fit'") == [(None,)]


def test_a_number_is_a_time_only_in_the_unit_that_its_type_names(node, postgres):
    seconds = int(NOON.timestamp())
    table = Table(node, {"id": "a", "at": seconds, "day": seconds * 1000 + 123, "early": -1500})
    assert "date_ms" in table.sink(postgres, "--column=day:date", code=1)
    table.sink(
        postgres, "--column=at:timestamptz_s", "--column=day:date_ms", "--column=early:timestamptz_ms", "--copy-again"
    )
    early = datetime.datetime.fromtimestamp(-1.5, datetime.UTC)
    assert postgres.sql(f"SELECT at, day, early FROM {table}") == [(NOON, NOON.date(), early)]
    table.verify(postgres)


@pytest.mark.parametrize("name", ["email,phone", "Email", "address.street", "user.email"])
def test_an_omission_that_matches_nothing_is_refused(node, postgres, name):
    table = Table(node, {"id": "a", "email": "private", "phone": "private", "address": {"street": "private"}})
    assert "would leave nothing out" in table.sink(postgres, "--omit", name, code=2)
    table.sink(postgres, "--omit=email", "--omit=phone", "--omit=address", "--omit=later", "--omit-absent")
    assert postgres.items(table) == [{"id": "a"}]


def test_an_omission_is_not_taken_on_trust_in_an_empty_table(node, postgres):
    table = Table(node)
    assert "--omit-absent" in table.sink(postgres, "--omit", "emial", code=2)
    assert "Repeat --omit" in table.sink(postgres, "--omit", "email,phone", "--omit-absent", code=2)
    table.sink(postgres, "--omit", "email", "--omit-absent")
    table.put({"id": "a", "email": "private"}, {"id": "b", "Email": "private"})
    table.sink(postgres, "--omit", "email")
    assert postgres.items(table) == [{"id": "a"}, {"id": "b"}]


def test_an_omission_ignores_the_case_of_any_letter(node, postgres):
    table = Table(node, {"id": "a", "téléphone": "private"}, {"id": "b", "TÉLÉPHONE": "private"})
    table.sink(postgres, "--omit", "téléphone")
    assert by_id(postgres.items(table)) == [{"id": "a"}, {"id": "b"}]


def test_in_opensearch_the_first_value_does_not_decide_the_type_of_a_field(node, opensearch):
    table = Table(node, {"id": "a", "total": Decimal("30.00"), "note": "2026-01-31"})
    table.sink(opensearch)
    table.put({"id": "b", "total": Decimal("12.5"), "note": "no date"}, {"id": "c", "total": Decimal("0.99")})
    table.sink(opensearch)
    search = {"query": {"range": {"total": {"gt": 0}}}, "aggs": {"sum": {"sum": {"field": "total"}}}}
    found = opensearch.call("POST", f"{table}/_search", search)
    assert (found["hits"]["total"]["value"], round(found["aggregations"]["sum"]["value"], 6)) == (3, Decimal("43.49"))


def test_in_opensearch_a_template_goes_before_the_default_types(node, opensearch):
    table = Table(node, {"id": "a", "stock": 1, "count_sold": 1, "total": 1})
    counts = {"counts": {"match": "count_*", "mapping": {"type": "integer"}}}
    mappings = {"properties": {"stock": {"type": "long"}}, "dynamic_templates": [counts]}
    opensearch.call(
        "PUT", f"_index_template/{table}", {"index_patterns": [table.name], "template": {"mappings": mappings}}
    )
    table.sink(opensearch)
    fields = opensearch.call("GET", f"{table}/_mapping")[table.name]["mappings"]["properties"]
    assert [fields[name]["type"] for name in ("stock", "count_sold", "total")] == ["long", "integer", "double"]


def test_a_new_copy_brings_back_a_column_that_was_dropped(node, postgres):
    table = Table(node, {"id": "a", "n": 1})
    table.sink(postgres, "--column", "n:integer")
    postgres.sql(f"ALTER TABLE {table} DROP n")
    table.sink(postgres, "--column", "n:integer", "--copy-again")
    assert postgres.sql(f"SELECT id, n FROM {table}") == [("a", 1)]


def test_an_option_that_names_a_table_as_the_destination_does_is_refused(node, postgres):
    table = Table(node, {"id": "a", "email": "private"})
    flags = ["--to", postgres.url, "--until-idle", "--omit", f"{table}_copy.email"]
    assert "as the destination does" in node.run("sink", f"{table}={table}_copy", *flags, code=2)


def test_a_name_without_its_nul_replaces_no_other_attribute(node, postgres):
    digits = Decimal("1." + "23" * 18)
    kept = {"id": "a", "n": digits, "map": {"$serde_json::private::Number": "text"}}
    table = Table(node, kept | {"id\0": "shadow", "\0n": 2, "n\0": 3})
    table.sink(postgres, "--replace-nul", "")
    assert postgres.items(table) == [kept | {"id_": "shadow", "n_": 2, "n__": 3}]
    table.put({"id": "a", "id\0": "shadow"})
    table.sink(postgres, "--replace-nul", "")
    table.verify(postgres)


def test_a_new_copy_renames_the_columns_of_the_key(node, postgres):
    table = Table(node, {"a": "x", "b": 1, "c": "y"}, keys=[("a", "S"), ("b", "N")])
    table.sink(postgres, "--column", "c:text")
    table.sink(postgres, "--rename", "a=b", "--rename", "b=a", "--column", "c:text", "--copy-again")
    assert postgres.sql(f"SELECT a, b, c FROM {table}") == [(1, "x", "y")]
    table.sink(postgres, "--rename", "a=c", "--rename", "c=a", "--column", "a:text", "--copy-again")
    assert postgres.sql(f"SELECT a, b, c FROM {table}") == [("y", 1, "x")]
    table.verify(postgres)


@pytest.mark.parametrize("value", [1234, True])
def test_a_value_that_only_looks_like_base64_is_no_binary_data(node, postgres, value):
    table = Table(node, {"id": "a", "data": value}, {"id": "b", "data": b"1"}, {"id": "c", "data": None}, {"id": "d"})
    assert "invalid input syntax for type bytea" in table.sink(postgres, "--column", "data:bytea", code=1)
    table.sink(postgres, "--column", "data:bytea", "--null-on-mismatch")
    assert postgres.sql(f"SELECT data FROM {table} ORDER BY id") == [(None,), (b"1",), (None,), (None,)]
