"""The cluster of the soak, its load and its readers."""

import collections
import contextlib
import http.server
import json
import random
import secrets
import subprocess
import sys
import threading
import time

import levels
from harness.closed import Cluster, until
from harness.destinations import Postgres

ACCOUNTS = 2000
STEPS_PER_SECOND = 10
# Under a falling load, a leak could look level.
BEHIND_SECONDS_MAX = 60
SAMPLE_SECONDS = 10
STREAM = ["--stream", "new-and-old-images", "--retention", "3m", "--partitions", "4"]


class Reader:
    """Has each account's newest version, as long as none was skipped. Records may be repeated."""

    def __init__(self):
        self.versions = collections.Counter()

    def on_version(self, account, version):
        if version == self.versions[account] + 1:
            self.versions[account] = version

    def read_lines(self, lines):
        for line in lines:
            image = json.loads(line)["newImage"]
            self.on_version(image["id"], image["version"])


class Function(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    reader = Reader()

    def do_POST(self):
        for record in json.loads(self.rfile.read(int(self.headers["Content-Length"])))["Records"]:
            image = record["dynamodb"]["NewImage"]
            self.reader.on_version(image["id"]["S"], int(image["version"]["N"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


class Soak:
    def __init__(self, folder, stack):
        self.folder, self.stack = folder, stack
        self.versions = collections.Counter()
        self.cluster = Cluster(folder)
        stack.callback(self.cluster.end)
        # Small enough to fill in the first third.
        (folder / "node.toml").write_text("cache_mib = 16\ntail_mib = 16\n")
        flags = {
            "--config": folder / "node.toml",
            "--log": "info",
            "--shard-rollover": "30s",
            "--local-retention": "1m",
        }
        flags |= {
            "--archive": folder / "archive",
            "--archive-key": f"file:{folder}/master.key",
            "--archive-interval": "5s",
        }
        self.cluster.start(3, flags)
        self.clients = [self.cluster.client(node=node) for node in self.cluster.nodes]
        self.processes = {f"node {number}": node.process for number, node in enumerate(self.cluster.nodes, 1)}
        self.create_tables()
        self.start_readers()

    def create_tables(self):
        run = self.cluster.run
        indexes = ["--index", "global=branch:S", "--local-index", "local=version:N"]
        run("table", "create", "accounts", "--key", "id:S", "--sort", "kind:S", *indexes, *STREAM)
        run("table", "create", "visits", "--key", "id:S", *STREAM)
        run("table", "ttl", "visits", "expires")
        for table in "accounts", "visits":
            run("backup", "enable", table, "--period", "3m")

    def spawn(self, name, *words, **options):
        with open(self.folder / f"{name}.log", "w") as log:
            process = subprocess.Popen(self.cluster.command(*words), **{"stdout": log, "stderr": log} | options)
        self.stack.callback(process.kill)
        self.processes[name] = process
        return process

    def start_readers(self):
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Function)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        self.cluster.run("trigger", "create", "accounts", url, "--from", "trim-horizon", "--no-test")
        self.consumer = Reader()
        process = self.spawn(
            "consumer", "consumer", "read", "accounts", "all", "--output", "json", stdout=subprocess.PIPE
        )
        threading.Thread(target=self.consumer.read_lines, args=[process.stdout], daemon=True).start()
        self.postgres = self.stack.enter_context(Postgres())
        self.spawn("sink", "sink", "accounts", "visits", "--to", self.postgres.url)

    def write(self):
        """A transaction on three accounts, and three visits that expire."""
        puts = []
        for account in map(str, random.sample(range(ACCOUNTS), 3)):
            self.versions[account] += 1
            texts = {"id": account, "kind": "giro", "branch": secrets.token_hex(1), "text": secrets.token_urlsafe(3000)}
            item = {name: {"S": text} for name, text in texts.items()} | {"version": {"N": str(self.versions[account])}}
            puts.append({"Put": {"TableName": "accounts", "Item": item}})
        client = random.choice(self.clients)

        def has_committed():
            with contextlib.suppress(client.exceptions.TransactionCanceledException):
                return client.transact_write_items(TransactItems=puts)

        until("a transaction committing", has_committed)
        visit = {"expires": {"N": str(int(time.time()) + 20)}, "text": {"S": secrets.token_urlsafe(1500)}}
        visits = [{"PutRequest": {"Item": visit | {"id": {"S": secrets.token_hex()}}}} for _ in range(3)]
        unwritten = {"visits": visits}
        while unwritten:
            unwritten = client.batch_write_item(RequestItems=unwritten)["UnprocessedItems"]

    def sample(self):
        sample = {"archive MiB": levels.disk_mib(self.folder / "archive")}
        for name, process in self.processes.items():
            sample |= levels.of_process(name, process)
        for number, node in enumerate(self.cluster.nodes, 1):
            sample |= {f"node {number} {it} MiB": levels.disk_mib(node.data / it) for it in ("log", "items", "catalog")}
        arn = self.clients[0].describe_table(TableName="accounts")["Table"]["LatestStreamArn"]
        stream = self.cluster.client(service="dynamodbstreams").describe_stream(StreamArn=arn)["StreamDescription"]
        assert "LastEvaluatedShardId" not in stream, "the shards no longer fit a page"
        return sample | {"shards": len(stream["Shards"])}

    def scan(self, table, **members):
        pages = self.clients[0].get_paginator("scan").paginate(TableName=table, **members)
        return [item for page in pages for item in page["Items"]]

    def is_whole(self, table, **members):
        found = sorted((item["id"]["S"], int(item["version"]["N"])) for item in self.scan(table, **members))
        return found == sorted(self.versions.items())

    def check(self):
        until("the table having all writes", lambda: self.is_whole("accounts"))
        until("the local index having them", lambda: self.is_whole("accounts", IndexName="local"))
        until("the global index having them", lambda: self.is_whole("accounts", IndexName="global"))
        until("the trigger having got each", lambda: Function.reader.versions == self.versions)
        until("the consumer having got each", lambda: self.consumer.versions == self.versions)
        until("all visits expiring", lambda: not self.scan("visits"))
        self.cluster.run("sink", "verify", "accounts", "visits", "--to", self.postgres.url)
        self.cluster.run("restore", "accounts", "--to", "restored")
        assert self.is_whole("restored", ConsistentRead=True)
        self.cluster.level()


def soak(folder, seconds):
    """Returns the samples, and raises if any data is wrong or the load falls behind."""
    samples = []
    with contextlib.ExitStack() as stack, open(folder / "samples.jsonl", "w", buffering=1) as file:
        subject = Soak(folder, stack)
        began = due = time.monotonic()
        while (elapsed := time.monotonic() - began) < seconds:
            subject.write()
            if elapsed >= (len(samples) + 1) * SAMPLE_SECONDS:
                samples.append(subject.sample())
                print(json.dumps(samples[-1]), file=file)
                if len(samples) % 6 == 0:
                    print(f"{elapsed / 60:.0f} min: {subject.versions.total()} writes of accounts", file=sys.stderr)
            due += 1 / STEPS_PER_SECOND
            behind = time.monotonic() - due
            assert behind <= BEHIND_SECONDS_MAX, f"the load is {behind:.0f} s behind: the nodes are slow, or lack CPU"
            time.sleep(max(0, -behind))
        subject.check()
    return samples
