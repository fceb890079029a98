"""One address is enough: a node's, or that of a load balancer with the configuration in docs/cluster.md."""

import contextlib
import re
import shutil
import signal
import socket
import socketserver
import subprocess
import threading

import grpc
import pytest
from conftest import AGENTS
from harness.closed import until
from harness.nodes import ROOT, Node, reserve_port, reserve_ports
from harness.served import PROGRAM, run
from test_process import assert_in_order, members
from test_scenarios import PROCESS, create, fill, item


@contextlib.contextmanager
def frozen(*nodes):
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for node in nodes:
            node.process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def dead(node):
    node.kill()
    try:
        yield
    finally:
        node.start()


def outlast(cluster, start, address, outage):
    """All clients know one address. They write and process before an outage, and during it."""
    admin = start("rust")
    tables = {language: create(admin, stream=True) for language in AGENTS}
    writers = {language: start(language, [address]) for language in AGENTS}
    readers = {language: start(language, [address]) for language in AGENTS}
    for language, table in tables.items():
        readers[language].send("process", **table, **PROCESS | {"until_idle": False, "stop_at": 19, "credit": 1})
        fill(writers[language], table, 10)

    def has_caught_up(table):
        return members(cluster, table) and cluster.json("consumer", "list", table["table"])[0]["lagMillis"] == 0

    until("all have caught up", lambda: all(map(has_caught_up, tables.values())))
    with outage:
        for n in range(10, 20):
            for language, table in tables.items():
                writers[language].send("put", **table, item=item(str(n % 10), n))
            for writer in writers.values():
                writer.result()
        for reader in readers.values():
            # A batch comes again if its acknowledgement is lost.
            calls = {tuple(call["numbers"]): call for call in reversed(reader.result()["calls"])}
            assert_in_order(calls.values(), 20)
    cluster.level()


@pytest.mark.parametrize("outage", [dead, frozen])
def test_clients_outlast_the_only_node_that_they_were_given(cluster, start, outage):
    node = cluster.nodes[2]
    outlast(cluster, start, node.address, outage(node))


def test_clients_stay_with_their_cluster_when_another_takes_one_of_its_addresses(start_plain, tmp_path):
    def count(node):
        return len(run("export", "orders", "--endpoint", node.address).splitlines())

    first, second = reserve_ports(2)
    with Node(PROGRAM, tmp_path / "own", port=first) as own:
        run("table", "create", "orders", "--key", "id:S", "--endpoint", own.address)
        agents = [start_plain(language, [own.address, f"127.0.0.1:{second}"]) for language in AGENTS]
        for agent in agents:
            agent("put", table="orders", item=item(agent.language))
    with Node(PROGRAM, tmp_path / "other", port=first) as other, Node(PROGRAM, tmp_path / "own", port=second) as own:
        run("table", "create", "orders", "--key", "id:S", "--endpoint", other.address)
        for agent in agents:
            agent("put", table="orders", item=item(f"{agent.language} again"))
        assert [count(own), count(other)] == [2 * len(agents), 0]


def test_clients_that_have_left_their_cluster_do_not_trust_the_addresses_that_it_named(start_plain, tmp_path):
    def node(name, *flags, port=None):
        return Node(PROGRAM, tmp_path / name, *flags, port=port)

    def command(node, *words):
        return run(*words, "--endpoint", node.address)

    with node("seed") as seed, node("named", "--join", seed.address) as named:
        command(seed, "table", "create", "orders", "--key", "id:S")
        agents = [start_plain(language, [seed.address]) for language in AGENTS]
        for agent in agents:
            agent("put", table="orders", item=item(agent.language))
    with node("next", port=seed.port) as following, node("stranger", port=named.port) as stranger:
        for new in (following, stranger):
            command(new, "table", "create", "orders", "--key", "id:S")
        for agent in agents:
            agent("put", table="orders", item=item(agent.language))
        counts = [len(command(new, "export", "orders").splitlines()) for new in (following, stranger)]
        assert counts == [len(agents), 0]


def test_a_node_that_is_not_ready_sends_its_clients_away(cluster):
    node = cluster.nodes[2]
    is_disconnected = threading.Event()
    credentials = grpc.ssl_channel_credentials(cluster.ca.read_bytes())
    with grpc.secure_channel(node.address, credentials) as channel, contextlib.closing(node.connect()) as connection:

        def is_closed_after_a_response():
            connection.request("GET", "/ready")
            response = connection.getresponse()
            response.read()
            return response.will_close

        with pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"):
            channel.unary_unary("/watertable.v1.Tables/ListTables")(b"", timeout=30)
        channel.subscribe(lambda state: state is grpc.ChannelConnectivity.IDLE and is_disconnected.set())
        assert not is_closed_after_a_response()
        with frozen(*cluster.nodes[:2]):
            until("gRPC's connection has got a GOAWAY", is_disconnected.is_set)
            until("the HTTP/1.1 connection is closed", is_closed_after_a_response)
    cluster.level()


@contextlib.contextmanager
def balancer(name, cluster, folder):
    """Runs the manual's configuration with this cluster's addresses. Yields its own address."""
    program = shutil.which(name, path="/usr/sbin:/usr/local/sbin") or pytest.skip(f"NOT TESTED: {name} is missing")
    text = re.search(rf"```{name}\n(.*?)```", (ROOT / "docs" / "cluster.md").read_text(), re.DOTALL)[1]
    port = reserve_port()
    for number, node in enumerate(reversed(cluster.nodes), 1):
        text = text.replace(f"10.0.0.{number}:8000", node.address)
    text = text.replace("10.0.0.10:8000", f"127.0.0.1:{port}").replace("/etc/watertable/ca.pem", str(cluster.ca))
    assert "10.0.0." not in text
    configuration = folder / "configuration"
    configuration.write_text(text)
    flags = {
        "nginx": ["-c", configuration, "-e", "stderr", "-g", f"daemon off; pid {folder}/pid;"],
        "haproxy": ["-f", configuration],
    }

    def is_listening():
        assert process.poll() is None, f"{name} has ended"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([program, *flags[name]]) as process:
        try:
            until(f"{name} listens", is_listening)
            yield f"127.0.0.1:{port}"
        finally:
            process.terminate()


@pytest.mark.parametrize("name", ["nginx", "haproxy"])
def test_clients_outlast_a_frozen_node_behind_a_load_balancer(cluster, start, name, tmp_path):
    with balancer(name, cluster, tmp_path) as address:
        outlast(cluster, start, address, frozen(cluster.nodes[2]))


@contextlib.contextmanager
def forwarded(node, host):
    """Yields an address on this host whose connections lead to the node."""

    def pipe(source, destination):
        with contextlib.suppress(OSError):
            while received := source.recv(65536):
                destination.sendall(received)
        with contextlib.suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(("127.0.0.1", node.port)) as upstream:
                threading.Thread(target=pipe, args=(upstream, self.request), daemon=True).start()
                pipe(self.request, upstream)

    with socketserver.ThreadingTCPServer((host, 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"{host}:{server.server_address[1]}"
        finally:
            server.shutdown()


def test_a_certificate_counts_only_for_its_own_ip_address(cluster, start, language):
    with forwarded(cluster.nodes[0], "127.0.0.1") as named, forwarded(cluster.nodes[0], "127.0.0.2") as other:
        table = create(start(language, [named]))
        assert start(language, [other], timeout=2).error("get", **table, key=item("a"))
        assert start(language, [named]).error("get", **table, key=item("a")) is None
