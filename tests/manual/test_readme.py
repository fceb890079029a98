"""The README's Python example prints what the README shows. Only its endpoint is replaced."""

import os
import re
import subprocess
import sys

import boto3
from harness.nodes import ROOT

ENDPOINT_IN_README = "http://127.0.0.1:8000"
TABLE = "users"


def example_and_output():
    """Returns the README's only block of Python, and the block of text that comes next."""
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    blocks = re.findall(r"^```(\w*)\n(.*?)^```$", readme, re.DOTALL | re.MULTILINE)
    languages = [language for language, _ in blocks]
    assert languages.count("python") == 1, "the README must have one block of Python"
    position = languages.index("python")
    assert languages[position + 1 : position + 2] == ["text"], "a block of text with its output must follow the example"
    return blocks[position][1], blocks[position + 1][1]


def test_the_example_prints_what_the_readme_shows():
    example, expected = example_and_output()
    assert example.count(ENDPOINT_IN_README) == 1
    assert f'TableName="{TABLE}"' in example

    endpoint = os.environ["WATERTABLE_ENDPOINTS"].split(",")[0]
    script = example.replace(ENDPOINT_IN_README, endpoint)
    printed = subprocess.run([sys.executable, "-c", script], check=True, stdout=subprocess.PIPE, text=True).stdout

    assert printed == expected

    # The example cleans up, so that a reader can run it again.
    client = boto3.client("dynamodb", endpoint_url=endpoint)
    client.get_waiter("table_not_exists").wait(TableName=TABLE, WaiterConfig={"Delay": 1, "MaxAttempts": 60})
