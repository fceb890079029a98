"""Certificates that expire, or are not valid yet."""

import datetime
import socket
import ssl

import pytest
import trustme
from harness.closed import until

NAME = "db.example"
DAY = datetime.timedelta(days=1)


def now():
    return datetime.datetime.now(datetime.UTC)


class Site:
    """One node, with a certificate in a file."""

    def __init__(self, cluster):
        self.authority = trustme.CA()
        self.file = cluster.folder / "certificate.pem"
        self.node = cluster.node({"--tls": self.file})
        cluster.nodes.append(self.node)
        cluster.ca = cluster.folder / "authority.pem"
        self.authority.cert_pem.write_to_path(cluster.ca)

    def issue(self, begins, expires):
        return self.authority.issue_cert(NAME, "127.0.0.1", not_before=begins, not_after=expires)

    def install(self, begins, expires):
        """Replaces the file in one step. Returns the certificate as DER."""
        certificate = self.issue(begins, expires)
        draft = self.file.with_suffix(".new")
        certificate.private_key_and_cert_chain_pem.write_to_path(draft)
        draft.replace(self.file)
        return ssl.PEM_cert_to_DER_cert(certificate.cert_chain_pems[0].bytes().decode())

    def served(self):
        connection = socket.create_connection(("127.0.0.1", self.node.port), timeout=30)
        with ssl._create_unverified_context().wrap_socket(connection, server_hostname=NAME) as stream:
            return stream.getpeercert(binary_form=True)

    def wait_for_log(self, text):
        self.node.wait(lambda: text in self.node.log())


@pytest.fixture
def site(own):
    return Site(own)


def test_the_log_warns_once_of_a_certificate_that_expires_within_two_weeks(site):
    site.install(now() - DAY, now() + 15 * DAY)
    site.node.start().ready()
    expiry = now() + 13 * DAY
    site.install(now() - DAY, expiry)
    site.wait_for_log("expires soon")

    renewed = site.install(now() - DAY, now() + 90 * DAY)
    until("the renewed certificate", lambda: site.served() == renewed)
    [warning] = [line for line in site.node.log().splitlines() if "the certificate for clients expires soon" in line]
    assert f"{expiry:%d %b %Y %H:%M:%S} GMT" in warning


def test_a_file_that_is_out_of_date_does_not_replace_a_valid_certificate(site):
    valid = site.install(now() - DAY, now() + 90 * DAY)
    site.node.start().ready()
    site.install(now() - 2 * DAY, now() - DAY)
    site.wait_for_log("expired on")
    assert site.served() == valid
    site.install(now() + DAY, now() + 90 * DAY)
    site.wait_for_log("is not valid before")
    assert site.served() == valid


def test_a_file_that_comes_early_is_used_once_it_is_valid(site):
    site.install(now() - DAY, now() + 90 * DAY)
    site.node.start().ready()
    begins = now().replace(microsecond=0) + datetime.timedelta(seconds=5)
    early = site.install(begins, now() + 90 * DAY)
    until("the new certificate", lambda: site.served() == early)
    assert now() >= begins


def test_a_node_starts_with_an_expired_certificate_and_says_so(site):
    expired = site.install(now() - 2 * DAY, now() - DAY)
    site.node.start().ready()
    site.wait_for_log("clients cannot connect")
    assert site.served() == expired
    valid = site.install(now() - DAY, now() + 90 * DAY)
    until("the valid certificate", lambda: site.served() == valid)


def test_the_log_warns_of_a_client_certificate_of_a_trigger(own, site):
    site.install(now() - DAY, now() + 90 * DAY)
    site.node.start().ready()
    own.run("table", "create", "users", "--key", "id:S", "--stream", "NEW_IMAGE")
    file = own.folder / "client.pem"
    site.issue(now() - DAY, now() + DAY).private_key_and_cert_chain_pem.write_to_path(file)
    own.run("trigger", "create", "users", "https://127.0.0.1:1/hook", "--paused", "--client-cert", file)
    site.wait_for_log("a trigger's client certificate expires soon")
    assert "the certificate for clients expires soon" not in site.node.log()
