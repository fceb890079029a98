"""What upgrades, growth and outages share: a cluster under load, readers of all kinds, the checks, and the report."""

import contextlib
import json
import pathlib
import shutil
import signal
import sys
import tempfile
import time

from harness.load.checks import Checks
from harness.load.cluster import Cluster, wait_until
from harness.load.readers import Consumer, ShardReader, Trigger
from harness.load.writers import KINDS, TABLES, Load, create_tables
from harness.nodes import Failure

STARTED = time.monotonic()


def progress(text):
    print(f"[{time.monotonic() - STARTED:4.0f} s] {text}", file=sys.stderr, flush=True)


class Story:
    """Begins with nodes and readers of the `old` program. `play` leaves all nodes running the `new` one."""

    name, flags = "", ()
    first_nodes = first_partitions = 1

    def __init__(self, old, new, writes):
        self.old, self.new, self.writes = old, new, writes
        self.phases, self.results = [], []
        self.earlier_streams = {table: [] for table in TABLES}

    def play(self):
        raise NotImplementedError

    def prepare_nodes(self, folder):
        """Runs before any node has started."""

    def run(self, folder):
        with contextlib.ExitStack() as stack:
            self.set_up(folder, lambda resource: stack.enter_context(contextlib.closing(resource)))
            self.load.start()
            stack.callback(self.load.stopping.set)
            self.play()
            self.load.stop()
            self.check_all()
            self.check_alive()

    def set_up(self, folder, own):
        progress(f"starting {self.old.version} in {folder}")
        self.cluster = own(Cluster(folder, self.flags))
        self.prepare_nodes(folder)
        self.add_nodes(self.old, self.first_nodes)
        create_tables(self.cluster, self.old, self.first_partitions)
        self.triggers = [own(Trigger(self.cluster, self.old, table)) for table in TABLES]
        self.consumers = [own(Consumer(self.cluster, self.old, table, folder)) for table in TABLES]
        self.shard_readers = [own(ShardReader(self.cluster, table)) for table in TABLES]
        self.load = Load(self.cluster)
        self.counted = dict.fromkeys(KINDS, 0)

    def add_nodes(self, program, count):
        for _ in range(count):
            self.cluster.add(program)
        self.cluster.run(program, "cluster", "status", "--wait", "--nodes", str(len(self.cluster.nodes)))

    def split(self, partitions, tables=TABLES):
        for table in tables:
            self.cluster.run(self.new, "table", "split", table, "--partitions", str(partitions))

    def wait_for_moves(self):
        """Waits for the planner, and checks that the nodes have even shares."""
        self.cluster.run(self.new, "cluster", "plan", "--wait")
        status = self.cluster.run(self.new, "cluster", "status", "--wait")
        nodes = [answer["node"] for answer in status["answers"]]
        tables = [self.cluster.run(self.new, "table", "describe", table) for table in TABLES]
        held = [node for table in tables for partition in table["partitions"] for node in partition["replicas"]]
        shares = [held.count(node) for node in nodes]
        # The planner evens out all replicas, and these are without those of the index.
        if max(shares) > 2 * min(shares):
            raise Failure(f"the nodes have {shares} replicas")
        progress(f"the nodes have {shares} replicas")

    def note_streams(self, node):
        for table in TABLES:
            # Under load, no page may ever be empty.
            self.earlier_streams[table].append(self.cluster.read_stream(table, node, until=time.time()))

    def check_alive(self):
        self.cluster.check_alive()
        self.load.check_writing()
        for reader in self.consumers + self.shard_readers:
            reader.check_alive()

    def phase(self, name):
        """Waits until more writes of each kind are acknowledged, and each reader gets a change."""
        readers = self.triggers + self.consumers + self.shard_readers
        received = [len(reader.received) for reader in readers]
        before = self.load.acknowledged.copy()

        def wait(what, condition):
            wait_until(f"{what} ({name})", lambda: self.check_alive() or condition())

        for kind in KINDS:
            # The timeout is for each write, so that it does not depend on their number.
            for count in range(before[kind] + 1, before[kind] + self.writes + 1):
                wait(
                    f"the writer of {kind} succeeds",
                    lambda kind=kind, count=count: self.load.acknowledged[kind] >= count,
                )
        for reader, count in zip(readers, received, strict=True):
            wait(f"{reader.name} gets a change", lambda reader=reader, count=count: len(reader.received) > count)

        now = self.load.acknowledged.copy()
        writes = {kind: now[kind] - self.counted[kind] for kind in KINDS}
        self.counted = now
        self.phases.append({"name": name, "writes": writes})
        progress(f"{name}; acknowledged: {', '.join(f'{count} {kind}' for kind, count in writes.items())}")

    def check_all(self):
        checks = Checks(self.cluster, self.new, self.load, self.earlier_streams)
        for name, check in {
            "expiry": checks.expiry,
            "items": checks.items,
            "counters": checks.counters,
            "transactions": checks.transactions,
            "streams": checks.streams,
            "earlier records": checks.earlier_records,
            "triggers": lambda: checks.deliveries(self.triggers),
            "consumers": lambda: checks.deliveries(self.consumers),
            "shard readers": lambda: checks.deliveries(self.shard_readers),
            "index": checks.index,
            "verify": checks.verify,
            "versions": checks.versions,
        }.items():
            progress(f"checking {name}")
            try:
                self.note(name, True, check())
            except Failure as failure:
                self.note(name, False, str(failure))

    def note(self, name, passed, detail):
        self.results.append({"name": name, "passed": passed, "detail": detail})

    def report(self, output):
        """Runs the story and prints the report. Returns the exit code."""
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        folder = pathlib.Path(tempfile.mkdtemp(prefix=f"watertable-{self.name}-"))
        try:
            self.run(folder)
            self.note(self.name, True, f"writes and deliveries went on in all {len(self.phases)} phases")
        except Failure as failure:
            self.note(self.name, False, str(failure))
        except KeyboardInterrupt:
            shutil.rmtree(folder)
            return 130
        passed = all(result["passed"] for result in self.results)
        if passed:
            shutil.rmtree(folder)
        if output == "json":
            versions = {"oldVersion": self.old.version, "newVersion": self.new.version}
            details = {"phases": self.phases, "checks": self.results, "folder": None if passed else str(folder)}
            print(json.dumps({"passed": passed} | versions | details))
        else:
            for check in self.results:
                print(f"{'passed' if check['passed'] else 'FAILED'}  {check['name']:16} {check['detail']}")
            print(f"The {self.name} lost nothing." if passed else f"The nodes' data and logs are in {folder}")
        return 0 if passed else 1


def parse_arguments(parser):
    """Adds the options that all stories have."""
    parser.add_argument(
        "--writes", type=int, default=100, metavar="N", help="least writes of each kind in each phase (default: 100)"
    )
    parser.add_argument("--output", choices=["table", "json"], default="table", help="how the report looks")
    arguments = parser.parse_args()
    if arguments.writes < 1:
        parser.error(f"--writes must be at least 1, and is {arguments.writes}")
    return arguments
