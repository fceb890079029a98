"""A closed cluster: TLS, encryption at rest, access keys. Made by the commands of the manual."""

import functools
import http.client
import json
import os
import secrets
import ssl
import subprocess

import boto3
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from harness import nodes

PROGRAM = os.environ["WATERTABLE_PROGRAM"]
PATIENCE_SECONDS = 90
ARN = "arn:aws:dynamodb:us-east-1:000000000000:table/"

until = functools.partial(nodes.until, seconds=PATIENCE_SECONDS)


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
    if key and service == "watertable":
        # Without this header, botocore signs the body of every request that has no TLS.
        request.headers["X-Amz-Content-SHA256"] = "UNSIGNED-PAYLOAD"
    if key:
        SigV4Auth(Credentials(*key.split(":")), service, "us-east-1").add_auth(request)
    return {name.lower(): value for name, value in request.headers.items()}


class ClosedNode(nodes.Node):
    """`flags` is a dictionary that tests may change between starts. A flag whose value is None is left out."""

    timeout_seconds = PATIENCE_SECONDS
    request_timeout_seconds = 10

    def __init__(self, folder, flags):
        super().__init__(PROGRAM, folder)
        self.url = f"https://{self.address}"
        self.flags = flags
        self.variables = {"TMPDIR": str(folder)}
        folder.mkdir()

    def start(self):
        flags = {"--log": "debug,h2=off", **self.flags}
        words = [word for flag, value in flags.items() if value for word in (flag, value)]
        self.command = self.serve_command(PROGRAM, *words)
        return super().start()

    def ready(self):
        self.wait(self.is_healthy)
        return self

    def refusal(self):
        """What it says when it does not start."""
        assert self.start().process.wait(PATIENCE_SECONDS) != 0
        return self.log().splitlines()[-1]

    def connect(self):
        context = ssl._create_unverified_context()
        return http.client.HTTPSConnection(self.address, timeout=self.request_timeout_seconds, context=context)


class Cluster:
    def __init__(self, folder):
        self.folder, self.nodes, self.made, self.admin = folder, [], [], None
        (folder / "master.key").write_text(secrets.token_hex(32))
        self.flags = {"--tls": "self", "--encryption-key": f"file:{folder}/master.key"}
        self.ca = folder / "node0" / "data" / "ca.pem"

    def node(self, flags=None):
        """A node that is not started."""
        self.made.append(ClosedNode(self.folder / f"node{len(self.made)}", {**self.flags, **(flags or {})}))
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
        import grpc  # only the suites that call this install it

        messages = iter([message]) if isinstance(message, bytes) else message
        node = self.nodes[0]
        with grpc.secure_channel(node.address, grpc.ssl_channel_credentials(self.ca.read_bytes())) as channel:
            metadata = {**signed(key, "watertable", "POST", node.url + path), **(headers or {})}
            try:
                return "OK", next(channel.stream_stream(path)(messages, metadata=list(metadata.items()), timeout=30))
            except grpc.RpcError as error:
                return error.code().name, error.details()
