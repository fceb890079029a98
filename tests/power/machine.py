"""A node on a disk that can lose its power."""

from disk import Disk
from harness.nodes import until
from harness.served import PROGRAM, Served


class Machine(Served):
    """The node's log is not on the disk, so it tells of all starts. As a context manager, it is killed at the end."""

    def __init__(self, library, folder, *flags):
        super().__init__(folder)
        self.disk = Disk(library, folder)
        self.data = self.disk.path / "data"
        self.command = self.serve_command(PROGRAM, *flags)

    def __enter__(self):
        return self

    def power_on(self, *, cut_before_sync=None, ignored_syncs=None):
        """Starts the node, and does not wait for it."""
        self.variables = self.disk.power_on(ignored_syncs)
        if cut_before_sync:
            self.disk.cut_before_sync(cut_before_sync)
        self.start()

    def wait_for_cut(self, unless=lambda: False):
        """Waits until the cut has killed the node, or until `unless` is true. Fails if the node ends in another way."""
        until(f"{self.name} reaches the chosen sync", lambda: self.process.poll() is not None or unless())
        if self.process.returncode is not None:
            assert self.disk.prevented_sync(), f"{self.name} ended by itself:\n{self.log_tail()}"

    def power_off(self, loss, seed=0):
        self.kill()
        self.disk.lose(loss, seed)


def power_on(machines):
    """Starts all nodes before it waits for any, because a node of a cluster is not ready alone."""
    for machine in machines:
        machine.power_on()
    for machine in machines:
        machine.wait(machine.is_ready)


def require_no_damage(machine):
    """A power loss damages nothing. A node that thinks so would hide it, by rebuilding its items."""
    assert not list(machine.data.glob("items/*.quarantined-*")), machine.log_tail()
