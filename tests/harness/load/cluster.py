"""A cluster whose nodes come and go, and the two ways to talk to it: the command line, and DynamoDB's protocol."""

import functools
import http.client
import itertools
import json
import math
import os
import subprocess
import time
import uuid

from harness.nodes import POLL_SECONDS, Failure, Node, until

# Only a run that has failed waits this long. It is less than the three minutes in which a repeated call counts once.
TIMEOUT_SECONDS = 150
ATTEMPT_TIMEOUT_SECONDS = 20
NODES_MAX = 5

# The user's endpoint, keys and settings must not reach the programs.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("WATERTABLE_", "AWS_"))}

# A cluster without access keys accepts any signature from its own machine.
AUTHORIZATION = (
    "AWS4-HMAC-SHA256 Credential=local/20260101/us-east-1/dynamodb/aws4_request, "
    f"SignedHeaders=host;x-amz-date, Signature={'0' * 64}"
)


class Rejected(Failure):
    """A call was answered with an error that repeating it does not cure."""


wait_until = functools.partial(until, seconds=TIMEOUT_SECONDS)


class Member(Node):
    """A node whose program may change from one start to the next. Its number is its id in the cluster."""

    timeout_seconds = TIMEOUT_SECONDS
    request_timeout_seconds = ATTEMPT_TIMEOUT_SECONDS
    inherited_variables = ENVIRONMENT

    def __init__(self, number, folder):
        super().__init__(program=None, folder=folder / f"node{number}")
        self.number = number
        self.name = f"node {number}"
        self.flags = []

    def start(self, program):
        self.command = self.serve_command(program.path, *self.flags)
        return super().start()

    def is_ready(self):
        """Raises if there is no response: a node that is not ready must say so."""
        return self.http("GET", "/ready")[0] == 200

    def stop(self):
        code = super().stop()
        if code != 0:
            raise Failure(f"{self.name} stopped with exit code {code} after SIGTERM")


class Cluster:
    def __init__(self, folder, flags):
        self.flags, self.turns = flags, itertools.count()
        # The members, and the nodes that may join later.
        self.nodes, self.spares = [], [Member(number, folder) for number in range(1, NODES_MAX + 1)]

    def add(self, program):
        """Starts a node, and waits until it has joined: so its number is its id."""
        node = self.spares.pop(0)
        node.flags = [*self.flags, *(["--join", self.nodes[0].address] if self.nodes else [])]
        node.start(program)
        self.nodes = [*self.nodes, node]
        self.call("ListTables", {}, node)

    def remove(self, program, node):
        self.nodes = [other for other in self.nodes if other is not node]
        try:
            self.run(program, "cluster", "remove", str(node.number))
        finally:
            node.kill()

    def close(self):
        for node in self.nodes + self.spares:
            node.kill()

    def check_alive(self):
        for node in self.nodes:
            if node.has_ended_by_itself():
                raise Failure(f"{node.name} ended by itself, with exit code {node.process.returncode}")

    def command(self, program, *arguments, later_nodes=()):
        endpoints = ",".join(f"http://{node.address}" for node in [*self.nodes, *later_nodes])
        defaults = {"--endpoint": endpoints, "--timeout": "30s", "--output": "json"}
        return [program.path, *arguments, *(f"{flag}={it}" for flag, it in defaults.items() if flag not in arguments)]

    def run(self, program, *arguments):
        """Runs a command of the program, and returns its JSON output. Gives up as soon as a node has crashed."""
        name = f"`watertable {' '.join(arguments)}`"
        output = []

        def has_ended():
            self.check_alive()
            try:
                output.extend(process.communicate(timeout=POLL_SECONDS))
            except subprocess.TimeoutExpired:
                return False
            return True

        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        with subprocess.Popen(self.command(program, *arguments), env=ENVIRONMENT, **pipes) as process:
            try:
                wait_until(f"{name} returns", has_ended)
            finally:
                process.kill()
        if process.returncode != 0:
            raise Failure(f"{name} ended with exit code {process.returncode}: {''.join(output).strip()[:1000]}")
        return json.loads(output[0])

    def call(self, operation, request, node=None, service="DynamoDB", retry_seconds=TIMEOUT_SECONDS, call_id=None):
        """Calls the given node, or the nodes in turn. Retries as AWS's SDKs do, with the same invocation id."""
        headers = {
            "Authorization": AUTHORIZATION,
            "Content-Type": "application/x-amz-json-1.0",
            "X-Amz-Date": time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()),
            "X-Amz-Target": f"{service}_20120810.{operation}" if service else f"watertable.v1.{operation}",
            "amz-sdk-invocation-id": call_id or str(uuid.uuid4()),
        }
        deadline = time.monotonic() + retry_seconds
        for attempt in itertools.count(1):
            nodes = self.nodes
            address = (node or nodes[next(self.turns) % len(nodes)]).address
            connection = http.client.HTTPConnection(address, timeout=ATTEMPT_TIMEOUT_SECONDS)
            try:
                connection.request(
                    "POST", "/", json.dumps(request), headers | {"amz-sdk-request": f"attempt={attempt}"}
                )
                response = connection.getresponse()
                body = response.read().decode()
                if response.status == 200:
                    return json.loads(body)
                problem = f"{response.status} {body}"
                if response.status < 500 and "ThrottlingException" not in body:
                    raise Rejected(f"{operation} was rejected: {problem}")
            except (OSError, http.client.HTTPException) as error:
                problem = repr(error)
            finally:
                connection.close()
            if time.monotonic() > deadline:
                raise Failure(f"{operation} did not succeed within {retry_seconds} s; its last attempt: {problem}")
            time.sleep(POLL_SECONDS)

    def scan(self, table, **options):
        """All items of a table or an index, by their ids."""
        items, start = {}, {}
        while True:
            page = self.call("Scan", {"TableName": table} | options | start)
            for item in page["Items"]:
                if item["id"]["S"] in items:
                    raise Failure(f"a scan of {table} {options} returned {item['id']['S']} twice")
                items[item["id"]["S"]] = item
            if "LastEvaluatedKey" not in page:
                return items
            start = {"ExclusiveStartKey": page["LastEvaluatedKey"]}

    def call_streams(self, operation, request, node=None):
        return self.call(operation, request, node, "DynamoDBStreams")

    def stream_arn(self, table):
        return self.call("DescribeTable", {"TableName": table})["Table"]["LatestStreamArn"]

    def shards(self, arn, node=None):
        """All shards of a stream. Parents come before their children."""
        shards, start = [], {}
        while True:
            page = self.call_streams("DescribeStream", {"StreamArn": arn} | start, node)["StreamDescription"]
            shards += page["Shards"]
            if "LastEvaluatedShardId" not in page:
                return shards
            start = {"ExclusiveStartShardId": page["LastEvaluatedShardId"]}

    def read_stream(self, table, node, until=math.inf):
        """The records of each shard on this node, up to an empty page, or up to a time in seconds since 1970."""

        def call(operation, request):
            return self.call_streams(operation, request, node)

        stream, shards = {"StreamArn": self.stream_arn(table)}, {}
        for shard in self.shards(stream["StreamArn"], node):
            start = stream | {"ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
            iterator = call("GetShardIterator", start)["ShardIterator"]
            records = shards[shard["ShardId"]] = []
            while iterator:
                page = call("GetRecords", {"ShardIterator": iterator})
                records += page["Records"]
                has_more = page["Records"] and records[-1]["dynamodb"]["ApproximateCreationDateTime"] < until
                iterator = page.get("NextShardIterator") if has_more else None
        return shards
