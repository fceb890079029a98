"""Damaged entries of the log that no running replica can supply."""

from damage import (
    find_in_log,
    findings,
    flip_bit,
    put_all,
    quarantined,
    random_items,
    stop,
    stopped,
    wait_for_copies,
    wait_for_cuts,
    wait_for_witness,
    wait_until_well,
)
from harness.nodes import until
from harness.served import STREAM, cluster
from test_no_good_copy import check_whole
from test_starts import WRITTEN, stopped_node
from test_storage import metric


def test_the_status_names_a_table_whose_recent_entry_is_damaged_everywhere(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        nodes[0].create(WRITTEN, TableName="other", StreamSpecification=STREAM)
        written = random_items(20)
        nodes[0].create(written, TableName="orders", StreamSpecification=STREAM)
        wait_for_copies(nodes, "orders", written)
        with stopped(*nodes):
            for node in nodes:
                flip_bit(*find_in_log(node, written[10]))

        def critical():
            return findings(nodes[0])["critical"]

        until("the status explains the refusals", lambda: "Writes to table orders are refused" in critical())
        until("the status names the records", lambda: "entries are of table orders." in critical())
        assert "other" not in critical().replace("other replica", "")
        put_all(nodes[0], "other", WRITTEN)


def test_a_leader_that_cannot_read_an_entry_for_a_follower_keeps_running(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        behind, second, third = nodes
        second.create(WRITTEN, TableName="orders", StreamSpecification=STREAM)
        wait_for_copies(nodes, "orders", WRITTEN)
        stop(behind)
        newer = random_items(len(WRITTEN))
        for item in newer:
            second.db.put_item(TableName="orders", Item=item)
        wait_for_copies([second, third], "orders", newer)
        with stopped(second, third):
            for node in (second, third):
                flip_bit(*find_in_log(node, newer[10]))
        behind.restart()

        warning = "could not read an entry for a follower"
        until("a read has waited in vain", lambda: warning in second.log() + third.log())
        until("the status says so", lambda: "do not catch up" in findings(second)["warning"])
        assert all(node.process.poll() is None for node in nodes)
        assert second.scan("orders", ConsistentRead=True) == newer


def test_the_records_before_a_lost_entry_can_be_read(tmp_path):
    node = stopped_node(tmp_path)
    flip_bit(*find_in_log(node, WRITTEN[10]))
    with node:
        printed = node.attempt("stream", "tail", "orders", "--from", "trim-horizon", "--output", "json")
        assert "are damaged" in printed.stderr
        assert [item["text"]["S"] in printed.stdout for item in WRITTEN] == [True] * 10 + [False] * 10


def test_a_single_node_does_not_promise_a_repair_from_other_replicas(tmp_path):
    node = stopped_node(tmp_path)
    flip_bit(*find_in_log(node, WRITTEN[10]))

    def status_with_damage():
        status = node.attempt("cluster", "status").stdout
        return "is damaged" in status and status

    with node:
        assert "other replicas" not in until("the status reports the damage", status_with_damage)


def test_a_replica_that_waits_for_a_repair_of_its_log_does_not_hold_up_the_others(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        first = nodes[0]
        written = random_items(20)
        first.create(written, TableName="bad", StreamSpecification=STREAM)
        first.create(WRITTEN, TableName="later", StreamSpecification=STREAM)
        wait_for_copies(nodes, "bad", written)
        wait_for_copies(nodes, "later", WRITTEN)
        for node in nodes:
            wait_for_witness(node, WRITTEN[-1])
        # No node has flushed the items, so each must replay the damaged entry.
        for node in nodes:
            node.kill()
        for node in nodes[:2]:
            flip_bit(*find_in_log(node, written[10]))
            node.start()
        for node in nodes[:2]:
            node.wait(node.is_ready)

        check_whole(nodes[:2], "later", WRITTEN)
        put_all(first, "later", WRITTEN)
        until("the status names the table", lambda: "entries are of table bad." in findings(first)["critical"])

        nodes[2].start()
        wait_until_well(first)
        check_whole(nodes, "bad", written)
        assert not any(quarantined(node) for node in nodes)


def test_a_replica_takes_a_snapshot_if_the_others_have_trimmed_its_damaged_entry(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        first, _, crashed = nodes
        first.run("table", "create", "orders", "--key", "id:S", "--stream", "new-image", "--retention", "20s")
        written = random_items(50)
        for item in written[:20]:
            first.db.put_item(TableName="orders", Item=item)
        wait_for_copies(nodes, "orders", written[:20])
        wait_for_witness(crashed, written[19])
        crashed.kill()
        flip_bit(*find_in_log(crashed, written[10]))
        put_all(first, "orders", written[20:])
        wait_for_cuts(first, "orders")

        crashed.restart()
        check_whole(nodes, "orders", written)
        crashed.wait(lambda: not metric(crashed, "log_damaged"))
        wait_until_well(first)
        first.run("cluster", "scrub")
