"""What must hold at the end, when the writers have stopped. A check raises Failure, or returns what it saw."""

import collections
import contextlib
import itertools

from harness.load.cluster import wait_until
from harness.load.readers import change_of
from harness.load.writers import ACCOUNTS, INDEX, ITEMS, SESSIONS, TABLES
from harness.nodes import Failure


def expect_equal(what, found, expected):
    """Compares two dictionaries, and names the first key that differs."""
    differing = sorted(key for key in found.keys() | expected.keys() if found.get(key) != expected.get(key))
    if not differing:
        return
    where, one, other = differing[0], found.get(differing[0]), expected.get(differing[0])
    if isinstance(one, list) and isinstance(other, list):
        pairs = enumerate(itertools.zip_longest(one, other), 1)
        number, (one, other) = next((number, pair) for number, pair in pairs if pair[0] != pair[1])
        where += f", change {number}"
    raise Failure(f"{what}: {len(differing)} differ, the first is {where}: found {one}, expected {other}")


def expect_eventually(what, read, expected):
    """For what follows the table with a delay. After a timeout, the comparison tells what is still wrong."""
    with contextlib.suppress(Failure):
        wait_until(what, lambda: read() == expected)
    expect_equal(what, read(), expected)


def by_key(changes):
    keys = collections.defaultdict(list)
    for change in changes:
        keys[change.key].append(change)
    return keys


def stream_changes(shards):
    return by_key(change_of(record) for records in shards.values() for record in records)


class Checks:
    def __init__(self, cluster, program, load, earlier_streams):
        self.cluster, self.program, self.load, self.earlier_streams = cluster, program, load, earlier_streams

    def last_images(self, table):
        return {key: images[-1] for key, images in self.load.history[table].items() if images[-1]}

    def expiry(self):
        kept = self.last_images(SESSIONS)
        expect_eventually("the sessions", lambda: self.cluster.scan(SESSIONS, ConsistentRead=True), kept)
        return f"{len(self.load.history[SESSIONS]) - len(kept)} items have expired, and {len(kept)} are kept"

    def items(self):
        for table in TABLES:
            expect_equal(
                f"the items of {table}", self.cluster.scan(table, ConsistentRead=True), self.last_images(table)
            )
        return f"{sum(len(self.last_images(table)) for table in TABLES)} items are as they were last written"

    def counters(self):
        items = self.cluster.scan(ITEMS, ConsistentRead=True)
        total = sum(int(item["amount"]["N"]) for key, item in items.items() if key.startswith("counter-"))
        expect_equal("the counters", {"their sum": total}, {"their sum": self.load.acknowledged["counters"]})
        return f"{total} updates counted once each"

    def transactions(self):
        accounts = self.cluster.scan(ACCOUNTS, ConsistentRead=True).values()
        transfers = self.cluster.scan(ITEMS, ConsistentRead=True).get("transfers")
        found = {
            "the sum of the accounts": sum(int(account["amount"]["N"]) for account in accounts),
            "their number": int(transfers["amount"]["N"]) if transfers else 0,
        }
        expected = {"the sum of the accounts": 0, "their number": self.load.acknowledged["transactions"]}
        expect_equal("the transactions", found, expected)
        return f"{found['their number']} happened whole and once"

    def streams(self):
        for table, node in itertools.product(TABLES, self.cluster.nodes):
            what = f"the stream of {table} on {node.name}"
            shards = self.cluster.read_stream(table, node)
            images = {key: [change.image for change in changes] for key, changes in stream_changes(shards).items()}
            expect_equal(what, images, self.load.history[table])
            for shard, records in shards.items():
                numbers = [int(change_of(record).sequence_number) for record in records]
                if numbers != sorted(set(numbers)):
                    raise Failure(f"{what}: the sequence numbers of {shard} do not rise")
        count = sum(len(images) for table in TABLES for images in self.load.history[table].values())
        return f"every node has each of {count} changes once, in order per key"

    def earlier_records(self):
        """Whole records are compared: with their sequence numbers, ids and times. New members may have been added."""
        count = 0
        for table, node in itertools.product(TABLES, self.cluster.nodes):
            now = self.cluster.read_stream(table, node)
            for earlier in self.earlier_streams[table]:
                same_part = {
                    shard: [members_of(new, old) for new, old in zip(now.get(shard, []), records, strict=False)]
                    for shard, records in earlier.items()
                }
                expect_equal(f"the records of {table} on {node.name}, compared with before", same_part, earlier)
        for table in TABLES:
            count += sum(map(len, self.earlier_streams[table][-1].values()))
        if count == 0:
            raise Failure("no record was read earlier")
        return f"{count} records that were read earlier are unchanged, with their sequence numbers"

    def deliveries(self, readers):
        """A change may be delivered again, but its first delivery must follow those of its key's earlier changes."""
        count = repeated = 0
        for reader in readers:
            expected = stream_changes(self.cluster.read_stream(reader.table, self.cluster.nodes[0]))
            expect_eventually(f"what {reader.name} got", lambda reader=reader: first_deliveries(reader), expected)
            changes = sum(map(len, expected.values()))
            count, repeated = count + changes, repeated + len(reader.received) - changes
        return f"all {count} changes arrived in order per key; {repeated} deliveries were repeats"

    def index(self):
        expected = {
            key: item for key, item in self.cluster.scan(ITEMS, ConsistentRead=True).items() if "colour" in item
        }
        expect_eventually(f"the index {INDEX}", lambda: self.cluster.scan(ITEMS, IndexName=INDEX), expected)
        return f"its {len(expected)} entries equal the table"

    def verify(self):
        for table in TABLES:
            report = self.cluster.run(self.program, "verify", "--table", table)
            if not report["agrees"]:
                raise Failure(f"`watertable verify` finds differences in {table}: {report}")
        return "`watertable verify` agrees for each table"

    def versions(self):
        status = self.cluster.run(self.program, "cluster", "status")
        found = {f"node {answer['node']}": answer.get("version") for answer in status["answers"]}
        expect_equal("the versions", found, {node.name: self.program.version for node in self.cluster.nodes})
        return f"all nodes report {self.program.version}"


def first_deliveries(reader):
    first = {}
    for change in reader.received.copy():
        first.setdefault((change.key, change.sequence_number), change)
    return by_key(first.values())


def members_of(new, old):
    """A record without the members that the old one lacks."""
    kept = {name: new.get(name) for name in old}
    return kept | {"dynamodb": {name: new["dynamodb"].get(name) for name in old["dynamodb"]}}
