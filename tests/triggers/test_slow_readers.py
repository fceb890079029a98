"""Readers that are slow share the node's memory for responses, and lose nothing."""

import contextlib
import http.client
import json
import os
import pathlib
import re
import signal
import socket
import subprocess

import pytest
from harness.closed import signed
from harness.nodes import TIMEOUT_SECONDS, until
from tables import ANY_KEY, Table, TriggerNode

MIB = 1 << 20
# That of a node with the least memory.
POOL_MIB = 32
PARTITIONS = 32
ITEMS = 1600
READERS = 12
CLIENTS = 500
# What a node with the least pools says that it needs.
NEEDED_MIB = 535


@pytest.fixture
def node(tmp_path):
    with TriggerNode(tmp_path / "node", "--memory-limit-mib", 256) as node:
        yield node


def test_a_node_says_that_its_limit_is_too_small(node):
    assert "too little memory" in node.log()
    assert f"needed_mib={NEEDED_MIB}" in node.log()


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


def peak_mib(node):
    status = pathlib.Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s+(\d+) kB", status)[1]) // 1024


def read_bytes(node):
    return int(re.search(r"rchar: (\d+)", pathlib.Path(f"/proc/{node.process.pid}/io").read_text())[1])


def restart(node):
    """Afterwards the log is read from the disk, and the peak of the memory begins anew."""
    node.stop()
    node.start()
    node.wait(node.is_ready)


def call_without_reading(node, target, request, count):
    """Sends so many requests at once, and takes only the status of each response."""
    body = json.dumps(request).encode()
    headers = {"X-Amz-Target": target, "Content-Type": "application/x-amz-json-1.0"}
    headers = signed(ANY_KEY, "dynamodb", "POST", node.url, body, headers)
    with contextlib.ExitStack() as stack:
        connections = [http.client.HTTPConnection(node.address, timeout=TIMEOUT_SECONDS) for _ in range(count)]
        for connection in connections:
            stack.callback(connection.close)
            connection.sock = socket.socket()
            connection.sock.settimeout(TIMEOUT_SECONDS)
            # As on a real network. The buffers of the loopback device would take a whole response.
            connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
            connection.sock.connect(("127.0.0.1", node.port))
        node.process.send_signal(signal.SIGSTOP)
        for connection in connections:
            connection.request("POST", "/", body, headers)
        node.process.send_signal(signal.SIGCONT)
        return {stack.enter_context(connection.getresponse()).status for connection in connections}


@pytest.mark.parametrize("call", ["GetRecords", "TransactGetItems"])
def test_many_large_reads_at_once_wait_or_are_throttled(node, call):
    table = Table(node, view="NEW_IMAGE")
    keys = table.load(14, padding=os.urandom(140_000).hex())
    restart(node)
    if call == "GetRecords":
        streams = node.client("dynamodbstreams")
        stream = {"StreamArn": node.db.describe_table(TableName=table.name)["Table"]["LatestStreamArn"]}
        [shard] = streams.describe_stream(**stream)["StreamDescription"]["Shards"]
        start = streams.get_shard_iterator(**stream, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
        service, request = "DynamoDBStreams", {"ShardIterator": start["ShardIterator"]}
    else:
        gets = [{"Get": {"TableName": table.name, "Key": {"id": {"S": key}}}} for key in keys]
        service, request = "DynamoDB", {"TransactItems": gets}
    assert 200 in call_without_reading(node, f"{service}_20120810.{call}", request, CLIENTS)
    assert peak_mib(node) < NEEDED_MIB / 2


@pytest.mark.parametrize("kind", ["subscription", "consumer"])
def test_a_reader_that_has_caught_up_holds_no_page(node, kind):
    table = Table(node, view="NEW_IMAGE")
    keys = table.load(6, padding=os.urandom(170_000).hex())

    def catch_up(number):
        words = ["stream", "tail", table.name] if kind == "subscription" else ["consumer", "read", table.name, number]
        command = node.command_line(*words, "--from", "trim-horizon", "--output", "json")
        reader = readers.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        readers.callback(reader.kill)
        assert sorted(json.loads(reader.stdout.readline())["keys"]["id"] for _ in keys) == keys

    with contextlib.ExitStack() as readers:
        peaks = []
        for number in range(20):
            catch_up(f"reader{number}")
            peaks.append(peak_mib(node))
    assert peaks[-1] - peaks[4] < 15 / 2, "a page has more than 1 MiB"


def test_measuring_a_lag_reads_little_of_the_log(node):
    table = Table(node, PARTITIONS, view="NEW_IMAGE")
    node.run("consumer", "read", table.name, "idle", "--from", "trim-horizon", "--until-idle")
    table.put(*range(20 * PARTITIONS), padding=os.urandom(50_000).hex())
    restart(node)

    def until_measured():
        last = node.metric("consumer_lag_seconds", consumer="idle")
        until("the lags are measured", lambda: node.metric("consumer_lag_seconds", consumer="idle") != last)

    until_measured()
    before = read_bytes(node)
    until_measured()
    assert read_bytes(node) - before < PARTITIONS * MIB / 2
