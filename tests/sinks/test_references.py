"""Mirrors in PostgreSQL that refer to each other, and that have the user's own indexes."""

import contextlib

import pytest
from accidents import blocked_inserts, empty, refusing_all
from conftest import Table, numbered, problem_with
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

    def sink(self, *flags):
        return self.node.run("sink", *self.words, "--until-idle", *flags)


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


def test_a_sink_waits_for_the_customer_of_an_order_and_deletes_nothing_meanwhile(node, postgres, start):
    shop = Shop(node, postgres)
    notes = new_name()
    postgres.sql(f"CREATE TABLE {notes} (id text REFERENCES {shop.orders} {CASCADE})")
    postgres.sql(f"INSERT INTO {notes} VALUES ('first')")
    shop.orders.put({"id": "first", "customer": "cy"})
    shop.customers.delete(id="ann")
    assert "foreign key" in node.run("sink", *shop.words, "--until-idle", *shop.orders.on_failure, code=1)

    sink = start([node], *shop.words, *shop.orders.on_failure)
    assert problem_with(sink, "once the items satisfy this constraint")["phase"] == "WAITING"
    shop.customers.put({"id": "cy"})
    sink.reaches("FOLLOWING")
    assert shop.customers.is_mirrored(postgres)
    assert shop.orders.is_mirrored(postgres)
    assert postgres.sql(f"SELECT id FROM {notes}") == [("first",)]
    assert [table["changes"] for table in sink.reports()[-1]["tables"]] == [2, 1], "repeated writes count once"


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


def test_no_deletion_cascades_through_the_outdated_row_of_a_refused_item(node, postgres, start):
    shop = Shop(node, postgres)
    notes = new_name()
    postgres.sql(f"CREATE TABLE {notes} (id text REFERENCES {shop.orders} {CASCADE})")
    postgres.sql(f"INSERT INTO {notes} VALUES ('first')")
    shop.orders.put({"id": "first", "customer": "bob", "note": "PostgreSQL refuses \0"})
    shop.customers.delete(id="ann")

    problem_with(start([node], *shop.words, *shop.orders.on_failure), "until the item is corrected")
    shop.orders.put({"id": "first", "customer": "bob"})
    until("the mirrors are right", lambda: shop.customers.is_mirrored(postgres) and shop.orders.is_mirrored(postgres))
    assert postgres.sql(f"SELECT id FROM {notes}") == [("first",)]
