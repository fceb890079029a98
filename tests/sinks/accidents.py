"""What people and failures do to a destination, for each kind of destination."""

import contextlib

from harness.destinations import Nats, OpenSearch, Postgres
from harness.nodes import until


def lose_progress(destination, table):
    """Deletes a table's progress, and leaves its rows or messages."""
    match destination:
        case Postgres():
            destination.sql(f"DELETE FROM watertable_sinks WHERE name = '{table}'")
        case Nats():
            subject = f"_WATERTABLE_SINKS.watertable.{table}"
            destination.call(lambda jetstream: jetstream.purge_stream("WATERTABLE_SINKS", subject=subject))
        case OpenSearch():
            destination.call("DELETE", f"watertable-sinks/_doc/{table}")


def empty(mirror, table):
    if isinstance(mirror, Postgres):
        mirror.sql(f"TRUNCATE {table}")
    else:
        mirror.call("POST", f"{table}/_refresh")
        mirror.call("POST", f"{table}/_delete_by_query", {"query": {"match_all": {}}})


@contextlib.contextmanager
def refusing_all(destination, table):
    """Meanwhile, the destination refuses each item of a table with an error that a bad item could cause, too."""
    _set_refusing(destination, table, True)
    yield
    _set_refusing(destination, table, False)


def _set_refusing(destination, table, is_refusing):
    async def limit_message_size(jetstream):
        config = (await jetstream.stream_info(f"watertable-{table}")).config
        await jetstream.update_stream(config, max_msg_size=1 if is_refusing else -1)

    match destination:
        case Postgres():
            change = "ADD CONSTRAINT broken CHECK (false) NOT VALID" if is_refusing else "DROP CONSTRAINT broken"
            destination.sql(f"ALTER TABLE {table} {change}")
        case Nats():
            destination.call(limit_message_size)
        case OpenSearch():
            destination.call("PUT", f"{table}/_settings", {"default_pipeline": "missing" if is_refusing else None})


@contextlib.contextmanager
def blocked_inserts(postgres, table):
    """Meanwhile, each INSERT into a mirror waits. Yields a function that returns once one does."""
    lock = "8"
    postgres.sql(f"""
        CREATE FUNCTION block_{table}() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN PERFORM pg_advisory_xact_lock_shared({lock}); RETURN NULL; END $$;
        CREATE TRIGGER block AFTER INSERT ON {table} EXECUTE FUNCTION block_{table}()
    """)
    waiters = f"SELECT 1 FROM pg_locks WHERE objid = {lock} AND NOT granted"
    with postgres.connect() as connection:
        connection.execute(f"SELECT pg_advisory_lock({lock})")
        yield lambda: until("an INSERT waits", lambda: postgres.sql(waiters))
