"""Ways to read a table's changes: a function for triggers, `stream tail`, iterators, and plain gRPC."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import grpc
from google.protobuf import descriptor_pool, json_format, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from harness.closed import signed
from harness.nodes import TIMEOUT_SECONDS, until


def id_of(record):
    """The key of a record in Lambda's format."""
    return record["dynamodb"]["Keys"]["id"]["S"]


class Function(ThreadingHTTPServer):
    """A webhook that accepts every call. `on_record` runs for each record before the response."""

    def __init__(self, on_record=None):
        super().__init__(("127.0.0.1", 0), FunctionHandler)
        self.url = f"http://127.0.0.1:{self.server_port}/"
        self.on_record = on_record
        # Pairs of a batch's name and one of its records.
        self.deliveries = []

    def __enter__(self):
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def records(self):
        return [record for _, record in self.deliveries]

    def ids(self):
        return [id_of(record) for record in self.records()]

    def wait_for(self, *ids):
        until(f"the function has got {ids}", lambda: set(ids) <= set(self.ids()))

    def event_ids(self):
        return {record["eventID"] for record in self.records()}

    def batch_names(self):
        return {name for name, _ in self.deliveries}


class FunctionHandler(BaseHTTPRequestHandler):
    def do_POST(self):
        event = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        for record in event["Records"]:
            if self.server.on_record:
                self.server.on_record(record)
            self.server.deliveries.append((self.headers["X-Watertable-Batch"], record))
        self.send_response_only(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


def json_lines(text):
    return [json.loads(line) for line in text.splitlines()]


def tail(node, table, *flags):
    """The records that the stream has, as `stream tail` prints them. With flags, it is a search."""
    end = ["--to", "now", *flags] if flags else ["--until-idle"]
    return json_lines(node.run("stream", "tail", table, "--from", "trim-horizon", *end, "--output", "json"))


def only_shard(node, table):
    """The members of `GetShardIterator` that name the one shard of a table's stream."""
    arn = node.describe(table)["LatestStreamArn"]
    [shard] = node.streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
    return {"StreamArn": arn, "ShardId": shard["ShardId"]}


def read_until(node, iterator, last_id):
    """The records from an iterator up to that of an item, and the iterator after them."""
    records = []

    def has_last_record():
        nonlocal iterator
        page = node.streams.get_records(ShardIterator=iterator)
        records.extend(page["Records"])
        iterator = page["NextShardIterator"]
        return last_id in map(id_of, records)

    until(f"the record of {last_id} is read", has_last_record)
    return records, iterator


class Grpc:
    """Calls a node with dictionaries as messages. Create it before the first access key, since it uses reflection."""

    SERVICES = ("Items", "Statements", "Streams", "Transactions")

    def __init__(self, node):
        self.node = node
        with grpc.insecure_channel(node.address) as channel:
            self.pool = descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel))
            self.services = {name: self.pool.FindServiceByName(f"watertable.v1.{name}") for name in self.SERVICES}

    def responses(self, method, request, key=None, **metadata):
        """Yields the responses of a method, which is named like `Items.PutItem`."""
        service, name = method.split(".")
        descriptor = self.services[service].methods_by_name[name]
        request_type = message_factory.GetMessageClass(descriptor.input_type)
        response_type = message_factory.GetMessageClass(descriptor.output_type)
        message = json_format.ParseDict(request, request_type()).SerializeToString()
        path = f"/watertable.v1.{service}/{name}"
        metadata |= signed(key, "watertable", "POST", self.node.url + path)
        with grpc.insecure_channel(self.node.address) as channel:
            call = channel.unary_stream(path, response_deserializer=response_type.FromString)
            for response in call(message, metadata=list(metadata.items()), timeout=TIMEOUT_SECONDS):
                yield json_format.MessageToDict(response)

    def call(self, method, request, key=None, **metadata):
        [response] = self.responses(method, request, key, **metadata)
        return response
