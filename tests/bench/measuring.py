"""What the benchmarks of whole clusters share: new nodes for each run, their use of resources, and the command line."""

import argparse
import contextlib
import http.client
import json
import os
import pathlib
import re
import resource
import tempfile

from harness.load.cluster import TIMEOUT_SECONDS, Cluster
from harness.load.faults import preload
from harness.load.programs import Program, UsageError


@contextlib.contextmanager
def scratch_folder():
    with tempfile.TemporaryDirectory() as name:
        yield pathlib.Path(name)


@contextlib.contextmanager
def started(program, nodes=3, with_faults=False, flags=(), variables=None):
    """A new cluster whose tables do not split by themselves. `variables` are added to the nodes' environment."""
    with scratch_folder() as folder, contextlib.closing(Cluster(folder, flags)) as cluster:
        if with_faults:
            preload(cluster.spares, folder)
        for node in cluster.spares:
            node.variables |= variables or {}
        for _ in range(nodes):
            cluster.add(program)
        cluster.run(program, "cluster", "status", "--wait", "--nodes", str(nodes))
        cluster.run(program, "cluster", "splits", "off")
        yield cluster


def memory_mib(process, field):
    status = pathlib.Path(f"/proc/{process.pid}/status").read_text()
    return int(re.search(rf"{field}:\s*(\d+)", status)[1]) // 1024


def metric(node, name):
    with contextlib.closing(http.client.HTTPConnection(node.address, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request("GET", "/metrics")
        text = connection.getresponse().read().decode()
    return float(re.search(rf"^{name} (\S+)$", text, re.MULTILINE)[1])


def cpu_seconds(cluster):
    """The user and system time of all nodes."""
    stats = (pathlib.Path(f"/proc/{node.process.pid}/stat").read_text() for node in cluster.nodes)
    ticks = sum(int(field) for stat in stats for field in stat.rpartition(")")[2].split()[11:13])
    return ticks / os.sysconf("SC_CLK_TCK")


def main(description, *functions):
    """Runs the measurements that the command line names. Each takes the program, and returns its figures."""
    measurements = {measure.__name__: measure for measure in functions}
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Program, help="the watertable program")
    parser.add_argument("names", nargs="*", metavar="NAME", help="what to measure [default: all]")
    parser.add_argument("--runs", type=int, default=3, help="runs of each [default: %(default)s]")
    parser.add_argument("--output", choices=["table", "json"], default="table", help="json: one object for each run")
    try:
        options = parser.parse_args()
    except UsageError as error:
        parser.error(str(error))
    if unknown := set(options.names) - set(measurements):
        parser.error(f"there is no measurement {unknown.pop()}")
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    for name in options.names or measurements:
        for _ in range(options.runs):
            figures = measurements[name](options.program)
            print(json.dumps({name: figures}) if options.output == "json" else f"{name:10}{figures}", flush=True)
