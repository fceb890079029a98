"""TLS, and how nodes know each other."""

import concurrent.futures
import contextlib
import http.client
import json
import socket
import ssl
import threading

import h2.connection
import h2.events
import pytest
import trustme

from harness.closed import until
from harness.served import Served, run

NODES = "node.watertable.invalid"
PLAIN = {"--encryption-key": None}


def connect(node, context, name, protocol="h2"):
    context.set_alpn_protocols([protocol])
    return context.wrap_socket(socket.create_connection(("127.0.0.1", node.port), timeout=30), server_hostname=name)


def peer_status(node, context, method, secret):
    """The gRPC status of a call to the service of the nodes."""
    with connect(node, context, NODES) as stream:
        client = h2.connection.H2Connection()
        client.initiate_connection()
        head = {":method": "POST", ":scheme": "https", ":authority": NODES, ":path": f"/watertable.peer.v1.Peer/{method}"}
        client.send_headers(1, [*head.items(), ("watertable-cluster-secret", secret)])
        client.send_data(1, bytes(5), end_stream=True)
        stream.sendall(client.data_to_send())
        while received := stream.recv(65536):
            for event in client.receive_data(received):
                if isinstance(event, h2.events.ResponseReceived):
                    return int(dict(event.headers).get(b"grpc-status", 0))
    raise ConnectionResetError


def secret_of(node):
    return json.loads((node.data / "node.json").read_text())["secret"]


def test_the_service_of_the_nodes_needs_their_certificate(own):
    node = own.start(1, PLAIN).nodes[0]
    without, foreign = ssl._create_unverified_context(), ssl._create_unverified_context()
    trustme.CA().issue_cert(NODES).configure_cert(foreign)
    for method in ("Exchange", "Call", "Calls", "PullSnapshot", "OfferSnapshot", "Join"):
        assert peer_status(node, without, method, secret_of(node)) == 7, "PERMISSION_DENIED"
        with pytest.raises((ssl.SSLError, ConnectionError)):
            peer_status(node, foreign, method, secret_of(node))


def test_a_link_needs_the_certificate_of_a_node_besides_the_secret(own):
    node = own.start(1, PLAIN).nodes[0]

    def text_field(number, text):
        return bytes([number << 3 | 2, len(text)]) + text

    # The cluster, the sender 2, the receiver 1, and a format that is new enough.
    cluster_id = json.loads((node.data / "node.json").read_text())["cluster_id"]
    hello = text_field(1, cluster_id.encode()) + bytes([0x10, 2, 0x20, 1, 0x28, 100])
    frame = text_field(1, hello) + text_field(2, secret_of(node).encode())
    without_tls = socket.create_connection(("127.0.0.1", node.port), timeout=30)
    for stream in (without_tls, connect(node, ssl._create_unverified_context(), NODES)):
        with stream:
            stream.sendall(b"\xf7" + len(frame).to_bytes(4, "big") + frame)
            assert stream.recv(4) == b"", "an accepted link gets an empty frame"


def test_only_a_current_token_of_this_cluster_lets_a_node_in(own, cluster):
    first = own.start(1).nodes[0]
    for token, why in [
        (None, "needs --token"),
        (own.run("cluster", "invite", "--valid", "1ms"), "has expired"),
        (own.run("cluster", "invite")[:-8] + 8 * "A", "of another cluster"),
        (cluster.run("cluster", "invite"), "not its cluster's current one"),
    ]:
        assert why in own.node({"--join": first.address, "--token": token}).refusal()
    assert "needs TLS" in own.node({"--join": first.address, "--tls": None}).refusal()
    assert len(own.json("cluster", "status")["nodes"]) == 1


def test_a_rotation_waits_for_all_nodes_loses_no_write_and_locks_the_old_secret_out(own):
    first, _, third = own.start(3, PLAIN).nodes
    own.table("counted")
    db, item = own.client(), {"TableName": "counted", "Key": {"id": {"S": "a"}}}
    old = {"--token": own.run("cluster", "invite"), "--cluster-secret": secret_of(first)}
    with concurrent.futures.ThreadPoolExecutor() as pool:
        rotation, count = pool.submit(own.run, "cluster", "rotate"), 0
        while not rotation.done():
            db.update_item(**item, UpdateExpression="ADD n :one", ExpressionAttributeValues={":one": {"N": "1"}})
            count += 1
        rotation.result()
    for flag, value in old.items():
        assert "not its cluster's current one" in own.node({"--join": first.address, flag: value}).refusal()
    between = secret_of(first)
    third.kill()
    assert "waits for the nodes" in own.run("cluster", "rotate", "--wait", "2s", fails=True)
    assert secret_of(first) == between
    third.start()
    until("the rotation going on", lambda: secret_of(first) == secret_of(third) != between)
    own.level()
    assert own.client(node=third).get_item(**item, ConsistentRead=True)["Item"]["n"] == {"N": str(count)}


def test_a_certificate_is_reloaded_and_a_broken_one_is_not(own):
    file, authorities = own.folder / "certificate.pem", [trustme.CA(), trustme.CA()]
    node = own.node({"--tls": file})

    def is_trusted(authority, protocol="h2"):
        context = ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())
        try:
            with connect(node, context, "db.example", protocol) as stream:
                return stream.selected_alpn_protocol() == protocol
        except ssl.SSLCertVerificationError:
            return False

    assert "no certificate in" in node.refusal() and not node.data.exists()
    authorities[0].issue_cert("db.example").private_key_and_cert_chain_pem.write_to_path(file)
    node.start().ready()
    file.write_text("half a file")
    until("a warning", lambda: "is not renewed" in node.log())
    assert is_trusted(authorities[0]) and is_trusted(authorities[0], "http/1.1") and not is_trusted(authorities[1])
    authorities[1].issue_cert("db.example").private_key_and_cert_chain_pem.write_to_path(file)
    until("the new certificate", lambda: is_trusted(authorities[1]))
    plain = http.client.HTTPConnection(node.address)
    plain.request("GET", "/health")
    assert plain.getresponse().read() == b"This port needs TLS: use https.\n"
    node.kill()
    node.flags["--tls"] = None
    assert "has used TLS" in node.refusal()


def test_a_command_gives_the_secret_of_a_data_directory_only_to_a_node_that_knows_it(tmp_path):
    with Served(tmp_path) as node, socket.create_server(("127.0.0.1", 0)) as stranger:
        secret = json.loads((node.data / "node.json").read_text())["secret"]
        heard = bytearray()

        def listen():
            with contextlib.suppress(OSError):
                while True:
                    with stranger.accept()[0] as connection:
                        connection.sendall(bytes(256))
                        heard.extend(connection.recv(65536))

        threading.Thread(target=listen, daemon=True).start()
        address = f"127.0.0.1:{stranger.getsockname()[1]}"
        assert "prove" in run("key", "list", "--data", node.data, "--endpoint", address, "--timeout", "2s", code=3)
        assert heard and secret.encode() not in heard and b"HTTP/2" not in heard
        node.run("key", "list", "--data", node.data)
