"""A node's process on the loopback address. This module needs only the standard library."""

import contextlib
import http.client
import os
import pathlib
import socket
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
TIMEOUT_SECONDS = 120
POLL_SECONDS = 0.05
LOG_TAIL_LINES = 30

# The sockets of `reserve_port`, which stay open until this process ends.
_reservations = []


class Failure(AssertionError):
    """The program did not do what it promises."""


def until(what, condition, seconds=TIMEOUT_SECONDS):
    """Returns the first true result of `condition`. The timeout only ends a test that has already failed."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise Failure(f"waited {seconds} s in vain until {what}")
        time.sleep(POLL_SECONDS)
    return result


def reserve_port():
    """Returns a port on 127.0.0.1 that no other test gets, not even while the server that uses it is down."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    port = reservation.getsockname()[1]
    if sys.platform == "linux":
        # Linux lets a server listen on a port that this socket has bound without listening. It never picks that port
        # for a program that asks for any free one.
        _reservations.append(reservation)
    else:
        # Other systems would refuse the server.
        reservation.close()
    return port


def reserve_ports(count):
    return [reserve_port() for _ in range(count)]


class Node:
    """`watertable serve`, with its data and its log in `folder`.

    A test may change `command` and `variables` while the node is down. As a context manager, the node is started,
    awaited until it is ready, and killed at the end.
    """

    # The limit for each wait for the process, and for one HTTP request.
    timeout_seconds = 60
    request_timeout_seconds = 2
    # The node's environment is this one, with `variables` added.
    inherited_variables = os.environ

    def __init__(self, program, folder, *flags, port=None):
        self.port = port or reserve_port()
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"http://{self.address}"
        self.name = f"the node at {self.address}"
        self.folder = pathlib.Path(folder)
        self.data = self.folder / "data"
        self.log_file = self.folder / "log"
        self.command = self.serve_command(program, *flags)
        self.variables = {}
        self.process = None
        self.should_run = False

    def __enter__(self):
        self.start()
        try:
            self.wait(self.is_ready)
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_):
        self.kill()

    def serve_command(self, program, *flags):
        command = [str(program), "serve", "--listen", self.address, *map(str, flags)]
        if "--memory" not in flags and "--data" not in flags:
            command += ["--data", str(self.data)]
        return command

    def start(self):
        """Starts the process, and does not wait for it. Its output is appended to the log."""
        self.folder.mkdir(exist_ok=True)
        variables = {**self.inherited_variables, **self.variables}
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(
                self.command, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.should_run = True
        return self

    def wait(self, condition):
        """Waits until `condition` is true. Fails as soon as the process has ended, and shows the end of its log."""

        def is_true():
            if condition():
                return True
            if self.process.poll() is not None:
                raise Failure(f"{self.name} ended by itself, with exit code {self.process.returncode}")
            return False

        try:
            until(f"{self.name} reaches the expected state", is_true, self.timeout_seconds)
        except Failure as failure:
            raise Failure(f"{failure}:\n{self.log_tail()}") from None

    def kill(self):
        """Sends SIGKILL, so that the process gets no chance to write anything."""
        self.should_run = False
        if self.process:
            self.process.kill()
            self.process.wait()

    def stop(self):
        """Sends SIGTERM, and returns the exit code."""
        self.should_run = False
        self.process.terminate()
        until(f"{self.name} stops after SIGTERM", lambda: self.process.poll() is not None, self.timeout_seconds)
        return self.process.returncode

    def has_ended_by_itself(self):
        return self.should_run and self.process.poll() is not None

    def log(self):
        return self.log_file.read_text(errors="replace")

    def log_tail(self):
        return "\n".join(self.log().splitlines()[-LOG_TAIL_LINES:])

    def connect(self):
        return http.client.HTTPConnection(self.address, timeout=self.request_timeout_seconds)

    def http(self, method, path, body=None, headers=None):
        """Returns the status and the text of the response. Raises if there is no response."""
        with contextlib.closing(self.connect()) as connection:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return response.status, response.read().decode(errors="replace")

    def get(self, path):
        """Returns the status and the text of the response. The status is None if there is no response."""
        try:
            return self.http("GET", path)
        except (OSError, http.client.HTTPException):
            return None, ""

    def is_healthy(self):
        return self.get("/health")[0] == 200

    def is_ready(self):
        return self.get("/ready")[0] == 200
