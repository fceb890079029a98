"""Who made a change, and in which trace.

The call `writers` reads `count` changes of a table twice, with `changes` and with `process`. It returns both lists,
with `[name, traceparent]` for each change that names its writer.
"""

import pytest
from harness.closed import Cluster
from test_scenarios import NEW_CLIENTS, PROCESS, create, item

pytestmark = pytest.mark.parametrize("language", NEW_CLIENTS)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """One node is enough. Its access key is named `admin`."""
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    try:
        yield cluster.start(1)
    finally:
        cluster.end()


def traceparent(number):
    return f"00-{number:032x}-00aabbccddeeff01-01"


def assert_writers(agent, table, expected):
    assert agent("writers", **table, count=len(expected)) == [expected, expected]


def test_each_kind_of_write_carries_its_own_traceparent(agent):
    table = create(agent, stream=True, record_writers=True)
    add = {"expression": "ADD n :one", "values": {":one": {"N": "1"}}}
    agent("put", **table, item=item("a"), traceparent=traceparent(1))
    agent("update", **table, key=item("a"), **add, traceparent=traceparent(2))
    agent("delete", **table, key=item("a"), traceparent=traceparent(3))
    agent("batch_write", **table, put=[item("b")], delete=[], traceparent=traceparent(4))
    agent("commit", **table, put=[item("c")], traceparent=traceparent(5))
    agent("put", **table, item=item("d"))
    traced = [["admin", traceparent(number)] for number in range(1, 6)]
    assert_writers(agent, table, [*traced, ["admin", None]])


def test_the_transaction_of_a_handler_carries_its_traceparent(agent):
    source = create(agent, stream=True)
    totals = create(agent, stream=True, record_writers=True)
    agent("put", **source, item=item("a", 1))
    options = PROCESS | {"transactions": True, "totals": totals["table"], "traceparent": traceparent(7)}
    agent("process", **source, **options)
    assert_writers(agent, totals, [["admin", traceparent(7)]])


def test_an_invalid_traceparent_is_ignored_and_fails_no_write(agent):
    table = create(agent, stream=True, record_writers=True)
    invalid = ["", "nonsense", traceparent(0), f"{traceparent(1)}\n", "é😀", "0" * 100_000]
    for number, text in enumerate(invalid):
        agent("put", **table, item=item("a", number), traceparent=text)
    assert_writers(agent, table, [["admin", None]] * len(invalid))


def test_changes_name_their_writer_only_while_the_table_asks_for_it(agent):
    table = create(agent, stream=True)
    assert agent("records_writers", **table) is False
    agent("put", **table, item=item("before"), traceparent=traceparent(1))
    agent("set_record_writers", **table, record_writers=True)
    assert agent("records_writers", **table) is True
    agent("put", **table, item=item("during"), traceparent=traceparent(2))
    agent("set_record_writers", **table, record_writers=False)
    agent("put", **table, item=item("after"), traceparent=traceparent(3))
    assert_writers(agent, table, [None, ["admin", traceparent(2)], None])
