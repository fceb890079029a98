"""A process of `watertable follow`."""

import json
import os
import subprocess

from harness.nodes import until
from harness.served import PROGRAM, new_name


class Follower:
    def __init__(self, folder, *words, **variables):
        self.log = folder / f"{new_name()}.log"
        self.command, self.env = [PROGRAM, "follow", *words, "--output", "json"], os.environ | variables

    def __enter__(self):
        with open(self.log, "w") as log:
            # In an orphaned group, a process that is stopped would get SIGHUP.
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log, env=self.env, process_group=0)
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def restart(self):
        self.__exit__()
        self.__enter__()

    def is_in(self, *phases):
        assert self.process.poll() is None, self.log.read_text()[-2000:]
        lines = self.log.read_text().split("\n")[:-1]
        return bool(lines) and json.loads(lines[-1])["phase"] in phases

    def ends(self, code):
        until("the follower ends", lambda: self.process.poll() is not None)
        assert self.process.returncode == code, self.log.read_text()[-2000:]
        return self.log.read_text()
