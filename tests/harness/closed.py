"""A closed cluster: TLS, encryption at rest, access keys. Made by the commands of the manual."""

import http.client
import json
import os
import secrets
import socket
import ssl
import subprocess
import time

import boto3
import grpc
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

PROGRAM = os.environ["WATERTABLE_PROGRAM"]
PATIENCE_SECONDS = 90
ARN = "arn:aws:dynamodb:us-east-1:000000000000:table/"


def until(what, look):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not (found := look()):
        assert time.monotonic() < deadline, f"{what}: not within {PATIENCE_SECONDS} s"
        time.sleep(0.05)  # until it is so
    return found


def code(call, **request):
    """The name of the error that a call of boto3 gets, or nothing."""
    try:
        call(**request)
        return None
    except ClientError as error:
        return error.response["Error"]["Code"]


def allow(action, resource="*", **more):
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}


def document(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def signed(key, service, method, url, body=b"", headers=None):
    """Headers with a signature, made by botocore. Without a key, the headers as they are."""
    request = AWSRequest(method, url, headers or {}, body)
    request.context["payload_signing_enabled"] = service != "watertable"
    if key:
        SigV4Auth(Credentials(*key.split(":")), service, "us-east-1").add_auth(request)
    return {name.lower(): value for name, value in request.headers.items()}


class Node:
    def __init__(self, folder, flags):
        with socket.create_server(("127.0.0.1", 0)) as holder:
            self.port = holder.getsockname()[1]
        self.address, self.folder, self.flags, self.process = f"127.0.0.1:{self.port}", folder, flags, None
        self.url, self.data = f"https://{self.address}", folder / "data"
        folder.mkdir()

    def start(self):
        command = [PROGRAM, "serve", "--listen", self.address, "--data", self.data]
        command += [word for pair in {"--log": "debug,h2=off", **self.flags}.items() if pair[1] for word in pair]
        with open(self.folder / "log", "ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env={**os.environ, "TMPDIR": self.folder})
        return self

    def ready(self):
        def look():
            assert self.process.poll() is None, self.log()[-2000:]
            try:
                return self.http("GET", "/health")[0] == 200
            except OSError:
                return False

        until("the node being ready", look)
        return self

    def refusal(self):
        """What it says when it does not start."""
        assert self.start().process.wait(PATIENCE_SECONDS) != 0
        return self.log().splitlines()[-1]

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def stop(self):
        self.process.terminate()
        self.process.wait(PATIENCE_SECONDS)

    def log(self):
        return (self.folder / "log").read_text()

    def http(self, method, path, body=b"", headers=None):
        connection = http.client.HTTPSConnection(self.address, timeout=10, context=ssl._create_unverified_context())
        try:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()


class Cluster:
    def __init__(self, folder):
        self.folder, self.nodes, self.made, self.admin = folder, [], [], None
        (folder / "master.key").write_text(secrets.token_hex(32))
        self.flags = {"--tls": "self", "--encryption-key": f"file:{folder}/master.key"}
        self.ca = folder / "node0" / "data" / "ca.pem"

    def node(self, flags=None):
        """A node that is not started."""
        self.made.append(Node(self.folder / f"node{len(self.made)}", {**self.flags, **(flags or {})}))
        return self.made[-1]

    def start(self, count, flags=None):
        self.nodes.append(self.node(flags).start().ready())
        until("the authority's file", self.ca.exists)
        self.admin = self.run("key", "create", "admin", "--quiet")
        for _ in range(count - 1):
            self.join(flags)
        self.level()
        return self

    def join(self, flags=None):
        joining = {"--join": self.nodes[0].address, "--token": self.run("cluster", "invite")}
        self.nodes.append(self.node({**joining, **(flags or {})}).start().ready())

    def level(self):
        self.run("cluster", "status", f"--wait={PATIENCE_SECONDS}s")

    def end(self):
        for node in self.made:
            node.kill()

    def command(self, *words, key=...):
        key = self.admin if key is ... else key
        return [PROGRAM, *words, "--endpoint", self.nodes[0].url, "--ca", self.ca, *(["--access-key", key] if key else [])]

    def run(self, *words, key=..., fails=False):
        done = subprocess.run(self.command(*words, key=key), capture_output=True, text=True, timeout=2 * PATIENCE_SECONDS)
        assert (done.returncode != 0) == fails, done
        return (done.stderr if fails else done.stdout).strip()

    def json(self, *words):
        return json.loads(self.run(*words, "--output", "json"))

    def key(self, name, *statements):
        """A key with these rights, once all nodes know it."""
        (self.folder / "policy.json").write_text(document(*statements))
        return self.known(self.run("key", "create", name, "--quiet", "--policy", self.folder / "policy.json"))

    def known(self, key):
        for node in self.nodes:
            client = self.client(key, node=node)
            until("the key being known", lambda: code(client.list_tables) != "UnrecognizedClientException")
        return key

    def client(self, key=None, service="dynamodb", node=None, **config):
        name, secret = (key or self.admin).split(":")
        return boto3.client(
            service, endpoint_url=(node or self.nodes[0]).url, verify=str(self.ca), aws_access_key_id=name,
            aws_secret_access_key=secret, config=Config(**config),
        )

    def table(self, name, *more):
        """Makes a table with a stream; returns the ARN of that."""
        self.run("table", "create", name, "--key", "id:S", "--stream", "NEW_AND_OLD_IMAGES", *more)
        return self.client().describe_table(TableName=name)["Table"]["LatestStreamArn"]

    def grpc(self, key, path, message=b"", headers=None):
        """The status of a call, and its first answer. `message`: bytes, or a generator of them."""
        messages = iter([message]) if isinstance(message, bytes) else message
        node = self.nodes[0]
        with grpc.secure_channel(node.address, grpc.ssl_channel_credentials(self.ca.read_bytes())) as channel:
            metadata = {**signed(key, "watertable", "POST", node.url + path), **(headers or {})}
            try:
                return "OK", next(channel.stream_stream(path)(messages, metadata=list(metadata.items()), timeout=30))
            except grpc.RpcError as error:
                return error.code().name, error.details()
