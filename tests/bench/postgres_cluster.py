"""PostgreSQL on loopback, with two standbys or alone. This module needs only the standard library."""

import contextlib
import os
import pathlib
import pwd
import shutil
import signal
import subprocess
from collections.abc import Iterator

from harness.load.programs import UsageError
from harness.nodes import Failure, reserve_port, until
from measuring import scratch_folder

STANDBYS = ("standby1", "standby2")
QUORUM = f"synchronous_standby_names = 'ANY 1 ({', '.join(STANDBYS)})'"
SETTINGS = """
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
wal_level = logical
wal_sync_method = fdatasync
max_connections = 200
# No checkpoint begins during a round of the usual length.
max_wal_size = 4GB
# The reader of changes sends no feedback.
wal_sender_timeout = 0
# A container's /dev/shm may be small.
dynamic_shared_memory_type = mmap
"""
# The user's server, password and settings must not reach the programs.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("PG")}


def find_programs() -> pathlib.Path:
    """The folder of PostgreSQL's programs. Debian keeps them off the path."""
    if server := shutil.which("postgres"):
        return pathlib.Path(server).resolve().parent
    if folders := list(pathlib.Path("/usr/lib/postgresql").glob("*/bin")):
        return max(folders, key=lambda folder: float(folder.parent.name))
    raise UsageError("PostgreSQL is missing: install it, or add the folder of `postgres` to PATH")


class PostgresCluster:
    def __init__(self, folder: pathlib.Path, variables: dict[str, str]) -> None:
        self.programs = find_programs()
        self.folder = folder
        self.variables = variables
        self.port = reserve_port()
        self.address = f"host=127.0.0.1 port={self.port} user=postgres gssencmode=disable"
        self.servers: list[subprocess.Popen] = []
        self.process_options = {"cwd": folder, "stdin": subprocess.DEVNULL}
        if os.geteuid() == 0:
            # PostgreSQL does not run as root.
            nobody = pwd.getpwnam("nobody")
            os.chown(folder, nobody.pw_uid, nobody.pw_gid)
            self.process_options |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}

    def start_primary(self, cache_mib: int, further_settings: str = "") -> None:
        self.run("initdb", "-D", "primary", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync")
        with (self.folder / "primary" / "postgresql.conf").open("a") as file:
            file.write(f"{SETTINGS}shared_buffers = {cache_mib}MB\n{further_settings}\n")
        self.serve("primary", self.port)
        until("the primary answers", self.is_ready)

    def start_standbys(self) -> None:
        for name in STANDBYS:
            source = f"--dbname={self.address} application_name={name}"
            replication = ("--write-recovery-conf", "--create-slot", f"--slot={name}")
            self.run("pg_basebackup", source, "-D", name, *replication, "--checkpoint=fast", "--no-sync")
            self.serve(name, reserve_port())
        self.wait_for_standbys()

    def serve(self, name: str, port: int) -> None:
        command = [self.programs / "postgres", "-D", name, "-p", str(port)]
        variables = ENVIRONMENT | self.variables
        with (self.folder / "log").open("ab") as log:
            self.servers.append(
                subprocess.Popen(command, env=variables, stdout=log, stderr=log, **self.process_options)
            )

    def close(self) -> None:
        for server in self.servers:
            # After SIGKILL, the server's children and shared memory would remain.
            server.send_signal(signal.SIGQUIT)
        for server in self.servers:
            server.wait()

    def check_alive(self) -> None:
        if any(server.poll() is not None for server in self.servers):
            raise Failure(f"a PostgreSQL server ended by itself:\n{(self.folder / 'log').read_text()[-2000:]}")

    def is_ready(self) -> bool:
        self.check_alive()
        try:
            return self.sql("SELECT 1") == "1"
        except Failure:
            return False

    def wait_for_standbys(self) -> None:
        """Waits until both standbys count for the quorum, and have applied what is written by now."""
        position = self.sql("SELECT pg_current_wal_flush_lsn()")
        query = f"SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum' AND replay_lsn >= '{position}'"

        def are_caught_up() -> bool:
            self.check_alive()
            return int(self.sql(query)) == len(STANDBYS)

        until("the standbys are caught up", are_caught_up)

    def sql(self, statement: str) -> str:
        return self.run("psql", "--no-psqlrc", "--no-align", "--tuples-only", "-d", self.address, "-c", statement)

    def run(self, name: str, *arguments: str) -> str:
        command = [self.programs / name, *arguments]
        done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, **self.process_options)
        if done.returncode != 0:
            raise Failure(f"{name} ended with exit code {done.returncode}: {done.stderr.strip()}")
        return done.stdout.strip()


@contextlib.contextmanager
def started_postgres(cache_mib: int, variables: dict[str, str]) -> Iterator[PostgresCluster]:
    """A new cluster. `variables` are added to the servers' environment."""
    with scratch_folder() as folder, contextlib.closing(PostgresCluster(folder, variables)) as cluster:
        cluster.start_primary(cache_mib, QUORUM)
        cluster.start_standbys()
        yield cluster


@contextlib.contextmanager
def started_single_postgres(cache_mib: int) -> Iterator[PostgresCluster]:
    """A new server without standbys."""
    with scratch_folder() as folder, contextlib.closing(PostgresCluster(folder, {})) as server:
        server.start_primary(cache_mib)
        yield server
