"""`consume` in each client, and how Python's blocking loops stop.

The agents' loop waits 20 ms for each batch. After a timeout it creates `timeout_file`, and stays away for
`absence_millis`. A batch takes `millis`.
The loop acknowledges its latest batch once `acknowledge_every` records are unacknowledged."""

import signal
import subprocess

import pytest
from conftest import AGENTS
from harness.closed import until
from harness.served import Served
from test_process import members
from test_scenarios import PROCESS, create, fill

LOOP = {"name": "worker", "credit": 20, "count": 10**6, "millis": 0, "absence_millis": 0, "acknowledge_every": 1}
WORKER = """
import signal, sys, threading
from watertable.client import Client
address, loop, way = sys.argv[1:]
client = Client(address)
def work():
    if loop == "process":
        return client.table("jobs").process("workers", lambda batch: print(flush=True))
    with client.table("jobs").consume("workers") as consumer:
        if way == "handler":
            signal.signal(signal.SIGINT, lambda *_: consumer.close())
        for batch in consumer:
            batch.acknowledge()
            print(flush=True)
signal.signal(signal.SIGINT, signal.default_int_handler if way != "handler" else lambda *_: client.close())
thread = threading.Thread(target=work)
try:
    thread.start() or signal.pause() if way == "thread" else work()
except KeyboardInterrupt:
    client.close()
"""


def test_reads_time_out_and_an_acknowledgement_frees_the_credit_of_earlier_batches(agent, start, tmp_path):
    table = create(agent, stream=True)
    timed_out = tmp_path / "timed-out"
    agent.send("own_loop", **table, **LOOP | {"count": 60, "acknowledge_every": 10, "timeout_file": str(timed_out)})
    until("a read has timed out", timed_out.exists)
    fill(start("rust"), table, 60, keys=1)
    result = agent.result()
    assert [n for batch in result["batches"] for n in batch] == list(range(60))
    assert result["timeouts"] > 0


def test_batches_grow_behind_a_slow_loop(cluster, agent, start):
    table = create(agent, stream=True)
    agent.send("own_loop", **table, **LOOP | {"count": 60, "millis": 500})
    until("it has joined", lambda: members(cluster, table))
    fill(start("rust"), table, 60, keys=1)
    assert len(agent.result()["batches"]) < 30


def test_a_batch_is_dropped_if_its_shard_moves_while_it_waits(start, tmp_path):
    """Each loop's pull is answered while the loop is away. A second member then takes one of the two shards."""
    writer = start("rust")
    tables = {language: create(writer, stream=True, partitions=2) for language in AGENTS}
    loops = {language: start(language) for language in AGENTS}
    seconds = {language: start(language) for language in AGENTS}
    for language, table in tables.items():
        absence = {"absence_millis": 12_000, "timeout_file": str(tmp_path / language)}
        loops[language].send("own_loop", **table, **LOOP | absence)
    for language, table in tables.items():
        until("the loop is away", (tmp_path / language).exists)
        fill(writer, table, 10)
        seconds[language].send("process", **table, **PROCESS)
    taken = {}
    for language, table in tables.items():
        taken[language] = [n for call in seconds[language].result()["calls"] for n in call["numbers"]]
        writer("drop", **table)
    for language in AGENTS:
        kept = [n for batch in loops[language].result()["batches"] for n in batch]
        assert taken[language] and sorted(taken[language] + kept) == list(range(10)), language


@pytest.mark.parametrize("way", ["interrupt", "handler", "thread"])
@pytest.mark.parametrize("loop", ["process", "consume"])
def test_a_blocking_loop_stops_cleanly(loop, way, tmp_path):
    with Served(tmp_path, "--memory") as node:
        node.run("table", "create", "jobs", "--key", "id:S", "--stream", "NEW_IMAGE")
        node.db.put_item(TableName="jobs", Item={"id": {"S": "a"}})
        command = [AGENTS["python"][0], "-c", WORKER, node.address, loop, way]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as worker:
            try:
                worker.stdout.readline()
                until("it waits for more", lambda: node.json("consumer", "list")[0]["lagMillis"] == 0)
                worker.send_signal(signal.SIGINT)
                assert (worker.communicate(timeout=60)[1], worker.returncode) == ("", 0)
            finally:
                worker.kill()
