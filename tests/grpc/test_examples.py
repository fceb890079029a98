"""The applications in docs/examples keep their totals, though their consumers are killed and compete."""

import json
import os
import subprocess

import pytest
from harness.nodes import until
from harness.served import Served

EXAMPLES = json.loads(os.environ["WATERTABLE_EXAMPLES"])


@pytest.mark.parametrize("command", EXAMPLES.values(), ids=EXAMPLES)
def test_each_order_counts_once(command, tmp_path):
    def sums(items, member):
        customers = {it["customer"]["S"] for it in items}
        return {name: sum(int(it[member]["N"]) for it in items if it["customer"]["S"] == name) for name in customers}

    def totals():
        return sums(node.db.scan(TableName="totals", ConsistentRead=True)["Items"], "spent")

    def place():
        subprocess.run([*command, node.address, "place"], check=True, timeout=60)
        return sums(node.scan("orders"), "cents")

    with Served(tmp_path, "--memory", "--partitions", "2") as node:
        place()
        consumers = [subprocess.Popen([*command, node.address, "count"], stdout=subprocess.DEVNULL) for _ in range(2)]
        try:
            until("a total is there", totals)
            consumers[0].kill()
            expected = place()
            until("the totals are right", lambda: totals() == expected)
        finally:
            for consumer in consumers:
                consumer.kill()
                consumer.wait()
        assert (len(node.scan("orders")), totals()) == (200, expected)
