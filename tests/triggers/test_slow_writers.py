"""A client that does not take the responses of its writes is throttled, and learns the outcome of each."""

import collections
import json
import socket

import h2.connection
import h2.events
from harness.closed import signed
from harness.nodes import TIMEOUT_SECONDS
from harness.served import Served, items
from tables import ANY_KEY

# Their responses are twice what a node with the least memory has for those of all requests.
WRITES_MAX = 200
PADDING = "x" * 350_000


class StalledClient:
    """One HTTP/2 connection, which takes the heads of responses, and their bodies only when it is told to."""

    def __init__(self, node, stream):
        self.node = node
        self.stream = stream
        self.connection = h2.connection.H2Connection()
        self.connection.initiate_connection()
        self.statuses = {}
        self.bodies = collections.defaultdict(bytes)
        self.ended = set()

    def receive(self):
        self.stream.sendall(self.connection.data_to_send())
        for event in self.connection.receive_data(self.stream.recv(1 << 20)):
            assert not isinstance(event, h2.events.StreamReset | h2.events.ConnectionTerminated)
            if isinstance(event, h2.events.ResponseReceived):
                self.statuses[event.stream_id] = int(dict(event.headers)[b":status"])
            elif isinstance(event, h2.events.DataReceived):
                self.bodies[event.stream_id] += event.data
            elif isinstance(event, h2.events.StreamEnded):
                self.ended.add(event.stream_id)

    def status_of(self, operation, request):
        number = self.connection.get_next_available_stream_id()
        head = {":method": "POST", ":scheme": "http", ":authority": self.node.address, ":path": "/"}
        headers = {"content-type": "application/x-amz-json-1.0", "x-amz-target": f"DynamoDB_20120810.{operation}"}
        body = json.dumps(request).encode()
        head |= signed(ANY_KEY, "dynamodb", "POST", self.node.url, body, headers)
        self.connection.send_headers(number, list(head.items()))
        self.connection.send_data(number, body, end_stream=True)
        while number not in self.statuses:
            self.receive()
        return self.statuses[number]

    def take_all(self):
        self.connection.increment_flow_control_window(1 << 30)
        for number in self.statuses.keys() - self.ended:
            self.connection.increment_flow_control_window(1 << 20, number)
        while self.ended != self.statuses.keys():
            self.receive()
        return [json.loads(self.bodies[number]) for number in sorted(self.statuses)]


def test_a_stalled_writer_is_throttled_and_loses_no_response(tmp_path):
    with (
        Served(tmp_path, "--memory-limit-mib", 256) as node,
        socket.create_connection(("127.0.0.1", node.port), TIMEOUT_SECONDS) as stream,
    ):
        table = node.create(items("large", padding=PADDING))
        count = {
            "TableName": table,
            "Key": {"id": {"S": "large"}},
            "UpdateExpression": "ADD n :one",
            "ExpressionAttributeValues": {":one": {"N": "1"}},
            "ReturnValues": "ALL_NEW",
        }
        client = StalledClient(node, stream)
        assert any(client.status_of("UpdateItem", count) != 200 for _ in range(WRITES_MAX))

        node.db.put_item(TableName=table, Item=items("other")[0])
        assert len(node.scan(table)) == 2

        *written, refused = client.take_all()
        assert "ThrottlingException" in refused["__type"]
        assert [int(response["Attributes"]["n"]["N"]) for response in written] == list(range(1, len(written) + 1))
        assert node.db.update_item(**count)["Attributes"]["n"] == {"N": str(len(written) + 1)}
