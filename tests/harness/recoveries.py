"""Clusters that lose acknowledged changes, and go on after `watertable recover`."""

import contextlib
import json

from harness.nodes import until
from harness.served import STREAM, Served, items, run


class Loss:
    """A cluster with a table of one partition. A test writes, stops the survivor, writes more, and recovers.

    `node` is a node that serves at the moment. `survivor` has the same address before and after the recovery.
    """

    node_count = 0

    def __init__(self, folder):
        self.folder = folder
        self.stack = contextlib.ExitStack()

    def __enter__(self):
        with self.stack:
            founder = self.stack.enter_context(Served(self.folder / "1"))
            self.nodes = [founder]
            for number in range(2, self.node_count + 1):
                self.nodes.append(
                    self.stack.enter_context(Served(self.folder / str(number), "--join", founder.address))
                )
            founder.run("cluster", "status", "--wait=2m", "--nodes", self.node_count)
            # The replicas must stay on the nodes that are chosen below.
            founder.run("cluster", "plan", "--pause")
            self.table = founder.create(StreamSpecification=STREAM)
            self.choose_survivor()
            self.node = self.survivor
            self.stack = self.stack.pop_all()
        return self

    def __exit__(self, *_):
        self.stack.close()

    def choose_survivor(self):
        founder = self.nodes[0]
        [self.partition] = founder.json("table", "describe", self.table)["partitions"]
        # Nodes get their ids in the order in which they join.
        holders = [self.nodes[node_id - 1] for node_id in self.partition["replicas"]]
        self.survivor, *self.doomed = holders

    def put(self, *ids):
        for item in items(*ids):
            self.node.db.put_item(TableName=self.table, Item=item)

    def ids(self):
        return [item["id"]["S"] for item in self.node.scan(self.table, ConsistentRead=True)]

    def stop_survivor(self):
        """All changes so far survive the recovery, and all later ones are lost."""
        self.survivor.run("cluster", "status", "--wait=2m")
        self.survivor.stop()
        self.node = self.doomed[0]
        until("the other replicas serve", self.node.is_ready)

    def recover(self):
        for node in self.doomed:
            node.kill()
        self.continue_with_survivor()
        self.node = self.survivor
        self.survivor.wait(self.survivor.is_ready)

    def continue_with_survivor(self):
        raise NotImplementedError


class ClusterLoss(Loss):
    """Two of three nodes are lost, so the catalog goes back in time, too."""

    node_count = 3

    def continue_with_survivor(self):
        self.report = json.loads(run("recover", "--data", self.survivor.data, "--yes", "--output", "json"))
        self.survivor.again().start()


class PartitionLoss(Loss):
    """Two of five nodes are lost. The catalog keeps its majority, and only the table's partition is recovered."""

    node_count = 5

    def continue_with_survivor(self):
        self.survivor.start()
        self.survivor.wait(self.survivor.is_healthy)
        recover = ["recover", "--partition", self.partition["group"]]
        until("the survivor can continue", lambda: "continue" in self.survivor.attempt(*recover).stdout)
        self.report = self.survivor.json(*recover, "--yes")
