"""A sink that has worked outlasts refusals and limits, also those of a proxy."""

import psycopg
import pytest
from conftest import Table, numbered, problem_with
from harness.destinations import PASSWORD
from harness.gateway import NO_ROUTE, Gateway
from harness.nodes import until

BODY_BYTES_MAX = 100_000


def test_a_database_that_admits_nobody_for_a_while_is_waited_for(node, postgres, start):
    table = Table(node, *numbered(3))
    postgres.sql(f"CREATE DATABASE {table}")
    url = postgres.url.removesuffix("postgres") + table.name
    sink = start([node], table, "--to", url)
    sink.reaches("FOLLOWING")
    postgres.sql(f"ALTER DATABASE {table} ALLOW_CONNECTIONS false")
    postgres.sql(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{table}'")
    assert problem_with(sink, "not currently accepting connections")["phase"] == "WAITING"
    postgres.sql(f"ALTER DATABASE {table} ALLOW_CONNECTIONS true")
    sink.reaches("FOLLOWING")
    node.run("sink", "verify", table, "--to", url)


def test_a_right_that_is_taken_away_for_a_while_is_waited_for(node, postgres, start):
    table = Table(node, *numbered(3))
    postgres.sql(f"CREATE USER {table} PASSWORD '{PASSWORD}'")
    postgres.sql(f"CREATE DATABASE {table} OWNER {table}")
    url = f"postgres://{table}:{PASSWORD}@127.0.0.1:{postgres.port}/{table}"
    sink = start([node], table, "--to", url)
    sink.reaches("FOLLOWING")
    with psycopg.connect(url, autocommit=True, gssencmode="disable") as connection:
        connection.execute(f"REVOKE ALL ON {table} FROM {table}")
        table.put({"id": "later"})
        problem_with(sink, "permission denied")
        connection.execute(f"GRANT ALL ON {table} TO {table}")
        until("the change arrives", lambda: connection.execute(f"SELECT FROM {table}").rowcount == 4)


@pytest.mark.parametrize("setting", ["transaction_timeout", "statement_timeout"])
def test_a_limit_on_time_does_not_apply(node, postgres, setting):
    if not postgres.sql(f"SELECT 1 FROM pg_settings WHERE name = '{setting}'"):
        pytest.skip("PostgreSQL has this setting since version 17")
    table = Table(node, *numbered(3))
    table.sink(postgres)
    postgres.sql(f"ALTER TABLE {table} ADD COLUMN time_limit text DEFAULT current_setting('{setting}')")
    table.put({"id": "later"})
    postgres.sql(f"ALTER ROLE sink SET {setting} = '1h'")
    table.sink(postgres)
    postgres.sql(f"ALTER ROLE sink RESET {setting}")
    assert postgres.sql(f"SELECT time_limit FROM {table} WHERE id = 'later'") == [("0",)]


@pytest.mark.parametrize("status", [NO_ROUTE, 403])
def test_opensearch_is_waited_for_while_a_proxy_answers_in_its_place(node, opensearch, start, status):
    table = Table(node, *numbered(3))
    with Gateway(f"127.0.0.1:{opensearch.port}") as gateway:
        sink = start([node], table, "--to", f"opensearch+http://{gateway.address}")
        sink.reaches("FOLLOWING")
        gateway.refusal = lambda _: status
        table.put({"id": "later"})
        problem_with(sink, str(status))
        until("it has tried again", lambda: len(gateway.refused) > 3)
        gateway.refusal = lambda _: None
        until("the change arrives", lambda: table.is_mirrored(opensearch))


def test_opensearch_gets_smaller_requests_if_a_proxy_refuses_large_ones(node, opensearch):
    table = Table(node, *numbered(100, text="x" * (BODY_BYTES_MAX // 10)))
    with Gateway(f"127.0.0.1:{opensearch.port}", lambda request: request.size > BODY_BYTES_MAX and 413) as gateway:
        table.sink(f"opensearch+http://{gateway.address}")
    assert gateway.refused
    assert table.is_mirrored(opensearch)
