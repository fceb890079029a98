"""Starting, stopping and finding nodes."""

import http.client
import json
import os
import re
import signal
import subprocess

import boto3
from botocore.config import Config

from harness.closed import code, until
from harness.cluster import Cluster, Proxy
from harness.nodes import reserve_ports
from conftest import PROGRAM, Served


def fetch(node, path, **headers):
    connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=10)
    connection.request("GET", path, headers=headers)
    return connection.getresponse()


def metrics(node):
    pairs = (line.rsplit(" ", 1) for line in node.get("/metrics")[1].splitlines() if line.startswith("watertable_"))
    return {name.split("watertable_", 1)[1]: float(value) for name, value in pairs}


def test_no_tunnel_is_opened(node):
    connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=10)
    connection.request("CONNECT", "/grpc.health.v1.Health/Check")
    assert connection.getresponse().status == 404


def test_nobody_there(tmp_path):
    absent = Served(tmp_path)
    assert f"nobody listens at {absent.address}: is `watertable serve` running?" in absent.run("table", "list", code=3)


def test_a_failed_start_leaves_nothing(node):
    assert "cannot listen" in node.run("serve", "--listen", node.address, "--data", "new/data", code=1)
    assert "add --encryption-key" in node.run("serve", "--listen", "127.0.0.1:0", "--engine", "redb", code=1)
    assert "loud is no level" in node.run("serve", "--log", "loud", code=2)
    said = node.run("serve", "--listen", "127.0.0.1:0", "--join", node.address, "--cluster-secret", 32 * "x", code=1)
    assert "waiting for one of these" in said and "does not prove that it knows the secret" in said
    assert os.listdir() == []
    os.makedirs("there/precious")
    node.run("serve", "--listen", node.address, "--data", "new/../there", code=1)
    assert os.listdir("there") == ["precious"]


def test_in_memory_with_a_key(tmp_path):
    with Served(tmp_path, "--memory", "--access-key", "local:local") as node:
        assert "has access keys" in node.run("table", "list", code=2)
        node.run("table", "create", "kept", "--key", "id:S", "--access-key", "local:local")
        assert node.db.list_tables()["TableNames"] == ["kept"]
        assert os.listdir() == ["log"]


def test_nodes_with_the_same_list_become_one_cluster(tmp_path, request):
    ports = reserve_ports(3)
    one, two, three = (f"127.0.0.1:{port}" for port in ports)
    first = Served(tmp_path, "--join", f"{one},{two}", "--data", "a", port=ports[0])
    request.addfinalizer(first.kill)
    first.start()
    first.wait(lambda: "waiting for the other nodes" in first.log())
    assert os.listdir() == ["log"], "silence is no reason to found a cluster"
    with Served(tmp_path, "--join", f"{one},{two}", "--data", "b", port=ports[1]):
        with Served(tmp_path, "--join", f"{three},{two}", "--data", "c", port=ports[2]) as late:
            assert metrics(late)["cluster_nodes"] == 3, "the first of a list founds no second cluster"


def test_deleting_asks_and_triggers_have_names(node):
    node.run("table", "create", "asked", "--key", "id:S", "--stream", "KEYS_ONLY")
    assert "a call without records failed" in node.run("trigger", "create", "asked", "http://127.0.0.1:9/", "--name", "mailer")
    assert "named mailer already" in node.run("trigger", "create", "asked", "http://127.0.0.1:9/b", "--name", "mailer", code=2)
    trigger = json.loads(node.run("trigger", "pause", "mailer", "--output", "json"))
    assert trigger["triggerId"] in node.run("trigger", "delete", trigger["triggerId"][:3])
    keyboard, terminal = os.openpty()
    for answer, code, said in [(b"\n", 1, "nothing was changed"), (b"y\n", 0, "is deleted")]:
        os.write(keyboard, answer)
        assert said in node.run("table", "delete", "asked", terminal=terminal, code=code)


def test_browsers_and_prometheus(node):
    assert fetch(node, "/", accept="text/html,application/xhtml+xml").headers["location"] == "/console/"
    node.run("table", "create", "counted", "--key", "id:S")
    node.run("item", "put", "counted", '{"id": "a"}')
    node.db.put_item(TableName="counted", Item={"id": {"S": "b"}})
    assert code(node.db.scan, TableName="made-up") == "ResourceNotFoundException"
    until("both being counted", lambda: metrics(node).get('operations_total{operation="PutItem",table="counted"}') == 2)
    found = metrics(node)
    assert all(found[name] > 0 for name in ["process_resident_memory_bytes", "process_cpu_seconds_total", "process_open_fds"])
    assert "made-up" not in str(found) and "build_info{version=" in str(found)


def test_one_address_for_nodes_that_die_freeze_and_stop(tmp_path, request):
    cluster = Cluster(PROGRAM, tmp_path)
    request.addfinalizer(cluster.stop)
    cluster.start()
    proxy, (first, second, third) = Proxy(cluster), cluster.nodes
    request.addfinalizer(proxy.kill)
    run = Served(tmp_path, port=proxy.port).run
    run("cluster", "status", "--wait=50s", "--nodes", "3")
    run("table", "create", "counts", "--key", "id:S")
    db = boto3.client("dynamodb", endpoint_url=proxy.url, config=Config(retries={"total_max_attempts": 3}))

    def count(expected):
        for key in "abcdefgh":
            answer = db.update_item(TableName="counts", Key={"id": {"S": key}}, UpdateExpression="ADD n :one",
                                    ExpressionAttributeValues={":one": {"N": "1"}}, ReturnValues="ALL_NEW")
            assert answer["Attributes"]["n"]["N"] == str(expected)

    count(1)
    assert fetch(proxy, "/metrics", forwarded="for=192.0.2.1", connection="forwarded").status == 401
    assert fetch(proxy, "/", large=100_000 * "~").status == 431
    first.process.send_signal(signal.SIGSTOP)
    count(2)
    first.process.send_signal(signal.SIGCONT)
    run("cluster", "status", "--wait=50s")
    third.kill()
    count(3)
    names = ["cluster_nodes_alive", "cluster_partitions_underreplicated", "cluster_partitions_leaderless"]
    until("the metrics saying so", lambda: list(map(metrics(first).get, names)) == [2, 4, 0])
    second.process.terminate()
    until("it warning balancers while it still serves", lambda: second.get("/ready")[0] == 503 and second.is_healthy())
    until("the last node knowing that it is alone", lambda: first.get("/ready")[0] == 503 and metrics(first)[names[2]] == 4)


def test_the_demo_keeps_writing_and_delivering(tmp_path, request):
    demo = subprocess.Popen([PROGRAM, "demo", "--keep", "--duration", "1s"], stdout=subprocess.PIPE, text=True, env={"TMPDIR": tmp_path})
    request.addfinalizer(demo.kill)
    url = next(found[1] for line in demo.stdout if (found := re.search(r"(http://\S+)/console/", line)))
    db = boto3.client("dynamodb", endpoint_url=url)
    before = db.scan(TableName="users", ConsistentRead=True)["Items"]
    until("the users changing", lambda: db.scan(TableName="users", ConsistentRead=True)["Items"] != before)
    [trigger] = boto3.client("lambda", endpoint_url=url).list_event_source_mappings()["EventSourceMappings"]
    assert (trigger["State"], trigger["LastProcessingResult"]) == ("Enabled", "OK")
    demo.terminate()
    assert (demo.wait(60), os.listdir()) == (0, [])
