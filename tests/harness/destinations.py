"""The real servers that sinks write to, on loopback."""

import asyncio
import contextlib
import decimal
import functools
import glob
import json
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import urllib.request

import nats
import psycopg
import trustme

from harness.nodes import reserve_port, until

PASSWORD = "hunter2"
parse = functools.partial(json.loads, parse_float=decimal.Decimal)


def program(name):
    """Debian keeps some off the path."""
    return shutil.which(name) or shutil.which(
        name, path=":".join(["/usr/sbin", *glob.glob("/usr/lib/postgresql/*/bin")])
    )


class Server:
    # PostgreSQL and OpenSearch do not run as root.
    user = "nobody" if os.geteuid() == 0 else None
    env = None

    def __enter__(self):
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="watertable-sink-"))
        self.port = reserve_port()
        self.ca, self.pem = self.folder / "ca.pem", self.folder / "server.pem"
        authority = trustme.CA()
        authority.cert_pem.write_to_path(self.ca)
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(self.pem)
        self.pem.chmod(0o600)
        self.command = self.prepare()
        self.start()
        return self

    def __exit__(self, *_):
        self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    def spawn(self, command):
        for path in [self.folder, *self.folder.rglob("*")] if self.user else []:
            shutil.chown(path, self.user)
        with open(self.folder / "log", "ab") as log:
            options = {"stdout": log, "stderr": log, "cwd": self.folder, "user": self.user, "env": self.env}
            return subprocess.Popen(list(map(str, command)), **options)

    def start(self):
        def is_ready():
            assert self.process.poll() is None, (self.folder / "log").read_text()[-3000:]
            with contextlib.suppress(OSError, psycopg.OperationalError, nats.errors.Error):
                return self.probe()

        self.process = self.spawn(self.command)
        until("the destination answers", is_ready)

    def kill(self):
        self.process.kill()
        self.process.wait()


class Postgres(Server):
    def prepare(self):
        self.url = f"postgres://sink:{PASSWORD}@127.0.0.1:{self.port}/postgres"
        (self.folder / "password").write_text(PASSWORD)
        login = ["-U", "sink", "--pwfile", "password", "-A", "scram-sha-256"]
        assert self.spawn([program("initdb"), "-D", "data", "-E", "UTF8", "--no-sync", *login]).wait() == 0
        tls = ["--ssl=on", f"--ssl_cert_file={self.pem}", f"--ssl_key_file={self.pem}"]
        return [program("postgres"), "-D", "data", "-h", "127.0.0.1", "-p", self.port, "-k", "", *tls]

    def probe(self):
        return self.sql("SELECT 1")

    def kill(self):
        """All its processes end at once, and the next start recovers as after a crash."""
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait()

    def connect(self):
        return psycopg.connect(self.url, autocommit=True, gssencmode="disable")

    def sql(self, statement):
        with self.connect() as connection:
            cursor = connection.execute(statement)
            return cursor.description and cursor.fetchall()

    def items(self, table):
        return [parse(item) for [item] in self.sql(f'SELECT item::text FROM "{table}"')]

    def create(self, table):
        self.sql(f"CREATE TABLE {table} (id text PRIMARY KEY, item jsonb)")

    def drop(self, table):
        self.sql(f"DROP TABLE {table}")

    def set(self, table, id, item):
        self.sql(f"DELETE FROM {table} WHERE id = '{id}'")
        if item:
            self.sql(f"INSERT INTO {table} (id, item) VALUES ('{id}', '{json.dumps(item)}')")


class PgBouncer(Server):
    def __init__(self, postgres, mode):
        self.postgres = postgres
        self.mode = mode

    def prepare(self):
        self.url = f"postgres://sink:{PASSWORD}@127.0.0.1:{self.port}/postgres"
        (self.folder / "users").write_text(f'"sink" "{PASSWORD}"')
        settings = [
            "[databases]",
            f"postgres = host=127.0.0.1 port={self.postgres.port}",
            "[pgbouncer]",
            "listen_addr = 127.0.0.1",
            f"listen_port = {self.port}",
            "unix_socket_dir =",
            "auth_type = scram-sha-256",
            "auth_file = users",
            f"pool_mode = {self.mode}",
        ]
        (self.folder / "pgbouncer.ini").write_text("\n".join(settings))
        return [program("pgbouncer"), "pgbouncer.ini"]

    def probe(self):
        with psycopg.connect(self.url, autocommit=True, gssencmode="disable") as connection:
            return connection.execute("SELECT 1").fetchall()


class Nats(Server):
    def prepare(self):
        self.url = f"nats://sink:{PASSWORD}@127.0.0.1:{self.port}"
        login = ["--user", "sink", "--pass", PASSWORD]
        return [program("nats-server"), "-js", "-sd", "data", "-a", "127.0.0.1", "-p", self.port, *login]

    def call(self, act):
        async def quietly(_):
            pass

        async def run():
            once = {"allow_reconnect": False, "max_reconnect_attempts": 1, "reconnect_time_wait": 0}
            async with await nats.connect(self.url, error_cb=quietly, **once) as client:
                return await act(client.jetstream(timeout=60))

        return asyncio.run(run())

    def probe(self):
        return self.call(lambda it: it.account_info())

    def messages(self, table):
        async def read(jetstream):
            stream = await jetstream.find_stream_name_by_subject(f"watertable.{table}")
            last = (await jetstream.stream_info(stream)).state.last_seq
            return [parse((await jetstream.get_msg(stream, number + 1)).data) for number in range(last)]

        return self.call(read)

    def items(self, table):
        last = {str(message["keys"]): message["newImage"] for message in self.messages(table)}
        return list(filter(None, last.values()))


class OpenSearch(Server):
    def prepare(self):
        self.url = f"opensearch+http://127.0.0.1:{self.port}"
        link = pathlib.Path(program("opensearch"))
        home = shutil.copytree(link.resolve().parents[1], self.folder / "home")
        (home / "plugins").mkdir(exist_ok=True)
        self.env = {"PATH": os.defpath, "OPENSEARCH_JAVA_HOME": str(link.parents[1] / "lib/jvm")}
        self.env["OPENSEARCH_JAVA_OPTS"] = "-XX:TieredStopAtLevel=1"
        settings = ["discovery.type=single-node", "network.host=127.0.0.1", f"http.port={self.port}"]
        settings += [
            "transport.port=0",
            f"path.repo={self.folder}",
            "cluster.routing.allocation.disk.threshold_enabled=false",
        ]
        return [home / "bin/opensearch", *(f"-E{setting}" for setting in settings)]

    def call(self, method, path, body=None):
        data, headers = body and json.dumps(body).encode(), {"content-type": "application/json"}
        request = urllib.request.Request(f"http://127.0.0.1:{self.port}/{path}", data, headers, method=method)
        with urllib.request.urlopen(request, timeout=60) as answer:
            return parse(answer.read())

    def probe(self):
        return self.call("GET", "_cluster/health?wait_for_status=yellow")

    def items(self, table):
        self.call("POST", f"{table}/_refresh")
        return [hit["_source"] for hit in self.call("GET", f"{table}/_search?size=10000")["hits"]["hits"]]

    def create(self, table):
        self.call("PUT", table)

    def drop(self, table):
        self.call("DELETE", table)

    def set(self, table, id, item):
        self.call("PUT" if item else "DELETE", f"{table}/_doc/{id}", item)
