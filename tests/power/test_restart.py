"""Wherever a power loss interrupts a restart, the next start succeeds, with all the data."""

import pytest
from disk import Loss
from harness.served import items
from machine import Machine, power_on
from starts import interrupted_starts
from tables import Tables

WRITES = 20


@pytest.fixture
def machine(library, tmp_path, flags):
    with Machine(library, tmp_path, *flags) as machine:
        yield machine


@pytest.fixture
def tables(machine):
    """The tables of a node that has stopped. A stop flushes the item store and the catalog."""
    power_on([machine])
    tables = Tables(machine)
    machine.run("table", "create", "unchecked", "--key", "id:S")
    with tables.writing([machine]):
        tables.wait_for_writes(machine, WRITES)
    assert machine.stop() == 0
    return tables


def check_each_interruption(machine, tables, loss):
    for _ in interrupted_starts(machine, loss):
        tables.check(machine)
        # The node must take writes, too. The next round undoes this one, so it is in no history.
        machine.db.put_item(TableName="unchecked", Item=items("a")[0])


def test_a_start_after_a_stop_can_be_interrupted(machine, tables):
    """This start finds flushed changes in the catalog, so sled writes a new snapshot of it."""
    check_each_interruption(machine, tables, Loss.CONTENTS)


def test_a_start_after_a_power_loss_can_be_interrupted(machine, tables):
    """This start has a torn write to remove from the log, and entries to replay."""
    power_on([machine])
    with tables.writing([machine]):
        tables.wait_for_writes(machine, WRITES)
        machine.disk.cut_before_sync(1, "/log/stream/")
        machine.wait_for_cut()
    machine.power_off(Loss.SECTORS)

    check_each_interruption(machine, tables, Loss.EVERYTHING)
