"""Writers that know what the tables must contain.

Each writer has keys of its own and repeats a write until it is acknowledged. So every key has one correct history.
"""

import collections
import itertools
import threading
import time
import uuid

from harness.load.cluster import Rejected, wait_until
from harness.nodes import Failure

ITEMS, ACCOUNTS, SESSIONS = TABLES = ("items", "accounts", "sessions")
INDEX = "by-colour"
KINDS = ("puts", "counters", "transactions", "sessions")


def create_tables(cluster, program, partitions):
    options = ("--key", "id:S", "--stream", "NEW_AND_OLD_IMAGES", "--partitions", str(partitions))
    cluster.run(program, "table", "create", ITEMS, *options, "--index", f"{INDEX}=colour:S")
    cluster.run(program, "table", "create", ACCOUNTS, *options)
    cluster.run(program, "table", "create", SESSIONS, *options)
    cluster.call(
        "UpdateTimeToLive",
        {"TableName": SESSIONS, "TimeToLiveSpecification": {"Enabled": True, "AttributeName": "until"}},
    )


class Load:
    def __init__(self, cluster):
        self.cluster = cluster
        # For each table and key, the item after each acknowledged write; None if it is deleted.
        self.history = {table: collections.defaultdict(list) for table in TABLES}
        self.acknowledged = dict.fromkeys(KINDS, 0)
        self.errors, self.stopping = [], threading.Event()
        writers = zip(KINDS, (self.put, self.count, self.transfer, self.open_session), strict=True)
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

    def open_session(self, number):
        """Every other one expires in a few seconds, and the others in a day."""
        lifetime = 86_400 if number % 2 else 5
        item = {"id": {"S": f"session-{number}"}, "until": {"N": str(int(time.time()) + lifetime)}}
        self.cluster.call("PutItem", {"TableName": SESSIONS, "Item": item})
        self.history[SESSIONS][item["id"]["S"]] += [item] if number % 2 else [item, None]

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
