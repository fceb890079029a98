"""When no node answers, the gRPC packages speak of a write only to a writer. The arguments are those of story.py."""

import json
import socket
import subprocess
import sys

EXPECTED = {f"{call} no node answers" for call in ("get", "changes", "consume")}
EXPECTED.add("put no node answers; a write may have happened")

# The port takes connections and never responds, like a frozen node.
with socket.create_server(("127.0.0.1", 0)) as frozen:
    where = ["", "", f"127.0.0.1:{frozen.getsockname()[1]}"]
    commands = [[*command, "unanswered", *where] for command in map(json.loads, sys.argv[1:])]
    for program in [subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for command in commands]:
        lines = set(program.communicate()[0].splitlines())
        assert lines == EXPECTED, (program.args, lines)
