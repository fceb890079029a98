"""A node and its tables, with the commands that tests of triggers use."""

import json
import re
import subprocess

import boto3
from harness.closed import signed
from harness.nodes import TIMEOUT_SECONDS, until
from harness.served import PROGRAM, Served, new_name

# A node without access keys takes any signature.
ANY_KEY = "local:local"


class TriggerNode(Served):
    request_timeout_seconds = 30

    def __init__(self, folder, *flags):
        super().__init__(folder, *flags)
        # The key that commands use, as ID:SECRET.
        self.key = None

    def close_with_key(self):
        """Creates the first access key, and uses it from now on."""
        self.key = self.create_key("admin")
        self.db = self.client("dynamodb")

    def create_key(self, name, *flags):
        return self.run("key", "create", name, "--quiet", *flags).strip()

    def client(self, service, key=None):
        key_id, secret = (key or self.key or ANY_KEY).split(":")
        return boto3.client(service, endpoint_url=self.url, aws_access_key_id=key_id, aws_secret_access_key=secret)

    def command_line(self, *words, key=None):
        key = key or self.key
        signing = ["--access-key", key] if key else []
        return [PROGRAM, *map(str, words), "--endpoint", self.address, "--timeout", "30s", *signing]

    def execute(self, *words, key=None, code=0):
        command = self.command_line(*words, key=key)
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        assert done.returncode == code, done
        return done

    def run(self, *words, key=None, code=0):
        """What a command prints. If it is to fail, that includes its error."""
        done = self.execute(*words, key=key, code=code)
        return done.stdout + (done.stderr if code else "")

    def json(self, *words, key=None):
        return json.loads(self.run(*words, "--output", "json", key=key))

    def call(self, name, request=None):
        """Makes a call in JSON, as the console does. Returns the status and the text of the response."""
        headers = {"X-Amz-Target": f"watertable.v1.{name}", "Content-Type": "application/x-amz-json-1.0"}
        body = json.dumps(request or {}).encode()
        return self.http("POST", "/", body, signed(self.key or ANY_KEY, "dynamodb", "POST", self.url, body, headers))

    def metric(self, name, **labels):
        """The value of the series that has these labels; None if there is no such series."""
        _, text = self.http("GET", "/metrics")
        for found_labels, value in re.findall(rf"^watertable_{name}(\{{.*\}})? (\S+)$", text, re.MULTILINE):
            if all(f'{label}="{wanted}"' in found_labels for label, wanted in labels.items()):
                return float(value)
        return None

    def warnings_about(self, trigger):
        """What `cluster status` says about a trigger."""
        findings = self.json("cluster", "status")["deliveries"]
        return [finding["text"] for finding in findings if trigger.name in finding["text"]]


class Table:
    def __init__(self, node, partitions=1, view="NEW_AND_OLD_IMAGES", name=None):
        self.node = node
        self.name = name or new_name()
        node.run("table", "create", self.name, "--key", "id:S", "--partitions", partitions, "--stream", view)

    def put(self, *keys, **attributes):
        for key in keys:
            item = {name: {"S": str(value)} for name, value in {"id": key, **attributes}.items()}
            self.node.db.put_item(TableName=self.name, Item=item)

    def delete(self, key):
        self.node.db.delete_item(TableName=self.name, Key={"id": {"S": key}})

    def load(self, count, **attributes):
        """Writes many items faster than `put`. Returns their keys."""
        keys = [f"item{number:04}" for number in range(count)]
        file = self.node.folder / "items.jsonl"
        file.write_text("\n".join(json.dumps({"id": key, **attributes}) for key in keys))
        self.node.run("load", self.name, file)
        return keys

    def items(self):
        return {item["id"]["S"]: item for item in self.node.scan(self.name, ConsistentRead=True)}

    def trigger(self, name_or_id):
        described = self.node.json("trigger", "describe", name_or_id)
        return Trigger(self.node, described["triggerId"], described["name"])

    def create_trigger(self, url, *flags, name=None):
        name = name or new_name()
        created = self.node.json("trigger", "create", self.name, url, "--name", name, "--no-test", *flags)
        return Trigger(self.node, created["triggerId"], name)


class Trigger:
    def __init__(self, node, id, name):
        self.node = node
        self.id = id
        self.name = name

    def run(self, verb, *flags, **options):
        return self.node.run("trigger", verb, self.id, *flags, **options)

    def json(self, verb, *flags):
        return self.node.json("trigger", verb, self.id, *flags)

    def describe(self):
        return self.json("describe")

    def wait_for_result(self, words):
        until(f"the last result has {words!r}", lambda: words in self.describe()["lastResult"])

    def wait_for_failures(self, count):
        """Returns the records in the failure table, once there are that many."""

        def all_failures():
            failures = self.json("failures")
            return len(failures) >= count and failures

        return until(f"{count} records are in the failure table", all_failures)

    def is_idle(self):
        """Whether the function has got all items and all changes so far."""
        described = self.describe()
        return not described.get("copying") and all(shard["lagMillis"] == 0 for shard in described["shards"])

    def wait_until_idle(self):
        until("the trigger has delivered everything", self.is_idle)


def failure_table():
    """The flags for a failure table that no other test uses."""
    return ["--on-failure", f"table:{new_name()}"]
