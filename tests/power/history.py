"""Writers that remember what was acknowledged, and the checks of a table and its stream against that."""

import concurrent.futures
import contextlib
import dataclasses
import itertools
import json
import random
import threading

import boto3
import botocore.config
import botocore.exceptions

KEYS_PER_WRITER = 10
DELETED_SHARE = 0.2
# Most items fit in a sector. The others span many, and fjall keeps the largest in files of their own.
ITEM_BYTES = [100] * 8 + [3_000, 40_000]


class Mismatch(AssertionError):
    """A table or a stream differs from what was acknowledged."""


@dataclasses.dataclass
class Key:
    """The writes of one key, in their order. Each is the version that was put, or None for a deletion."""

    acknowledged: list = dataclasses.field(default_factory=list)
    # At most one write: the last, if it failed or got no response. It may have happened.
    unknown: list = dataclasses.field(default_factory=list)

    def version(self):
        return self.acknowledged[-1] if self.acknowledged else None


def make_item(key, version):
    """The contents follow from the arguments, so a check needs to remember only versions. They do not compress."""
    chance = random.Random(f"{key} {version}")
    text = chance.randbytes(chance.choice(ITEM_BYTES) // 2).hex()
    return {"id": {"S": key}, "version": {"N": str(version)}, "text": {"S": text}}


def version_of(item):
    key = item["id"]["S"]
    version = int(item["version"]["N"])
    if item != make_item(key, version):
        raise Mismatch(f"version {version} of {key} has contents that were never written")
    return version


class History:
    """All writes to one table."""

    def __init__(self, table):
        self.table = table
        self.keys = {}
        self.versions = itertools.count(1)

    def count(self):
        """How many writes were acknowledged. Writers may add keys meanwhile, hence the copy."""
        return sum(len(key.acknowledged) for key in list(self.keys.values()))

    def write_until(self, stopping, node, writer):
        """Puts and deletes the items of this writer, one at a time, so that the order of each key's writes is known."""
        # A retry could apply a write twice.
        config = botocore.config.Config(retries={"total_max_attempts": 1})
        client = boto3.Session().client("dynamodb", endpoint_url=node.url, config=config)
        chance = random.Random(f"{writer} {self.count()}")
        names = (f"{writer}-{number}" for number in itertools.count())
        in_use = list(itertools.islice(names, KEYS_PER_WRITER))
        while not stopping.is_set() and node.process.returncode is None:
            name = chance.choice(in_use)
            key = self.keys.setdefault(name, Key())
            if key.unknown:
                # That write may still happen, even after a later one. So its key rests until the next check.
                in_use.remove(name)
                in_use.append(next(names))
                continue
            # Deleting an absent item would leave no record in the stream.
            is_deletion = key.version() is not None and chance.random() < DELETED_SHARE
            version = None if is_deletion else next(self.versions)
            try:
                if is_deletion:
                    client.delete_item(TableName=self.table, Key={"id": {"S": name}})
                else:
                    client.put_item(TableName=self.table, Item=make_item(name, version))
            except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError):
                key.unknown.append(version)
            else:
                key.acknowledged.append(version)

    def check_items(self, node):
        """Also settles the unknown writes: one that the table shows must stay, and any other must never appear."""
        found = {item["id"]["S"]: version_of(item) for item in node.scan(self.table, ConsistentRead=True)}
        for name in sorted(self.keys.keys() | found.keys()):
            key = self.keys.get(name, Key())
            version = found.get(name)
            if version in key.unknown:
                key.acknowledged.append(version)
            key.unknown.clear()
            if version != key.version():
                raise Mismatch(f"{self.table} has version {version} of {name}, but {key.version()} was acknowledged")

    def check_stream(self, node):
        """The stream must have each write once, in order for each key. Call `check_items` first."""
        options = ["--from", "trim-horizon", "--until-idle", "--dynamodb-json", "--output", "json"]
        found = {}
        for line in node.run("stream", "tail", self.table, *options).splitlines():
            record = json.loads(line)
            version = version_of(record["newImage"]) if record["newImage"] else None
            found.setdefault(record["keys"]["id"]["S"], []).append(version)
        for name in sorted(self.keys.keys() | found.keys()):
            versions = found.get(name, [])
            expected = self.keys.get(name, Key()).acknowledged
            if versions != expected:
                raise Mismatch(f"the stream of {self.table} has {versions} for {name}, but {expected} were written")


@contextlib.contextmanager
def writing(histories, nodes):
    """Writes to each table through each node, until the block ends."""
    stopping = threading.Event()
    with concurrent.futures.ThreadPoolExecutor(len(histories) * len(nodes)) as pool:
        writers = [
            pool.submit(history.write_until, stopping, node, f"writer{number}")
            for history in histories
            for number, node in enumerate(nodes)
        ]
        try:
            yield
        finally:
            stopping.set()
    for writer in writers:
        # Raises what a writer has raised.
        writer.result()
