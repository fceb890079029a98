"""A sink that version 0.4 has begun goes on without a new copy. WATERTABLE_OLD_PROGRAM is that version's program."""

import os
import subprocess

import pytest
from accidents import empty, refusing_all
from conftest import Table, numbered, plain
from harness.destinations import Nats, Postgres
from harness.nodes import TIMEOUT_SECONDS
from harness.served import PROGRAM, Served


@pytest.fixture
def old_program():
    return os.environ["WATERTABLE_OLD_PROGRAM"]


@pytest.fixture
def old_node(old_program, tmp_path):
    node = Served(tmp_path / "node")
    node.command = node.serve_command(old_program, "--partitions", "2")
    with node:
        yield node


def old_sink(old_program, table, destination, *flags):
    words = [
        old_program,
        "sink",
        table,
        "--to",
        destination.url,
        "--until-idle",
        "--endpoint",
        table.node.address,
        *flags,
    ]
    return subprocess.run(list(map(str, words)), capture_output=True, text=True, timeout=TIMEOUT_SECONDS)


def upgrade(node):
    assert node.stop() == 0
    node.command[0] = PROGRAM
    node.restart()


def test_a_sink_goes_on_after_its_node_is_upgraded(old_program, old_node, destination):
    table = Table(old_node, *numbered(5, n=1))
    flags = [*plain(destination), *(["--column", "n:integer"] if isinstance(destination, Postgres) else [])]
    assert " 5 items copied" in old_sink(old_program, table, destination, *flags).stdout

    table.delete(id="000")
    upgrade(old_node)
    assert " 0 items copied, 1 change" in table.sink(destination, *flags)
    assert table.is_mirrored(destination)
    assert old_node.run("consumer", "list", table).count("sink-") == 1
    if isinstance(destination, Nats):
        assert len(destination.messages(table)) == 6


def test_an_old_mirror_gets_its_failures_back_and_is_watched(old_program, node, mirror):
    table = Table(node, *numbered(5, n=1))
    assert old_sink(old_program, table, mirror).returncode == 0
    with refusing_all(mirror, table):
        table.put({"id": "000", "n": 2})
        assert "1 of these were refused" in old_sink(old_program, table, mirror, *table.on_failure).stdout
    table.retry(mirror)
    assert table.is_mirrored(mirror)
    empty(mirror, table)
    table.sink(mirror)
    assert table.is_mirrored(mirror)


def test_a_mirror_that_was_emptied_under_the_old_program_is_copied_again(old_program, node, mirror):
    table = Table(node, *numbered(5, n=1))
    assert old_sink(old_program, table, mirror).returncode == 0
    empty(mirror, table)
    table.sink(mirror)
    assert table.is_mirrored(mirror)


def test_the_old_program_does_not_ignore_an_option_that_it_lacks(old_program, node, postgres):
    table = Table(node, {"id": "a"})
    table.sink(postgres, "--omit", "email", "--omit-absent")
    table.put({"id": "a", "email": "private"})
    assert "a newer version" in old_sink(old_program, table, postgres).stderr
    assert postgres.items(table) == [{"id": "a"}]
