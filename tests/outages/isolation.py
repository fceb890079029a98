"""Nodes that are cut off from a table, while their clients reach all nodes."""

import contextlib
import itertools
import json
import subprocess

from harness.load.cluster import ENVIRONMENT, Cluster, wait_until
from harness.load.faults import cut_links, preload
from harness.load.story import progress
from harness.nodes import Failure

TABLE = "orders"
TAIL = ("stream", "tail", TABLE, "--from", "trim-horizon")
HALF_WRITES = 12


class Reader:
    """A command that prints records."""

    def __init__(self, program, nodes, arguments, path):
        self.name, self.path = f"`{' '.join(arguments)}` that began with {nodes[0].name}", path
        endpoints = ",".join(f"http://{node.address}" for node in nodes)
        command = [program.path, *arguments, "--endpoint", endpoints, "--output", "json"]
        with path.open("wb") as out, path.with_suffix(".log").open("wb") as log:
            self.process = subprocess.Popen(command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=out, stderr=log)

    def wait_for(self, keys):
        def received():
            return {json.loads(line)["keys"]["id"] for line in self.path.read_text().split("\n")[:-1]}

        wait_until(f"{self.name} has {len(keys)} records", lambda: keys <= received())

    def close(self):
        self.process.kill()
        self.process.wait()


@contextlib.contextmanager
def with_table(program, folder, nodes, partitions):
    folder.mkdir()
    with contextlib.closing(Cluster(folder, ())) as cluster:
        preload(cluster.spares, folder)
        for _ in range(nodes):
            cluster.add(program)
        cluster.run(program, "cluster", "status", "--wait", "--nodes", str(nodes))
        shape = ("--key", "id:S", "--stream", "KEYS_ONLY", "--partitions", str(partitions))
        cluster.run(program, "table", "create", TABLE, *shape)
        cluster.run(program, "cluster", "plan", "--wait")
        try:
            yield cluster
        finally:
            cut_links([])


def put(cluster, key, node=None, **options):
    cluster.call("PutItem", {"TableName": TABLE, "Item": {"id": {"S": key}}}, node, **options)


def roles(program, cluster):
    """The leader of the table's only partition, its followers, and the other nodes."""
    (partition,) = cluster.run(program, "table", "describe", TABLE)["partitions"]
    leader = cluster.nodes[partition["leader"] - 1]
    followers = [node for node in cluster.nodes if node.number in partition["replicas"] and node is not leader]
    return leader, followers, [node for node in cluster.nodes if node.number not in partition["replicas"]]


def split_the_network(program, folder):
    """The table's leader and a node without a replica are on one side, and three nodes on the other."""
    progress("splitting five nodes into two and three")
    with with_table(program, folder, nodes=5, partitions=1) as cluster, contextlib.ExitStack() as stack:
        readers = []
        for first in range(len(cluster.nodes)):
            nodes = cluster.nodes[first:] + cluster.nodes[:first]
            for arguments in (TAIL, ("consumer", "read", TABLE, f"consumer{first}")):
                reader = Reader(program, nodes, arguments, folder / f"reader{len(readers)}.json")
                readers.append(stack.enter_context(contextlib.closing(reader)))
        put(cluster, "before")
        for reader in readers:
            reader.wait_for({"before"})

        leader, followers, (first_other, second_other) = roles(program, cluster)
        cut_links(itertools.product([leader, first_other], [*followers, second_other]))
        with contextlib.suppress(Failure):
            put(cluster, "in the log", leader, retry_seconds=0)
        try:
            put(cluster, "refused", leader, retry_seconds=0)
        except Failure as failure:
            if "ThrottlingException" not in str(failure):
                raise Failure(f"a leader that is cut off must refuse new writes: {failure}") from failure
        else:
            raise Failure("a leader that is cut off has acknowledged a write")
        put(cluster, "after", followers[0])
        for reader in readers:
            reader.wait_for({"before", "after"})


def cut_off_a_leader_from_its_followers(program, folder):
    """It does not hear of their election, but must pass writes on to the winner."""
    progress("cutting the links of a leader to its followers")
    with with_table(program, folder, nodes=5, partitions=1) as cluster:
        leader, followers, _ = roles(program, cluster)
        cut_links((leader, follower) for follower in followers)
        put(cluster, "at a follower", followers[0])
        put(cluster, "at the former leader", leader)


def read_half_of_a_table(program, folder):
    """A subscriber reaches only two of five nodes. They have a majority of one partition, and none of the other."""
    progress("reading on the small side of a split")
    with with_table(program, folder, nodes=5, partitions=2) as cluster:
        lost, _ = cluster.run(program, "table", "describe", TABLE)["partitions"]
        large = [node for node in cluster.nodes if node.number in lost["replicas"]]
        small = [node for node in cluster.nodes if node not in large]
        with contextlib.closing(Reader(program, small, TAIL, folder / "reader.json")) as reader:
            keys = {str(number) for number in range(20)}
            for key in keys:
                put(cluster, key)
            reader.wait_for(keys)
            cut_links(itertools.product(large, small))
            for number in range(HALF_WRITES):
                # Keys of the lost partition are refused, which takes longer than the node needs to end a subscription.
                with contextlib.suppress(Failure):
                    put(cluster, f"later {number}", small[0], retry_seconds=0)
                    keys.add(f"later {number}")
            if not 20 < len(keys) < 20 + HALF_WRITES:
                raise Failure(f"the small side has taken {len(keys) - 20} of {HALF_WRITES} writes")
            reader.wait_for(keys)


def read_from_the_last_node(program, folder):
    """It sends its readers away, but they have nowhere else to go, and get all records that it has."""
    progress("reading from the last of three nodes")
    with with_table(program, folder, nodes=3, partitions=4) as cluster:
        survivor, *others = cluster.nodes
        keys = {str(number) for number in range(200)}
        for key in keys:
            put(cluster, key)
        wait_until(
            f"{survivor.name} has all records",
            lambda: sum(map(len, cluster.read_stream(TABLE, survivor).values())) == len(keys),
        )
        for node in others:
            node.kill()
        wait_until(f"{survivor.name} is not ready", lambda: not survivor.is_ready())
        with contextlib.closing(Reader(program, [survivor], TAIL, folder / "reader.json")) as reader:
            reader.wait_for(keys)
