"""The examples of docs/vectors.md, as they are written."""

import re
import subprocess
import sys

from harness.guides import follow_guide
from harness.nodes import ROOT, TIMEOUT_SECONDS
from harness.served import Served


def test_the_python_example_prints_what_the_page_shows(tmp_path):
    page = (ROOT / "docs" / "vectors.md").read_text()
    [(example, expected)] = re.findall(r"```python\n(.*?)```\n\n```text\n(.*?)```", page, re.DOTALL)
    assert example.count("http://127.0.0.1:8000") == 1
    with Served(tmp_path, "--memory") as node:
        command = [sys.executable, "-c", example.replace("http://127.0.0.1:8000", node.url)]
        printed = subprocess.check_output(command, text=True, timeout=TIMEOUT_SECONDS)
    assert printed == expected


def test_the_commands_run(tmp_path):
    with Served(tmp_path / "node", "--memory") as node:
        output = follow_guide("vectors.md", "On the command line", tmp_path, WATERTABLE_ENDPOINT=node.address)
    assert '0.000000  {"id":"tea"' in output
