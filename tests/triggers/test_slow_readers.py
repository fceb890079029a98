"""Readers that are slow share the node's memory for responses, and lose nothing."""

import contextlib
import json
import os
import subprocess

import pytest
from harness.nodes import TIMEOUT_SECONDS, until
from tables import Table, TriggerNode

MIB = 1 << 20
# That of a node with the least memory.
POOL_MIB = 32
PARTITIONS = 32
ITEMS = 1600
READERS = 12


@pytest.fixture
def node(tmp_path):
    with TriggerNode(tmp_path / "node", "--memory-limit-mib", 256) as node:
        yield node


def test_a_node_says_that_its_limit_is_too_small(node):
    assert "too little memory" in node.log()
    assert "needed_mib=535" in node.log()


@pytest.mark.parametrize("kind", ["subscription", "consumer"])
def test_stalled_readers_make_room_for_another_and_then_get_every_record(node, kind):
    table = Table(node, PARTITIONS, view="NEW_IMAGE")
    keys = table.load(ITEMS, padding=os.urandom(15_000).hex())

    def start(number):
        words = ["stream", "tail", table.name] if kind == "subscription" else ["consumer", "read", table.name, number]
        command = node.command_line(*words, "--from", "trim-horizon", "--until-idle", "--output", "json")
        return readers.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))

    def keys_of(reader):
        lines = reader.communicate(timeout=TIMEOUT_SECONDS)[0].splitlines()
        assert reader.returncode == 0
        return [json.loads(line)["keys"]["id"] for line in lines]

    def sample():
        samples.append(node.metric("response_memory_bytes"))
        return samples[-1]

    samples = []
    with contextlib.ExitStack() as readers:
        # Nobody reads their output yet.
        stalled = [start(f"stalled{number}") for number in range(READERS)]
        until("they hold much of the memory", lambda: sample() > POOL_MIB * MIB / 2)
        assert sorted(keys_of(start("quick"))) == keys
        assert sample() < 2 * POOL_MIB * MIB
        for reader in stalled:
            got = keys_of(reader)
            # A consumer gets again what it has not acknowledged.
            assert sorted(got if kind == "subscription" else set(got)) == keys
    until("the memory is given back", lambda: sample() == 0)
