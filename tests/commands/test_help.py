"""Commands that are spelt another way, and mistakes that they name."""

import json
import os
import sqlite3
import subprocess
import sys
import urllib.request

import pytest
from harness.served import PROGRAM, STREAM, Served, items, run


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("node"), "--memory") as served:
        served.create(items(*"abcde", text="x" * 50_000), TableName="cities", StreamSpecification=STREAM)
        yield served


def errors(node, *words):
    command = [PROGRAM, "--endpoint", node.address, *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=60).stderr


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (["item", "get", "citeis", '{"id":"a"}'], "citeis"),
        (["item", "update", "cities", '{"id":"a"}', "--set", "city=Berlin"], 'city="Berlin"'),
        (["item", "scan", "cities", "--filter", "runways > 2"], "--value"),
        (["item", "put", "cities", '{"id":{"S":"a"}}'], "--dynamodb-json"),
        (["sql", "SELECT * FROM cities LIMIT 1"], "--limit"),
        (["sql", "SELECT count(*) FROM cities"], "--select count"),
        (["stream", "tail", "cities", "--until-idle"], "--from"),
        (["consumer", "read", "cities", "whole", "--limit", "1"], "--exactly"),
        (["consumer", "read", "cities", "c", "--until-idle", "--projection", "name"], "--name"),
        (["consumer", "read", "cities", "c", "--filter", '{"eventName":"INSERT"}'], "eventName"),
        (["trigger", "create", "cities", "http://127.0.0.1:1", "--paused", "--filter", '{"id":["a"]}'], "never match"),
    ],
)
def test_a_mistake_gets_a_hint(node, words, hint):
    assert hint in errors(node, *words)


def test_a_table_is_a_flag_or_the_first_argument(node, tmp_path):
    node.run("verify", "cities")
    node.run("export", "cities", tmp_path / "all.json")
    node.run("load", "copy", tmp_path / "all.json", "--key", "id:S")
    assert node.scan("copy") == node.scan("cities")
    assert len(node.run("stream", "tail", "--until-idle", "--table", "cities", "--from", "1h").splitlines()) == 5


def test_a_consumer_stops_at_its_limit_and_is_rewound(node):
    def read(*words):
        output = node.run("consumer", "read", "cities", "few", "--output", "json", *words)
        return len(output.splitlines())

    assert [read("--from", "snapshot", "--exactly", "2"), read("--until-idle")] == [2, 3]
    assert "--from is ignored" in errors(node, "consumer", "read", "cities", "few", "--from", "1h", "--until-idle")
    node.run("consumer", "rewind", "cities", "few", "--to", "1h ago")
    assert read("--limit", "5") == 5
    assert not [it for it in node.json("consumer", "list") if it["name"].startswith("rewind")]


def test_a_function_in_development_may_print_and_takes_large_events(node, tmp_path):
    dev = ["trigger", "dev", "cities", "--from", "trim-horizon", "--until-idle", "--"]
    shown = errors(node, *dev, "tee", tmp_path / "event").splitlines()
    event = (tmp_path / "event").read_text().strip()
    assert len(json.loads(event)["Records"]) == 5
    assert event in shown
    chatty = "import sys\nfor event in sys.stdin: print('got one'); print('null', flush=True)"
    said = errors(node, *dev, sys.executable, "-c", chatty)
    assert (said.count("\ngot one"), "attempt" in said) == (1, False), said


@pytest.mark.parametrize(
    "answer",
    [
        "print('{\"a\": 1}'); print(); print('{\"batchItemFailures\": [{}]}', flush=True)",
        "print(event.strip()[:12] + ']}', flush=True); sys.exit(1)",
        "sys.stdout.buffer.write(b'\\xe9\\n'); print(200, flush=True)",
    ],
)
def test_what_a_function_prints_does_not_hide_its_failure(node, answer):
    dev = ["trigger", "dev", "cities", "--from", "trim-horizon", "--until-idle", "--retries", "0", "--endpoint"]
    program = [sys.executable, "-c", f"import sys\nfor event in sys.stdin: {answer}"]
    assert "5 records were not delivered" in run(*dev, node.address, "--", *program, code=1)


def test_a_rewind_skips_no_earlier_stream(node):
    name = node.create(items("a", "b"), StreamSpecification=STREAM)
    node.run("consumer", "read", name, "c", "--exactly", "1")
    node.run("stream", "disable", name, "--yes")
    node.run("stream", "enable", name)
    assert "earlier stream" in node.run("consumer", "rewind", name, "c", "--to", "1h", "--yes", code=1)


def test_completions():
    assert "rewind" in run("completions", "bash")


def test_the_flags_of_dynamodb_local_and_a_free_port():
    command = [PROGRAM, "serve", "-inMemory", "-sharedDb", "-port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as node:
        try:
            assert "-sharedDb has no effect" in node.stderr.readline()
            assert urllib.request.urlopen(node.stdout.readline().strip() + "/ready").status == 200
        finally:
            node.kill()


def test_the_data_of_dynamodb_local_is_not_passed_over(tmp_path):
    sqlite3.connect(tmp_path / "shared-local-instance.db").execute("CREATE TABLE dm (x)")
    assert "watertable follow" in run("serve", "-dbPath", tmp_path, "-port", "0", code=2)
    assert len(list(tmp_path.iterdir())) == 1


def test_an_error_keeps_its_exit_code_if_nobody_reads_it(node):
    reader, writer = os.pipe()
    os.close(reader)
    command = [PROGRAM, "table", "describe", "absent", "--endpoint", node.address]
    with os.fdopen(writer) as closed:
        assert subprocess.run(command, stderr=closed).returncode == 1


def test_a_question_that_nobody_can_read_is_declined(node):
    node.run("table", "create", "questioned", "--key", "id:S", "--stream", "NEW_IMAGE")
    node.run("stream", "disable", "questioned")
    reader, writer = os.pipe()
    os.close(reader)
    command = [PROGRAM, "stream", "discard", "questioned", "--endpoint", node.address]
    with os.fdopen(writer) as closed:
        assert subprocess.run(command, input=b"y\n", stderr=closed).returncode == 1
