"""With a failure table: a broken destination is not a bad item, and refused items can be tried again."""

from decimal import Decimal

import pytest
from accidents import refusing_all
from conftest import Table, by_id, numbered, plain, problem_with, stop
from harness.closed import ARN, Cluster, allow
from harness.nodes import until
from harness.served import new_name

# The default of --max-refused.
REFUSED_MAX = 10


def ids_in(destination, table):
    return sorted(item["id"] for item in destination.items(table))


def test_a_destination_that_refuses_all_items_is_waited_for(node, destination, start):
    table = Table(node, *numbered(30, n=1))
    table.sink(destination, *plain(destination))
    table.put(*numbered(30, n=2))
    with refusing_all(destination, table):
        sink = start([node], table, "--to", destination.url, *plain(destination), *table.on_failure)
        report = problem_with(sink, "in a row")
        assert report["phase"] == "WAITING"
        # Until the limit is reached, the items count as bad ones.
        failed = table.failed_ids()
        assert len(failed) < REFUSED_MAX
        assert set(ids_in(destination, table)) >= {item["id"] for item in table.items()} - set(failed)
    sink.reaches("FOLLOWING")
    stop(sink)
    table.retry(destination)
    assert table.is_mirrored(destination)


def test_other_items_that_are_accepted_do_not_end_the_wait(node, postgres, start):
    table = Table(node, *numbered(30, n=1))
    table.sink(postgres)
    postgres.sql(f"ALTER TABLE {table} ADD CONSTRAINT has_region CHECK (item ? 'region') NOT VALID")
    table.put(*numbered(30, n=2))
    first = start([node], table, "--to", postgres.url, *table.on_failure)
    problem_with(first, "in a row")
    stop(first)
    failed = table.failed_ids()

    # The sink writes only the last change of each item, so the next process meets no streak.
    for item in numbered(30, n=3):
        table.put(item, {"id": f"new {item['id']}", "region": "north"})
    second = start([node], table, "--to", postgres.url, *table.on_failure, "--max-refused", "20")
    until("the sink has decided", lambda: {"WAITING", "FOLLOWING"} & {report["phase"] for report in second.reports()})
    assert table.failed_ids() == failed
    assert len(postgres.items(table)) == 30 - len(failed)

    postgres.sql(f"ALTER TABLE {table} DROP CONSTRAINT has_region")
    until("the mirror has all items", lambda: table.is_mirrored(postgres))
    stop(second)


def test_items_that_are_refused_one_by_one_add_up_across_restarts_and_come_back(node, mirror, start):
    table = Table(node, *numbered(5, n=1))
    flags = [*table.on_failure, "--max-refused", "3"]
    table.sink(mirror, *flags)
    with refusing_all(mirror, table):
        for item in numbered(2, n=2):
            table.put(item)
            table.sink(mirror, *flags)
        sink = start([node], table, "--to", mirror.url, *flags)
        sink.reaches("FOLLOWING")
        table.put(*numbered(5, n=2)[2:])
        problem_with(sink, "in a row")
        assert table.failed_ids() == ["000", "001"]
        assert by_id(mirror.items(table)) == numbered(5, n=1)[2:]
    until("the mirror has all items", lambda: table.is_mirrored(mirror))
    until("the failure table is empty", lambda: not table.failed_ids())
    stop(sink)


def test_a_mirror_that_was_broken_for_too_few_items_to_be_noticed_is_refilled(node, mirror, start):
    table = Table(node, *numbered(REFUSED_MAX - 1, n=1))
    sink = start([node], table, "--to", mirror.url, *table.on_failure)
    sink.reaches("FOLLOWING")
    with refusing_all(mirror, table):
        table.put(*numbered(REFUSED_MAX - 1, n=2))
        until("the mirror has lost its outdated rows", lambda: not mirror.items(table))
    until("the mirror has all items", lambda: table.is_mirrored(mirror))
    stop(sink)


def test_bad_items_between_good_ones_do_not_add_up(node, postgres):
    table = Table(node)
    flags = ["--column", "n:integer", *table.on_failure, "--max-refused", "2"]
    table.sink(postgres, *flags)
    for id in "abc":
        # However often one item is refused, it counts once.
        table.put({"id": id, "n": "many"}, {"id": id, "n": "more"})
        table.sink(postgres, *flags)
        table.put({"id": f"good after {id}", "n": 1})
        table.sink(postgres, *flags)
    assert table.failed_ids() == ["a", "b", "c"]


def test_without_a_limit_all_refused_items_go_to_the_failure_table(node, postgres):
    bad = numbered(2 * REFUSED_MAX, n="many")
    table = Table(node, *bad)
    table.sink(postgres, "--column", "n:integer", *table.on_failure, "--max-refused", "0")
    assert table.failed_ids() == [item["id"] for item in bad]


def test_a_new_copy_that_is_refused_leaves_the_mirror_its_rows(node, mirror, start):
    table = Table(node, *numbered(30, n=1))
    table.sink(mirror)
    with table.gap():
        table.put(*numbered(30, n=2))
    with refusing_all(mirror, table):
        sink = start([node], table, "--to", mirror.url, *table.on_failure)
        problem_with(sink, "in a row")
        assert len(mirror.items(table)) > 30 - REFUSED_MAX
    until("the mirror has all items", lambda: table.is_mirrored(mirror))
    stop(sink)


def test_a_refused_item_costs_no_row_that_refers_to_it(node, postgres):
    table = Table(node, {"id": "a", "n": 1})
    table.sink(postgres)
    postgres.sql(f"""
        CREATE TABLE {table}_notes (id text REFERENCES {table} ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
        INSERT INTO {table}_notes VALUES ('a')
    """)
    with refusing_all(postgres, table):
        table.put({"id": "a", "n": 2})
        assert "1 of these were refused" in table.sink(postgres, *table.on_failure)
    table.retry(postgres)
    assert table.is_mirrored(postgres)
    assert postgres.sql(f"SELECT id FROM {table}_notes") == [("a",)]


def test_a_retry_writes_the_present_version_with_the_saved_options(node, mirror):
    ids = ["changed", "deleted", "unchanged"]
    table = Table(node, *({"id": id, "n": 1} for id in ids))
    flags = ["--omit", "secret", "--omit-absent", *table.on_failure]
    table.sink(mirror, *flags)
    with refusing_all(mirror, table):
        table.put(*({"id": id, "n": 2, "secret": "x"} for id in ids))
        table.sink(mirror, *flags)
        assert "still refuses 3 items" in table.retry(mirror, code=1)
        assert (table.failed_ids(), mirror.items(table)) == (ids, [])
    table.put({"id": "changed", "n": 3})
    table.delete(id="deleted")
    assert "No item" in table.retry(mirror)
    assert by_id(mirror.items(table)) == [{"id": "changed", "n": 3}, {"id": "unchanged", "n": 2}]
    assert node.db.scan(TableName=f"{table}-failures")["Items"] == []

    table.put({"id": "unchanged", "n": 4})
    table.sink(mirror, *flags)
    assert table.is_mirrored(mirror), "an item that was tried again takes later changes"


def test_a_running_sink_carries_out_a_retry(node, destination, start):
    table = Table(node, {"id": "a", "n": 1})
    sink = start([node], table, "--to", destination.url, *plain(destination), *table.on_failure)
    sink.reaches("FOLLOWING")
    with refusing_all(destination, table):
        table.put({"id": "a", "n": 2})
        until("the item is in the failure table", table.failed_ids)
    table.retry(destination)
    assert (table.failed_ids(), destination.items(table)) == ([], [{"id": "a", "n": 2}])
    sink.reaches("FOLLOWING")
    stop(sink)


def test_a_retry_for_nats_may_name_one_table_of_a_busy_sink(node, nats, start):
    table, other = Table(node), Table(node)
    sink = start([node], table, other, "--to", nats.url, *plain(nats), *table.on_failure, "--idle-interval", "1s")
    sink.reaches("FOLLOWING")
    with refusing_all(nats, table):
        table.put({"id": "a"})
        until("the item is in the failure table", table.failed_ids)
    table.retry(nats)
    assert table.failed_ids() == []
    stop(sink)


def test_a_start_tries_the_failures_of_a_mirror_again_whatever_their_keys_are(node, postgres):
    table = Table(node, keys=[("id", "B"), ("at", "N")])
    table.sink(postgres, *table.on_failure)
    with refusing_all(postgres, table):
        table.put(*({"id": b"\0\xff", "at": Decimal(at)} for at in ("1.50", "1e30", "-0." + "1" * 38)))
        assert "3 of these were refused" in table.sink(postgres, *table.on_failure)
    table.sink(postgres, *table.on_failure)
    assert len(postgres.items(table)) == 3
    table.verify(postgres)
    assert table.failed_ids() == []


def test_nats_gets_refused_messages_only_on_request_and_whole(node, nats):
    table = Table(node)
    flags = ["--format", "plain", *table.on_failure]
    table.sink(nats, *flags)
    # In the failure table, the first takes several items.
    versions = [{"id": "a", "text": "é" * 190_000}, {"id": "a", "text": "short"}]
    with refusing_all(nats, table):
        table.put(*versions)
        table.sink(nats, *flags)
    table.sink(nats, *flags)
    assert nats.messages(table) == []
    for _ in range(2):
        result = node.json("sink", "retry", table, "--to", nats.url, *table.on_failure)
        assert result == {"tables": [{"table": table.name, "stillRefused": 0}]}
        assert [message["newImage"] for message in nats.messages(table)] == versions


def test_nats_gets_no_refused_message_from_before_a_new_copy(node, nats):
    table = Table(node)
    flags = ["--format", "plain", *table.on_failure]
    table.sink(nats, *flags)
    with refusing_all(nats, table):
        table.put({"id": "gone"})
        table.sink(nats, *flags)
    table.delete(id="gone")
    table.sink(nats, *flags, "--copy-again")
    table.retry(nats, code=1)
    assert nats.messages(table) == []


def test_a_retry_goes_by_saved_names_where_postgres_could_not_have_the_own_ones(node, postgres):
    table, name = Table(node, keys=[("xmin", "S")], name=new_name().ljust(70, "x")), new_name()
    words = ["sink", f"{table}={name}", "--to", postgres.url, "--rename", "xmin=id", "--until-idle", *table.on_failure]
    node.run(*words)
    with refusing_all(postgres, name):
        table.put({"xmin": "a"})
        node.run(*words)
    table.retry(postgres)
    assert postgres.items(name) == [{"id": "a"}]


def test_a_retry_does_not_wait_for_a_broken_destination(node, postgres):
    table = Table(node)
    table.sink(postgres, *table.on_failure)
    table.put(*numbered(2 * REFUSED_MAX))
    with refusing_all(postgres, table):
        assert "in a row" in table.retry(postgres, code=1)


def test_a_retry_with_the_failure_table_of_another_sink_reports_no_success(node, postgres):
    table, other = Table(node, {"id": "a", "text": "\0"}), Table(node)
    for each in (table, other):
        each.sink(postgres, *each.on_failure)
    said = node.run("sink", "retry", table, "--to", postgres.url, *other.on_failure, code=2)
    assert f"has --on-failure table:{table}-failures" in said


def test_a_retry_begins_no_sink(node, postgres):
    table = Table(node, {"id": "a"})
    assert "has no sink" in table.retry(postgres, code=1)
    assert postgres.sql(f"SELECT to_regclass('{table}')") == [(None,)]


def test_a_key_that_may_only_add_failures_runs_a_sink_but_no_retry(postgres, tmp_path):
    cluster, name = Cluster(tmp_path), new_name()
    failures = f"{name}-failures"
    words = [name, "--to", postgres.url, "--on-failure", f"table:{failures}"]
    reading = ["dynamodb:DescribeTable", "dynamodb:Scan", "dynamodb:GetRecords", "watertable:Consume"]
    adding = ["dynamodb:DescribeTable", "dynamodb:PutItem", "dynamodb:CreateTable"]
    retrying = ["dynamodb:GetItem", "dynamodb:BatchGetItem", "dynamodb:Query", "dynamodb:BatchWriteItem"]
    try:
        cluster.start(1).table(name)
        rights = [allow(reading, f"{ARN}{name}*"), allow(adding, ARN + failures)]
        narrow = cluster.key("narrow", *rights)
        wide = cluster.key("wide", *rights, allow(retrying, f"{ARN}{name}*"))
        cluster.run("sink", *words, "--until-idle", key=narrow)
        with refusing_all(postgres, name):
            cluster.client().put_item(TableName=name, Item={"id": {"S": "a"}})
            assert "1 of these were refused" in cluster.run("sink", *words, "--until-idle", key=narrow)
        assert [sink["table"] for sink in cluster.json("cluster", "status")["sinks"]] == [name]
        assert "dynamodb:Query" in cluster.run("sink", "retry", *words, key=narrow, fails=True)
        cluster.run("sink", "retry", *words, key=wide)
        assert postgres.items(name) == [{"id": "a"}]
    finally:
        cluster.end()


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_a_mirror_that_is_restored_to_before_a_retry_gets_the_retried_item_again(node, postgres, host):
    table = Table(node, {"id": "a", "n": 1}, {"id": "b", "n": 1})
    table.sink(postgres, *table.on_failure)
    with refusing_all(postgres, table):
        table.put({"id": "a", "n": 2})
        table.sink(postgres, *table.on_failure)
    postgres.sql(f"""
        CREATE TABLE {table}_rows AS SELECT * FROM {table};
        CREATE TABLE {table}_progress AS SELECT progress FROM watertable_sinks WHERE name = '{table}'
    """)
    table.retry(postgres)
    assert " 0 items copied" in table.sink(postgres, *table.on_failure), "a retry alone costs no copy"

    postgres.sql(f"""
        DELETE FROM {table};
        INSERT INTO {table} SELECT * FROM {table}_rows;
        UPDATE watertable_sinks SET progress = (SELECT progress FROM {table}_progress) WHERE name = '{table}'
    """)
    assert ids_in(postgres, table) == ["b"]
    url = postgres.url.replace("127.0.0.1", host)
    table.sink(url, *table.on_failure)
    assert table.is_mirrored(postgres)
    assert " 0 items copied" in table.sink(url, *table.on_failure)


def test_a_standby_and_a_retry_say_that_the_active_sink_has_no_failure_table(node, postgres, start):
    table = Table(node, {"id": "a"})
    table.sink(postgres, *table.on_failure)
    start([node], table, "--to", postgres.url).reaches("FOLLOWING")
    standby = start([node], table, "--to", postgres.url, *table.on_failure)
    assert problem_with(standby, "the active sink has no --on-failure")["phase"] == "STANDING_BY"
    assert "the active sink has no --on-failure" in table.retry(postgres, code=1)
