"""Client certificates, against a TLS server that demands one."""

import dataclasses
import pathlib
import ssl
import subprocess

import pytest
from hook import Hook
from tables import TriggerNode, failure_table


@dataclasses.dataclass
class Identity:
    certificate: pathlib.Path
    key: pathlib.Path

    @property
    def flags(self):
        return ["--client-cert", self.certificate, "--client-key", self.key]


def issue(folder, name, authority=None):
    """A certificate that `authority` has signed. Without one, the result is an authority itself."""
    identity = Identity(folder / f"{name}.pem", folder / f"{name}.key")
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    command += ["-subj", f"/CN={name}", "-days", "2", "-out", identity.certificate, "-keyout", identity.key]
    if authority:
        command += ["-CA", authority.certificate, "-CAkey", authority.key]
        command += ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run(command, check=True, capture_output=True)
    return identity


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return issue(tmp_path_factory.mktemp("authority"), "authority")


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory, authority):
    node = TriggerNode(tmp_path_factory.mktemp("node"), "--log", "debug,h2=off")
    node.variables["SSL_CERT_FILE"] = str(authority.certificate)
    with node:
        yield node


@pytest.fixture(params=[ssl.TLSVersion.TLSv1_3], ids=["tls1.3"])
def hook(request, tmp_path, authority):
    server = issue(tmp_path, "server", authority)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = request.param
    context.load_cert_chain(server.certificate, server.key)
    context.load_verify_locations(authority.certificate)
    context.verify_mode = ssl.CERT_REQUIRED
    with Hook(context) as hook:
        yield hook


@pytest.fixture
def mailer(tmp_path, authority):
    return issue(tmp_path, "mailer", authority)


def client_name(call):
    [[(_, name)]] = call.client_certificate["subject"]
    return name


@pytest.mark.parametrize("hook", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], indirect=True, ids=str)
def test_calls_show_the_certificate(table, hook, mailer):
    trigger = table.create_trigger(hook.url, *mailer.flags)
    trigger.run("test")
    table.put("anna")
    hook.wait_for("anna")
    assert [client_name(call) for call in hook.calls] == ["mailer", "mailer"]


def test_one_file_may_hold_the_certificate_and_the_key(table, hook, mailer, tmp_path):
    both = tmp_path / "both.pem"
    both.write_text(mailer.key.read_text() + mailer.certificate.read_text())
    table.create_trigger(hook.url, "--client-cert", both).run("test")
    assert [client_name(call) for call in hook.calls] == ["mailer"]


def test_a_missing_certificate_uses_up_no_retries_and_can_be_added(table, hook, mailer):
    trigger = table.create_trigger(hook.url, "--retries", 0, *failure_table())
    table.put("anna")
    trigger.wait_for_result("PROBLEM")
    assert hook.calls == []

    trigger.run("update", *mailer.flags)
    hook.wait_for("anna")
    assert trigger.json("failures") == []


def test_each_trigger_shows_only_its_own_certificate(table, hook, mailer, tmp_path, authority):
    indexer = issue(tmp_path, "indexer", authority)
    table.create_trigger(hook.url, *mailer.flags).run("test")
    table.create_trigger(f"{hook.origin}/index", *indexer.flags).run("test")
    table.create_trigger(f"{hook.origin}/anonymous").run("test", code=1)
    assert [client_name(call) for call in hook.calls] == ["mailer", "indexer"]


def test_an_update_keeps_replaces_or_removes_the_certificate(table, hook, mailer, tmp_path, authority):
    trigger = table.create_trigger(hook.url, *mailer.flags)
    trigger.run("update", "--batch-size", 5)
    trigger.run("test")
    trigger.run("update", *issue(tmp_path, "renewed", authority).flags)
    trigger.run("test")
    trigger.run("update", "--client-cert", "")
    trigger.run("test", code=1)
    assert [client_name(call) for call in hook.calls] == ["mailer", "renewed"]


def test_the_certificate_does_not_follow_the_trigger_to_another_host(table, hook, mailer):
    trigger = table.create_trigger(hook.url, *mailer.flags)
    elsewhere = "https://127.0.0.1:1/hook"
    assert "give it again, or remove it" in trigger.run("update", "--target", elsewhere, code=2)
    assert trigger.describe()["target"] == hook.url

    trigger.run("update", "--target", f"{hook.origin}/other")
    trigger.run("update", "--target", elsewhere, *mailer.flags)
    assert trigger.describe()["target"] == elsewhere


def test_the_key_is_never_shown_or_logged(node, table, hook, mailer):
    trigger = table.create_trigger(hook.url, *mailer.flags)
    trigger.run("test")
    assert trigger.describe()["settings"]["hasClientCertificate"] is True

    _, listing = node.call("Triggers.ListTriggers")
    assert trigger.id in listing
    first_line_of_key = mailer.key.read_text().splitlines()[1]
    for text in listing, trigger.run("describe"), str(trigger.describe()), node.log():
        assert first_line_of_key not in text


def test_an_unusable_certificate_is_refused(node, table, hook, mailer, authority):
    create = ["trigger", "create", table.name, hook.url]
    assert "it has no private key" in node.run(*create, "--client-cert", mailer.certificate, code=2)
    assert "it has no certificate" in node.run(*create, "--client-cert", mailer.key, code=2)
    with_wrong_key = Identity(mailer.certificate, authority.key)
    assert "its key cannot be used with its certificate" in node.run(*create, *with_wrong_key.flags, code=2)
    assert node.json("trigger", "list", table.name) == []
