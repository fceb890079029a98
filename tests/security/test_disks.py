"""Encryption at rest: what was written is in no file, and the master key decides who can start a node."""

import base64
import hashlib
import http.server
import json
import os
import random
import re
import secrets
import shutil
import threading

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from harness.closed import ARN, until

MARKER = "Zq7markerXv9"


def spellings(text):
    """Plain, UTF-16, and base64 at each of its three alignments."""
    shifted = [base64.b64encode(bytes(shift) + text.encode())[4:-4] for shift in range(3)]
    return [text.encode(), text.encode("utf-16-le"), text.encode("utf-16-be"), *shifted]


def files(folder):
    for path in folder.rglob("*"):
        try:
            yield path, path.read_bytes()
        except (FileNotFoundError, IsADirectoryError):
            pass  # nodes rename and delete files while they run


def showing(node, *texts):
    """The files of a node that show one of the texts: its data, its temporary files and its log."""
    wanted = [spelling for text in texts for spelling in spellings(text)]
    return [path for path, content in files(node.folder) if any(it in content for it in wanted)]


def write_marked(cluster, numbers):
    db = cluster.client()
    for number in numbers:
        db.put_item(TableName=MARKER, Item={"id": {"S": f"{MARKER}{number}"}, "at": {"S": MARKER}, MARKER: {"S": MARKER * 99}})


def count(cluster):
    return cluster.client().scan(TableName=MARKER, ConsistentRead=True)["Count"]


def test_no_file_shows_what_was_written(own):
    own.start(3).table(MARKER, "--sort", "at:S", "--retention", "1s", "--index", f"{MARKER}=at:S")
    own.client().tag_resource(ResourceArn=ARN + MARKER, Tags=[{"Key": MARKER, "Value": MARKER}])
    own.run("trigger", "create", MARKER, "http://127.0.0.1:9/", "--secret", MARKER)
    own.run("consumer", "read", MARKER, "reader", "--until-idle")
    for start in (0, 30):
        victim = random.choice(own.nodes[1:])
        victim.kill()
        write_marked(own, range(start, start + 30))
        victim.start()
        own.level()
    trimmed = re.compile(rf'"floorIndex": [1-9][^}}]*"tableName": "{MARKER}"')
    until("the log being trimmed", lambda: trimmed.search(json.dumps(own.json("cluster", "status"), sort_keys=True)))
    own.join()
    own.run("cluster", "remove", "2")
    own.nodes.pop(1)
    assert any("sending a snapshot" in node.log() for node in own.made)
    assert count(own) == 60
    for node in own.nodes:
        status, metrics = node.http("GET", "/metrics", headers={"authorization": "Basic " + base64.b64encode(own.admin.encode()).decode()})
        assert status == 200 and MARKER not in metrics
        node.stop()
    assert [showing(node, MARKER, own.admin.split(":")[1], "PRIVATE KEY") for node in own.made] == 4 * [[]]


def test_encryption_is_turned_on_node_by_node(own):
    plain = own.start(1, {"--encryption-key": None}).nodes[0]
    own.table(MARKER)
    write_marked(own, range(5))
    own.join()
    assert "Data is not encrypted on node 1" in own.run("cluster", "status")
    own.nodes.remove(plain)
    own.run("cluster", "remove", "1")
    assert count(own) == 5
    assert len(showing(plain, MARKER)) >= 3, "the search finds what is there"
    assert showing(own.nodes[0], MARKER) == []


def test_a_deleted_tables_key_leaves_the_disk(own):
    node = own.start(1).nodes[0]
    own.table(MARKER)
    own.run("table", "create", "gone", "--key", "id:S")
    own.run("item", "put", "gone", '{"id": "a"}')
    write_marked(own, range(5))
    node.stop()
    keys, before = node.data / "encryption.json", node.folder / "before"
    shutil.copytree(node.data, before)
    node.start().ready()
    own.run("table", "delete", "gone", "--yes")
    until("the keys being removed", lambda: "removed the keys" in node.log().partition("replica removed")[2])
    node.kill()
    node.start().ready()
    assert count(own) == 5
    node.kill()
    # All files of the time when the table existed, with the master key and the keys of now.
    shutil.copy(keys, before)
    node.data = before
    node.start()
    until("the old data being unreadable", lambda: "not decrypt" in node.log())


class Kms(http.server.BaseHTTPRequestHandler):
    """The two calls of AWS KMS. Signatures are checked by botocore."""

    keys = {}

    def do_POST(self):
        body, given = self.rfile.read(int(self.headers["content-length"])), self.headers["authorization"]
        names = given.split("SignedHeaders=")[1].split(",")[0].split(";")
        request = AWSRequest("POST", f"http://{self.headers['host']}/", {name: self.headers[name] for name in names}, body)
        request.context["timestamp"] = self.headers["x-amz-date"]
        auth = SigV4Auth(Credentials("any", os.environ["AWS_SECRET_ACCESS_KEY"]), "kms", os.environ["AWS_REGION"])
        assert given.endswith(auth.signature(auth.string_to_sign(request, auth.canonical_request(request)), request))
        if self.headers["x-amz-target"] == "TrentService.GenerateDataKey":
            blob = secrets.token_hex(8)
            self.keys[blob] = base64.b64encode(secrets.token_bytes(32)).decode()
            answer = {"CiphertextBlob": blob, "Plaintext": self.keys[blob]}
        else:
            answer = {"Plaintext": self.keys[json.loads(body)["CiphertextBlob"]]}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())


@pytest.fixture
def kms():
    with http.server.HTTPServer(("127.0.0.1", 0), Kms) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"kms:http://127.0.0.1:{server.server_port}#"
        server.shutdown()


def test_a_wrong_master_key_touches_nothing_and_a_new_one_keeps_the_data(own, kms, monkeypatch):
    def state():
        return {path: hashlib.sha1(content).digest() for path, content in files(node.data)}

    monkeypatch.setenv("MASTER", secrets.token_hex(32))
    node, former = own.start(1).nodes[0], own.flags["--encryption-key"]
    own.table(MARKER)
    write_marked(own, range(5))
    node.stop()
    for new in (kms + "alias/one", kms + "alias/two", "env:MASTER"):
        before = state()
        for key, why in [(None, "is encrypted"), (new, "not the master key")]:
            node.flags["--encryption-key"] = key
            assert why in node.refusal()
        assert state() == before
        for node.flags["--former-encryption-key"] in (former, None):
            node.start().ready()
            assert count(own) == 5
            node.kill()
        former = new
