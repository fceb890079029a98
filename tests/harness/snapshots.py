"""Clusters that lose acknowledged changes, because data directories are put back from snapshots."""

import shutil
import signal

from harness.recoveries import Loss


def snapshot_of(node):
    return node.folder / "snapshot"


def put_back(node):
    shutil.rmtree(node.data)
    shutil.copytree(snapshot_of(node), node.data)


def start(nodes):
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait(node.is_ready)


def restart(nodes):
    for node in nodes:
        node.kill()
    start(nodes)


class RunningSnapshots(Loss):
    """All nodes go back to snapshots that were taken while they ran."""

    node_count = 1

    def take_snapshots(self):
        for node in self.nodes:
            node.process.send_signal(signal.SIGSTOP)
        for node in self.nodes:
            shutil.copytree(node.data, snapshot_of(node))
        for node in self.nodes:
            node.process.send_signal(signal.SIGCONT)

    def go_back(self):
        for node in self.nodes:
            node.kill()
            put_back(node)
        start(self.nodes)


class RunningSnapshotsOfThree(RunningSnapshots):
    node_count = 3


class StoppedSnapshots(RunningSnapshots):
    """The lost history and the new one begin with the same start."""

    def take_snapshots(self):
        for node in self.nodes:
            node.stop()
            shutil.copytree(node.data, snapshot_of(node))
        start(self.nodes)


class OldCopyOfOne(Loss):
    """Only two of three nodes have the lost changes. One of these dies, and the other starts on an old copy."""

    node_count = 3

    def take_snapshots(self):
        self.stop_survivor()
        self.node.stop()
        shutil.copytree(self.node.data, snapshot_of(self.node))
        start([self.node])

    def go_back(self):
        for node in self.doomed:
            node.kill()
        put_back(self.node)
        self.nodes = [self.survivor, self.node]
        start(self.nodes)
