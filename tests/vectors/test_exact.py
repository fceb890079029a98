"""On three nodes, searches equal numpy's results: under overwrites, deletes, splits, backfills and kills.

The table has stable items, which are written once, and changing items. While a writer changes the latter, a search
must have the right score for the version of each item that it returns, and must miss no stable item. After the writer
has stopped, every node must return exactly numpy's ranking.
"""

import concurrent.futures
import contextlib
import itertools
import threading

import numpy
import pytest
from harness.load.cluster import Cluster, Rejected, wait_until
from harness.load.programs import Program
from harness.served import KEY, PROGRAM
from reference import (
    FUNCTIONS,
    TOLERANCE,
    distance,
    index_of,
    item_of,
    nearest,
    random_vector,
    random_vectors,
    ranking_of,
    scores_of,
    search_request,
    until_exact,
)

TABLE = "documents"
STABLE_ITEMS = 400
CHANGING_ITEMS = 100
BATCH_ITEMS = 25
# Large items make a backfill take many steps, so that a split or a kill falls into it.
PADDING = {"S": "x" * 40_000}
# How many writes and searches follow each event.
PROGRESS_CALLS = 20


class Table:
    """The table, and what numpy knows of it."""

    def __init__(self, cluster, program):
        self.cluster = cluster
        self.program = program
        self.stable = random_vectors(seed=1, count=STABLE_ITEMS)
        self.changing = {}
        # Every vector that was ever sent for a changing item. The item's attribute `version` is the position here.
        self.versions = []
        self.generator = numpy.random.default_rng(2)
        self.writes = 0
        self.searches = 0

    def create(self, functions, attributes=None):
        request = {"TableName": TABLE, "BillingMode": "PAY_PER_REQUEST"} | KEY
        self.cluster.call("CreateTable", request | {"VectorIndexes": [index_of(function) for function in functions]})
        self.wait_until_active()
        items = [item_of(key, vector) | (attributes or {}) for key, vector in self.stable.items()]
        for start in range(0, len(items), BATCH_ITEMS):
            unwritten = {TABLE: [{"PutRequest": {"Item": item}} for item in items[start : start + BATCH_ITEMS]]}
            while unwritten:
                unwritten = self.cluster.call("BatchWriteItem", {"RequestItems": unwritten})["UnprocessedItems"]
        for function in functions:
            self.check_every_vector(function)

    def describe(self):
        return self.cluster.call("DescribeTable", {"TableName": TABLE})["Table"]

    def wait_until_active(self):
        def is_active():
            description = self.describe()
            statuses = {index["IndexStatus"] for index in description.get("VectorIndexes", [])}
            return statuses | {description["TableStatus"]} == {"ACTIVE"}

        wait_until("the table and its indexes are active", is_active)

    def add_index(self, function):
        self.cluster.call("UpdateTable", {"TableName": TABLE, "VectorIndexUpdates": [{"Create": index_of(function)}]})

    def delete_index(self, function):
        deletion = {"Delete": {"IndexName": function}}
        self.cluster.call("UpdateTable", {"TableName": TABLE, "VectorIndexUpdates": [deletion]})
        self.wait_until_active()

    def split(self, partitions):
        self.cluster.run(self.program, "table", "split", TABLE, "--partitions", str(partitions))

    @contextlib.contextmanager
    def killed(self, node):
        node.kill()
        yield
        node.start(self.program)
        self.cluster.run(self.program, "cluster", "status", "--wait", "--nodes", "3")

    def write(self):
        """Puts, updates or deletes one changing item, or removes its vector."""
        key = f"changing-{self.generator.integers(CHANGING_ITEMS)}"
        target = {"TableName": TABLE, "Key": {"id": {"S": key}}}
        kind = self.generator.choice(["put", "update", "delete", "remove"], p=[0.4, 0.3, 0.2, 0.1])
        vector = random_vector(self.generator)
        item = item_of(key, vector) | {"version": {"N": str(len(self.versions))}}
        self.versions.append(vector)
        if kind == "put":
            self.cluster.call("PutItem", {"TableName": TABLE, "Item": item})
        elif kind == "update":
            update = {"UpdateExpression": "SET embedding = :embedding, version = :version"}
            update["ExpressionAttributeValues"] = {":embedding": item["embedding"], ":version": item["version"]}
            self.cluster.call("UpdateItem", target | update)
        elif kind == "delete":
            self.cluster.call("DeleteItem", target)
        else:
            self.cluster.call("UpdateItem", target | {"UpdateExpression": "REMOVE embedding"})
        if kind in ("put", "update"):
            self.changing[key] = vector
        else:
            self.changing.pop(key, None)
        self.writes += 1

    def search(self, function, query, count, node=None):
        request = search_request(TABLE, function, query, count) | {"ProjectionExpression": "id, version"}
        return self.cluster.call("SearchVectors", request, node)

    def check_beside_writes(self, function, query):
        count = 50
        response = self.search(function, query, count)
        ranking = ranking_of(response)
        found = {}
        for result in response["SearchResults"]:
            item = result["Item"]
            key = item["id"]["S"]
            found[key] = self.stable[key] if key in self.stable else self.versions[int(item["version"]["N"])]
        assert len(found) == len(ranking) == count
        assert dict(ranking) == pytest.approx(scores_of(function, found, query), abs=TOLERANCE)
        distances = [distance(function, score) for _, score in ranking]
        assert distances == sorted(distances)
        for key, score in nearest(function, self.stable, query, count):
            assert key in found or distance(function, score) > distances[-1] - TOLERANCE, f"{key} is missing"
        self.searches += 1

    def check_on_all_nodes(self, function, query, count):
        vectors = self.stable | self.changing
        for node in self.cluster.nodes:

            def search(node=node):
                return ranking_of(self.search(function, query, count, node))

            until_exact(search, function, vectors, query, count)

    def check_every_vector(self, function):
        """Compares searches with numpy until each vector has been in a result or has been the query."""
        vectors = self.stable | self.changing
        self.check_on_all_nodes(function, random_vector(self.generator), count=1)
        unseen = dict(vectors)
        while unseen:
            _, query = unseen.popitem()
            self.check_on_all_nodes(function, query, count=100)
            for key, _ in nearest(function, vectors, query, count=100):
                unseen.pop(key, None)

    @contextlib.contextmanager
    def under_load(self, functions, rebuilt=None):
        """Writes and searches meanwhile. Yields a function that waits for more of both.

        The index `rebuilt` is searched, too. It may be missing or backfilling, but must never return a part.
        """
        stopping = threading.Event()

        def keep_writing():
            while not stopping.is_set():
                self.write()

        def keep_searching():
            generator = numpy.random.default_rng(3)
            for function in itertools.cycle([*functions, rebuilt] if rebuilt else functions):
                if stopping.is_set():
                    return
                try:
                    self.check_beside_writes(function, random_vector(generator))
                except Rejected as error:
                    is_unready = "backfilling" in str(error) or "does not have the specified index" in str(error)
                    if function != rebuilt or not is_unready:
                        raise

        def wait_for_progress():
            writes = self.writes + PROGRESS_CALLS
            searches = self.searches + PROGRESS_CALLS

            def has_progressed():
                self.cluster.check_alive()
                for task in tasks:
                    if task.done():
                        task.result()
                return self.writes >= writes and self.searches >= searches

            wait_until("writes and searches go on", has_progressed)

        with concurrent.futures.ThreadPoolExecutor() as threads:
            tasks = [threads.submit(keep_writing), threads.submit(keep_searching)]
            try:
                wait_for_progress()
                yield wait_for_progress
                wait_for_progress()
            finally:
                stopping.set()
        for task in tasks:
            task.result()


@pytest.fixture
def table(tmp_path):
    program = Program(PROGRAM)
    with contextlib.closing(Cluster(tmp_path, ["--partitions", "2"])) as cluster:
        for _ in range(3):
            cluster.add(program)
        cluster.run(program, "cluster", "status", "--wait", "--nodes", "3")
        yield Table(cluster, program)
        cluster.check_alive()


def test_searches_are_exact_under_writes_splits_and_kills(table):
    table.create(FUNCTIONS)
    with table.under_load(FUNCTIONS) as wait_for_progress:
        for node, partitions in zip(table.cluster.nodes, (3, 5, 8), strict=True):
            table.split(partitions)
            wait_for_progress()
            with table.killed(node):
                wait_for_progress()
    for function in FUNCTIONS:
        table.check_every_vector(function)

    for node in table.cluster.nodes:
        node.kill()
    for node in table.cluster.nodes:
        node.start(table.program)
    for function in FUNCTIONS:
        table.check_every_vector(function)


@pytest.mark.parametrize("function", FUNCTIONS)
def test_an_index_that_is_added_again_is_exact_after_a_split_and_a_kill_in_its_backfill(table, function):
    position = FUNCTIONS.index(function)
    other = FUNCTIONS[position - 1]
    table.create([function, other], {"padding": PADDING})
    with table.under_load([other], rebuilt=function) as wait_for_progress:
        table.delete_index(function)
        # These writes outdate the entries of the deleted index.
        wait_for_progress()
        table.add_index(function)
        table.split(4)
        table.wait_until_active()
        wait_for_progress()

        # A deletion cancels a backfill, and the next index begins while the old entries are still being removed.
        table.delete_index(function)
        table.add_index(function)
        table.delete_index(function)
        table.add_index(function)
        with table.killed(table.cluster.nodes[position]):
            table.wait_until_active()
    table.check_every_vector(function)
    table.check_every_vector(other)
