"""A webhook on the loopback address. It keeps its calls, and a test decides how it responds."""

import contextlib
import dataclasses
import http.server
import json
import threading
import time
from email.message import Message

from harness.nodes import TIMEOUT_SECONDS, until


@dataclasses.dataclass
class Response:
    status: int = 200
    headers: dict = dataclasses.field(default_factory=dict)
    body: str = ""


@dataclasses.dataclass
class Call:
    path: str
    headers: Message
    body: dict
    size: int
    # By `time.time`, which is also the clock of the nodes.
    arrived: float
    client_certificate: dict | None
    # None until the hook has responded.
    status: int | None = None

    @property
    def records(self):
        return self.body.get("Records", [])

    @property
    def keys(self):
        return [key_of(record) for record in self.records]


def key_of(record):
    return record["dynamodb"]["Keys"]["id"]["S"]


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        hook = self.server
        body = self.rfile.read(int(self.headers["Content-Length"]))
        certificate = self.connection.getpeercert() if hook.is_secure else None
        call = Call(self.path, self.headers, json.loads(body), len(body), time.time(), certificate)
        hook.calls.append(call)
        response = hook.respond(call)
        if isinstance(response, int):
            response = Response(response)
        call.status = response.status
        content = response.body.encode()
        self.send_response(response.status)
        for name, value in {**response.headers, "Content-Length": len(content)}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def handle(self):
        # Tests kill nodes in the middle of calls.
        with contextlib.suppress(OSError):
            super().handle()

    def log_message(self, *_):
        pass


class Hook(http.server.ThreadingHTTPServer):
    """As a context manager, it serves. `respond` takes a `Call`, and returns a status or a `Response`."""

    request_queue_size = 256

    def __init__(self, tls_context=None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.is_secure = tls_context is not None
        if tls_context:
            self.socket = tls_context.wrap_socket(self.socket, server_side=True)
        scheme = "https" if tls_context else "http"
        self.origin = f"{scheme}://127.0.0.1:{self.server_port}"
        self.url = f"{self.origin}/hook"
        self.calls = []
        self.respond_with(200)

    def __enter__(self):
        threading.Thread(target=self.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def respond_with(self, response):
        self.respond = lambda _: response

    def accepted(self, path=None):
        """The records that got the status 200, in the order of their arrival."""
        calls = [call for call in self.calls if call.status == 200 and path in (None, call.path)]
        return [record for call in calls for record in call.records]

    def accepted_keys(self, path=None):
        return [key_of(record) for record in self.accepted(path)]

    def refused(self):
        """The calls with records that got another status than 200."""
        return [call for call in self.calls if call.records and call.status not in (None, 200)]

    def wait_for(self, *keys):
        until(f"the function has accepted {keys[:3]}", lambda: set(keys) <= set(self.accepted_keys()))


class Gate:
    """A `respond` that accepts `count` records, and then keeps calls with records waiting until `open` is called."""

    def __init__(self, count):
        self.left = count
        self.has_waiting_call = threading.Event()
        self.is_open = threading.Event()
        self.lock = threading.Lock()

    def __call__(self, call):
        with self.lock:
            self.left -= len(call.records)
            must_wait = self.left < 0 and call.records
        if must_wait:
            self.has_waiting_call.set()
            self.is_open.wait(TIMEOUT_SECONDS)
        return 200

    def wait_until_reached(self):
        until("a call waits at the gate", self.has_waiting_call.is_set)

    def open(self):
        self.is_open.set()
