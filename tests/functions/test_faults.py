"""Each kind of handler gets every change in order, on three nodes, whatever is killed or broken meanwhile."""

import collections
import concurrent.futures
import itertools
import os
import re
import signal
import sys
import threading
import urllib.request

import pytest
from harness.served import cluster
from hosts import NOTING, Host, put

KEYS = 16
IN_NODE = """
import { appendFileSync } from "node:fs";
export async function verify(event) {
    for (const { dynamodb: { NewImage: item } } of event.Records) {
        appendFileSync("seen", `${item.id.S} ${item.n.N} ${process.pid}\\n`);
    }
}
"""
ON_POWERTOOLS = """
import os
from aws_lambda_powertools.utilities.batch import BatchProcessor, EventType, process_partial_response
processor = BatchProcessor(EventType.DynamoDBStreams)
def note(record):
    item = record.dynamodb.new_image
    with open("seen", "a") as seen:
        seen.write(f"{item['id']} {item['n']} {os.getpid()}\\n")
def verify(event, context):
    return process_partial_response(event, note, processor, context)
"""
# The file with its code, that code, and the last arguments of `run`.
HANDLERS = {
    "python": ("app.py", NOTING, []),
    "node": ("app.mjs", IN_NODE, []),
    "awslambdaric": ("app.py", NOTING, ["--", sys.executable, "-m", "awslambdaric", "app.verify"]),
    "powertools": ("app.py", ON_POWERTOOLS, ["--report-failures"]),
    "rust": ("unused", "", ["--", os.environ.get("WATERTABLE_RUST_HANDLER")]),
}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("faults") / "nodes") as nodes:
        yield nodes


def write_until(stop, node, table):
    """Returns the last version of each key."""
    for n in itertools.count(1):
        for key in range(KEYS):
            put(node, table, f"k{key}", n)
        if stop.wait(0.05):
            return n


def refusals(host):
    with urllib.request.urlopen(f"http://{host.address()}/metrics") as response:
        return float(re.search(r"^watertable_function_refusals_total\S* (.*)", response.read().decode(), re.M)[1])


@pytest.mark.parametrize("kind", HANDLERS)
def test_a_handler_gets_every_change_in_order(nodes, tmp_path, kind):
    file, code, last_words = HANDLERS[kind]
    (tmp_path / file).write_text(code)
    first, table = nodes[0], f"users-{kind}"
    first.run("table", "create", table, "--key", "id:S", "--partitions", 6)
    first.run("cluster", "status", "--wait=2m")
    endpoints = ",".join(node.url for node in nodes)
    words = ["--table", table, "--name", kind, "--retries", 2, "--endpoint", endpoints, "--timeout", "30s"]
    stop = threading.Event()

    def until_all_keys_go_on():
        before = len(host.seen())
        host.wait("all keys go on", lambda: len(set(host.seen_keys()[before:])) == KEYS)

    with (
        Host(tmp_path, "run", "app.verify", *words, *last_words) as host,
        concurrent.futures.ThreadPoolExecutor(1) as pool,
    ):
        writer = pool.submit(write_until, stop, first, table)
        try:
            until_all_keys_go_on()
            os.kill(int(host.seen()[-1][2]), signal.SIGKILL)
            until_all_keys_go_on()

            host.kill()
            host.start()
            until_all_keys_go_on()

            nodes[1].kill()
            until_all_keys_go_on()
            nodes[1].restart()

            host.stop()
            (tmp_path / file).write_text("this version is broken(")
            (tmp_path / "broken").touch()
            host.start()
            host.wait("the error is shown", lambda: "The function does not start" in host.output())
            host.wait("each shard has been refused more often than it may retry", lambda: refusals(host) > 6 * 4)
            host.stop()
            (tmp_path / file).write_text(code)
            (tmp_path / "broken").unlink()
            host.start()
            until_all_keys_go_on()

            put(first, table, "poison", None)
            until_all_keys_go_on()
        finally:
            stop.set()
        last = str(writer.result())
        host.wait("the last changes arrive", lambda: len({id for id, n, _ in host.seen() if n == last}) == KEYS)
        host.wait("the poison is discarded", lambda: first.exists(f"{table}-trigger-failures"))
        host.wait("it is in the failure table", lambda: first.json("trigger", "failures", kind))

    newest = collections.Counter()
    for id, n, _ in host.seen():
        assert int(n) <= newest[id] + 1, f"{id} has skipped a change"
        newest[id] = max(newest[id], int(n))
    [failed] = first.json("trigger", "failures", kind)
    assert "poison" in str(failed)
    first.run("trigger", "delete", kind, "--yes")
