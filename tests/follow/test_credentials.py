"""Where `follow`, S3 and KMS get their credentials, and how they reach a service. One mock stands for all of AWS."""

import contextlib
import datetime
import email.utils
import hashlib
import http.server
import json
import re
import select
import socket
import ssl
import subprocess
import threading
import time
import urllib.parse

import pytest
import trustme
from harness.nodes import TIMEOUT_SECONDS, reserve_port, until
from harness.served import PROGRAM

SECRET = "s" * 40
PROFILES = f"""
[profile keys]
aws_access_key_id = STATIC
aws_secret_access_key = {SECRET}
[profile role]
role_arn = arn:aws:iam::123456789012:role/reader
source_profile = keys
external_id = agreed
[profile chain]
role_arn = arn:aws:iam::123456789012:role/second
source_profile = role
[profile process]
credential_process = echo '{{"Version": 1, "AccessKeyId": "PROCESS", "SecretAccessKey": "{SECRET}"}}'
[profile sso]
sso_start_url = https://portal.invalid
sso_region = us-east-1
sso_account_id = 123456789012
sso_role_name = reader
[profile failing]
credential_process = no-such-program
[profile second-try]
credential_process = sh -c "! mkdir tried" && echo '{{"AccessKeyId": "PROCESS", "SecretAccessKey": "{SECRET}"}}'
[profile role-of-process]
role_arn = arn:aws:iam::123456789012:role/reader
source_profile = second-try
[profile blanks]
region =
role_arn =
credential_process =
login_session = arn:aws:iam::123456789012:user/reader
aws_access_key_id = STATIC
aws_secret_access_key = {SECRET}
[profile brief]
role_arn = arn:aws:iam::123456789012:role/reader
source_profile = blanks
duration_seconds = 900
[profile sso-session]
sso_session = company
sso_account_id = 123456789012
sso_role_name = reader
[sso-session company]
sso_start_url = https://portal.invalid
sso_region = us-east-1
"""
NO_TABLE = "the source has no table"


class Aws(http.server.BaseHTTPRequestHandler):
    """Issues keys whose ids say how they were got, and notes which key each request to a service has."""

    protocol_version = "HTTP/1.1"

    def issue(self, id):
        expiry = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=self.server.lifetime)
        self.server.issued.append(id)
        keys = {"AccessKeyId": id, "SecretAccessKey": SECRET, "Expiration": expiry.strftime("%Y-%m-%dT%H:%M:%S.%fZ")}
        return keys | {"SessionToken": str(expiry.timestamp())}

    def assume(self, form, key):
        action, role = form["Action"], form["RoleArn"].split("/")[-1]
        proof = form.get("WebIdentityToken", "").strip() or key
        keys = self.issue(f"{role}-by-{proof}{form.get('ExternalId', '')}{form.get('DurationSeconds', '')}")
        members = "".join(f"<{name}>{text}</{name}>" for name, text in keys.items())
        result = f"<{action}Result><Credentials>{members}</Credentials></{action}Result>"
        return 200, f"<{action}Response>{result}</{action}Response>"

    def decide(self, body):
        signed = re.search(r"Credential=([^/]+)/\d+/[^/]+/([^/]+)/", self.headers.get("Authorization", ""))
        key, service = signed.groups() if signed else (None, None)
        if b"Action=AssumeRole" in body and self.server.throttles > 0:
            self.server.throttles -= 1
            return 400, "<ErrorResponse><Error><Code>Throttling</Code></Error></ErrorResponse>"
        if b"Action=AssumeRole" in body:
            return self.assume(dict(urllib.parse.parse_qsl(body.decode())), key)
        if self.path == "/container" and self.headers["Authorization"] == "password":
            return 200, json.dumps(self.issue("CONTAINER")).replace("SessionToken", "Token")
        if self.path.startswith("/federation/credentials") and self.headers["x-amz-sso_bearer_token"] == "signed-in":
            keys = {"accessKeyId": "PORTAL", "secretAccessKey": SECRET, "sessionToken": "token"}
            return 200, json.dumps({"roleCredentials": keys | {"expiration": int(time.time() + 3600) * 1000}})
        if self.path == "/latest/api/token" and self.command == "PUT":
            return 200, "ticket"
        if "/security-credentials/" in self.path and self.headers["x-aws-ec2-metadata-token"] == "ticket":
            return 200, "machine" if self.path.endswith("/") else json.dumps(self.issue("INSTANCE"))
        if not signed:
            return 403, ""
        signed_at = datetime.datetime.strptime(self.headers["X-Amz-Date"] + "+0000", "%Y%m%dT%H%M%SZ%z")
        if abs(signed_at.timestamp() - time.time() - self.server.ahead) > 900:
            return 400, '{"__type":"x#InvalidSignatureException","message":"Signature expired"}'
        self.server.calls.append((service, key, self.headers["X-Amz-Security-Token"]))
        return 400, json.dumps({"__type": f"x#{self.server.error}"})

    def do_POST(self):
        status, text = self.decide(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.send_header("x-aws-ec2-metadata-token-ttl-seconds", "60")
        self.end_headers()
        self.wfile.write(text.encode() * (self.command != "HEAD"))

    do_GET = do_PUT = do_HEAD = do_POST

    def do_CONNECT(self):
        self.server.tunnels.append(self.path)
        host, port = self.path.split(":")
        assert host == "127.0.0.1"
        with socket.create_connection((host, port)) as behind, contextlib.suppress(OSError):
            self.send_response(200)
            self.end_headers()
            others = {self.connection: behind, behind: self.connection}
            while data := (ready := select.select(others, [], [])[0][0]).recv(65536):
                others[ready].sendall(data)
        self.close_connection = True

    def date_time_string(self, _=None):
        return email.utils.formatdate(time.time() + self.server.ahead, usegmt=True)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def mock(tls=None):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Aws) as server:
        server.calls, server.issued, server.tunnels = [], [], []
        server.lifetime, server.ahead, server.error = 3600, 0, "ResourceNotFoundException"
        server.throttles = 0
        server.url = f"http{'s' * bool(tls)}://127.0.0.1:{server.server_port}"
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def aws(tmp_path):
    (tmp_path / "config").write_text(PROFILES)
    (tmp_path / "token").write_text("pod\n")
    (tmp_path / ".aws/sso/cache").mkdir(parents=True)
    for name in [b"https://portal.invalid", b"company"]:
        login = tmp_path / ".aws/sso/cache" / f"{hashlib.sha1(name).hexdigest()}.json"
        login.write_text(json.dumps({"accessToken": "signed-in", "expiresAt": "2100-01-01T00:00:00Z"}))
    with mock() as server:
        server.variables = {
            "PATH": "/usr/bin:/bin",
            "HOME": str(tmp_path),
            "AWS_CONFIG_FILE": f"{tmp_path}/config",
            "AWS_REGION": "us-east-1",
            "AWS_ENDPOINT_URL_STS": server.url,
            "AWS_ENDPOINT_URL_SSO": server.url,
            "AWS_ENDPOINT_URL_SSO_OIDC": server.url,
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": server.url,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        yield server


def run(aws, *words, **variables):
    """Its exit code, and its errors."""
    variables = aws.variables | {name: text.format(url=aws.url) for name, text in variables.items()}
    options = {"env": variables, "cwd": variables["HOME"], "timeout": TIMEOUT_SECONDS}
    done = subprocess.run([PROGRAM, *words], capture_output=True, text=True, **options)
    assert SECRET not in done.stdout + done.stderr
    return done.returncode, done.stderr


def follow(aws, source=None, **variables):
    return run(aws, "follow", "orders", "--from", (source or aws).url, "--endpoint", aws.url, **variables)


WEB_IDENTITY = {"AWS_ROLE_ARN": "arn:aws:iam::123456789012:role/web", "AWS_WEB_IDENTITY_TOKEN_FILE": "token"}
CONTAINER = {"AWS_CONTAINER_CREDENTIALS_FULL_URI": "{url}/container", "AWS_CONTAINER_AUTHORIZATION_TOKEN": "password"}
VARIABLES = {"AWS_ACCESS_KEY_ID": "VARIABLE", "AWS_SECRET_ACCESS_KEY": SECRET}


@pytest.mark.parametrize(
    ("variables", "key", "is_temporary"),
    [
        (VARIABLES | CONTAINER, "VARIABLE", False),
        ({"AWS_PROFILE": "keys"}, "STATIC", False),
        ({"AWS_PROFILE": "process"}, "PROCESS", False),
        ({"AWS_PROFILE": "sso"}, "PORTAL", True),
        ({"AWS_PROFILE": "sso-session"}, "PORTAL", True),
        ({"AWS_PROFILE": "blanks", "AWS_REGION": ""}, "STATIC", False),
        ({"AWS_PROFILE": "brief"}, "reader-by-STATIC900", True),
        ({}, "local", False),
        ({"AWS_PROFILE": "role"}, "reader-by-STATICagreed", True),
        ({"AWS_PROFILE": "chain"}, "second-by-reader-by-STATICagreed", True),
        (WEB_IDENTITY, "web-by-pod", True),
        (CONTAINER, "CONTAINER", True),
        ({"AWS_EC2_METADATA_DISABLED": "false"}, "INSTANCE", True),
    ],
)
def test_a_follower_finds_its_credentials(aws, variables, key, is_temporary):
    assert NO_TABLE in follow(aws, **variables)[1]
    assert [(service, id, bool(token)) for service, id, token in aws.calls] == [("dynamodb", key, is_temporary)]


@pytest.mark.parametrize(
    ("variables", "words"),
    [
        ({"AWS_PROFILE": "failing"}, "the credential_process has failed"),
        (CONTAINER | {"AWS_CONTAINER_AUTHORIZATION_TOKEN": "wrong"}, "403"),
        (CONTAINER | {"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "token"}, "must not end with a line break"),
        (VARIABLES | {"AWS_CA_BUNDLE": "token"}, "has no certificate"),
    ],
)
def test_a_source_that_fails_is_named_and_no_other_is_tried(aws, variables, words):
    code, errors = follow(aws, AWS_EC2_METADATA_DISABLED="false", **variables)
    assert (code != 0, words in errors, aws.calls) == (True, True, []), errors


def test_credentials_are_renewed_before_they_expire(aws):
    aws.lifetime, aws.error = 2, "ThrottlingException"
    command = [PROGRAM, "follow", "orders", "--from", aws.url, "--endpoint", aws.url, "--timeout", "2m"]
    with subprocess.Popen(command, env=aws.variables | {"AWS_PROFILE": "role"}) as follower:
        try:
            until("it has had two keys", lambda: len({token for _, _, token in aws.calls}) > 1)
        finally:
            follower.kill()
    assert len(aws.issued) < len(aws.calls)


@pytest.mark.parametrize("ahead", [3600, -3600])
def test_a_wrong_clock_is_made_up_for(aws, ahead):
    aws.ahead = ahead
    assert NO_TABLE in follow(aws, **VARIABLES)[1]


@pytest.mark.parametrize(("exempt", "tunnels"), [("", 1), ("127.0.0.1", 0)])
def test_a_proxy_and_a_private_authority(aws, tmp_path, exempt, tunnels):
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "bundle")
    with mock(context) as source:
        variables = VARIABLES | {"HTTPS_PROXY": "{url}", "NO_PROXY": exempt, "AWS_CA_BUNDLE": "bundle"}
        assert NO_TABLE in follow(aws, source, **variables)[1]
    assert aws.tunnels == [f"127.0.0.1:{source.server_port}"] * tunnels


def serve(*flags):
    return ["serve", "--listen", f"127.0.0.1:{reserve_port()}", "--data", "data", *flags]


@pytest.mark.parametrize(
    ("source", "keys"),
    [("env", ["VARIABLE"]), ("role", ["CONTAINER"]), ("profile:role", ["reader-by-STATICagreed"]), ("file:no", [])],
)
def test_a_node_gets_its_master_key_with_the_credentials_that_it_is_told(aws, source, keys):
    flags = ["--encryption-key", f"kms:{aws.url}#alias/absent", "--kms-credentials", source]
    assert run(aws, *serve(*flags), **VARIABLES, **CONTAINER)[0] == 2
    assert [call[:2] for call in aws.calls] == [("kms", key) for key in keys]


@pytest.mark.parametrize(
    ("profile", "key"),
    [("second-try", "PROCESS"), ("role", "reader-by-STATICagreed"), ("role-of-process", "reader-by-PROCESS")],
)
def test_a_node_that_starts_outlasts_a_failure_of_its_source(aws, profile, key):
    aws.throttles = 4  # More than AWS's providers retry by themselves.
    run(aws, *serve("--encryption-key", f"kms:{aws.url}#alias/absent", "--kms-credentials", f"profile:{profile}"))
    assert [call[:2] for call in aws.calls] == [("kms", key)]


def test_the_address_of_a_database_gets_no_token(aws):
    del aws.variables["AWS_ENDPOINT_URL_STS"]
    with mock() as database:
        errors = follow(aws, AWS_ENDPOINT_URL=database.url, **WEB_IDENTITY)[1]
    assert ("AWS_ENDPOINT_URL_STS" in errors, database.issued) == (True, []), errors


@pytest.mark.parametrize(("variables", "service"), [(WEB_IDENTITY, "STS"), ({"AWS_PROFILE": "sso"}, "SSO")])
def test_the_endpoint_of_a_profile_gets_no_token(aws, tmp_path, variables, service):
    del aws.variables[f"AWS_ENDPOINT_URL_{service}"]
    with mock() as database:
        endpoint = f"endpoint_url = {database.url}"
        (tmp_path / "config").write_text(f"{PROFILES}[default]\n{endpoint}\n[profile sso]\n{endpoint}\n")
        # Whatever is meant for AWS ends at the mock.
        errors = follow(aws, HTTPS_PROXY="{url}", **variables)[1]
    assert (database.issued, aws.calls) == ([], []), errors


@pytest.mark.parametrize(
    "default",
    [
        "sso_start_url = https://expired.invalid\nsso_region = r\nsso_account_id = 1\nsso_role_name = reader",
        "role_arn = arn:aws:iam::123456789012:role/reader\nsource_profile = keys\nmfa_serial = device",
    ],
)
def test_a_default_profile_that_needs_a_person_is_not_for_other_servers(aws, tmp_path, default):
    (tmp_path / "config").write_text(f"{PROFILES}[default]\n{default}\n")
    assert NO_TABLE in follow(aws, **CONTAINER)[1]
    assert aws.calls == [("dynamodb", "local", None)]


def test_a_file_that_does_not_parse_is_named(aws, tmp_path):
    (tmp_path / "config").write_text("aws_access_key_id = OUTSIDE\n")
    assert "profiles cannot be read" in follow(aws)[1]
    # The region is looked for first.
    del aws.variables["AWS_REGION"]
    flags = ["--encryption-key", f"kms:{aws.url}#alias/absent", "--kms-credentials", "profile:keys"]
    assert "profiles cannot be read" in run(aws, *serve(*flags))[1]


def test_a_node_does_not_look_for_credentials_by_itself(aws):
    flags = ["--encryption-key", f"kms:{aws.url}#alias/absent"]
    code, errors = run(aws, *serve(*flags), AWS_PROFILE="keys", AWS_EC2_METADATA_DISABLED="false", **CONTAINER)
    assert (code, "AWS_ACCESS_KEY_ID" in errors, aws.calls, aws.issued) == (2, True, [], [])


def test_a_bucket_is_reached_with_a_profile(aws):
    flags = ["--archive", "s3://bucket", "--s3-endpoint", aws.url, "--s3-credentials", "profile:chain"]
    words = serve(*flags)
    with subprocess.Popen([PROGRAM, *words], env=aws.variables | VARIABLES, cwd=aws.variables["HOME"]) as node:
        try:
            until("it serves", lambda: run(aws, "table", "list", "--endpoint", words[2])[0] == 0)
            run(aws, "backup", "list", "--endpoint", words[2])
            until("it calls the store", lambda: aws.calls)
        finally:
            node.kill()
    assert {call[:2] for call in aws.calls} == {("s3", "second-by-reader-by-STATICagreed")}


def test_a_node_finds_the_keys_that_a_tool_has_renewed_in_its_profile(aws, tmp_path):
    def issue(id):
        keys = f"aws_access_key_id = {id}\naws_secret_access_key = {SECRET}\naws_session_token = token"
        (tmp_path / "config").write_text(f"[profile renewed]\n{keys}")

    def is_used(id):
        run(aws, "backup", "list", "--endpoint", words[2])
        return ("s3", id, "token") in aws.calls

    issue("FIRST")
    words = serve("--archive", "s3://bucket", "--s3-endpoint", aws.url, "--s3-credentials", "profile:renewed")
    with subprocess.Popen([PROGRAM, *words], env=aws.variables, cwd=tmp_path) as node:
        try:
            until("it uses the first keys", lambda: is_used("FIRST"))
            issue("SECOND")
            until("it uses the new keys", lambda: is_used("SECOND"))
        finally:
            node.kill()
