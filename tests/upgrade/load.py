"""Writers that know what the tables must contain, and the trigger's function and the consumer that read their changes.

Each writer has keys of its own and repeats a write until it is acknowledged. So every key has one correct history.
"""

import collections
import http.server
import itertools
import json
import subprocess
import threading
import uuid

from nodes import ENVIRONMENT, Failure, Rejected, wait_until

ITEMS, ACCOUNTS = TABLES = ("items", "accounts")
INDEX = "by-colour"
KINDS = ("puts", "counters", "transactions")

# What all readers get of a record.
Change = collections.namedtuple("Change", "key sequence_number image")


def change_of(record):
    """From a record as GetRecords and triggers have it."""
    change = record["dynamodb"]
    return Change(change["Keys"]["id"]["S"], change["SequenceNumber"], change.get("NewImage"))


def create_tables(cluster, program):
    options = ("--key", "id:S", "--stream", "NEW_AND_OLD_IMAGES", "--partitions", "3")
    cluster.run(program, "table", "create", ITEMS, *options, "--index", f"{INDEX}=colour:S")
    cluster.run(program, "table", "create", ACCOUNTS, *options)


class Load:
    def __init__(self, cluster):
        self.cluster = cluster
        # For each table and key, the item after each acknowledged write.
        self.history = {table: collections.defaultdict(list) for table in TABLES}
        self.acknowledged = dict.fromkeys(KINDS, 0)
        self.errors, self.stopping = [], threading.Event()
        writers = zip(KINDS, (self.put, self.count, self.transfer), strict=True)
        self.threads = [threading.Thread(target=self.keep_writing, args=writer, daemon=True) for writer in writers]

    def start(self):
        for thread in self.threads:
            thread.start()

    def stop(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        self.check_writing()

    def check_writing(self):
        if self.errors:
            raise Failure(self.errors[0])

    def keep_writing(self, kind, write):
        try:
            for number in itertools.takewhile(lambda _: not self.stopping.is_set(), itertools.count()):
                write(number)
                self.acknowledged[kind] += 1
        except Exception as error:
            self.errors.append(f"the writer of {kind} failed: {error}")

    def put(self, number):
        """Each item is written three times: its entry in the index is made, then moved, and every other one removed."""
        key, version = divmod(number, 3)
        item = {"id": {"S": f"item-{key}"}, "version": {"N": str(version)}}
        if version < 2 or key % 2:
            item["colour"] = {"S": f"colour-{number % 7}"}
        self.cluster.call("PutItem", {"TableName": ITEMS, "Item": item})
        self.history[ITEMS][item["id"]["S"]].append(item)

    def count(self, number):
        update = (ITEMS, f"counter-{number % 5}", 1)
        self.cluster.call("UpdateItem", addition(*update))
        self.note_addition(*update)

    def transfer(self, number):
        """Moves an amount between two accounts and counts that in the other table, all in one transaction."""
        amount = number % 9 + 1
        updates = [
            (ACCOUNTS, f"account-{number % 8}", -amount),
            (ACCOUNTS, f"account-{(number + 1 + number % 7) % 8}", amount),
            (ITEMS, "transfers", 1),
        ]
        request = {
            "ClientRequestToken": str(uuid.uuid4()),
            "TransactItems": [{"Update": addition(*update)} for update in updates],
        }

        def is_committed():
            try:
                self.cluster.call("TransactWriteItems", request)
            except Rejected as error:
                # An attempt whose node has stopped may still hold the locks.
                if "TransactionConflict" not in str(error) and "TransactionInProgress" not in str(error):
                    raise
                return False
            return True

        wait_until("a transaction commits", is_committed)
        for update in updates:
            self.note_addition(*update)

    def note_addition(self, table, key, amount):
        images = self.history[table][key]
        before = int(images[-1]["amount"]["N"]) if images else 0
        images.append({"id": {"S": key}, "amount": {"N": str(before + amount)}})


def addition(table, key, amount):
    return {
        "TableName": table,
        "Key": {"id": {"S": key}},
        "UpdateExpression": "ADD amount :amount",
        "ExpressionAttributeValues": {":amount": {"N": str(amount)}},
    }


class Trigger:
    """A trigger with a function that keeps what it gets."""

    def __init__(self, cluster, program, table):
        self.name, self.table, self.received = f"the trigger of {table}", table, []
        received = self.received

        class Function(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                length = int(self.headers["Content-Length"])
                body = self.rfile.read(length)
                if len(body) < length:
                    return  # Its node has stopped; another one delivers the batch again.
                received.extend([change_of(record) for record in json.loads(body)["Records"]])
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Function)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        address = f"http://127.0.0.1:{self.server.server_port}/"
        cluster.run(program, "trigger", "create", table, address, "--from", "trim-horizon")

    def close(self):
        self.server.shutdown()
        self.server.server_close()


class Consumer:
    """A `watertable consumer read` that runs all the time and is not upgraded, as a user's program would."""

    def __init__(self, cluster, program, table, folder):
        self.name, self.table, self.received = f"the consumer of {table}", table, []
        command = cluster.command(program, "consumer", "read", table, "rolling", "--dynamodb-json")
        with (folder / f"consumer-{table}.log").open("wb") as log:
            self.process = subprocess.Popen(
                command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log
            )
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.process.stdout:
            if line.endswith(b"\n"):
                record = json.loads(line)
                self.received.append(Change(record["keys"]["id"]["S"], record["sequenceNumber"], record["newImage"]))

    def check_alive(self):
        if self.process.poll() is not None:
            raise Failure(f"{self.name} ended with exit code {self.process.returncode}")

    def close(self):
        self.process.kill()
        self.process.wait()
