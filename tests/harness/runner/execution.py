"""Runs prepared units, each in a clean environment and with a deadline."""

import contextlib
import dataclasses
import os
import pathlib
import signal
import subprocess
import tempfile

from harness.cluster import Cluster, Killer, Proxy
from harness.nodes import Failure

DEADLINE_SECONDS = 600
# The user's variables that reach the tests. All others stay out: they may name keys, endpoints or a proxy.
PASSED_ON = ("PATH", "UNDO_SEEDS", "SINK_SEEDS", "ALL_LOOKS")
VARIABLES = {
    "LANG": "C.UTF-8",
    "PYTHONDONTWRITEBYTECODE": "1",
    "AWS_ACCESS_KEY_ID": "local",
    "AWS_SECRET_ACCESS_KEY": "local",
    "AWS_REGION": "us-east-1",
    "AWS_DEFAULT_REGION": "us-east-1",
    "AWS_CONFIG_FILE": "/dev/null",
    "AWS_SHARED_CREDENTIALS_FILE": "/dev/null",
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_PAGER": "",
    "AWS_MAX_ATTEMPTS": "10",
    "AWS_RETRY_MODE": "standard",
}


@dataclasses.dataclass
class Result:
    passed: bool
    output: str
    kills: int = 0

    def fail(self, reason):
        self.passed = False
        self.output += f"\n{reason}"


class Executor:
    """Has a temporary folder, and the three nodes once a unit has needed them. `close` ends the nodes."""

    def __init__(self, program, folder, kill_interval_seconds):
        self.program = program
        self.folder = pathlib.Path(folder)
        self.kill_interval_seconds = kill_interval_seconds
        self.cluster = None

    def close(self):
        if self.cluster:
            self.cluster.stop()
            self.cluster = None

    def run(self, unit, command):
        if not unit.uses_cluster:
            return self.run_command(command, {})
        try:
            self.start_cluster()
            if self.kill_interval_seconds:
                result = self.run_with_kills(command)
            else:
                result = self.run_command(command, {"WATERTABLE_ENDPOINTS": ",".join(self.cluster.endpoints())})
        except Failure as failure:
            self.close()
            return Result(passed=False, output=str(failure))
        if not result.passed:
            result.fail(f"the last warnings of the nodes:\n{self.cluster.warnings()}")
        if logs := self.cluster.logs_of_ended_nodes():
            result.fail(f"a node ended by itself:\n{logs}")
            # The next unit gets new nodes, so that it does not fail for this one.
            self.close()
        return result

    def start_cluster(self):
        if not self.cluster:
            self.cluster = Cluster(self.program, tempfile.mkdtemp(prefix="cluster-", dir=self.folder))
            self.cluster.start()

    def run_with_kills(self, command):
        """Repeats the command until each node has been killed once."""
        nodes = self.cluster.nodes
        with contextlib.ExitStack() as stack:
            proxy = Proxy(self.cluster)
            stack.callback(proxy.kill)
            killer = Killer(nodes, self.kill_interval_seconds)
            killer.start()
            stack.callback(killer.stop)
            variables = {"WATERTABLE_ENDPOINTS": ",".join([proxy.url] * len(nodes)), "WATERTABLE_NODES_DIE": "1"}
            result = self.run_command(command, variables)
            while result.passed and killer.kills < len(nodes) and killer.is_alive():
                result = self.run_command(command, variables)
        result.kills = killer.kills
        if killer.failure:
            result.fail(killer.failure)
        return result

    def run_command(self, command, variables):
        home = tempfile.mkdtemp(prefix="home-", dir=self.folder)
        inherited = {name: os.environ[name] for name in PASSED_ON if name in os.environ}
        # The console's tests call the program WATERTABLE.
        paths = {"HOME": home, "WATERTABLE_PROGRAM": str(self.program), "WATERTABLE": str(self.program)}
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            child = subprocess.Popen(
                list(map(str, command)),
                env=inherited | VARIABLES | paths | variables,
                cwd=home,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
            try:
                code = child.wait(DEADLINE_SECONDS)
                problem = f"it ended with {code}" if code else ""
            except subprocess.TimeoutExpired:
                problem = f"it had not ended after {DEADLINE_SECONDS} s"
            finally:
                # This also ends the nodes and servers that the command has left behind.
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(child.pid, signal.SIGKILL)
                child.wait()
            output.seek(0)
            return Result(passed=not problem, output=output.read() + problem)
