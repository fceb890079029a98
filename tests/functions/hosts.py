"""`watertable run` and `watertable dev` as processes, and what handlers note in the file `seen`."""

import fcntl
import os
import pathlib
import re
import subprocess
import sys

from harness.nodes import TIMEOUT_SECONDS, Failure, until
from harness.served import PROGRAM

# It notes the key and the version of each change, and fails at an item without a version.
NOTING = """
import os
def verify(event, context):
    for record in event["Records"]:
        item = record["dynamodb"]["NewImage"]
        with open("seen", "a") as seen:
            seen.write(f"{item['id']['S']} {item['n']['N']} {os.getpid()}\\n")
"""


class Host:
    """A command that keeps running. As a context manager, it is started, and killed at the end."""

    def __init__(self, folder, *words, **variables):
        self.folder = pathlib.Path(folder)
        self.command = [PROGRAM, *map(str, words)]
        # So `python3` has the packages of the tests.
        self.variables = (
            os.environ | {"PATH": f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"} | variables
        )
        self.process = None

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        self.kill()

    def spawn(self):
        with (self.folder / "output").open("w") as output, (self.folder / "errors").open("w") as errors:
            pipes = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": errors}
            self.process = subprocess.Popen(self.command, cwd=self.folder, env=self.variables, **pipes)
        return self

    def start(self):
        self.spawn().wait("it runs a function", lambda: "Running " in self.errors())
        return self

    def finish(self):
        """Runs it to its end, and returns its exit code."""
        try:
            return self.spawn().process.wait(TIMEOUT_SECONDS)
        finally:
            self.kill()

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.process.terminate()
        assert self.process.wait(TIMEOUT_SECONDS) == 0, self.errors()

    def wait(self, what, condition):
        """Fails as soon as the process has ended."""
        try:
            until(what, lambda: self.process.poll() is not None or condition())
        finally:
            print(self.errors()[-3000:], self.output()[-3000:])
        if self.process.poll() is not None:
            raise Failure(f"it has ended with {self.process.returncode} before {what}: {self.errors()}")

    def output(self):
        return (self.folder / "output").read_text()

    def errors(self):
        return (self.folder / "errors").read_text()

    def address(self):
        return re.search(r"Running \S+ at http://(\S+)", self.errors())[1]

    def seen(self):
        """The words of each whole line that handlers have noted."""
        file = self.folder / "seen"
        return [line.split() for line in file.read_text().split("\n")[:-1]] if file.exists() else []

    def seen_keys(self):
        return [words[0] for words in self.seen()]


def put(node, table, id, n=1):
    node.db.put_item(TableName=table, Item={"id": {"S": id}} | ({} if n is None else {"n": {"N": str(n)}}))


def is_locked(file):
    """Whether a process holds a lock on the file. Unlike its id, that ends with the process even if nobody reaps it."""
    with open(file, "a") as opened:
        try:
            fcntl.flock(opened, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False
