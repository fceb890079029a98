"""Readers of a table's changes. Each keeps what it gets in `received`."""

import collections
import http.server
import json
import subprocess
import threading

from harness.load.cluster import ENVIRONMENT
from harness.nodes import POLL_SECONDS, Failure

# What all readers get of a record.
Change = collections.namedtuple("Change", "key sequence_number image")


def change_of(record):
    """From a record as GetRecords and triggers have it."""
    change = record["dynamodb"]
    return Change(change["Keys"]["id"]["S"], change["SequenceNumber"], change.get("NewImage"))


class Trigger:
    """A trigger with a function that keeps what it gets."""

    def __init__(self, cluster, program, table):
        self.name, self.table, self.received = f"the trigger of {table}", table, []
        received = self.received

        class Function(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                length = int(self.headers["Content-Length"])
                body = self.rfile.read(length)
                if len(body) < length:
                    return  # Its node has stopped; another one delivers the batch again.
                received.extend([change_of(record) for record in json.loads(body)["Records"]])
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Function)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        address = f"http://127.0.0.1:{self.server.server_port}/"
        cluster.run(program, "trigger", "create", table, address, "--from", "trim-horizon")

    def close(self):
        self.server.shutdown()
        self.server.server_close()


class Consumer:
    """A `watertable consumer read` that runs all the time and is not upgraded, as a user's program would."""

    def __init__(self, cluster, program, table, folder):
        self.name, self.table, self.received = f"the consumer of {table}", table, []
        command = cluster.command(
            program, "consumer", "read", table, "rolling", "--dynamodb-json", later_nodes=cluster.spares
        )
        with (folder / f"consumer-{table}.log").open("wb") as log:
            self.process = subprocess.Popen(
                command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log
            )
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.process.stdout:
            if line.endswith(b"\n"):
                record = json.loads(line)
                self.received.append(
                    Change(record["keys"]["id"]["S"], record["sequenceNumber"], record.get("newImage"))
                )

    def check_alive(self):
        if self.process.poll() is not None:
            raise Failure(f"{self.name} ended with exit code {self.process.returncode}")

    def close(self):
        self.process.kill()
        self.process.wait()


class ShardReader:
    """Reads as the Kinesis Client Library does: a shard after its parent has ended, each page from a checkpoint."""

    def __init__(self, cluster, table):
        self.name, self.table, self.received = f"the shard reader of {table}", table, []
        self.cluster, self.arn = cluster, cluster.stream_arn(table)
        self.checkpoints, self.ended = {}, set()
        self.error, self.stopping = None, threading.Event()
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        try:
            while not self.stopping.wait(10 * POLL_SECONDS):
                for shard in self.cluster.shards(self.arn):
                    parent = shard.get("ParentShardId")
                    if shard["ShardId"] not in self.ended and (parent is None or parent in self.ended):
                        self.read_page(shard["ShardId"])
        except Exception as error:
            self.error = error

    def read_page(self, shard):
        start = {"ShardIteratorType": "TRIM_HORIZON"}
        if shard in self.checkpoints:
            start = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": self.checkpoints[shard]}
        iterator = self.cluster.call_streams("GetShardIterator", {"StreamArn": self.arn, "ShardId": shard} | start)
        page = self.cluster.call_streams("GetRecords", iterator)
        for change in map(change_of, page["Records"]):
            self.received.append(change)
            self.checkpoints[shard] = change.sequence_number
        if not page.get("NextShardIterator"):
            self.ended.add(shard)

    def check_alive(self):
        if self.error:
            raise Failure(f"{self.name} failed: {self.error}")

    def close(self):
        self.stopping.set()
