"""The three nodes that client tests share, a thread that kills them, and a proxy in front of them."""

import itertools
import pathlib
import threading

from harness.nodes import LOG_TAIL_LINES, Failure, Node

DOWN_SECONDS = 2
FLAGS = [
    # Without access keys, a node refuses requests from other origins. DynamoDB accepts them.
    *("--cors", "*"),
    # Some tables of the tests ask for encryption.
    "--encrypted-volume",
    # Requests and streams should span partitions and nodes.
    *("--partitions", "4"),
]


class Cluster:
    def __init__(self, program, folder):
        self.program = program
        self.folder = pathlib.Path(folder)
        founder = Node(program, self.folder / "node1", *FLAGS)
        others = [Node(program, self.folder / name, *FLAGS, "--join", founder.address) for name in ("node2", "node3")]
        self.nodes = [founder, *others]

    def start(self):
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            node.wait(lambda node=node: greets_like_dynamodb(node) and node.is_healthy())

    def stop(self):
        for node in self.nodes:
            node.kill()

    def endpoints(self):
        return [node.url for node in self.nodes]

    def warnings(self):
        """The last warnings and errors in the nodes' logs, in the order of their times."""
        lines = [line for node in self.nodes for line in node.log().splitlines()]
        warnings = [line for line in lines if " WARN " in line or " ERROR " in line]
        return "\n".join(sorted(warnings)[-LOG_TAIL_LINES:])

    def logs_of_ended_nodes(self):
        return "\n".join(node.log_tail() for node in self.nodes if node.has_ended_by_itself())


def greets_like_dynamodb(node):
    status, text = node.get("/")
    return status == 200 and text.startswith("healthy: ")


class Killer(threading.Thread):
    """Kills and restarts one node after another. At most one node is down at a time."""

    def __init__(self, nodes, interval_seconds):
        super().__init__(daemon=True)
        self.victims = itertools.cycle(nodes)
        self.interval_seconds = interval_seconds
        self.stopping = threading.Event()
        self.kills = 0
        self.failure = None

    def run(self):
        try:
            while not self.stopping.wait(self.interval_seconds):
                node = next(self.victims)
                node.kill()
                self.kills += 1
                self.stopping.wait(DOWN_SECONDS)
                node.start()
                node.wait(node.is_healthy)
        except Failure as failure:
            self.failure = failure

    def stop(self):
        """Returns when all nodes are up again, or one has failed to start."""
        self.stopping.set()
        self.join()


class Proxy(Node):
    """A running `watertable proxy` in front of all nodes, for SDKs that take only one endpoint."""

    def __init__(self, cluster):
        super().__init__(cluster.program, cluster.folder / "proxy")
        self.name = f"the proxy at {self.address}"
        endpoints = ",".join(cluster.endpoints())
        self.command = [cluster.program, "proxy", "--listen", self.address, "--endpoint", endpoints]
        self.start()
        self.wait(self.is_healthy)
