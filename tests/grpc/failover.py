"""The gRPC packages against three nodes with TLS and keys, while their table splits and their node dies.

Each argument is the command of an `echo` program, in JSON. It prints the attribute n of each change of the table `source`.
Now and then it writes that to the table `echoes`, and reads it back."""

import contextlib
import json
import pathlib
import subprocess
import sys
import tempfile

from harness.closed import PATIENCE_SECONDS, Cluster, until

HALF = 1200  # more than a consumer's credit


def load(numbers):
    (folder / "items.csv").write_text("id,n\n" + "".join(f"k{n % 300},{n}\n" for n in numbers))
    cluster.run("load", folder / "items.csv", "--table", "source", "--last-wins", "--timeout", "30s")


def printed(file):
    return [int(line) for line in file.read_text().split()]


with contextlib.ExitStack() as stack:
    folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
    cluster, programs = Cluster(folder), []
    stack.callback(cluster.end)
    cluster.start(3)
    for table in ("source", "echoes"):
        cluster.run("table", "create", table, "--key", "id:S", "--stream", "NEW_IMAGE")
    where = [cluster.admin, cluster.ca, *(f"localhost:{node.port}" for node in reversed(cluster.nodes))]
    for command in map(json.loads, sys.argv[1:]):
        for mode in ("changes", "consume"):
            file = folder / f"{len(programs)}.{mode}"
            programs.append((subprocess.Popen([*command, mode, *where], stdout=file.open("w")), file))
            stack.callback(programs[-1][0].kill)
    load(range(HALF))
    for program, file in programs:
        until(program.args, lambda: len(set(printed(file))) == HALF or program.poll())
    cluster.run("table", "split", "source", "--partitions", "3", "--timeout", "30s")
    cluster.nodes[2].kill()
    load(range(HALF, 2 * HALF))
    cluster.run("table", "delete", "source", "--yes", "--timeout", "30s")
    for program, file in programs:
        assert program.wait(PATIENCE_SECONDS) == 0, program.args  # a consumer ends only when all is acknowledged
        seen = printed(file) if file.suffix == ".changes" else dict.fromkeys(printed(file))
        assert sorted(seen, key=lambda n: n % 300) == sorted(range(2 * HALF), key=lambda n: n % 300), program.args
