"""What holds for PostgreSQL and OpenSearch alike."""

import json
import re
from decimal import Decimal

from conftest import Table, by_id, metrics_at
from harness.nodes import reserve_port, until
from harness.served import Served, run


def test_the_copy_and_the_stream_spell_values_and_keys_alike(node, mirror):
    table = Table(node, keys=[("id", "B"), ("item", "N")])
    keys = [{"id": b"\0" * 60, "item": Decimal(number)} for number in ("1.50", "1e3", "0." + "1" * 38)]
    same = {"text": "'\"\\\n é😀", "map": {"none": None, "list": [True, False]}}
    table.put(*keys)
    table.sink(mirror)
    table.put(keys[2] | same | {"set": {2, 1}})
    table.delete(**keys[0])
    table.sink(mirror)
    expected = [keys[2] | same | {"set": [1, 2]}, keys[1]]
    assert sorted(mirror.items(table), key=lambda it: it["item"]) == [it | {"id": "A" * 80} for it in expected]
    table.verify(mirror)


def test_an_item_that_stops_matching_is_deleted_and_a_forgotten_filter_is_noticed(node, mirror):
    table = Table(node, {"id": "a", "state": "open"}, {"id": "b", "state": "paid"}, {"id": "c"})
    flags = ["--filter", '{"dynamodb.NewImage.state.S":["open"]}']
    table.sink(mirror, *flags)
    table.put({"id": "a", "state": "paid"}, {"id": "b", "state": "open"})
    table.sink(mirror, *flags)
    assert "other options" in table.sink(mirror, code=2)
    assert mirror.items(table) == [{"id": "b", "state": "open"}]
    table.verify(mirror)
    table.sink(mirror, "--copy-again")
    assert by_id(mirror.items(table)) == table.items()


def test_a_gap_removes_what_is_gone_and_a_dropped_mirror_is_made_again(node, mirror):
    table = Table(node, {"id": "gone"}, {"id": "stays"})
    table.sink(mirror)
    with table.gap():
        table.delete(id="gone")
        table.put({"id": "new"})
        assert "needs a stream" in table.sink(mirror, code=2)
    for _ in range(2):
        table.sink(mirror)
        assert by_id(mirror.items(table)) == [{"id": "new"}, {"id": "stays"}]
        mirror.drop(table)


def test_it_takes_over_nothing(node, mirror):
    replaced, foreign = Table(node, {"id": "a"}), Table(node, {"id": "a"})
    replaced.sink(mirror)
    mirror.drop(replaced)
    for table in (replaced, foreign):
        mirror.create(table)
        mirror.set(table, "mine", {"id": "mine"})
        assert "made it" in table.sink(mirror, "--copy-again", code=1)
        assert mirror.items(table) == [{"id": "mine"}]


def test_another_cluster_or_a_recovered_one_needs_a_decision(node, mirror, tmp_path):
    with Served(tmp_path) as own:
        table = Table(own, {"id": "a"})
        table.sink(mirror)
        own.kill()
        run("recover", "--data", own.data, "--yes")
        own.restart()
        assert "--copy-again" in table.sink(mirror, code=1)
    other = Table(node, {"id": "b"}, name=table.name)
    assert "--copy-again" in other.sink(mirror, code=1)
    assert mirror.items(table) == [{"id": "a"}]
    other.sink(mirror, "--copy-again")
    assert mirror.items(table) == [{"id": "b"}]


def test_a_refused_item_stops_it_until_it_is_corrected_or_set_aside(node, mirror):
    table = Table(node, {"id": "a", "n": 1}, {"id": "b", "n": 1})
    flags = ["--column", "n:bigint"] * mirror.url.startswith("postgres")
    table.sink(mirror, *flags)
    table.put({"id": "a", "n": "many"}, {"id": "b", "n": 2})
    for _ in range(2):
        assert re.search('{"id":"a"}.*many', table.sink(mirror, *flags, code=1))
    table.put({"id": "a", "n": 3})
    table.sink(mirror, *flags)
    assert by_id(mirror.items(table)) == table.items()
    bad = [{"id": "\0" * 600}, {"id": "a", "n": "many", "text": "\n" * 300_000}]
    table.put(*bad)
    assert "2 of these were refused" in table.sink(mirror, *flags, "--on-failure", f"table:{table}-failures")
    assert mirror.items(table) == [{"id": "b", "n": 2}]
    kept = {}
    for part in node.db.scan(TableName=f"{table}-failures")["Items"]:
        kept[part["Key"]["S"]] = kept.get(part["Key"]["S"], "") + part["Record"]["S"]
    assert by_id(map(json.loads, kept.values())) == bad
    table.delete(**bad[0])
    table.sink(mirror, *flags)


def test_verify_names_each_difference_and_the_metrics_count_the_copy(node, mirror, start):
    table = Table(node, *({"id": id} for id in ("same", "missing", "different")))
    assert "no mirror" in table.verify(mirror, code=1)
    address = f"127.0.0.1:{reserve_port()}"
    sink = start([node], table, "--to", mirror.url, "--metrics", address)
    sink.reaches("FOLLOWING")
    assert f'watertable_sink_copied_items_total{{table="{table}"}} 3' in metrics_at(address)
    changes = {"different": {"id": "different", "n": 1}, "extra": {"id": "extra"}, "missing": None}
    for id, item in changes.items():
        mirror.set(table, id, item)
    assert re.findall(r'(\w+) +{"id":"(\w+)"}', table.verify(mirror, code=1)) == [(id, id) for id in changes]
    sink.process.terminate()
    assert sink.process.wait() == 0
    table.sink(mirror, "--copy-again")
    table.verify(mirror)


def test_in_opensearch_a_repeated_change_does_not_replace_a_newer_one(node, opensearch):
    table = Table(node, {"id": "a", "n": 1})
    table.sink(opensearch)
    progress = f"watertable-sinks/_doc/{table}"
    earlier = opensearch.call("GET", progress)["_source"]
    table.put({"id": "a", "n": 2})
    table.sink(opensearch)
    opensearch.set(table, "a", {"id": "a", "n": 3})
    opensearch.call("PUT", progress, earlier)
    assert "copied, 1 change" in table.sink(opensearch)
    assert opensearch.items(table) == [{"id": "a", "n": 3}]


def test_in_opensearch_a_restored_or_deleted_index_is_copied_again(node, opensearch, start):
    table = Table(node, {"id": "a"}, {"id": "b"})
    table.sink(opensearch)
    opensearch.call("PUT", "_snapshot/all", {"type": "fs", "settings": {"location": "snapshots"}})
    opensearch.call("PUT", "_snapshot/all/one?wait_for_completion", {"indices": table.name})
    table.delete(id="a")
    table.sink(opensearch)
    opensearch.call("POST", f"{table}/_close")
    opensearch.call("POST", "_snapshot/all/one/_restore?wait_for_completion")
    sink = start([node], table, "--to", opensearch.url)
    sink.reaches("FOLLOWING")
    assert opensearch.items(table) == [{"id": "b"}]
    opensearch.drop(table)
    table.delete(id="b")
    until("the index is back", lambda: table.name in opensearch.call("GET", "_alias"))
