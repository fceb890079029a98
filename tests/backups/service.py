"""The service that tests lose and restore: a table `users`, and a function that verifies its changes."""

import collections
import datetime
import http.server
import json
import secrets
import shutil
import subprocess
import threading
import time

import boto3
from harness.nodes import TIMEOUT_SECONDS, until
from harness.served import PROGRAM, Served, items, moment


def names(prefix, count):
    return [f"{prefix}-{number:03}" for number in range(count)]


def rfc3339(seconds):
    # Half a millisecond makes up for the rounding of floats, because `isoformat` truncates.
    return datetime.datetime.fromtimestamp(seconds + 0.0005, datetime.UTC).isoformat(timespec="milliseconds")


def now():
    """A value for `--time` that lies after all writes so far, and before all later ones."""
    return rfc3339(moment())


def user_of(record):
    return record["keys"]["id"]


def users_of(records):
    return sorted(user_of(record) for record in records)


def event_ids(records):
    return [record["eventId"] for record in records]


class Function:
    """A webhook for records in the plain format. It skips duplicates by their event ids, as the manual teaches."""

    def __init__(self):
        self.is_down = False
        # The function fails a batch that has one of these users.
        self.rejected_users = set()
        # The headers and the body of every call.
        self.calls = []
        # The records of the calls that succeeded, with duplicates.
        self.received = []
        # The same without duplicates.
        self.handled = []
        self._seen_ids = set()
        self._lock = threading.Lock()
        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        self.url = f"http://127.0.0.1:{self._server.server_port}"

    def __enter__(self):
        threading.Thread(target=self._server.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()

    def _handler(self):
        function = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"]))
                self.send_response(function._respond(self.headers, body))
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        return Handler

    def _respond(self, headers, body):
        records = json.loads(body)["Records"]
        with self._lock:
            self.calls.append((headers, body))
            if self.is_down:
                return 503
            if self.rejected_users.intersection(users_of(records)):
                return 500
            self.received += records
            for record in records:
                if record["eventId"] not in self._seen_ids:
                    self._seen_ids.add(record["eventId"])
                    self.handled.append(record)
        return 200

    def forget_calls(self):
        """Empties `calls` and `received`. The function still knows which events it has handled."""
        with self._lock:
            self.calls = []
            self.received = []

    def wait_for(self, users):
        until("the function has handled the users", lambda: set(users) <= set(users_of(self.handled)))


def by_user(records):
    """Each user's changes in order, without the members that name a position in one stream."""
    changes = collections.defaultdict(list)
    for record in records:
        members = ("eventId", "eventName", "committedMs", "oldImage", "newImage", "transaction")
        changes[user_of(record)].append({name: record.get(name) for name in members})
    return dict(changes)


def key_source(path):
    path.touch(0o600)
    path.write_text(secrets.token_hex(32))
    return f"file:{path}"


def is_live(window):
    return window["own"] and not window["deleted"]


def reaches(window, time_ms):
    return window["kind"] == "window" and not window["failure"] and window["latestMs"] > time_ms


class Site(Served):
    """A cluster of one node. `archive` has the flags that name its archive."""

    def __init__(self, folder, archive, *flags):
        super().__init__(folder, *archive, "--archive-interval", "300ms", *flags)
        self.archive = archive
        self.access_key = None

    def run(self, *words, code=0, key=None):
        key = key or self.access_key
        signing = ["--access-key", key] if key else []
        return super().run(*words, *signing, code=code)

    def client(self, key):
        """A DynamoDB client that signs with `ID:SECRET`."""
        key_id, secret = key.split(":")
        return boto3.client("dynamodb", endpoint_url=self.url, aws_access_key_id=key_id, aws_secret_access_key=secret)

    def sign_in(self, key):
        self.access_key = key
        self.db = self.client(key)

    def cluster_id(self):
        return self.json("cluster", "status")["cluster"]

    def create_key(self, name, *flags):
        return self.run("key", "create", name, "--quiet", *flags).strip()

    def create_users(self, *flags):
        self.run("table", "create", "users", "--key", "id:S", "--stream", "NEW_AND_OLD_IMAGES", *flags)
        self.run("backup", "enable", "users")

    def create_trigger(self, function, *flags, name="verify"):
        # A table can have only one trigger for each address.
        self.run("trigger", "create", "users", f"{function.url}/{name}", "--name", name, "--format", "plain", *flags)

    def triggers(self):
        return {trigger["name"]: trigger for trigger in self.json("trigger", "list")}

    def sign_up(self, users, table="users", **attributes):
        for item in items(*users, **attributes):
            self.db.put_item(TableName=table, Item=item)

    def users(self, table="users"):
        return sorted(item["id"]["S"] for item in self.scan(table))

    def read(self, *words):
        """The records that `stream tail` or `consumer read` prints until it has caught up."""
        return [json.loads(line) for line in self.run(*words, "--until-idle", "--output", "json").splitlines()]

    def stream(self, table="users"):
        return self.read("stream", "tail", table, "--from", "trim-horizon")

    def wait_until_archived(self):
        """Waits until the archive's manifests cover every write so far. A restore then loses nothing."""
        now_ms = time.time() * 1000

        def is_archived():
            windows = self.json("backup", "list")["windows"]
            live = {(window["folder"], window["tableName"]) for window in windows if is_live(window)}
            # `verify` exits with 1 until the first copy of each table is complete.
            verify = [PROGRAM, "backup", "verify", *self.archive, "--output", "json"]
            report = subprocess.run(verify, capture_output=True, timeout=TIMEOUT_SECONDS).stdout
            archived = json.loads(report)["checked"]
            covered = {(window["folder"], window["tableName"]) for window in archived if reaches(window, now_ms)}
            return live and live <= covered

        until("the archive has every write", is_archived)

    def destroy(self):
        """Loses the node and its disk, as soon as the archive is up to date."""
        self.wait_until_archived()
        self.kill()
        shutil.rmtree(self.data)
