"""Vector indexes, and searches in them.

An agent takes and returns a vector index with all members of `index()`. `vector_indexes` returns those of a table,
each with its `status`. `search` returns a list of `{"item": …, "score": …}`. `put_vector` writes an item whose `taste`
is the language's array of 32-bit floats.
"""

import array
import concurrent.futures
import contextlib
import time
from decimal import Decimal

import grpc
import numpy
import pytest
from harness.closed import Cluster, until
from harness.served import Served
from test_scenarios import NEW_CLIENTS, create, item
from watertable import client as api
from watertable.v1 import tables_pb2

each_client = pytest.mark.parametrize("language", NEW_CLIENTS)

DRINKS = [
    item("tea", 1, shop="north", note="hot") | {"taste": {"L": [{"N": "1"}, {"N": "0"}]}},
    item("coffee", 2, shop="north", note="hot") | {"taste": {"L": [{"N": "3"}, {"N": "4"}]}},
    item("juice", 3, shop="south", note="cold") | {"taste": {"L": [{"N": "-1"}, {"N": "0"}]}},
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    try:
        yield cluster.start(3)
    finally:
        cluster.end()


@pytest.fixture(scope="module")
def plain_node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("plain"), "--memory") as node:
        yield node


@contextlib.contextmanager
def proxy(node, intercept):
    """The address of a proxy of the node. `intercept(method, request, forward)` returns each response, as bytes."""

    class Handler(grpc.GenericRpcHandler):
        def service(self, details):
            forward = channel.unary_unary(details.method)
            method = details.method.rpartition("/")[2]
            return grpc.unary_unary_rpc_method_handler(lambda request, _: intercept(method, request, forward))

    with grpc.insecure_channel(node.address) as channel:
        server = grpc.server(concurrent.futures.ThreadPoolExecutor(2), handlers=[Handler()])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            server.stop(None).wait()


@pytest.fixture
def stalled_node(plain_node):
    """Describes all vector indexes as being created. A real build ends too soon for a timeout to be certain."""

    def intercept(method, request, forward):
        if method != "DescribeTable":
            return forward(request)
        response = tables_pb2.DescribeTableResponse.FromString(forward(request))
        for described in response.table.vector_indexes:
            described.status = tables_pb2.INDEX_STATUS_CREATING
        return response.SerializeToString()

    with proxy(plain_node, intercept) as address:
        yield address


@pytest.fixture
def slow_node(plain_node):
    """Searches for longer than the 5 seconds that an attempt of another read may take, as in a large index."""

    def intercept(method, request, forward):
        if method == "SearchVectors":
            time.sleep(6)
        return forward(request)

    with proxy(plain_node, intercept) as address:
        yield address


def index(name="by-taste", **members):
    defaults = {"attribute": "taste", "dimensions": 2, "distance": None, "key": None, "filters": [], "include": None}
    return {"name": name} | defaults | members


def create_drinks(agent, *indexes):
    table = create(agent, partitions=2, vector_indexes=indexes)
    agent("batch_write", **table, put=DRINKS, delete=[])
    return table


def search(agent, table, count, index="by-taste", **options):
    """The results for the vector (2, 0), once there are `count`: a search is eventually consistent."""

    def complete_results():
        results = agent("search", **table, index=index, vector=[2, 0], **options)
        return results if len(results) == count else None

    return until(f"a search finds {count} items", complete_results)


def ids(results):
    return [result["item"]["id"]["S"] for result in results]


@each_client
@pytest.mark.parametrize(
    ("distance", "expected"),
    [
        (None, {"tea": 0, "coffee": 0.4, "juice": 2}),
        ("EUCLIDEAN", {"tea": 1, "juice": 3, "coffee": 17**0.5}),
        ("DOT_PRODUCT", {"coffee": 6, "tea": 2, "juice": -2}),
    ],
)
def test_a_search_returns_the_nearest_items_first_with_their_scores(agent, distance, expected):
    table = create_drinks(agent, index(distance=distance))
    results = search(agent, table, 3)
    assert ids(results) == list(expected)
    assert [result["score"] for result in results] == pytest.approx(list(expected.values()), abs=1e-6)


@each_client
def test_a_search_returns_ten_items_unless_it_asks_for_another_number(agent):
    table = create(agent, vector_indexes=[index(distance="EUCLIDEAN")])
    for number in range(12):
        agent("put_vector", **table, name=str(number), vector=[2, number / 4])
    results = search(agent, table, 12, top_k=100)
    assert [result["score"] for result in results] == [number / 4 for number in range(12)]
    assert search(agent, table, 10) == results[:10]
    assert search(agent, table, 1, top_k=1) == results[:1]


@each_client
def test_a_condition_chooses_the_items_and_a_projection_their_attributes(agent):
    table = create_drinks(agent, index(key="shop:S", filters=["n:N"]))
    north = {"condition": "shop = :shop", "values": {":shop": {"S": "north"}}}
    results = search(agent, table, 2, **north)
    assert ids(results) == ["tea", "coffee"]
    assert results[0]["item"] == item("tea", 1, shop="north", note="hot")

    options = {
        "condition": "shop = :shop AND #number > :one",
        "values": north["values"] | {":one": {"N": "1"}},
        "projection": "id, #vector",
        "names": {"#number": "n", "#vector": "taste"},
    }
    [result] = search(agent, table, 1, **options)
    assert result["item"] == item("coffee") | {"taste": DRINKS[1]["taste"]}


@each_client
def test_a_description_has_the_definitions(agent):
    indexes = [
        index("all", distance="COSINE"),
        index("keys", distance="DOT_PRODUCT", include=[]),
        index("some", distance="EUCLIDEAN", key="shop:S", filters=["n:N", "a:b:B"], include=["note"]),
        index("long", distance="COSINE", attribute="smell", dimensions=4096),
    ]
    table = create(agent, vector_indexes=indexes)
    assert agent("vector_indexes", **table) == [definition | {"status": "ACTIVE"} for definition in indexes]
    assert agent("vector_indexes", **create(agent)) == []


@each_client
def test_an_index_is_added_awaited_and_deleted(agent):
    table = create_drinks(agent)
    agent("create_vector_index", **table, vector_index=index(include=[]))
    agent("wait_index", **table, index="by-taste", millis=60_000)
    assert [described["status"] for described in agent("vector_indexes", **table)] == ["ACTIVE"]
    results = search(agent, table, 3)
    assert [result["item"] for result in results] == [item("tea"), item("coffee"), item("juice")]

    agent("delete_index", **table, index="by-taste")
    assert agent("vector_indexes", **table) == []
    assert agent.error("wait_index", **table, index="by-taste", millis=60_000) == "NotFound"


@each_client
def test_a_wait_also_covers_a_global_index(agent, cluster):
    table = create_drinks(agent)
    cluster.run("table", "index", "add", table["table"], "by-shop=shop:S")
    agent("wait_index", **table, index="by-shop", millis=60_000)
    described = cluster.client().describe_table(TableName=table["table"])["Table"]
    assert described["GlobalSecondaryIndexes"][0]["IndexStatus"] == "ACTIVE"


@each_client
def test_a_wait_ends_after_its_timeout(start_plain, language, stalled_node):
    agent = start_plain(language, [stalled_node])
    table = create(agent, vector_indexes=[index()])
    assert [described["status"] for described in agent("vector_indexes", **table)] == ["CREATING"]
    assert agent.error("wait_index", **table, index="by-taste", millis=300) == "Unavailable"


@each_client
def test_a_slow_search_gets_the_time_to_finish(start_plain, language, slow_node):
    agent = start_plain(language, [slow_node])
    table = create_drinks(agent, index())
    assert ids(search(agent, table, 3)) == ["tea", "coffee", "juice"]


@each_client
def test_invalid_searches_and_definitions_are_rejected(agent):
    table = create_drinks(agent, index())
    valid = table | {"index": "by-taste", "vector": [2, 0]}
    for wrong in [{"vector": [1, 2, 3]}, {"vector": []}, {"top_k": 101}, {"top_k": -1}, {"index": "absent"}]:
        assert agent.error("search", **valid | wrong) == "Rejected", wrong
    assert agent.error("search", **valid | {"table": "absent"}) == "NotFound"
    for wrong in [{"distance": "cosine"}, {"dimensions": 0}, {"dimensions": -1}]:
        definition = index("other", attribute="smell", **wrong)
        assert agent.error("create_vector_index", **table, vector_index=definition) == "Rejected", wrong


def test_python_takes_any_sequence_of_numbers(plain_node):
    floats = numpy.array([3, 4], dtype=numpy.float32)
    vectors = [(3, 4), [Decimal(3), 4.0], array.array("f", [3, 4]), floats, list(floats), numpy.array([3, 4])]
    with api.Client(plain_node.address) as client:
        definition = api.VectorIndex("near", "taste", 2, "EUCLIDEAN")
        table = client.create_table("sequences", "id:N", vector_indexes=[definition])
        for number, vector in enumerate(vectors):
            table.put({"id": number, "taste": vector})
            assert table.get({"id": number})["taste"] == [3, 4]
        until("all are found", lambda: len(table.search_vectors("near", range(3, 5))) == len(vectors))
        for vector in vectors:
            assert [result.score for result in table.search_vectors("near", vector)] == [0] * len(vectors)

        # Iterating over these gives something that converts to numbers, but not the vector that was meant.
        for wrong in ["34", b"34", ["3", "4"], numpy.array([[3], [4]])]:
            with pytest.raises(TypeError, match="sequence of numbers"):
                table.search_vectors("near", wrong)
        for wrong in [memoryview(b"34"), numpy.longdouble(3)]:
            with pytest.raises(TypeError, match="no attribute value"):
                table.put({"id": 0, "other": wrong})
