"""When no node answers, the gRPC packages speak of a write only to a writer. The arguments are those of failover.py."""

import json
import socket
import subprocess
import sys

READS = {f"{call} no node answers" for call in ("get", "changes", "consume")}


def start(port):
    where = ["", "", f"127.0.0.1:{port.getsockname()[1]}"]
    commands = [[*command, "unanswered", *where] for command in map(json.loads, sys.argv[1:])]
    return [subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for command in commands]


# One port takes connections and never responds, like a frozen node. Nothing listens at the other.
with socket.create_server(("127.0.0.1", 0)) as frozen, socket.socket() as closed:
    closed.bind(("127.0.0.1", 0))
    for programs, outcome in [(start(frozen), "; a write may have happened"), (start(closed), "")]:
        for program in programs:
            lines = {line.split(":")[0] for line in program.communicate()[0].splitlines()}
            assert lines == READS | {f"put no node answers{outcome}"}, (program.args, lines)
