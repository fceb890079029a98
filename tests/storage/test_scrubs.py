"""Scrubs: on request and by themselves, what they find, and who shows that."""

import concurrent.futures
import json
import re
import threading
import time

import pytest
from damage import (
    damage_items,
    falsify,
    fill,
    findings,
    flip_bit,
    preferred_leader,
    put_all,
    random_items,
    replicas,
    stopped,
    store_flags,
    wait_for_copies,
    wait_for_repair,
    wait_until_well,
)
from harness.nodes import until
from harness.served import STREAM, Served, cluster
from test_storage import metric

FAULTS = ["damagedFiles", "badReplicas", "undecidedGroups", "uncheckedGroups"]
# No random text has these.
WRONG_LETTERS = "!?"


def scrub(node, *flags, code=0):
    """The pass of each node, by its id."""
    done = node.attempt("cluster", "scrub", *flags, "--output", "json")
    assert done.returncode == code, done
    return {entry["node"]: entry["pass"] for entry in json.loads(done.stdout)["nodes"]}


def faults(passes):
    """What the passes have found, by node and kind."""
    return {(node, kind): found[kind] for node, found in passes.items() for kind in FAULTS if found and found[kind]}


def id_of(node):
    status = json.loads(node.attempt("cluster", "status", "--output", "json").stdout)
    return next(member["node"] for member in status["nodes"] if member["address"] == node.address)


def group_of(node, table):
    return replicas(node, table)[0]["group"]


@pytest.mark.parametrize("store", ["plain", "encrypted", "sled"])
def test_a_scrub_of_an_intact_cluster_finds_nothing_and_is_remembered(tmp_path, store):
    with cluster(tmp_path / "nodes", "--partitions", 4, *store_flags(store, tmp_path)) as nodes:
        first = nodes[0]
        first.create(random_items(20))
        assert scrub(first, "--last", code=1) == {1: None, 2: None, 3: None}
        assert metric(first, "scrub_interval_seconds") == 7 * 24 * 3600
        assert metric(first, "scrub_last_pass_timestamp_seconds") == 0
        assert "scrub" not in findings(first)["note"]

        began_ms = int(time.time() * 1000)
        passes = scrub(nodes[1])
        assert faults(passes) == {}
        assert sum(found["partitions"] for found in passes.values()) == 4
        for node in nodes:
            found = passes[id_of(node)]
            assert began_ms <= found["beganMs"] <= found["endedMs"]
            assert found["readBytes"] > 0
            assert metric(node, "scrub_last_pass_timestamp_seconds") == found["endedMs"] // 1000
            assert metric(node, "scrub_last_pass_problems") == 0
            assert metric(node, "scrub_last_pass_unchecked_partitions") == 0
        assert re.search(r"The last scrub ended at \S+Z, and found no damage\.", first.run("cluster", "status"))

        with stopped(*nodes):
            pass
        wait_until_well(first)
        assert scrub(first, "--last") == passes
        assert first.run("cluster", "scrub", "--last").endswith("The scrub has found no damage.\n")


def test_a_scrub_shows_its_progress_on_standard_error(tmp_path):
    # At this rate, the first segment of the log alone takes some seconds.
    with Served(tmp_path, "--move-rate-mib", 2, "--scrub-rate-mib", 2) as node:
        node.create(random_items(1))
        done = node.attempt("cluster", "scrub")
        assert done.returncode == 0, done
        assert re.match(r"scrubbing: \d+ of about \d+ MiB of files, 0 of [01] partitions\n", done.stderr)
        head, row, verdict = done.stdout.splitlines()
        assert re.split(" {2,}", head) == ["NODE", "ENDED", "READ", "DAMAGED FILES", "PARTITIONS"]
        assert re.fullmatch(r"1 +\S+Z +\d+ MiB +0 +1", row)
        assert verdict == "The scrub has found no damage."


def test_replicas_agree_while_they_are_written(tmp_path):
    with cluster(tmp_path / "nodes", "--partitions", 2) as nodes:
        table = nodes[0].create()
        has_scrubbed = threading.Event()

        def write():
            while not has_scrubbed.is_set():
                put_all(nodes[0], table, random_items(25))

        with concurrent.futures.ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                found = [faults(scrub(node)) for node in nodes]
            finally:
                has_scrubbed.set()
            writer.result()
        assert found == [{}, {}, {}]


@pytest.mark.parametrize("store", ["plain", "encrypted"])
def test_a_scrub_finds_damage_that_nobody_reads_and_it_is_repaired(tmp_path, store):
    with cluster(tmp_path / "nodes", *store_flags(store, tmp_path)) as nodes:
        written = fill(nodes, "orders")
        leader = preferred_leader(nodes, "orders")
        sick = next(node for node in nodes if node is not leader)
        with stopped(sick):
            damage_items(sick)
        wait_until_well(leader)
        assert not metric(sick, "storage_damaged")

        # The check of the files and the comparison of the replicas run side by side, and either may come first.
        found = faults(scrub(leader, code=1))
        bad_replica = {"group": group_of(leader, "orders"), "node": id_of(sick)}
        possible = {(id_of(sick), "damagedFiles"): 1, (id_of(leader), "badReplicas"): [bad_replica]}
        assert found
        assert all(possible.get(where) == what for where, what in found.items()), found
        assert sum(metric(node, "scrub_last_pass_problems") for node in nodes) == len(found)
        assert re.search(r"and found \d faults?\.", findings(leader)["note"])

        wait_for_repair(sick)
        assert faults(scrub(leader, "--last", code=1)) == found
        assert faults(scrub(leader)) == {}
        assert sick.scan("orders") == written


def test_a_single_node_reports_the_damage_that_it_cannot_repair(tmp_path):
    with Served(tmp_path) as node:
        fill([node], "orders")
        with stopped(node):
            damage_items(node)
        assert "it has found" in node.run("cluster", "scrub", code=1)
        until("the status says so", lambda: "some items may be unreadable" in findings(node)["critical"])


@pytest.mark.parametrize(
    ("store", "name"),
    [
        ("plain", "node.json"),
        ("encrypted", "node.json"),
        ("encrypted", "encryption.json"),
        ("encrypted", "encryption.spare.json"),
        ("encrypted", "items/redb/spare"),
    ],
)
def test_a_scrub_restores_a_file_that_only_a_start_reads(tmp_path, store, name):
    with Served(tmp_path, *store_flags(store, tmp_path)) as node:
        written = fill([node], "orders", count=20)
        flip_bit(node.data / name, 0)
        assert faults(scrub(node, code=1)) == {(1, "damagedFiles"): 1}
        assert faults(scrub(node)) == {}
        with stopped(node):
            pass
        assert node.scan("orders", ConsistentRead=True) == written


def wait_for_wrong_item(node, letter):
    """A node serves reads from its own replica once that has caught up."""
    node.wait(lambda: any(letter in item["text"]["S"] for item in node.scan("orders")))


def create_with_wrong_copies(nodes, *wrong):
    """Gives the nodes a table `orders`, in which each of the `wrong` ones has its own version of one item."""
    written = random_items(10)
    nodes[0].create(written, TableName="orders", StreamSpecification=STREAM)
    wait_for_copies(nodes, "orders", written)
    with stopped(*wrong):
        for node, letter in zip(wrong, WRONG_LETTERS, strict=False):
            falsify(node, written[5], letter)
    wait_until_well(nodes[0])
    for node, letter in zip(wrong, WRONG_LETTERS, strict=False):
        wait_for_wrong_item(node, letter)
    return written


@pytest.mark.parametrize("number", [1, 3])
def test_a_replica_that_silently_differs_gets_the_items_of_the_majority(tmp_path, number):
    """Node 1 leads the first partition, and node 3 follows."""
    with cluster(tmp_path / "nodes") as nodes:
        wrong = nodes[number - 1]
        written = create_with_wrong_copies(nodes, wrong)

        said = nodes[1].run("cluster", "scrub", code=1)
        assert f"partition {group_of(wrong, 'orders')}: the items on node {number} were wrong or unreadable" in said
        # From the end of the scrub on, no client gets the wrong item, whether or not the repair has ended.
        for node in nodes:
            assert node.scan("orders") == written
            assert node.scan("orders", ConsistentRead=True) == written
        wrong.wait(lambda: not metric(wrong, "storage_damaged"))
        assert faults(scrub(wrong)) == {}

        with stopped(wrong):
            pass
        wait_until_well(wrong)
        assert faults(scrub(wrong)) == {}
        assert wrong.scan("orders") == written


def test_three_replicas_that_all_differ_are_reported_and_left_as_they_are(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        written = create_with_wrong_copies(nodes, *nodes[1:])
        group = group_of(nodes[0], "orders")

        assert faults(scrub(nodes[0], code=1)) == {(1, "undecidedGroups"): [group]}
        assert f"The replicas of partition {group} have different items" in findings(nodes[0])["critical"]
        wait_for_copies(nodes[:1], "orders", written)
        for node, letter in zip(nodes[1:], WRONG_LETTERS, strict=True):
            wait_for_wrong_item(node, letter)


def test_a_scrub_without_one_node_is_not_clean(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        nodes[0].create(random_items(1), TableName="orders")
        group = group_of(nodes[0], "orders")
        nodes[2].kill()
        passes = scrub(nodes[0], code=1)
        assert passes[3] is None
        assert faults(passes) == {(1, "uncheckedGroups"): [group]}
        assert metric(nodes[0], "scrub_last_pass_unchecked_partitions") == 1
        said = nodes[0].run("cluster", "scrub", "--last", code=1)
        assert "it could not compare 1 partition; it has no result from 1 node" in said


def test_nodes_scrub_by_themselves_and_repair_what_they_find(tmp_path):
    with cluster(tmp_path / "nodes", "--scrub-every", "never") as nodes:
        written = fill(nodes, "orders")
        sick = nodes[2]
        assert metric(sick, "scrub_interval_seconds") == 0
        with stopped(sick):
            damage_items(sick)
            sick.again("--scrub-every", "3s", "--scrub-rate-mib", 64)
        wait_for_repair(sick)

        # The passes go on, and a later one is clean.
        repaired = time.time()
        sick.wait(lambda: metric(sick, "scrub_last_pass_timestamp_seconds") > repaired + 3)
        passes = scrub(sick, "--last", code=1)
        assert [node for node, found in passes.items() if found] == [3]
        assert faults(passes) == {}
        assert "The last scrub of 1 of 3 nodes ended at" in findings(sick)["note"]
        assert sick.scan("orders") == written


def test_sleeping_partitions_go_back_to_sleep(tmp_path):
    with cluster(tmp_path / "nodes", "--partitions", 4) as nodes:
        nodes[0].create(random_items(10))

        def are_asleep():
            return not any(metric(node, "raft_replicas_awake") for node in nodes)

        until("all partitions sleep", are_asleep)
        passes = scrub(nodes[0])
        assert sum(found["partitions"] for found in passes.values()) == 4
        until("all partitions sleep again", are_asleep)
