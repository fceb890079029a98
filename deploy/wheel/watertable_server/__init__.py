"""A node of Watertable for tests: in memory, on a free port, and gone when its parent is."""

import asyncio
import http.server
import importlib.metadata
import inspect
import json
import os
import subprocess
import threading
import types
import urllib.parse
import uuid
from collections.abc import Callable, Mapping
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


def _context(name: str) -> types.SimpleNamespace:
    return types.SimpleNamespace(
        function_name=name,
        function_version="$LATEST",
        invoked_function_arn=f"arn:aws:lambda:us-east-1:000000000000:function:{name}",
        memory_limit_in_mb=128,
        aws_request_id=str(uuid.uuid4()),
        get_remaining_time_in_millis=lambda: 30_000,
    )


class _Functions(http.server.ThreadingHTTPServer):
    """Answers Lambda's Invoke API. An exception is kept for the test, and its records count as delivered."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Invocation)
        self.functions: dict[str, Function] = {}
        self.errors: list[BaseException] = []
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()


class _Invocation(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Functions

    def do_POST(self) -> None:
        event = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        name = urllib.parse.unquote(self.path.split("/")[-2])
        try:
            result = self.server.functions.get(name, lambda *_: None)(event, _context(name))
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
    """It has the tables and triggers of a template of CloudFormation or SAM, if one is given. `port` 0: any."""

    def __init__(
        self,
        template: str | os.PathLike[str] | None = None,
        parameters: Mapping[str, str] | None = None,
        *,
        port: int = 0,
    ) -> None:
        self._functions, self._lock = _Functions(), threading.Lock()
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
        with self._lock:
            print(*words, file=self._process.stdin, flush=True)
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
        self._functions.functions[self._names[name]] = function

    def trigger(self, table: str, function: Function) -> None:
        """Has the function called with the table's changes from now on. The table needs a stream."""
        name = f"trigger-{len(self._functions.functions)}"
        self._functions.functions[name] = function
        self._ask("trigger", table, f"{self._functions.url}/2015-03-31/functions/{name}/invocations")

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
        self._ask("reset")
        self._functions.errors.clear()

    def stop(self) -> None:
        self._process.kill()
        self._process.communicate()
        self._functions.shutdown()
        self._functions.server_close()

    def __enter__(self) -> "Node":
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
