"""All nodes lose their power at once, under writes. Every acknowledged write survives, in the table and its stream."""

import contextlib

import pytest
from disk import Loss
from history import Mismatch
from machine import Machine, power_on, require_no_damage
from tables import Tables

WRITES_BETWEEN_CUTS = 30

# Each power loss: before which of the next syncs it comes, of which paths, and what it takes.
CUTS = [
    (1, "/log/", Loss.EVERYTHING),
    (1, "/log/", Loss.SECTORS),
    # A flush of the item store takes several syncs, and these numbers reach its different stages.
    (1, "/items/", Loss.CONTENTS),
    (2, "/items/", Loss.SECTORS),
    (4, "/items/", Loss.CONTENTS),
    (7, "/items/", Loss.EVERYTHING),
]


@contextlib.contextmanager
def running(library, folder, flags, count):
    with contextlib.ExitStack() as stack:
        founder = stack.enter_context(Machine(library, folder / "1", *flags))
        machines = [founder]
        for number in range(2, count + 1):
            machine = Machine(library, folder / str(number), *flags, "--join", founder.address)
            machines.append(stack.enter_context(machine))
        power_on(machines)
        founder.run("cluster", "status", "--wait", "--nodes", count)
        yield machines


@pytest.mark.parametrize("count", [1, 3], ids=["one_node", "three_nodes"])
def test_acknowledged_writes_survive(library, tmp_path, flags, count):
    with running(library, tmp_path, flags, count) as machines:
        tables = Tables(machines[0])
        for turn, (number, paths_with, loss) in enumerate(CUTS):
            first = machines[turn % count]
            others = [machine.process for machine in machines if machine is not first]
            with tables.writing(machines):
                tables.wait_for_writes(first, WRITES_BETWEEN_CUTS)
                first.disk.cut_before_sync(number, paths_with, others)
                first.wait_for_cut()
            print(f"the power failed before {first.name} synced {first.disk.prevented_sync()}")

            for seed, machine in enumerate(machines, start=turn * count):
                machine.power_off(loss, seed)
            power_on(machines)

            # The next turn's node reads, so that each node of a cluster has its turn.
            tables.check(machines[(turn + 1) % count])
            for machine in machines:
                require_no_damage(machine)


def test_the_checks_fail_if_the_disk_ignores_syncs(library, tmp_path, flags):
    """The control of the test above."""
    with running(library, tmp_path, flags, 1) as [machine]:
        tables = Tables(machine)
        machine.power_off(Loss.EVERYTHING)

        # All syncs are ignored, not only the log's. Otherwise a flush of the item store could save the items.
        machine.power_on(ignored_syncs="/")
        machine.wait(machine.is_ready)
        with tables.writing([machine]):
            tables.wait_for_writes(machine, WRITES_BETWEEN_CUTS)
        tables.check(machine)
        machine.power_off(Loss.EVERYTHING)

        power_on([machine])
        with pytest.raises(Mismatch, match="logged has version None"):
            tables.logged.check_items(machine)
        with pytest.raises(Mismatch, match=r"the stream of logged has \[\]"):
            tables.logged.check_stream(machine)
