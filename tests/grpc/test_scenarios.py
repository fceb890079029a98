"""What each client must do."""

import base64
import re
import socket
import time
import uuid

import pytest
from conftest import AGENTS
from harness.closed import allow, until

# Rust's names its stream by its ARN, and tells its program of each interruption.
NEW_CLIENTS = [language for language in AGENTS if language != "rust"]
# The members of the call `process`; see test_process.py.
PROCESS = {"name": "worker", "workers": 1, "until_idle": True, "credit": 5, "skip_gaps": False, "transactions": False}
PROCESS |= {"first_millis": 0, "millis": 0, "poison": -1, "failures": 0, "on_error": "retry", "stop_at": -1}


def item(id, n=None, **texts):
    number = {} if n is None else {"n": {"N": str(n)}}
    return {"id": {"S": id}} | number | {name: {"S": text} for name, text in texts.items()}


def create(agent, **members):
    table = {"table": f"t{uuid.uuid4().hex}"}
    agent("create", **table, **{"key": "id:S", "partitions": 1} | members)
    return table


def numbers(items):
    return [int(it["n"]["N"]) for it in items]


def fill(agent, table, count, keys=10, first=0):
    """Writes the numbers from `first` on, in order for each key."""
    for start in range(first, first + count, keys):
        chunk = range(start, min(start + keys, first + count))
        agent("batch_write", **table, put=[item(str(n % keys), n) for n in chunk], delete=[])


def test_values_lose_nothing(agent):
    table = create(agent)
    texts = ["0", "-1.5", "0.1", "9007199254740993", "1" * 38, "0." + "1" * 38, "1" + "0" * 60, "0.0000000001"]
    whole = item("a", text="\0é😀", empty="") | {
        "numbers": {"L": [{"N": text} for text in texts]},
        "nested": {"M": {"none": {"NULL": True}, "no": {"BOOL": False}, "map": {"M": {}}, "list": {"L": []}}},
        "bytes": {"B": "AP8="},
        "sets": {"L": [{"SS": ["x"]}, {"NS": ["1" * 38]}, {"BS": ["AP8="]}]},
    }
    agent("put", **table, item=whole)
    assert agent("get", **table, key=item("a")) == whole
    assert agent("get", **table, key=item("b")) is None


def test_tables_writes_and_their_rejections(agent):
    table = create(agent, partitions=2)
    assert table["table"] in agent("list")
    assert agent("describe", **table) == {"partitions": 2, "stream": False}
    new = {"item": item("a", 1), "condition": "attribute_not_exists(id)"}
    agent("put", **table, **new)
    assert agent.error("put", **table, **new) == "ConditionFailed"
    add = {"key": item("a"), "expression": "ADD n :two", "values": {":two": {"N": "2"}}}
    assert agent("update", **table, **add) == item("a", 3)
    assert agent.error("delete", **table, key=item("a"), condition="attribute_not_exists(n)") == "ConditionFailed"
    assert agent("delete", **table, key=item("a")) == item("a", 3)
    assert agent.error("put", **table, item={"other": {"S": "a"}}) == "Rejected"
    agent("drop", **table)
    assert agent.error("describe", **table) == "NotFound"


def test_pages_and_batches_of_any_size(agent):
    table = create(agent, sort="n:N")
    agent("batch_write", **table, put=[item("a", n) for n in range(130)], delete=[])
    agent("batch_write", **table, put=[item("b", 0)], delete=[item("a", n) for n in range(10)])
    query = {"expression": "id = :id", "values": {":id": {"S": "a"}}, "page_size": 7}
    assert numbers(agent("query", **table, **query)) == list(range(129, 9, -1))
    assert len(agent("scan", **table, page_size=50)) == 121
    found = agent("batch_get", **table, keys=[item("a", n) for n in range(150)])
    assert sorted(numbers(found)) == list(range(10, 130))


def test_a_transaction_does_all_or_nothing(agent):
    table = create(agent, partitions=2)
    agent("commit", **table, put=[item("a"), item("b")], condition="attribute_not_exists(id)")
    assert (
        agent.error("commit", **table, put=[item("c"), item("b")], condition="attribute_not_exists(id)") == "Cancelled"
    )
    assert agent("transact_get", **table, keys=[item("a"), item("c")]) == [item("a"), None]


def test_changes_resume_at_a_position_in_another_process(agent, start):
    table = create(agent, stream=True, partitions=2)
    agent("put", **table, item=item("before", 0))
    position = agent("changes", **table, start="latest", count=0)["position"]
    for n in range(1, 10):
        agent("put", **table, item=item(str(n % 3), n))
    first = start(agent.language)("changes", **table, position=position, count=4)
    agent("stream_off", **table)
    rest = start(agent.language)("changes", **table, position=first["position"], count=100)
    assert sorted(numbers(first["items"] + rest["items"])) == list(range(1, 10))


@pytest.mark.parametrize("language", NEW_CLIENTS)
def test_a_position_is_of_one_stream(cluster, agent):
    table, other = create(agent, stream=True), create(agent, stream=True)
    position = agent("changes", **table, start="latest", count=0)["position"]
    assert agent.error("changes", **other, position=position, count=0) == "Rejected"
    for change in ("disable", "enable"):
        cluster.run("stream", change, table["table"])
    assert agent.error("changes", **table, position=position, count=1) == "Gap"


def test_a_consumer_has_every_start_and_repeats_only_what_is_not_acknowledged(agent):
    table = create(agent, stream=True)

    def read(name, count, **members):
        return agent("consume", **table, name=name, count=count, **{"acknowledge": True} | members)

    agent("put", **table, item=item("a", 1))
    read("latest", 0, start="latest")
    began = time.time()
    until("the clock has moved", lambda: time.time() > began + 0.01)
    for id, n in [("a", 2), ("b", 3)]:
        agent("put", **table, item=item(id, n))
    assert numbers(read("latest", 2)["items"]) == [2, 3]
    assert numbers(read("time", 2, start=int(began * 1000) + 5)["items"]) == [2, 3]
    assert sorted(numbers(read("copy", 2, start="snapshot")["items"])) == [2, 3]
    assert numbers(read("some", 1, filter='{"eventName":["MODIFY"]}')["items"]) == [2]
    assert numbers(read("own", 1, acknowledge=False)["items"]) == [1]
    first = read("own", 1, positions=True)
    assert (numbers(first["items"]), numbers(read("own", 2)["items"])) == ([1], [2, 3])
    assert numbers(read("other", 2, position=first["position"])["items"]) == [2, 3]


def test_the_first_resolved_time_follows_all_of_an_earlier_transaction(agent):
    table = create(agent, stream=True, partitions=3)
    agent("commit", **table, put=[item(str(n)) for n in range(12)], condition="attribute_not_exists(id)")
    followed, consumed = agent("resolved", **table)
    for *committed, resolved in (followed, consumed):
        assert committed == [followed[0]] * 12
        assert 0 < followed[0] <= resolved


def test_errors_say_whether_a_write_may_have_happened(cluster, start, language):
    put = {"table": "any", "item": item("a")}
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert start(language, [f"127.0.0.1:{closed.getsockname()[1]}"], timeout=2).error("put", **put) == "Unavailable"
    assert start(language, access_key="wrong:" + "s" * 40).error("put", **put) == "Rejected"


def test_a_write_whose_handshake_gets_no_response_goes_to_another_node(cluster, start):
    with socket.create_server(("127.0.0.1", 0)) as mute:
        agent = start("rust", [f"127.0.0.1:{mute.getsockname()[1]}", cluster.nodes[0].address])
        assert create(agent)["table"] in agent("list")


def test_a_key_that_may_not_describe_its_table_can_write(cluster, start, language):
    table = create(start(language))
    writer = start(language, access_key=cluster.key(f"writer-{language}", allow("dynamodb:PutItem")))
    writer("put", **table, item=item("a"))


def test_calls_go_to_the_leader(cluster, start):
    """All clients must choose the same nodes as that of Rust, which shares the nodes' code."""
    texts = ["k" * size for size in (1, 2, 5, 7, 13, 15, 30, 31, 70, 100, 126)] + ["a\0b", "é"]
    digits = ["0", "1", "-1", "10", "12.5", "-0.001", "123456789", "1" * 38, "5e100", "-7e-100", "100", "99"]
    keys = {"S": texts, "N": digits, "B": [base64.b64encode(bytes([0, n, 255])).decode() for n in range(10)]}
    agents = {language: start(language, [cluster.nodes[0].address]) for language in AGENTS}
    tables = {kind: create(agents["rust"], key=f"id:{kind}", partitions=6) for kind in keys}
    secret = {"Authorization": "Basic " + base64.b64encode(cluster.admin.encode()).decode()}

    def counts():
        pages = [node.http("GET", "/metrics", headers=secret)[1] for node in cluster.nodes]
        pattern = r'watertable_operations_total\{operation="GetItem".*\} (\d+)'
        return [sum(map(int, re.findall(pattern, page))) for page in pages]

    def spread(agent):
        before = counts()
        for kind, values in keys.items():
            # Each key weighs differently, so that two mistakes do not cancel out.
            for value in [value for at, value in enumerate(values) for _ in range(1 + at % 4)]:
                agent("get", **tables[kind], key={"id": {kind: value}})
        return tuple(after - earlier for after, earlier in zip(counts(), before, strict=True))

    def agree():
        """Leaders may still move."""
        spreads = {spread(start(language, [cluster.nodes[0].address])) for language in agents}
        return len(spreads) == 1 and all(*spreads)

    until("all clients agree", agree)
