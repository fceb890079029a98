"""A table of large items, with an index, a trigger, and readers that take nothing until the end."""

import http.server
import re
import subprocess
import threading

from harness.load.checks import expect_eventually
from harness.load.cluster import ENVIRONMENT
from harness.nodes import Failure, until

TABLE = "bulk"
INDEX = "copy"
PARTITIONS = 16
# Of each kind.
STALLED_READERS = 8
# Only a run that has failed waits this long for the trigger.
DELIVERY_SECONDS = 900


class Function(http.server.BaseHTTPRequestHandler):
    """Keeps only the ids of the events. Parsing gigabytes of JSON would take the nodes' CPU time."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.event_ids.update(re.findall(rb'"eventID":"([^"]+)"', body))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


class Bulk:
    def __init__(self, cluster, program):
        self.cluster = cluster
        self.program = program
        self.acknowledged = 0
        self.error = None
        self.stopping = threading.Event()
        self.readers = []
        self.function = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Function)
        self.function.event_ids = set()
        threading.Thread(target=self.function.serve_forever, daemon=True).start()

    def start(self):
        """Finds the best rate, and goes on at half of that. Returns the rate."""
        shape = ("--key", "id:S", "--partitions", str(PARTITIONS), "--stream", "NEW_IMAGE")
        self.run("table", "create", TABLE, *shape, "--index", f"{INDEX}=id:S")
        address = f"http://127.0.0.1:{self.function.server_port}/"
        self.run("trigger", "create", TABLE, address, "--from", "trim-horizon")
        rate = round(self.write()["operationsPerSecond"] / 2)
        for number in range(STALLED_READERS):
            self.start_reader("stream", "tail", TABLE)
            self.start_reader("consumer", "read", TABLE, f"stalled-{number}")
        self.writer = threading.Thread(target=self.keep_writing, args=[rate], daemon=True)
        self.writer.start()
        return rate

    def run(self, *arguments):
        return self.cluster.run(self.program, *arguments)

    def start_reader(self, *arguments):
        command = self.cluster.command(self.program, *arguments, "--from", "trim-horizon")
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        self.readers.append(subprocess.Popen(command, env=ENVIRONMENT, **pipes))

    def write(self, *options):
        items = ("--item-bytes", "10000", "--keys", "20000")
        report = self.run("bench", "put", "--table", TABLE, *items, "--warm-up", "0s", "--duration", "10s", *options)
        self.acknowledged += report["operations"]
        return report

    def keep_writing(self, rate):
        try:
            while not self.stopping.is_set():
                self.write("--rate", str(rate))
        except Failure as failure:
            self.error = failure

    def check_writing(self):
        if self.error:
            raise Failure(f"the writer of large items failed: {self.error}")

    def stop(self):
        self.stopping.set()
        self.writer.join()
        self.check_writing()

    def check(self):
        """Raises Failure, or returns what it saw."""
        ended = [reader.returncode for reader in self.readers if reader.poll() is not None]
        if ended:
            raise Failure(f"stalled readers have ended, with the exit codes {ended}")
        report = self.run("verify", TABLE)
        if not report["agrees"] or report["records"] < self.acknowledged:
            raise Failure(f"{self.acknowledged} writes were acknowledged, but `watertable verify` finds {report}")
        records = report["records"]
        event_ids = self.function.event_ids
        until("the function has every change", lambda: len(event_ids) == records, DELIVERY_SECONDS)
        self.check_reader(self.readers[0], records)
        items = self.cluster.scan(TABLE, ConsistentRead=True)
        expect_eventually(f"the index {INDEX}", lambda: self.cluster.scan(TABLE, IndexName=INDEX), items)
        return (
            f"the function and a stalled reader got {records} changes; the table and its index have {len(items)} items"
        )

    def check_reader(self, reader, records):
        """A subscriber that goes on after all this time gets each record once."""
        lines = set()

        def read():
            for _ in range(records):
                lines.add(hash(reader.stdout.readline()))

        reading = threading.Thread(target=read, daemon=True)
        reading.start()
        reading.join(DELIVERY_SECONDS)
        if len(lines) != records:
            raise Failure(f"a stalled reader got {len(lines)} different records of {records}")

    def close(self):
        self.stopping.set()
        for reader in self.readers:
            reader.kill()
            reader.wait()
        self.function.shutdown()
        self.function.server_close()
