"""Mirrors in PostgreSQL that refer to each other, and that have the user's own indexes."""

import contextlib

import pytest
from accidents import blocked_inserts, empty, refusing_all
from conftest import Table, numbered
from harness.nodes import until
from harness.served import new_name

CASCADE = "ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED"


class Shop:
    """Two mirrors of one sink. Orders refer to customers, and the sink writes the customers first."""

    def __init__(self, node, postgres):
        self.node, self.postgres = node, postgres
        self.customers = Table(node, {"id": "ann"}, {"id": "bob"}, name=f"a{new_name()}")
        self.orders = Table(node, {"id": "first", "customer": "ann"}, name=f"b{new_name()}")
        self.words = [self.customers, self.orders, "--to", postgres.url, "--column", f"{self.orders}.customer:text"]
        self.sink()
        postgres.sql(f"ALTER TABLE {self.orders} ADD FOREIGN KEY (customer) REFERENCES {self.customers} {CASCADE}")

    def sink(self, *flags, code=0):
        return self.node.run("sink", *self.words, "--until-idle", *flags, code=code)


@pytest.mark.parametrize("is_new_copy", [False, True])
def test_a_deletion_does_not_cascade_along_a_reference_that_has_changed(node, postgres, is_new_copy):
    shop = Shop(node, postgres)
    notes = new_name()
    postgres.sql(f"CREATE TABLE {notes} (id text REFERENCES {shop.orders} {CASCADE})")
    postgres.sql(f"INSERT INTO {notes} VALUES ('first')")
    with shop.orders.gap() if is_new_copy else contextlib.nullcontext():
        shop.orders.put({"id": "first", "customer": "bob"})
    shop.customers.delete(id="ann")

    shop.sink()
    assert shop.customers.is_mirrored(postgres)
    assert shop.orders.is_mirrored(postgres)
    assert postgres.sql(f"SELECT id FROM {notes}") == [("first",)]


def test_a_retry_that_violates_a_reference_does_not_stop_the_sink(node, postgres):
    shop = Shop(node, postgres)
    on_failure = shop.orders.on_failure
    with refusing_all(postgres, shop.orders):
        shop.orders.put({"id": "orphan", "customer": "nobody"})
        shop.sink(*on_failure)
    shop.customers.put({"id": "cy"})

    shop.sink(*on_failure)
    assert shop.customers.is_mirrored(postgres)
    assert shop.orders.failed_ids() == ["orphan"]
    assert "name them all" in shop.orders.retry(postgres, code=2)


def test_an_order_without_its_customer_waits_in_the_failure_table(node, postgres):
    shop = Shop(node, postgres)
    shop.orders.put({"id": "orphan", "customer": "cy"}, {"id": "second", "customer": "bob"}, {"id": "anonymous"})
    assert "foreign key" in shop.sink(code=1)

    shop.sink(*shop.orders.on_failure)
    assert shop.orders.failed_ids() == ["orphan"]
    assert postgres.sql(f"SELECT id FROM {shop.orders} ORDER BY id") == [("anonymous",), ("first",), ("second",)]

    shop.customers.put({"id": "cy"})
    shop.sink(*shop.orders.on_failure)
    assert shop.orders.is_mirrored(postgres)
    assert shop.orders.failed_ids() == []


def test_the_deletion_of_a_row_that_the_user_refers_to_waits_in_the_failure_table(node, postgres):
    table, notes = Table(node, {"id": "a"}, {"id": "b"}), new_name()
    table.sink(postgres)
    postgres.sql(f"CREATE TABLE {notes} (about text REFERENCES {table} DEFERRABLE INITIALLY DEFERRED)")
    postgres.sql(f"INSERT INTO {notes} VALUES ('a')")
    table.delete(id="a")
    table.delete(id="b")
    table.sink(postgres, *table.on_failure)
    assert (postgres.items(table), table.failed_ids()) == ([{"id": "a"}], ["a"])

    postgres.sql(f"DELETE FROM {notes}")
    table.retry(postgres)
    assert (postgres.items(table), table.failed_ids()) == ([], [])


def test_a_running_sink_sets_aside_only_the_duplicates_of_a_unique_value(node, postgres, start):
    table = Table(node, {"id": "old", "n": 1})
    flags = ["--column", "n:integer", *table.on_failure]
    table.sink(postgres, *flags)
    postgres.sql(f"ALTER TABLE {table} ADD UNIQUE (n) DEFERRABLE INITIALLY DEFERRED")
    table.put({"id": "copy", "n": 1}, {"id": "twin1", "n": 2}, {"id": "twin2", "n": 2}, {"id": "fine", "n": 3})
    start([node], table, "--to", postgres.url, *flags).reaches("FOLLOWING")
    assert postgres.sql(f"SELECT n FROM {table} ORDER BY n") == [(1,), (2,), (3,)]
    assert table.failed_ids() in (["copy", "twin1"], ["copy", "twin2"])

    table.put({"id": "copy", "n": 4}, {"id": "twin2", "n": 5})
    until("the mirror has all items", lambda: table.is_mirrored(postgres), seconds=30)


def test_a_mirror_that_is_emptied_while_the_sink_deletes_elsewhere_is_filled_again(node, postgres, start):
    busy, emptied = Table(node, *numbered(10)), Table(node, *numbered(10))
    node.run("sink", busy, emptied, "--to", postgres.url, "--until-idle")
    busy.delete(id="009")
    busy.put({"id": "new"})
    with blocked_inserts(postgres, busy) as wait_for_insert:
        start([node], busy, emptied, "--to", postgres.url)
        wait_for_insert()
        empty(postgres, emptied)
    until("the mirror is filled again", lambda: emptied.is_mirrored(postgres), seconds=20)


def test_a_new_type_of_a_column_keeps_its_index(node, postgres):
    table = Table(node, {"id": "a", "n": 1})
    table.sink(postgres, "--column", "n:integer")
    postgres.sql(f"CREATE INDEX {table}_by_n ON {table} (n)")
    table.sink(postgres, "--column", "n:bigint", "--copy-again")
    assert postgres.sql(f"SELECT n, to_regclass('{table}_by_n') IS NOT NULL FROM {table}") == [(1, True)]


def test_a_comparison_refuses_the_name_of_another_mirror(node, postgres):
    table = Table(node, {"id": "a"})
    table.sink(postgres)
    assert f"is {table}, and not former" in node.run("sink", "verify", f"{table}=former", "--to", postgres.url, code=2)
