"""A node of Watertable for tests: in memory, on a free port, and gone when its parent is."""

import asyncio
import base64
import http.server
import importlib.metadata
import inspect
import json
import os
import subprocess
import sys
import threading
import types
import urllib.parse
import uuid
from collections.abc import Callable, Iterable, Mapping
from typing import Any

__all__ = ["Function", "Node", "NodeError", "program"]

# As a function of Lambda: it takes an event, and a context with the members that `_context` has. It may be async.
Function = Callable[[dict[str, Any], Any], Any]


class NodeError(Exception):
    """The node has not started, or could not do what it was asked."""


def program() -> str:
    """The path of the program that this package has brought."""
    files = importlib.metadata.files("watertable-server") or []
    return next(str(file.locate()) for file in files if file.name == "watertable")


def _context(name: str, client_context: str | None) -> types.SimpleNamespace:
    """It has the members of the context that `watertable run` gives a handler. `client_context`: JSON in base64."""
    custom = client_context and json.loads(base64.b64decode(client_context))["custom"]
    return types.SimpleNamespace(
        function_name=name,
        function_version="$LATEST",
        invoked_function_arn=f"arn:aws:lambda:us-east-1:000000000000:function:{name}",
        memory_limit_in_mb=128,
        aws_request_id=str(uuid.uuid4()),
        get_remaining_time_in_millis=lambda: 30_000,
        log_group_name=f"/aws/lambda/{name}",
        log_stream_name="test",
        log=print,
        identity=types.SimpleNamespace(cognito_identity_id=None, cognito_identity_pool_id=None),
        tenant_id=None,
        client_context=custom and types.SimpleNamespace(custom=custom, env=None, client=None),
    )


class _Functions(http.server.ThreadingHTTPServer):
    """Answers Lambda's Invoke API. An exception is kept for the test, and its records count as delivered."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Invocation)
        self.functions: dict[str, Function] = {}
        self.errors: list[BaseException] = []
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def address_of(self, name: str) -> str:
        return f"{self.url}/2015-03-31/functions/{name}/invocations"


class _Invocation(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Functions

    def do_POST(self) -> None:
        event = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        name = urllib.parse.unquote(self.path.split("/")[-2])
        context = _context(name, self.headers["X-Amz-Client-Context"])
        try:
            result = self.server.functions.get(name, lambda *_: None)(event, context)
            body = json.dumps(asyncio.run(result) if inspect.iscoroutine(result) else result, default=str).encode()
        except BaseException as error:  # pytest's failures are no Exception
            self.server.errors.append(error)
            body = b"null"
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: Any) -> None:
        pass


def _environment(endpoint: str) -> dict[str, str]:
    return {
        "AWS_ENDPOINT_URL_DYNAMODB": endpoint,
        "AWS_ENDPOINT_URL_DYNAMODB_STREAMS": endpoint,
        # A configuration file can tell the SDKs to ignore the two above.
        "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_DEFAULT_REGION": "us-east-1",
        "WATERTABLE_TEST_ENDPOINT": endpoint,
    }


class Node:
    """It has the tables and triggers of a template of CloudFormation or SAM, if one is given.

    `port` 0: any. `skip`: the template's pipes and properties to do without, as for `watertable apply --skip`."""

    def __init__(
        self,
        template: str | os.PathLike[str] | None = None,
        parameters: Mapping[str, str] | None = None,
        *,
        port: int = 0,
        skip: Iterable[str] = (),
    ) -> None:
        self._functions, self._lock = _Functions(), threading.Lock()
        self._runs_handlers = False
        command = [
            program(),
            "serve",
            "--testing",
            "--log",
            "error,audit=off",
            "--function-endpoint",
            self._functions.url,
        ]
        command += ["--listen", f"127.0.0.1:{port}"] if port else []
        command += ["--apply", os.fspath(template)] if template else []
        command += [f"--parameter={name}={value}" for name, value in (parameters or {}).items()]
        command += [f"--skip={name}" for name in skip]
        variables = {name: value for name, value in os.environ.items() if not name.startswith("WATERTABLE_")}
        self._process = subprocess.Popen(
            command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        try:
            ready = self._answer()
        except NodeError:
            self.stop()
            raise
        # Its URL, for AWS's SDKs and for Watertable's clients.
        self.endpoint: str = ready["endpoint"]
        self._names: dict[str, str] = ready["functions"]
        # Answers that are still to come, because the wait for them was interrupted.
        self._owed = 0

    def _answer(self) -> dict[str, Any]:
        assert self._process.stdout
        if not (line := self._process.stdout.readline()):
            raise NodeError(f"the node has ended with code {self._process.wait()}; its standard error says why")
        answer: dict[str, Any] = json.loads(line)
        return answer

    def _ask(self, *words: str) -> None:
        if any(word.split() != [word] for word in words):
            raise ValueError(f"no name has spaces: {words}")
        self._send(" ".join(words))

    def _send(self, line: str) -> None:
        with self._lock:
            print(line, file=self._process.stdin, flush=True)
            self._owed += 1
            while self._owed:
                answer = self._answer()
                self._owed -= 1
        if "error" in answer:
            raise NodeError(answer["error"])

    @property
    def environment(self) -> dict[str, str]:
        """Variables that lead AWS's SDKs and Watertable's clients to it."""
        return _environment(self.endpoint)

    def function(self, name: str, function: Function) -> None:
        """Stands in for a function of the template. Until then, its triggers do nothing."""
        if name not in self._names:
            raise NodeError(f"no trigger of the template calls {name}, but: {', '.join(self._names) or 'none'}")
        if self._runs_handlers:
            raise NodeError("call `function` before `run_handlers`")
        self._functions.functions[self._names[name]] = function

    def run_handlers(self) -> None:
        """Runs the template's handlers as `watertable run` does, except those that have a stand-in."""
        stand_ins = self._functions.functions.keys() & self._names.values()
        functions = {name: self._functions.address_of(name) for name in stand_ins}
        self._send("run " + json.dumps({"python": sys.executable, "functions": functions}))
        self._runs_handlers = True

    def trigger(self, table: str, function: Function) -> None:
        """Has the function called with the table's changes from now on. The table needs a stream."""
        name = f"trigger-{len(self._functions.functions)}"
        self._functions.functions[name] = function
        self._ask("trigger", table, self._functions.address_of(name))

    def wait_idle(self, timeout: float = 30) -> None:
        """Waits until all changes are delivered, also those that functions make. Batching windows end at once.

        Raises what a function has raised."""
        self._ask("idle", f"{timeout}s")
        errors, self._functions.errors = self._functions.errors, []
        if errors:
            raise errors[0]

    def reset(self) -> None:
        """Deletes all tables, triggers and functions, and applies the template again."""
        self._functions.functions.clear()
        self._runs_handlers = False
        self._ask("reset")
        self._functions.errors.clear()

    def stop(self) -> None:
        if not self._runs_handlers:
            self._process.kill()
        # Otherwise it ends when its input is closed, and removes the files of its handlers.
        self._process.communicate()
        self._functions.shutdown()
        self._functions.server_close()

    def __enter__(self) -> "Node":
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
