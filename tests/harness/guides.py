"""Runs the commands of the manual's pages as they are written."""

import contextlib
import os
import pathlib
import re
import signal
import subprocess
import sys

from harness.nodes import ROOT, TIMEOUT_SECONDS, reserve_ports
from harness.served import PROGRAM


def follow_guide(page, section, folder, replacements=(), programs=(), **variables):
    """Saves the blocks of a section that begin with a file's name, and runs its commands. Returns their output."""
    text = (ROOT / "docs" / page).read_text().split(f"## {section}\n")[1].split("\n## ")[0]
    ports = dict.fromkeys(re.findall(r"127\.0\.0\.1:[89]0\d\d", text))
    replaced = {old: f"127.0.0.1:{port}" for old, port in zip(ports, reserve_ports(len(ports)), strict=True)}
    for old, new in (replaced | dict(replacements)).items():
        text = text.replace(old, new)
    script = ""
    for language, block in re.findall(r"```(\w+)\n(.*?)```", text, re.DOTALL):
        if language == "sh":
            script += block
        elif name := re.match(r"(?:#|//) (\S+)\n", block):
            (folder / name[1]).write_text(block)
    (folder / "bin").mkdir()
    for name, path in {"watertable": PROGRAM, **dict(programs)}.items():
        (folder / "bin" / name).symlink_to(path)
    env = os.environ | {"PATH": f"{folder}/bin:{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"} | variables
    with open(folder / "output", "w") as output:
        options = {"cwd": folder, "env": env, "stdout": output, "stderr": output, "start_new_session": True}
        shell = subprocess.Popen(["bash", "-exc", script], stdin=subprocess.DEVNULL, **options)
    try:
        with contextlib.suppress(subprocess.TimeoutExpired):
            shell.wait(3 * TIMEOUT_SECONDS)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
    output = (folder / "output").read_text()
    assert shell.wait() == 0, output
    return output
