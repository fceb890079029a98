"""Wherever a power loss interrupts a node's first start, the next start succeeds."""

import pytest
from disk import Loss
from harness.served import items
from machine import Machine
from starts import interrupted_starts


@pytest.mark.parametrize("loss", [Loss.CONTENTS, Loss.EVERYTHING])
def test_a_first_start_can_be_interrupted(library, tmp_path, flags, loss):
    [item] = items("a")
    with Machine(library, tmp_path, *flags) as machine:
        for _ in interrupted_starts(machine, loss):
            machine.run("table", "create", "fresh", "--key", "id:S")
            machine.db.put_item(TableName="fresh", Item=item)
            assert machine.scan("fresh", ConsistentRead=True) == [item]
