"""Nodes that are started as the Helm chart starts them, and lose their volumes."""

import json
import secrets
import shutil
import subprocess

import pytest
from harness.closed import PROGRAM, Cluster, until

ITEMS = 40


class Pods(Cluster):
    """All nodes have the same list to join, the cluster's secret and a first access key."""

    def start(self, count, flags=None):
        self.admin = f"admin:{secrets.token_hex(20)}"
        self.nodes = [self.node({"--encryption-key": None, "--log": "info", **(flags or {})}) for _ in range(count)]
        join = ",".join(node.address for node in self.nodes[:3])
        variables = {"WATERTABLE_CLUSTER_SECRET": secrets.token_hex(32), "WATERTABLE_ACCESS_KEY": self.admin}
        for node in self.nodes:
            node.flags["--join"] = join
            node.variables.update(variables)
        for node in self.nodes[:3]:
            node.start()
        # A copy, because the first node may lose its volume.
        until("the authority's file", self.ca.exists)
        self.ca = shutil.copy(self.ca, self.folder)
        for node in self.nodes[:3]:
            node.ready()
        # A node that is not in the list may exit while there is no cluster yet. Kubernetes would start it again.
        for node in self.nodes[3:]:
            node.start().ready()
        self.run("cluster", "status", "--wait=90s", "--nodes", str(count))
        self.run("table", "create", "users", "--key", "id:S", "--partitions", "6")
        self.written = set()
        self.write(self.nodes[0], ITEMS)
        self.run("cluster", "plan", "--wait=90s")
        self.level()
        return self

    def write(self, node, count):
        client = self.client(node=node)
        for _ in range(count):
            key = secrets.token_hex(8)
            client.put_item(TableName="users", Item={"id": {"S": key}})
            self.written.add(key)

    def assert_serves(self, node):
        """All partitions take writes and have their items, and the catalog takes changes."""
        self.write(node, ITEMS)
        client = self.client(node=node)
        assert {
            item["id"]["S"] for item in client.scan(TableName="users", ConsistentRead=True)["Items"]
        } == self.written
        arn = client.describe_table(TableName="users")["Table"]["TableArn"]
        client.tag_resource(ResourceArn=arn, Tags=[{"Key": "items", "Value": str(len(self.written))}])

    def members(self, node):
        """The members by their ids, as a node sees them."""
        command = [PROGRAM, "cluster", "status", "--output", "json"]
        command += ["--endpoint", node.url, "--ca", self.ca, "--access-key", self.admin]
        status = json.loads(subprocess.run(command, capture_output=True).stdout)
        return {member["node"]: member for member in status["nodes"]}

    def id_of(self, node):
        return json.loads((node.data / "node.json").read_text())["node"]

    def assert_ends_well(self):
        """Only the running nodes are members in the end."""
        running = {self.id_of(node) for node in self.nodes}
        until("the predecessors are removed", lambda: set(self.members(self.nodes[0])) == running)
        assert "All is well" in self.run("cluster", "status", "--wait=90s")


@pytest.fixture
def pods(tmp_path):
    made = Pods(tmp_path)
    yield made
    made.end()


def lose_volume(node):
    """Starts the node again on an empty volume, and returns the directory with the old one."""
    node.kill()
    old_volume = node.data.rename(node.folder / f"volume-{secrets.token_hex(4)}")
    node.start()
    return old_volume


def put_back(node, volume):
    node.kill()
    shutil.rmtree(node.data)
    volume.rename(node.data)
    node.start()


def wait_until_caught_up(node):
    node.wait(lambda: node.get("/ready?caught-up")[0] == 200)


@pytest.mark.parametrize("count", [3, 4])
def test_each_pod_in_turn_may_lose_its_volume_as_soon_as_the_last_one_is_ready(pods, count):
    first, second, third, *_ = pods.start(count).nodes
    for node in third, first, second:
        lose_volume(node)
        wait_until_caught_up(node)
    third.kill()
    pods.assert_serves(first)
    third.start().ready()
    pods.assert_ends_well()


def test_a_takeover_ignores_a_pause_and_replace_after(pods):
    first, second, third = pods.start(3, {"--replace-after": "never"}).nodes
    pods.run("cluster", "plan", "--pause")
    predecessor = pods.id_of(third)
    lose_volume(third)
    wait_until_caught_up(third)
    second.kill()
    pods.assert_serves(first)
    second.start().ready()

    until("the predecessor is removed", lambda: predecessor not in pods.members(first))
    assert "has left the cluster" in pods.run("cluster", "remove", str(predecessor))


def test_in_a_cluster_of_five_the_successor_gets_the_replicas_and_the_vote(pods):
    first, *_, fifth = pods.start(5).nodes
    # Without balancing, only a takeover gives replicas to the new node.
    pods.run("cluster", "plan", "--pause")
    replicas = pods.members(first)[pods.id_of(fifth)]["replicas"]
    lose_volume(fifth)
    wait_until_caught_up(fifth)
    assert pods.members(fifth)[pods.id_of(fifth)]["replicas"] == replicas > 0

    # The catalog survives the loss of two nodes only if all five vote.
    for node in pods.nodes[1:3]:
        node.kill()
    client = pods.client(node=first)
    arn = client.describe_table(TableName="users")["Table"]["TableArn"]
    client.tag_resource(ResourceArn=arn, Tags=[{"Key": "voters", "Value": "5"}])
    for node in pods.nodes[1:3]:
        node.start().ready()
    pods.run("cluster", "plan", "--resume")
    pods.assert_ends_well()
    pods.assert_serves(fifth)


def test_a_successor_without_tables_waits_for_the_vote(pods):
    first, second, third = pods.start(3).nodes
    pods.client().delete_table(TableName="users")
    until("no replicas are left", lambda: not any(member["replicas"] for member in pods.members(first).values()))
    lose_volume(third)
    wait_until_caught_up(third)
    second.kill()
    pods.run("table", "create", "later", "--key", "id:S")


def start_a_slow_takeover(pods):
    """Returns the third node once it is copying, and its old volume. The copy takes at least ten seconds."""
    first, _, third = pods.start(3, {"--move-rate-mib": "1"}).nodes
    client = pods.client()
    pods.run("table", "create", "large", "--key", "id:S")
    for number in range(80):
        client.put_item(
            TableName="large", Item={"id": {"S": str(number)}, "bytes": {"B": secrets.token_bytes(300_000)}}
        )
    pods.level()
    old_volume = lose_volume(third)
    third.wait(third.is_ready)
    until("the replicas are assigned", lambda: pods.members(first).get(pods.id_of(third), {}).get("replicas"))
    assert third.get("/ready?caught-up") == (503, "catching up\n")
    return third, old_volume


def test_a_successor_that_loses_its_volume_halfway_is_replaced_too(pods):
    third, _ = start_a_slow_takeover(pods)
    lose_volume(third)
    wait_until_caught_up(third)
    first, second, _ = pods.nodes
    second.kill()
    pods.assert_serves(first)
    second.start().ready()
    pods.assert_ends_well()


def test_the_old_volume_may_come_back_halfway(pods):
    third, old_volume = start_a_slow_takeover(pods)
    put_back(third, old_volume)
    wait_until_caught_up(third)
    first, second, _ = pods.nodes
    second.kill()
    pods.assert_serves(first)
    second.start().ready()
    pods.assert_ends_well()


def test_the_old_volume_is_refused_after_the_takeover(pods):
    _, _, third = pods.start(3).nodes
    old_volume = lose_volume(third)
    wait_until_caught_up(third)
    pods.assert_ends_well()
    put_back(third, old_volume)
    until("the node has ended", third.has_ended_by_itself)
    assert third.process.returncode == 2
    assert "was removed from cluster" in third.log_tail()


def test_after_a_rotation_a_pod_joins_with_a_lasting_token_beside_the_old_secret(pods):
    first, second, _ = pods.start(3).nodes
    assert "needs a token" in pods.run("cluster", "rotate")
    token = pods.run("cluster", "invite", "--valid", "3650d")
    for node in pods.nodes:
        node.variables["WATERTABLE_TOKEN"] = token
    lose_volume(first)
    wait_until_caught_up(first)
    for node in second, first:
        assert node.stop() == 0
        wait_until_caught_up(node.start())
    pods.assert_ends_well()
    pods.assert_serves(first)


def test_a_node_reports_a_zone_that_it_gets_later(pods):
    [node] = pods.start(1).nodes
    node.kill()
    node.flags["--zone"] = "west-a"
    node.start().ready()
    until("the zone is known", lambda: pods.members(node)[1]["zone"] == "west-a")
