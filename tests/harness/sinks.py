"""A process of `watertable sink`."""

import json
import subprocess

from harness.nodes import until
from harness.served import PROGRAM


class Sink:
    def __init__(self, path, nodes, words):
        self.path = path
        command = [PROGRAM, "sink", *words, "--endpoint", ",".join(node.address for node in nodes)]
        with open(path, "w") as output:
            self.process = subprocess.Popen(
                [*map(str, command), "--output", "json", "--timeout", "30s"], stdout=output, process_group=0
            )

    def reports(self):
        return [json.loads(line) for line in self.path.read_text().split("\n")[:-1]]

    def reaches(self, *phases):
        """Returns its next report with one of these."""
        seen = len(self.reports())

        def look():
            assert self.process.poll() is None
            return next((report for report in self.reports()[seen:] if report["phase"] in phases), None)

        return until(f"the sink is {phases}", look)

    def kill(self):
        self.process.kill()
        self.process.wait()
