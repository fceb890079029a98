"""The gRPC packages stay with their cluster when another one takes its address.

The arguments are those of failover.py."""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile

from harness.cluster import FLAGS
from harness.nodes import Node, reserve_ports

PROGRAM = os.environ["WATERTABLE_PROGRAM"]


def run(node, *words):
    command = [PROGRAM, *words, "--endpoint", f"127.0.0.1:{node.port}", "--timeout", "30s"]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def start(stack, folder, port):
    is_new = not folder.exists()
    node = Node(PROGRAM, folder, *FLAGS, port=port)
    node.start()
    stack.callback(node.kill)
    node.wait(node.is_healthy)
    if is_new:
        run(node, "table", "create", "echoes", "--key", "id:S")
    return node


def put(programs, name):
    """Has each program write an item, and returns their ids."""
    ids = [f"{name}{number}" for number in range(len(programs))]
    for program, text in zip(programs, ids, strict=True):
        print(text, file=program.stdin, flush=True)
    for program, text in zip(programs, ids, strict=True):
        assert program.stdout.readline() == f"{text}\n", program.args
    return set(ids)


def stored(node):
    return {json.loads(line)["id"] for line in run(node, "export", "--table", "echoes", "--plain").splitlines()}


def main(stack):
    root = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
    ports = reserve_ports(2)
    own = start(stack, root / "own", ports[0])
    programs = []
    for command in map(json.loads, sys.argv[1:]):
        arguments = [*command, "put", "", "", *(f"127.0.0.1:{port}" for port in ports)]
        programs.append(subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        stack.callback(programs[-1].kill)
    written = put(programs, "before")

    own.kill()
    other = start(stack, root / "other", ports[0])
    own = start(stack, root / "own", ports[1])
    written |= put(programs, "after")
    assert stored(own) == written
    assert not stored(other)

    own.kill()
    new = start(stack, root / "new", ports[1])
    written = put(programs, "anew")
    assert stored(other) | stored(new) == written, "both addresses have other clusters"


with contextlib.ExitStack() as exit_stack:
    main(exit_stack)
