"""Mirrors in PostgreSQL that refer to each other, and that have the user's own indexes."""

import contextlib
import json

import pytest
from accidents import blocked_inserts, empty, refusing_all
from conftest import Table, numbered, problem_with
from harness.nodes import until
from harness.served import new_name

DEFERRED = "DEFERRABLE INITIALLY DEFERRED"
CASCADE = f"ON DELETE CASCADE {DEFERRED}"
# The sink checks deferred constraints before a commit. That check cannot foresee the trigger of these tests.
KINDS_OF_REFERENCES = pytest.mark.parametrize("by_trigger", [False, True], ids=["foreign key", "trigger"])


class Shop:
    """Two mirrors of one sink. Orders refer to customers, and the sink writes the customers first."""

    def __init__(self, node, postgres, by_trigger=False):
        self.node, self.postgres = node, postgres
        self.customers = Table(node, {"id": "ann"}, {"id": "bob"}, name=f"a{new_name()}")
        self.orders = Table(node, {"id": "first", "customer": "ann"}, name=f"b{new_name()}")
        self.words = [self.customers, self.orders, "--to", postgres.url, "--column", f"{self.orders}.customer:text"]
        self.sink()
        if by_trigger:
            self.add_trigger()
        else:
            postgres.sql(f"ALTER TABLE {self.orders} ADD FOREIGN KEY (customer) REFERENCES {self.customers} {DEFERRED}")

    def add_trigger(self):
        """Has each commit check that the written orders have customers."""
        self.postgres.sql(
            f"CREATE FUNCTION check_{self.orders}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
            f"IF current_query() = 'COMMIT' AND NEW.customer NOT IN (SELECT id FROM {self.customers}) "
            "THEN RAISE 'no such customer'; END IF; "
            "RETURN NULL; END $$"
        )
        self.postgres.sql(
            f"CREATE CONSTRAINT TRIGGER has_customer AFTER INSERT OR UPDATE ON {self.orders} "
            f"DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION check_{self.orders}()"
        )

    def errors(self):
        """The error that the failure table has for each order."""
        failures = self.node.db.scan(TableName=f"{self.orders}-failures", ConsistentRead=True)["Items"]
        return {json.loads(failure["Key"]["S"])["id"]: failure["Error"]["S"] for failure in failures}

    def sink(self, *flags, code=0):
        return self.node.run("sink", *self.words, "--until-idle", *flags, code=code)

    def add_note(self):
        """Makes a table of the user's own, whose only row refers to the first order."""
        self.notes = new_name()
        self.postgres.sql(f"CREATE TABLE {self.notes} (id text REFERENCES {self.orders} {CASCADE})")
        self.postgres.sql(f"INSERT INTO {self.notes} VALUES ('first')")

    def has_note(self):
        return self.postgres.sql(f"SELECT id FROM {self.notes}") == [("first",)]

    def is_mirrored(self):
        return self.customers.is_mirrored(self.postgres) and self.orders.is_mirrored(self.postgres)


@pytest.mark.parametrize("is_new_copy", [False, True])
def test_a_customer_goes_together_with_the_reference_to_it(node, postgres, is_new_copy):
    shop = Shop(node, postgres)
    shop.add_note()
    with shop.orders.gap() if is_new_copy else contextlib.nullcontext():
        shop.orders.put({"id": "first", "customer": "bob"})
    shop.customers.delete(id="ann")

    shop.sink()
    assert shop.customers.is_mirrored(postgres)
    assert shop.orders.is_mirrored(postgres)
    assert shop.has_note()


@KINDS_OF_REFERENCES
def test_a_retry_that_violates_a_reference_does_not_stop_the_sink(node, postgres, by_trigger):
    shop = Shop(node, postgres, by_trigger)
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
    shop.add_note()
    shop.orders.put({"id": "first", "customer": "cy"})
    shop.customers.delete(id="ann")
    assert "foreign key" in node.run("sink", *shop.words, "--until-idle", *shop.orders.on_failure, code=1)

    sink = start([node], *shop.words, *shop.orders.on_failure)
    assert problem_with(sink, "once the items satisfy this constraint")["phase"] == "WAITING"
    shop.customers.put({"id": "cy"})
    sink.reaches("FOLLOWING")
    assert shop.customers.is_mirrored(postgres)
    assert shop.orders.is_mirrored(postgres)
    assert shop.has_note()
    assert [table["changes"] for table in sink.reports()[-1]["tables"]] == [2, 1], "repeated writes count once"


def test_an_order_waits_only_as_long_as_its_customer_is_refused(node, postgres, start):
    shop = Shop(node, postgres)
    on_failure = shop.customers.on_failure
    sink = start([node], *shop.words, *on_failure)
    sink.reaches("FOLLOWING")
    with refusing_all(postgres, shop.customers):
        shop.customers.put({"id": "cy"})
        until("the customer is in the failure table", shop.customers.failed_ids)
        shop.orders.put({"id": "second", "customer": "cy"})
        problem_with(sink, "once the items satisfy this constraint")
        # So much that the sink would like to commit before it has caught up.
        shop.orders.put(*numbered(60, customer="ann", text="x" * 350_000))
    until("the mirrors are right", shop.is_mirrored)


@KINDS_OF_REFERENCES
def test_an_orphan_in_the_failure_table_does_not_keep_a_needed_customer_from_being_retried(
    node, postgres, start, by_trigger
):
    shop = Shop(node, postgres, by_trigger)
    on_failure = shop.orders.on_failure
    with refusing_all(postgres, shop.customers), refusing_all(postgres, shop.orders):
        shop.customers.put({"id": "cy"})
        shop.orders.put({"id": "orphan", "customer": "nobody"})
        shop.sink(*on_failure)
    shop.orders.put({"id": "second", "customer": "cy"})

    sink = start([node], *shop.words, *on_failure)
    sink.reaches("FOLLOWING")
    assert shop.customers.is_mirrored(postgres)
    assert shop.orders.failed_ids() == ["orphan"]
    shop.orders.delete(id="orphan")
    until("the mirrors are right", shop.is_mirrored)


def test_bad_rows_in_the_failure_table_do_not_keep_a_needed_row_of_their_table_from_being_retried(
    node, postgres, start
):
    shop = Shop(node, postgres)
    orders = shop.orders
    shop.words += ["--column", f"{orders}.follows:text", "--column", f"{orders}.code:text", *orders.on_failure]
    shop.sink("--copy-again")
    postgres.sql(f"ALTER TABLE {orders} ADD FOREIGN KEY (follows) REFERENCES {orders} DEFERRABLE INITIALLY DEFERRED")
    postgres.sql(f"ALTER TABLE {orders} ADD UNIQUE (code) DEFERRABLE INITIALLY DEFERRED")
    orders.put({"id": "original", "code": "x"})
    shop.sink()
    with refusing_all(postgres, orders):
        orders.put({"id": "orphan", "customer": "nobody"}, {"id": "follower", "follows": "orphan"})
        orders.put({"id": "duplicate", "code": "x"}, {"id": "needed", "customer": "cy"})
        shop.sink()
    # The needed order links two changes that are still in the stream.
    shop.customers.put({"id": "cy"})
    orders.put({"id": "last", "follows": "needed"})

    start([node], *shop.words).reaches("FOLLOWING")
    assert {item["id"] for item in postgres.items(orders)} == {"first", "original", "needed", "last"}
    until("the needed order has left the failure table", lambda: "needed" not in shop.errors())
    errors = shop.errors()
    assert errors.keys() == {"orphan", "follower", "duplicate"}
    assert "(customer)=(nobody) is not present" in errors["orphan"]
    assert "(follows)=(orphan) is not present" in errors["follower"]
    assert "(code)=(x) already exists" in errors["duplicate"]


def test_a_retry_writes_exactly_the_rows_that_postgresql_accepts(node, postgres):
    table = Table(node, {"id": "old", "up": "gone"}, {"id": "parent", "code": "p"}, {"id": "child", "up": "p"})
    flags = ["--column", "up:text", "--column", "code:text", *table.on_failure]
    table.sink(postgres, *flags)
    deferred = "DEFERRABLE INITIALLY DEFERRED"
    postgres.sql(f"ALTER TABLE {table} ADD UNIQUE (code)")
    postgres.sql(f"ALTER TABLE {table} ADD FOREIGN KEY (up) REFERENCES {table} (code) {deferred} NOT VALID")
    with refusing_all(postgres, table):
        # PostgreSQL does not check a reference that stays as it is.
        table.put({"id": "old", "up": "gone", "n": 1})
        table.put({"id": "parent", "code": "changed"}, {"id": "orphan", "up": "nobody"})
        # The row that is referred to sorts last, and the bad rows lie between the two.
        table.put({"id": "a", "up": "z"}, {"id": "z", "code": "z"})
        table.sink(postgres, *flags)

    assert "still refuses 2 items" in table.retry(postgres, code=1)
    assert table.failed_ids() == ["orphan", "parent"]
    rows = {item["id"]: item for item in postgres.items(table)}
    assert rows.keys() == {"a", "child", "old", "parent", "z"}
    assert rows["old"]["n"] == 1


def test_a_retry_writes_rows_that_are_valid_only_together_beside_a_bad_row(node, postgres):
    table = Table(node, {"id": "a", "code": "1"}, {"id": "z", "code": "2"})
    flags = ["--column", "up:text", "--column", "code:text", *table.on_failure]
    table.sink(postgres, *flags)
    postgres.sql(f"ALTER TABLE {table} ADD UNIQUE (code) DEFERRABLE INITIALLY DEFERRED")
    postgres.sql(f"ALTER TABLE {table} ADD FOREIGN KEY (up) REFERENCES {table} DEFERRABLE INITIALLY DEFERRED")
    with refusing_all(postgres, table):
        table.put({"id": "a", "code": "2"}, {"id": "z", "code": "1"})
        table.put({"id": "b", "up": "y"}, {"id": "y", "up": "b"})
        table.put({"id": "m", "up": "Doe, John"})
        table.sink(postgres, *flags)

    table.retry(postgres, code=1)
    assert table.failed_ids() == ["m"]
    codes = {item["id"]: item.get("code") for item in postgres.items(table)}
    assert codes == {"a": "2", "b": None, "y": None, "z": "1"}


def test_a_retry_leaves_out_only_the_row_that_a_deferred_trigger_refuses(node, postgres):
    shop = Shop(node, postgres)
    orders = shop.orders
    postgres.sql(
        f"CREATE FUNCTION check_{orders}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
        "IF NEW.customer = 'bob' THEN RAISE 'this customer is barred'; END IF; RETURN NULL; END $$"
    )
    postgres.sql(
        f"CREATE CONSTRAINT TRIGGER is_allowed AFTER INSERT ON {orders} "
        f"DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION check_{orders}()"
    )
    with refusing_all(postgres, orders):
        orders.put({"id": "barred", "customer": "bob"}, {"id": "good", "customer": "ann"})
        shop.sink(*orders.on_failure)

    node.run("sink", "retry", shop.customers, orders, "--to", postgres.url, *orders.on_failure, code=1)
    assert shop.errors() == {"barred": "this customer is barred"}
    assert {item["id"] for item in postgres.items(orders)} == {"first", "good"}


@pytest.mark.parametrize(("bad_table", "referred"), [("orders", "id"), ("customers", "id"), ("customers", "email")])
def test_a_retry_with_many_needed_and_many_bad_rows_writes_each_row_only_a_few_times(
    node, postgres, bad_table, referred
):
    shop = Shop(node, postgres)
    customers, orders = shop.customers, shop.orders
    shop.words += ["--column", f"{customers}.customer:text", *orders.on_failure, "--max-refused", 0]
    shop.words += ["--column", f"{customers}.email:text", "--column", f"{orders}.sent_to:text"]
    shop.sink("--copy-again")
    postgres.sql(f"ALTER TABLE {customers} ADD UNIQUE (email)")
    postgres.sql(f"ALTER TABLE {orders} ADD FOREIGN KEY (sent_to) REFERENCES {customers} (email) {DEFERRED}")
    postgres.sql(f"ALTER TABLE {customers} ADD FOREIGN KEY (customer) REFERENCES {customers} {DEFERRED}")
    needed = [{"id": f"c{number}", "email": f"m{number}@example.com"} for number in range(200)]
    # The sink leaves out rows by the values in their errors only for up to 32 errors.
    orphans = [{"id": f"orphan{number}", "customer": f"nobody{number}"} for number in range(40)]
    with refusing_all(postgres, customers), refusing_all(postgres, orders):
        customers.put(*needed)
        getattr(shop, bad_table).put(*orphans)
        shop.sink()
    referring = {"id": "customer", "email": "sent_to"}[referred]
    orders.put(*[{"id": f"order of {customer['id']}", referring: customer[referred]} for customer in needed])
    # A sequence also counts the writes that are rolled back.
    postgres.sql(f"""
        CREATE SEQUENCE writes_{customers};
        CREATE FUNCTION count_{customers}() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN PERFORM nextval('writes_{customers}'); RETURN NEW; END $$;
        CREATE TRIGGER count BEFORE INSERT ON {customers} FOR EACH ROW EXECUTE FUNCTION count_{customers}()
    """)

    node.run("sink", "retry", customers, orders, "--to", postgres.url, *orders.on_failure, code=1)
    assert shop.errors().keys() == {orphan["id"] for orphan in orphans}
    assert len(postgres.items(customers)) == len(needed) + 2
    assert len(postgres.items(orders)) == len(needed) + 1
    # The 32 errors cost 33 writes of each row. A bisection for each needed row would cost over 200 more.
    [(writes,)] = postgres.sql(f"SELECT last_value FROM writes_{customers}")
    assert writes < 60 * len(needed)


def add_deferred_trigger(postgres, table, condition, error):
    postgres.sql(f"""
        CREATE FUNCTION check_{table}() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN IF {condition} THEN RAISE {error}; END IF; RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER is_allowed AFTER INSERT OR UPDATE ON {table}
            DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION check_{table}()
    """)


def test_a_retry_notices_that_a_row_of_one_table_makes_a_row_of_another_bad(node, postgres):
    shop = Shop(node, postgres)
    customers, orders = shop.customers, shop.orders
    shop.words += ["--column", f"{orders}.follows:text", *orders.on_failure]
    shop.sink("--copy-again")
    postgres.sql(f"ALTER TABLE {orders} ADD FOREIGN KEY (follows) REFERENCES {orders} DEFERRABLE INITIALLY DEFERRED")
    is_barred = f"EXISTS (SELECT FROM {customers} WHERE id = NEW.customer AND item ? 'barred')"
    add_deferred_trigger(postgres, orders, is_barred, "'order % is of a barred customer', NEW.id")
    with refusing_all(postgres, customers), refusing_all(postgres, orders):
        customers.put({"id": "bob", "barred": True})
        orders.put({"id": "needed", "customer": "ann"}, {"id": "bad", "customer": "bob"})
        shop.sink()
    orders.put({"id": "last", "customer": "ann", "follows": "needed"})

    node.run("sink", "retry", customers, orders, "--to", postgres.url, *orders.on_failure, code=1)
    assert {item["id"] for item in postgres.items(orders)} == {"first", "needed", "last"}
    assert shop.errors() == {"bad": "order bad is of a barred customer"}


@pytest.mark.parametrize(("delivery", "bad_sale"), [("1", "10"), ("2", "1")])
def test_a_retry_does_not_take_a_row_that_only_changes_the_error_for_a_needed_one(node, postgres, delivery, bad_sale):
    table = Table(node)
    flags = ["--column", "amount:numeric", *table.on_failure]
    table.sink(postgres, *flags)
    with refusing_all(postgres, table):
        table.put({"id": delivery, "amount": 100}, {"id": bad_sale, "amount": -5000})
        table.sink(postgres, *flags)
    stock = f"(SELECT sum(amount) FROM {table})"
    add_deferred_trigger(postgres, table, f"{stock} < 0", f"'the stock would be %', {stock}")
    table.put({"id": "sale", "amount": -10})

    table.retry(postgres, code=1)
    assert {item["id"] for item in postgres.items(table)} == {delivery, "sale"}
    assert table.failed_ids() == [bad_sale]


def test_a_sink_that_waits_for_a_moment_is_reported_as_blocked(node, postgres, start):
    shop = Shop(node, postgres, by_trigger=True)
    with refusing_all(postgres, shop.orders):
        shop.orders.put({"id": "orphan", "customer": "nobody"})
        shop.sink(*shop.orders.on_failure)
    start([node], *shop.words, *shop.orders.on_failure)

    def problem():
        sinks = json.loads(node.attempt("cluster", "status", "--output", "json").stdout)["sinks"]
        return next(sink["problem"] for sink in sinks if sink["table"] == shop.orders.name)

    assert "no such customer" in until("the status shows a failed retry", problem)
    until("the status shows that the sink has gone on", lambda: problem() is None)


def test_a_needed_customer_is_found_among_many_failures(node, postgres, start):
    shop = Shop(node, postgres)
    on_failure = [*shop.orders.on_failure, "--max-refused", 0]
    with refusing_all(postgres, shop.customers):
        # Failures are stored by their times, so the last customer is not on the first page of 2,000.
        shop.customers.put(*[{"id": f"c{number}"} for number in range(2100)])
        shop.sink(*on_failure)
    shop.orders.put({"id": "second", "customer": "c2099"})

    start([node], *shop.words, *on_failure)
    until("the mirrors are right", shop.is_mirrored)


def test_a_violation_by_other_items_does_not_end_the_retries(node, postgres, start):
    shop = Shop(node, postgres)
    on_failure = shop.orders.on_failure
    postgres.sql(f"ALTER TABLE {shop.orders} ADD CONSTRAINT not_second CHECK (id <> 'second')")
    shop.orders.put({"id": "second", "customer": "bob"})
    shop.sink(*on_failure)
    shop.orders.put({"id": "third", "customer": "cy"})
    sink = start([node], *shop.words, *on_failure)
    problem_with(sink, "once the items satisfy this constraint")
    shop.customers.put({"id": "cy"})
    sink.reaches("FOLLOWING")

    postgres.sql(f"ALTER TABLE {shop.orders} DROP CONSTRAINT not_second")
    until("the mirrors are right", shop.is_mirrored)


@KINDS_OF_REFERENCES
def test_a_running_sink_ends_a_requested_retry_that_violates_a_reference(node, postgres, start, by_trigger):
    shop = Shop(node, postgres, by_trigger)
    on_failure = shop.orders.on_failure
    with refusing_all(postgres, shop.orders):
        shop.orders.put({"id": "orphan", "customer": "nobody"})
        shop.sink(*on_failure)
    start([node], *shop.words, *on_failure).reaches("FOLLOWING")

    retry = ["sink", "retry", shop.customers, shop.orders, "--to", postgres.url, *on_failure]
    said = node.run(*retry, code=1)
    # The command may become the active process while the sink waits after its own try.
    assert "still refuses 1 item" in said or (by_trigger and "no such customer" in said)
    shop.customers.put({"id": "nobody"})
    until("the mirrors are right", shop.is_mirrored)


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


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "RESTRICT"])
def test_a_foreign_key_that_would_change_a_mirror_stops_the_sink(node, postgres, action):
    shop = Shop(node, postgres, by_trigger=True)
    postgres.sql(f"ALTER TABLE {shop.orders} ADD FOREIGN KEY (customer) REFERENCES {shop.customers} ON DELETE {action}")
    shop.customers.delete(id="ann")

    assert "NO ACTION" in shop.sink(code=1)
    assert postgres.sql(f"SELECT customer FROM {shop.orders}") == [("ann",)]


def test_a_foreign_key_that_cannot_be_deferred_is_refused_before_any_deletion(node, postgres):
    shop = Shop(node, postgres, by_trigger=True)
    postgres.sql(f"ALTER TABLE {shop.orders} ADD FOREIGN KEY (customer) REFERENCES {shop.customers} ON DELETE RESTRICT")
    shop.customers.put({"id": "cid"})

    assert "ON DELETE NO ACTION" in shop.sink(code=1)


@pytest.mark.parametrize("has_failure_table", [False, True])
def test_deleting_a_refused_item_lets_the_sink_go_on(node, postgres, has_failure_table):
    shop = Shop(node, postgres)
    shop.add_note()
    shop.orders.put({"id": "second", "customer": "bob"})
    shop.sink()
    # So much that the sink cannot merge all these changes with the deletion.
    for number in range(100):
        shop.orders.put({"id": "second", "customer": "bob", "note": f"\0{number}{'x' * 350_000}"})
    shop.orders.delete(id="second")

    shop.sink(*(shop.orders.on_failure if has_failure_table else []))
    assert shop.is_mirrored()
    assert shop.has_note()


def test_a_refused_item_without_a_row_is_set_aside(node, postgres):
    shop = Shop(node, postgres)
    shop.add_note()
    shop.orders.put({"id": "new", "customer": "bob", "note": "PostgreSQL refuses \0"}, {"id": "bad key \0"})

    shop.sink(*shop.orders.on_failure)
    assert shop.orders.failed_ids() == ["bad key \0", "new"]
