"""Runs the README's Python example, with only the endpoint replaced, and compares what it prints with its comment."""

import os
import pathlib
import re
import subprocess
import sys

import boto3

README = pathlib.Path(__file__).resolve().parents[3] / "README.md"
ENDPOINT_IN_README = "http://127.0.0.1:8000"


def only_match(pattern: str, text: str) -> str:
    matches: list[str] = re.findall(pattern, text, re.DOTALL)
    if len(matches) != 1:
        sys.exit(f"the README has {len(matches)} matches of {pattern!r}, not one")
    return matches[0]


def main() -> None:
    endpoint = os.environ["WATERTABLE_ENDPOINTS"].split(",")[0]
    example = only_match(r"```python\n(.*?)```", README.read_text(encoding="utf-8"))
    only_match(re.escape(ENDPOINT_IN_README), example)
    expected = only_match(r"print\([^\n]*\)  # ([^\n]*\n)", example)
    table = only_match(r'TableName="(\w+)"', example)

    script = example.replace(ENDPOINT_IN_README, endpoint)
    printed = subprocess.run([sys.executable, "-c", script], check=True, stdout=subprocess.PIPE, text=True).stdout

    # Other clients share the cluster.
    client = boto3.client("dynamodb", endpoint_url=endpoint)
    client.delete_table(TableName=table)
    client.get_waiter("table_not_exists").wait(TableName=table)

    if printed != expected:
        sys.exit(f"the example printed {printed!r}, not {expected!r}")


if __name__ == "__main__":
    main()
