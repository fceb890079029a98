"""Cuts the power just before each sync of a start in turn."""

import itertools
import shutil

from machine import power_on, require_no_damage

# Every start makes more syncs than this. With fewer, the rig has not seen them, and has tested nothing.
SYNCS_MIN = 5


def interrupted_starts(machine, loss):
    """Yields once for each sync of a start, with a node that lost its power before that sync and has started again.

    Each round begins with the files that the disk holds now. So it repeats the same start, and gets one sync further.
    The last round is the one whose node is ready before that sync.
    """
    original = machine.folder / "original"
    shutil.copytree(machine.disk.path, original)
    for number in itertools.count(1):
        machine.power_on(cut_before_sync=number)
        machine.wait_for_cut(unless=machine.is_ready)
        machine.power_off(loss, seed=number)
        path = machine.disk.prevented_sync()
        print(f"the power failed before sync {number}, of {path}" if path else "the power failed after the start")

        power_on([machine])
        yield
        require_no_damage(machine)
        machine.kill()

        if not path:
            assert number > SYNCS_MIN
            return
        shutil.rmtree(machine.disk.path)
        shutil.copytree(original, machine.disk.path)
