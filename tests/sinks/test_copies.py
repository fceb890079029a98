"""A new copy over a mirror that has rows: when it is due, and that it destroys nothing."""

import signal

import psycopg
import pytest
from accidents import blocked_inserts, empty
from conftest import Table, numbered, stop
from harness.destinations import PASSWORD
from harness.nodes import until
from harness.served import new_name

CASCADE = "ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED"


@pytest.mark.parametrize("cause", ["gap", "request"])
def test_a_new_copy_cascades_only_from_the_items_that_are_gone(node, postgres, cause):
    customers = Table(node, {"id": "stays"}, {"id": "changes"}, {"id": "goes"})
    orders = Table(node, {"id": "1", "customer": "stays"}, {"id": "2", "customer": "changes"})
    flags = [orders, "--column", f"{orders}.customer:text"]
    customers.sink(postgres, *flags)
    notes = new_name()
    postgres.sql(f"""
        ALTER TABLE {orders} ADD FOREIGN KEY (customer) REFERENCES {customers} DEFERRABLE INITIALLY DEFERRED;
        CREATE TABLE {notes} (customer text REFERENCES {customers} {CASCADE});
        INSERT INTO {notes} SELECT id FROM {customers}
    """)
    with customers.gap():
        customers.delete(id="goes")
        customers.put({"id": "changes", "n": 1}, {"id": "new"})
    customers.sink(postgres, *flags, *(["--copy-again"] if cause == "request" else []))
    assert customers.is_mirrored(postgres)
    assert orders.is_mirrored(postgres)
    assert sorted(postgres.sql(f"SELECT * FROM {notes}")) == [("changes",), ("stays",)]


def test_a_new_copy_fires_triggers_only_for_the_rows_that_differ(node, postgres):
    table = Table(node, keys=[("id", "B"), ("at", "N")])
    table.put(*({"id": b"\0", "at": at} for at in (1, 2, 3)))
    table.sink(postgres)
    postgres.sql(f"""
        CREATE TABLE {table}_events (operation text, at numeric);
        CREATE FUNCTION note_{table}() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN INSERT INTO {table}_events VALUES (TG_OP, coalesce(NEW.at, OLD.at)); RETURN NULL; END $$;
        CREATE TRIGGER note AFTER INSERT OR UPDATE OR DELETE ON {table} FOR EACH ROW EXECUTE FUNCTION note_{table}()
    """)
    with table.gap():
        table.put({"id": b"\0", "at": 2, "n": 1}, {"id": b"\0", "at": 4})
        table.delete(id=b"\0", at=3)
    table.sink(postgres)
    assert postgres.sql(f"SELECT * FROM {table}_events ORDER BY at") == [("UPDATE", 2), ("DELETE", 3), ("INSERT", 4)]


def test_a_new_copy_needs_no_temporary_tables_and_leaves_nothing_behind(node, postgres):
    table, user = Table(node, {"id": "stays"}, {"id": "goes"}), new_name()
    postgres.sql(f"CREATE DATABASE {user}")
    postgres.sql(f"""
        CREATE USER {user} PASSWORD '{PASSWORD}';
        REVOKE TEMPORARY ON DATABASE {user} FROM PUBLIC;
        GRANT CREATE ON DATABASE {user} TO {user}
    """)
    url = f"postgres://{user}:{PASSWORD}@127.0.0.1:{postgres.port}/{user}"
    table.sink(f"{url}?schema=mirrors")
    with psycopg.connect(url, autocommit=True, gssencmode="disable") as connection:
        connection.execute(f"ALTER TABLE mirrors.{table} ADD note text DEFAULT 'new'")
        connection.execute(f"UPDATE mirrors.{table} SET note = 'kept'")
        with table.gap():
            table.delete(id="goes")
        table.sink(f"{url}?schema=mirrors")
        assert connection.execute(f"SELECT id, note FROM mirrors.{table}").fetchall() == [("stays", "kept")]
        tables = connection.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'mirrors'").fetchall()
        assert sorted(tables) == [(table.name,), ("watertable_sinks",)]


def test_a_copy_that_was_asked_for_goes_on_after_a_kill(node, postgres, start):
    table = Table(node, {"id": "a", "n": 1})
    table.sink(postgres)
    postgres.set(table, "extra", {"id": "extra"})
    flags = ["--column", "n:integer"]
    with blocked_inserts(postgres, table) as wait_for_insert:
        sink = start([node], table, "--to", postgres.url, *flags, "--copy-again")
        wait_for_insert()
        sink.kill()
    assert len(postgres.items(table)) == 2, "a copy that has not ended changes nothing"
    assert "n:integer" in table.sink(postgres, code=2)
    table.sink(postgres, *flags)
    assert postgres.sql(f"SELECT id, n FROM {table}") == [("a", 1)]


def test_a_gap_is_repaired_although_a_standby_takes_each_next_session(node, postgres, start):
    table, other, schema = Table(node, {"id": "goes"}), Table(node), new_name()
    words = [table, other, "--to", f"{postgres.url}?schema={schema}"]
    start([node], *words).reaches("FOLLOWING")
    start([node], *words).reaches("STANDING_BY")
    # Like a distant server, this makes a session take longer than the pause between two attempts to get the locks.
    postgres.sql(f"""
        CREATE FUNCTION {schema}.delay() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN PERFORM pg_sleep(0.6); RETURN NULL; END $$;
        CREATE TRIGGER delay BEFORE INSERT ON {schema}.watertable_sinks EXECUTE FUNCTION {schema}.delay()
    """)
    with table.gap():
        table.delete(id="goes")
        table.put({"id": "missed"})
    other.put({"id": "later"})
    query = f"SELECT id FROM {schema}.{table} UNION ALL SELECT id FROM {schema}.{other} ORDER BY id"
    until("both mirrors have caught up", lambda: postgres.sql(query) == [("later",), ("missed",)])


def test_a_standby_makes_the_copy_that_the_killed_sink_had_begun(node, postgres, start):
    table = Table(node, *numbered(10))
    active = start([node], table, "--to", postgres.url)
    active.reaches("FOLLOWING")
    standby = start([node], table, "--to", postgres.url)
    standby.reaches("STANDING_BY")
    standby.process.send_signal(signal.SIGSTOP)
    with blocked_inserts(postgres, table) as wait_for_insert:
        empty(postgres, table)
        wait_for_insert()
        active.kill()
    # With rows for all keys, the mirror no longer shows that it needs a copy. Only the saved progress does.
    for item in numbered(10, stale=True):
        postgres.set(table, item["id"], item)
    standby.process.send_signal(signal.SIGCONT)
    until("the standby has copied the table", lambda: table.is_mirrored(postgres))


def test_an_emptied_mirror_is_copied_again(node, mirror, start):
    table = Table(node, *numbered(10))
    table.sink(mirror)
    empty(mirror, table)
    # Changes of all but one item must not make the mirror look complete.
    table.put(*numbered(9, n=1))
    table.sink(mirror)
    assert table.is_mirrored(mirror)

    sink = start([node], table, "--to", mirror.url)
    sink.reaches("FOLLOWING")
    empty(mirror, table)
    until("the running sink has copied the table", lambda: table.is_mirrored(mirror))
    stop(sink)


def test_deletions_in_the_table_cause_no_copy_and_do_not_hide_a_later_emptying(node, mirror):
    table = Table(node, *numbered(8))
    table.sink(mirror)
    table.put({"id": "last"})
    for item in numbered(8):
        table.delete(**item)
    for _ in range(2):
        assert " 0 items copied" in table.sink(mirror)
    empty(mirror, table)
    table.sink(mirror)
    assert mirror.items(table) == [{"id": "last"}]

    table.delete(id="last")
    table.sink(mirror)
    table.put({"id": "first"})
    assert " 0 items copied, 1 change" in table.sink(mirror)
