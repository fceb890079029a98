"""A cluster, and tables whose changes are searched and undone."""

import datetime
import json
import subprocess

import pytest
from harness.nodes import TIMEOUT_SECONDS
from harness.served import PROGRAM, QUICK, cluster, moment, new_name

# The outcomes of the items that an undo does not leave alone.
UNDONE = ("restored", "unchanged")


@pytest.fixture(scope="session")
def nodes(tmp_path_factory):
    folder = tmp_path_factory.mktemp("undo")
    with cluster(folder / "nodes", "--archive", folder / "archive", *QUICK) as started:
        yield started


@pytest.fixture
def table(nodes):
    return Table(nodes[0])


def text_of(ms):
    return (datetime.datetime.fromtimestamp(0, datetime.UTC) + datetime.timedelta(milliseconds=ms)).isoformat()


def mark():
    """A time after all writes so far, and before all later ones."""
    return text_of(round(1000 * moment()))


def item(id, **numbers):
    return {"id": {"S": str(id)}} | {name: {"N": str(number)} for name, number in numbers.items()}


class Table:
    def __init__(self, node, view="NEW_AND_OLD_IMAGES", flags=()):
        self.node, self.name = node, new_name()
        stream = ["--stream", view] if view else []
        node.run("table", "create", self.name, "--key", "id:S", "--partitions", 2, *stream, *flags)

    def put(self, id, **numbers):
        self.node.db.put_item(TableName=self.name, Item=item(id, **numbers))

    def update(self, id, **numbers):
        """Sets these attributes, and removes those whose value is None. Keeps all others."""
        names = {f"#{name}": name for name in numbers}
        values = {f":{name}": {"N": str(number)} for name, number in numbers.items() if number is not None}
        clauses = {
            "SET": [f"#{name} = :{name}" for name, number in numbers.items() if number is not None],
            "REMOVE": [f"#{name}" for name, number in numbers.items() if number is None],
        }
        self.node.db.update_item(
            TableName=self.name,
            Key=item(id),
            UpdateExpression=" ".join(f"{verb} {', '.join(parts)}" for verb, parts in clauses.items() if parts),
            ExpressionAttributeNames=names,
            **({"ExpressionAttributeValues": values} if values else {}),
        )

    def delete(self, id):
        self.node.db.delete_item(TableName=self.name, Key=item(id))

    def addition(self, id, amount, name="n"):
        values = {":n": {"N": str(amount)}}
        return dict(
            TableName=self.name, Key=item(id), UpdateExpression=f"ADD {name} :n", ExpressionAttributeValues=values
        )

    def transfer(self, source, target, amount, other=None):
        updates = [self.addition(source, -amount), (other or self).addition(target, amount)]
        self.node.db.transact_write_items(TransactItems=[{"Update": update} for update in updates])

    def load(self, folder, count, **attributes):
        (folder / "items.jsonl").write_text("\n".join(json.dumps({"id": str(id)} | attributes) for id in range(count)))
        self.node.run("load", self.name, folder / "items.jsonl")

    def scan(self):
        return self.node.scan(self.name, ConsistentRead=True)

    def numbers(self, name="n"):
        return {it["id"]["S"]: int(it[name]["N"]) for it in self.scan() if name in it}

    def contents(self):
        """The numbers of each item, by the item's id."""
        return {
            found["id"]["S"]: {name: int(value["N"]) for name, value in found.items() if name != "id"}
            for found in self.scan()
        }

    def listed(self):
        """The items that the last undo has listed, by their ids."""
        return {listed["key"]["id"]: listed for listed in self.report["items"]}

    def start(self, *words):
        command = [PROGRAM, *map(str, words), "--endpoint", self.node.address, "--timeout", "30s", "--output", "json"]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def undo(self, since, *flags):
        """The counts that are not 0. Checks that the exit code and the listed items agree with them."""
        child = self.start("undo", self.name, "--from", since, *flags)
        output, errors = child.communicate(timeout=TIMEOUT_SECONDS)
        assert output, errors
        self.report = json.loads(output)
        counts = {name: count for name, count in self.report["counts"].items() if count}
        left = [name for name, count in counts.items() if name not in UNDONE for _ in range(count)]
        assert (child.returncode, self.report["complete"]) == (int(bool(left) and "--yes" in flags), True), errors
        assert sorted(it["outcome"] for it in self.report["items"] if it["outcome"] not in UNDONE) == sorted(left)
        assert all("conflict" in it for it in self.report["items"] if it["outcome"] == "unchanged")
        return counts

    def tail(self, *flags):
        return [
            json.loads(line)
            for line in self.node.run("stream", "tail", self.name, *flags, "--output", "json").splitlines()
        ]
