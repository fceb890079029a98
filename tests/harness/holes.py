"""A node whose streams reach back into an archive, from which a test takes chunks away."""

import contextlib
import re

from harness.nodes import until
from harness.served import QUICK, Served

# Every error about a hole has these words.
MISSING = "in the archive, and the object"


def stamp_of(chunk):
    """The time of a chunk's last entry, in ms since 1970."""
    return int(chunk.name.split("-")[2])


class ArchivingNode(Served):
    """Keeps records on its disk for one second, and reads older ones from its archive."""

    def __init__(self, folder):
        self.archive = folder / "archive"
        self.aside = folder / "aside"
        logging = ["--log", "info,watertable::node::shards=debug"]
        super().__init__(folder / "node", "--archive", self.archive, *QUICK, "--local-retention", "1s", *logging)

    def chunks(self):
        """The files of all chunks, oldest first."""
        files = self.archive.glob("*/*/*/log/*")
        return sorted((file for file in files if re.fullmatch(r"[\d-]+", file.name)), key=stamp_of)

    def wait_until_archived(self, since_ms):
        """Waits for a chunk with a change that was made at this time or later."""
        until("the archive has the change", lambda: any(stamp_of(chunk) >= since_ms for chunk in self.chunks()))

    def wait_until_offloaded(self, table):
        """Waits until a reader of the table's stream needs every chunk."""

        def is_offloaded():
            self.run("stream", "tail", table, "--from", "trim-horizon", "--until-idle")
            read = set(re.findall('from the archive path="(.*?)"', self.log()))
            return {str(chunk.relative_to(self.archive)) for chunk in self.chunks()} <= read

        until("all records are read from the archive", is_offloaded)

    @contextlib.contextmanager
    def without(self, path):
        """Takes a chunk or a directory out of the archive, and brings it back while the node runs."""
        # A running node may have the chunk in its cache.
        self.kill()
        path.rename(self.aside)
        self.restart()
        try:
            yield
        finally:
            if self.aside.is_dir():
                for file in self.aside.iterdir():
                    path.mkdir(parents=True, exist_ok=True)
                    file.rename(path / file.name)
                self.aside.rmdir()
            else:
                self.aside.rename(path)

    def fails_at_hole(self, *words):
        """Runs a command that must fail because of a hole. Returns the finished command."""

        def attempt():
            # A command retries until its timeout. On a busy machine, the timeout can come before the first response.
            done = self.attempt(*words, timeout="1s")
            assert done.returncode != 0, done
            return MISSING in done.stderr and done

        return until(f"{words} names the hole", attempt, seconds=30)
