"""A sink connects to PostgreSQL where libpq does, and refuses the certificates that libpq refuses.

The certificates are made as in PostgreSQL's manual, "Creating Certificates". Each URL is also tried with libpq.
"""

import os
import subprocess

import psycopg
import pytest
from conftest import Table
from harness.destinations import PASSWORD, Postgres
from harness.nodes import until

ACCESS_RULES = """
    local all all scram-sha-256
    hostssl all certified 127.0.0.1/32 cert
    hostnossl all unencrypted 127.0.0.1/32 scram-sha-256
    host all sink 127.0.0.1/32 scram-sha-256
"""


def make_certificates(folder):
    """Makes NAME.crt and NAME.key for each certificate."""

    def openssl(command):
        subprocess.run(["openssl", *command.split()], cwd=folder, check=True, capture_output=True)

    def request(name, subject):
        # The manual's keys are RSA, which takes long to generate.
        curve = {"p521": "P-521", "p384": "P-384"}.get(name[:4], "P-256")
        kind = "rsa:2048" if name in ("root", "signed") else f"ec -pkeyopt ec_paramgen_curve:{curve}"
        openssl(f"req -new -newkey {kind} -nodes -text -out {name}.csr -keyout {name}.key -subj /CN={subject}")

    def sign(name, subject, issuer, options="-days 365"):
        request(name, subject)
        authority = f"-CA {issuer}.crt -CAkey {issuer}.key -CAcreateserial"
        openssl(f"x509 -req -in {name}.csr -text {authority} {options} -out {name}.crt")

    def append(name, issuer):
        with open(folder / f"{name}.crt", "a") as chain:
            chain.write((folder / f"{issuer}.crt").read_text())

    (folder / "authority.cnf").write_text("basicConstraints = critical, CA:true\n")
    for name in ("own", "other_own"):
        openssl(f"req -new -x509 -days 365 -nodes -text -out {name}.crt -keyout {name}.key -subj /CN=localhost")
    # All roots have the same name, so that only the signature tells them apart.
    for name in ("root", "other_root", "p256_root", "p384_root", "p521_root", "p521_other_root"):
        request(name, "root")
        openssl(f"x509 -req -in {name}.csr -text -days 3650 -extfile authority.cnf -signkey {name}.key -out {name}.crt")
    sign("signed", "localhost", "root")
    sign("misnamed", "elsewhere", "root")
    sign("expired", "localhost", "root", "-days -1")
    sign("intermediate", "intermediate", "root", "-days 1825 -extfile authority.cnf")
    sign("chained", "localhost", "intermediate")
    append("chained", "intermediate")
    sign("client", "certified", "root")
    sign("signed_by_client", "localhost", "client")
    append("signed_by_client", "client")
    (folder / "host.cnf").write_text("subjectAltName = DNS:localhost\n")
    sign("p521", "localhost", "p521_root")
    sign("p521_for_the_web", "localhost", "p521_root", "-days 365 -sha384 -extfile host.cnf")
    sign("p521_sha512", "localhost", "p521_root", "-days 365 -sha512")
    sign("p256_sha512", "localhost", "p256_root", "-days 365 -sha512")
    sign("p384_sha512", "localhost", "p384_root", "-days 365 -sha512 -extfile host.cnf")
    sign("p521_client", "certified", "root")
    openssl("ec -in p521_client.key -out p521_client.sec1.key")
    for key in folder.glob("*.key"):
        key.chmod(0o600)


class ManualPostgres(Postgres):
    def prepare(self):
        command = [word for word in super().prepare() if not str(word).startswith("--ssl_")]
        make_certificates(self.folder)
        (self.folder / "data/pg_hba.conf").write_text(ACCESS_RULES)
        with open(self.folder / "data/postgresql.conf", "a") as settings:
            settings.write(f"ssl_cert_file = '{self.pem}'\nssl_key_file = '{self.pem}'\n")
        return [*command, "-k", self.folder, f"--ssl_ca_file={self.folder}/root.crt"]

    def use(self, certificate, protocol="TLSv1.3"):
        settings = {
            "ssl_cert_file": f"{self.folder}/{certificate}.crt",
            "ssl_key_file": f"{self.folder}/{certificate}.key",
            "ssl_max_protocol_version": protocol,
        }
        for name, value in settings.items():
            self.sql(f"ALTER SYSTEM SET {name} = '{value}'")
        self.sql("SELECT pg_reload_conf()")
        until(
            "the settings are loaded", lambda: all(self.sql(f"SHOW {name}") == [(settings[name],)] for name in settings)
        )

    def url_for(self, login, **parameters):
        query = "&".join(f"{name}={value}" for name, value in parameters.items())
        return f"postgres://{login}@localhost:{self.port}/postgres?hostaddr=127.0.0.1&gssencmode=disable&{query}"


@pytest.fixture(scope="module")
def server():
    with ManualPostgres() as server:
        server.sql(f"CREATE USER certified SUPERUSER; CREATE USER unencrypted SUPERUSER PASSWORD '{PASSWORD}'")
        yield server


@pytest.fixture(scope="module")
def table(node):
    return Table(node, {"id": "a"})


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    """libpq and the sink both look for files there."""
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


def assert_connects(table, url):
    psycopg.connect(url).close()
    table.sink(url)


def assert_fails(table, url, words):
    with pytest.raises(psycopg.OperationalError):
        psycopg.connect(url)
    assert words in table.sink(url, code=1)


def write_private(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(0o600)


@pytest.mark.parametrize(
    ("certificate", "root", "protocol"),
    [
        ("own", "own", "TLSv1.3"),
        ("signed", "root", "TLSv1.3"),
        ("signed", "root", "TLSv1.2"),
        ("chained", "root", "TLSv1.3"),
        ("p521", "p521_root", "TLSv1.3"),
        ("p521_for_the_web", "p521_root", "TLSv1.3"),
    ],
)
def test_the_certificates_of_the_manual_are_accepted(server, table, certificate, root, protocol):
    server.use(certificate, protocol)
    login = f"sink:{PASSWORD}"
    # Channel binding needs TLS, so the sink cannot pass by falling back to plain text.
    for mode in ("prefer", "require"):
        assert_connects(table, server.url_for(login, sslmode=mode, channel_binding="require"))
    for mode in ("verify-ca", "verify-full"):
        assert_connects(table, server.url_for(login, sslmode=mode, sslrootcert=server.folder / f"{root}.crt"))


@pytest.mark.parametrize(
    ("certificate", "root"),
    [
        ("own", "other_own"),
        ("own", "root"),
        ("signed", "other_root"),
        ("chained", "other_root"),
        ("misnamed", "root"),
        ("expired", "root"),
        ("signed_by_client", "root"),
        ("p256_sha512", "other_root"),
        ("p521", "p521_other_root"),
        ("p521_for_the_web", "p521_other_root"),
    ],
)
def test_a_wrong_certificate_is_refused(server, table, certificate, root):
    server.use(certificate)
    login = f"sink:{PASSWORD}"
    assert_connects(table, server.url_for(login, sslmode="require"))
    assert_fails(
        table, server.url_for(login, sslmode="verify-full", sslrootcert=server.folder / f"{root}.crt"), "certificate"
    )


def test_a_root_in_the_home_directory_counts(server, table, home):
    server.use("signed")
    for mode in ("verify-full", "require"):
        url = server.url_for(f"sink:{PASSWORD}", sslmode=mode)
        write_private(home / ".postgresql/root.crt", (server.folder / "root.crt").read_text())
        assert_connects(table, url)
        write_private(home / ".postgresql/root.crt", (server.folder / "other_root.crt").read_text())
        assert_fails(table, url, "certificate")


def test_a_client_certificate_logs_in(server, table, home):
    server.use("signed")
    assert_fails(table, server.url_for("certified", sslmode="require"), "client certificate")
    files = {"sslcert": home / "client.crt", "sslkey": home / "client.key"}
    for path in files.values():
        write_private(path, (server.folder / path.name).read_text())
    assert_connects(table, server.url_for("certified", sslmode="require", **files))
    for path in files.values():
        write_private(home / f".postgresql/postgresql{path.suffix}", path.read_text())
    assert_connects(table, server.url_for("certified"))


def test_p521_works_for_the_server_and_the_client(server, table, home):
    server.use("p521_sha512")
    verified = {"sslmode": "verify-full", "sslrootcert": server.folder / "p521_root.crt"}
    assert_connects(table, server.url_for(f"sink:{PASSWORD}", **verified))
    for key_file in ("p521_client.key", "p521_client.sec1.key"):
        write_private(home / key_file, (server.folder / key_file).read_text())
        identity = {"sslcert": server.folder / "p521_client.crt", "sslkey": home / key_file}
        url = server.url_for("certified", **verified, **identity)
        assert_connects(table, url)


@pytest.mark.parametrize("curve", ["p256", "p384"])
def test_an_authority_may_sign_with_sha512_on_any_curve(server, table, curve):
    server.use(f"{curve}_sha512")
    verified = {"sslmode": "verify-full", "sslrootcert": server.folder / f"{curve}_root.crt"}
    assert_connects(table, server.url_for(f"sink:{PASSWORD}", **verified))
    bound = server.url_for(f"sink:{PASSWORD}", channel_binding="require", **verified)
    assert "not signed by ECDSA with SHA-512" in table.sink(bound, code=1)


def test_a_server_on_p256_may_sign_its_handshake_with_sha512(table):
    with ManualPostgres() as server:
        server.use("chained", "TLSv1.2")
        settings = "openssl_conf = a\n[a]\nssl_conf = b\n[b]\nsystem_default = c\n[c]\n"
        (server.folder / "openssl.cnf").write_text(settings + "SignatureAlgorithms = ECDSA+SHA512:ECDSA+SHA256\n")
        server.kill()
        server.env = os.environ | {"OPENSSL_CONF": str(server.folder / "openssl.cnf")}
        server.start()
        assert_connects(table, server.url_for(f"sink:{PASSWORD}", sslmode="require"))


def test_a_password_file_is_read_unless_others_may_read_it(server, table, home):
    lines = f"elsewhere:*:*:sink:wrong\nlocalhost:{server.port}:postgres:sink:{PASSWORD}\n"
    write_private(home / "passwords", lines)
    assert_connects(table, server.url_for("sink", passfile=home / "passwords"))
    assert_fails(table, server.url_for("sink"), "password")
    write_private(home / ".pgpass", lines)
    assert_connects(table, server.url_for("sink"))
    (home / ".pgpass").chmod(0o644)
    assert_fails(table, server.url_for("sink"), "password")


def test_other_urls_of_libpq(server, table):
    login = f"sink:{PASSWORD}"
    assert_connects(table, f"postgres://{login}@/postgres?host={server.folder}&port={server.port}&sslmode=require")
    assert_connects(table, server.url_for(login, target_session_attrs="primary", keepalives_count=3))
    assert_connects(table, server.url_for(f"unencrypted:{PASSWORD}"))
    assert_fails(table, server.url_for(f"unencrypted:{PASSWORD}", sslmode="require"), "pg_hba.conf")
