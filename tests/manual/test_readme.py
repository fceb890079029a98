"""The README's handler prints what the README shows. Its commands run at the cluster of the tests."""

import os
import re
import subprocess

from harness.nodes import ROOT, TIMEOUT_SECONDS, until
from harness.served import PROGRAM


def test_the_handler_prints_what_the_readme_shows(tmp_path):
    readme = (ROOT / "README.md").read_text(encoding="utf-8").replace("cargo run --", PROGRAM)
    section = readme.split("## A table and its function\n")[1].split("\n## ")[0]
    _node, handler, commands, writes, expected = re.findall(r"^```\w*\n(.*?)^```$", section, re.DOTALL | re.MULTILINE)
    create, run = commands.splitlines()
    (tmp_path / "app.py").write_text(handler)
    log = tmp_path / "log"
    options = {"cwd": tmp_path, "env": os.environ | {"WATERTABLE_ENDPOINT": os.environ["WATERTABLE_ENDPOINTS"]}}

    def enter(script):
        subprocess.run(["sh", "-ec", script], check=True, timeout=TIMEOUT_SECONDS, **options)

    def printed(text):
        return re.findall(r"^\S+ (\S+) \S+ \| (.*)\n", text, re.MULTILINE)

    enter(create)
    with (
        log.open("w") as output,
        subprocess.Popen(["sh", "-c", f"exec {run}"], stdout=output, stderr=output, **options) as host,
    ):
        try:
            until("it runs", lambda: host.poll() is not None or "Running" in log.read_text())
            assert host.poll() is None, log.read_text()
            enter(writes)
            until("all changes have arrived", lambda: len(printed(log.read_text())) >= len(expected.splitlines()))
        finally:
            host.terminate()
    assert printed(log.read_text()) == printed(expected)
    enter(f"{PROGRAM} trigger delete users-app-verify --yes; {PROGRAM} table delete users --yes")
