"""What the processes use, and whether it has levelled off."""

import contextlib
import os
import pathlib
import re
import statistics

MIB = 1 << 20
# What grows steadily from nothing is two thirds larger in the last third of a run than in the second.
GROWTH_MAX = 1.15


def of_process(name, process):
    assert process.poll() is None, f"{name} has ended"
    status = pathlib.Path(f"/proc/{process.pid}/status").read_text()
    return {
        f"{name} memory MiB": int(re.search(r"RssAnon:\s*(\d+)", status)[1]) / 1024,
        f"{name} open files": len(os.listdir(f"/proc/{process.pid}/fd")),
    }


def disk_mib(folder):
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.stat(f"{parent}/{name}").st_blocks * 512
    assert total > 0, f"{folder} is empty"
    return total / MIB


def judge(samples):
    """Compares the means of the last two thirds. The first is for caches and retentions to fill."""
    third = len(samples) // 3
    verdicts = {}
    for name in samples[0]:
        before, after = (statistics.mean(it[name] for it in part) for part in (samples[third:-third], samples[-third:]))
        verdicts[name] = {"before": before, "after": after, "isLevel": after <= before * GROWTH_MAX}
    return verdicts
