"""Columns, names and connections."""

import datetime
import random
from decimal import Decimal

import pytest
import trustme
from conftest import Table
from harness.destinations import PASSWORD, PgBouncer, program
from harness.nodes import until
from harness.served import new_name


def test_columns_have_their_types_and_names_stay_names(node, postgres):
    odd, noon = "a\"'; DROP TABLE x; --\\", datetime.datetime(2026, 1, 31, 12, tzinfo=datetime.UTC)
    item = {odd: "k", f"{odd}2": Decimal("0.1"), "iso": "2026-01-31T13:00+01:00", "at": int(noon.timestamp())}
    table = Table(node, item | {"raw": b"\0", "none": None}, keys=[(odd, "S")], name=f"A.b-{new_name()}")
    columns = [f"{odd}2:numeric", "iso:timestamptz", f"{table}.at:timestamptz_s", "raw:bytea", "none:integer"]
    flags = [f"--column={column}" for column in columns]
    table.sink(postgres, *flags)
    assert postgres.sql(f'SELECT * FROM "{table}"')[0][:-1] == ("k", Decimal("0.1"), noon, noon, b"\0", None)
    table.verify(postgres)
    for bad in [{"iso": "now"}, {"at": item["at"] * 1_000_000}, {"none": Decimal("1.5")}, {"text": "\0"}]:
        table.put(item | bad)
        assert "refuses the item" in table.sink(postgres, *flags, code=1)
    table.put(item)
    table.sink(postgres, "--column", "at:bigint", "--copy-again")
    assert postgres.sql(f'SELECT at FROM "{table}"') == [(item["at"],)]
    assert "63 bytes" in table.sink(postgres, "--column", "n" * 64 + ":text", code=2)


def test_a_key_that_the_index_cannot_hold_is_named(node, postgres):
    chance = random.Random(1)
    table = Table(node, {"id": chance.randbytes(2048), "at": chance.randbytes(1024)}, keys=[("id", "B"), ("at", "B")])
    assert "index row size" in table.sink(postgres, code=1)


def test_certificates_and_passwords(node, postgres, tmp_path, monkeypatch):
    table, url = Table(node), postgres.url.replace(f":{PASSWORD}", "")
    (tmp_path / "password").write_text(f"\ufeff{PASSWORD}\r\n")
    trustme.CA().cert_pem.write_to_path(tmp_path / "other.pem")
    login = ["--password-file", tmp_path / "password"]
    table.sink(f"{url}?sslrootcert={postgres.ca}&channel_binding=require", *login)
    assert "password" in table.sink(url, code=1)
    assert "certificate" in table.sink(url, *login, "--to-ca", tmp_path / "other.pem", code=1)
    assert "certificate" in table.sink(f"{url}?sslmode=verify-full", *login, code=1)
    misnamed = f"{url.replace('127.0.0.1', 'localhost')}?hostaddr=127.0.0.1&sslrootcert={postgres.ca}"
    assert "certificate" in table.sink(misnamed, *login, code=1)
    table.sink(f"{misnamed}&sslmode=verify-ca", *login)
    assert "follows --to" in table.sink(url, postgres.url, code=2)
    assert "demands TLS" in table.sink(f"{url}?sslmode=prefer", *login, "--to-ca", postgres.ca, code=2)
    monkeypatch.setenv("PGSSLMODE", "verify-full")
    assert "certificate" in table.sink(url, *login, code=1)


def test_a_first_copy_goes_on_after_a_kill_and_a_split(node, postgres, start):
    table = Table(node)
    table.sink(postgres)
    table.put(*({"id": str(n), "text": "x" * 100_000} for n in range(60)))
    # As before a first copy, but one that hangs once it has committed some rows.
    postgres.sql(f"""
        UPDATE watertable_sinks SET progress = progress - 'position' - 'resolved_ms' WHERE name = '{table}';
        CREATE FUNCTION hang() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            PERFORM pg_advisory_xact_lock(7) FROM {table} HAVING count(*) > 50; RETURN NULL; END $$;
        CREATE TRIGGER hang AFTER INSERT ON {table} EXECUTE FUNCTION hang()
    """)
    with postgres.connect() as connection:
        connection.execute("SELECT pg_advisory_lock(7)")
        sink = start([node], table, "--to", postgres.url)
        until("it hangs", lambda: postgres.sql("SELECT 1 FROM pg_locks WHERE NOT granted"))
        sink.kill()
    copied = postgres.items(table)
    table.delete(id=copied[0]["id"])
    node.run("table", "split", table, "--partitions", "4")
    assert f" {60 - len(copied)} items copied" in table.sink(postgres)
    table.verify(postgres)


def test_a_constraint_among_rows_costs_no_row(node, postgres):
    table, flags = Table(node, {"id": "a", "n": 1}, {"id": "b", "n": 2}), ["--column", "n:integer"]
    table.sink(postgres, *flags)
    postgres.sql(f"ALTER TABLE {table} ADD CONSTRAINT early UNIQUE (n)")
    table.put({"id": "a", "n": 3}, {"id": "b", "n": 1}, {"id": "a", "n": 2})
    assert "DEFERRABLE" in table.sink(postgres, *flags, "--on-failure", "table:failures", code=1)
    postgres.sql(f"ALTER TABLE {table} DROP CONSTRAINT early, ADD UNIQUE (n) DEFERRABLE INITIALLY DEFERRED")
    table.sink(postgres, *flags)
    table.verify(postgres)


def test_a_clone_of_the_database_has_its_own_consumer(node, postgres):
    table, server = Table(node), postgres.url.removesuffix("postgres")
    for name, template in [("live", "template1"), ("staging", "live")]:
        postgres.sql(f"CREATE DATABASE {name} TEMPLATE {template}")
        table.sink(server + name)
    assert node.run("consumer", "list", table).count("sink-postgres-") == 2


@pytest.mark.skipif(not program("pgbouncer"), reason="pgbouncer is missing")
def test_a_pool_must_give_the_sink_a_session_of_its_own(node, postgres):
    table = Table(node, {"id": "a"})
    with PgBouncer(postgres, "transaction") as pool:
        assert "session mode" in table.sink(pool, code=2)
    assert postgres.sql(f"SELECT to_regclass('{table}')") == [(None,)]
    with PgBouncer(postgres, "session") as pool:
        table.sink(pool)
    table.verify(postgres)
