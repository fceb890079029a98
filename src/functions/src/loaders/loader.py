"""Loads a Python handler, and gives it the calls of Lambda's Runtime API. It needs only the standard library."""

import decimal
import http.client
import importlib
import importlib.machinery
import json
import logging
import os
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from types import ModuleType, SimpleNamespace
from typing import Any

Handler = Callable[[Any, "Context"], Any]
ENDPOINTS = {"dynamodb": "AWS_ENDPOINT_URL_DYNAMODB", "dynamodbstreams": "AWS_ENDPOINT_URL_DYNAMODB_STREAMS"}


class Context:
    """What a handler is told about its call. Source: AWS Lambda Developer Guide, "Using the Lambda context object"."""

    def __init__(self, headers: http.client.HTTPMessage) -> None:
        self.aws_request_id: str = headers["Lambda-Runtime-Aws-Request-Id"] or ""
        self.invoked_function_arn = headers["Lambda-Runtime-Invoked-Function-Arn"]
        self.function_name = os.environ["AWS_LAMBDA_FUNCTION_NAME"]
        self.function_version = os.environ["AWS_LAMBDA_FUNCTION_VERSION"]
        self.memory_limit_in_mb = os.environ["AWS_LAMBDA_FUNCTION_MEMORY_SIZE"]
        self.log_group_name = os.environ["AWS_LAMBDA_LOG_GROUP_NAME"]
        self.log_stream_name = os.environ["AWS_LAMBDA_LOG_STREAM_NAME"]
        self.identity = SimpleNamespace(cognito_identity_id=None, cognito_identity_pool_id=None)
        self.tenant_id = None
        self.client_context = client_context(headers["Lambda-Runtime-Client-Context"])
        self._deadline_ms = int(headers["Lambda-Runtime-Deadline-Ms"] or 0)

    def get_remaining_time_in_millis(self) -> int:
        return max(0, self._deadline_ms - time.time_ns() // 1_000_000)

    def log(self, message: object) -> None:
        print(message)


class RuntimeApi:
    def __init__(self) -> None:
        self.connection = http.client.HTTPConnection(os.environ["AWS_LAMBDA_RUNTIME_API"], timeout=None)

    def next(self) -> tuple[bytes, Context]:
        event, headers = self.request("GET", "invocation/next", None)
        return event, Context(headers)

    def post(self, path: str, body: str) -> None:
        self.request("POST", path, body.encode())

    def request(self, method: str, path: str, body: bytes | None) -> tuple[bytes, http.client.HTTPMessage]:
        self.connection.request(method, f"/2018-06-01/runtime/{path}", body)
        response = self.connection.getresponse()
        content = response.read()
        if response.status >= http.HTTPStatus.BAD_REQUEST:
            sys.exit(f"The Runtime API has refused {path}: {content.decode()}")
        return content, response.headers


class EndpointFinder:
    """Gives botocore's clients the cluster's endpoint. Before its version 1.31, they would ignore the variables."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, _: object = None
    ) -> importlib.machinery.ModuleSpec | None:
        spec = importlib.machinery.PathFinder.find_spec(name, path) if name == "botocore.session" else None
        if spec:
            loader: Any = spec.loader
            execute = loader.exec_module

            def execute_and_patch(module: ModuleType) -> None:
                execute(module)
                set_endpoints(module.Session)

            loader.exec_module = execute_and_patch
        return spec


def set_endpoints(session: Any) -> None:
    create_client = session.create_client

    def create_at_cluster(self: object, service_name: str, *arguments: object, **options: object) -> object:
        if service_name in ENDPOINTS and not options.get("endpoint_url"):
            options["endpoint_url"] = os.environ.get(ENDPOINTS[service_name])
        return create_client(self, service_name, *arguments, **options)

    session.create_client = create_at_cluster


def client_context(header: str | None) -> SimpleNamespace | None:
    if header is None:
        return None
    given = json.loads(header)
    return SimpleNamespace(custom=given.get("custom"), env=given.get("env"), client=given.get("client"))


def load(name: str) -> Handler:
    module_name, _, function_name = name.rpartition(".")
    if not module_name:
        raise ValueError(f"the handler {name!r} must have the form MODULE.FUNCTION")
    module = importlib.import_module(module_name.replace("/", "."))
    handler: Handler = getattr(module, function_name)
    if not callable(handler):
        raise TypeError(f"{name} is not a function")
    return handler


def to_json(value: object) -> float:
    """boto3 gives all numbers as decimals, and Lambda lets a handler return them."""
    if isinstance(value, decimal.Decimal):
        return float(value)
    raise TypeError(f"the handler has returned a {type(value).__name__}, which is not JSON")


def report(error: Exception) -> str:
    """Prints an error, and returns it in Lambda's format."""
    frames = error.__traceback__
    own_files = (__file__, importlib.__file__, "<frozen importlib")
    while frames and frames.tb_frame.f_code.co_filename.startswith(own_files):
        frames = frames.tb_next
    traceback.print_exception(type(error), error, frames)
    stack = traceback.format_tb(frames)
    return json.dumps({"errorType": type(error).__name__, "errorMessage": str(error), "stackTrace": stack})


def main() -> None:
    sys.path.insert(0, os.environ["LAMBDA_TASK_ROOT"])
    sys.meta_path.insert(0, EndpointFinder())
    # As in Lambda, where handlers only set a level. The host adds the time and the request.
    logging.basicConfig(stream=sys.stdout, format="[%(levelname)s] %(message)s")
    api = RuntimeApi()
    try:
        handler = load(os.environ["_HANDLER"])
    except Exception as error:
        api.post("init/error", report(error))
        sys.exit(1)
    while True:
        event, context = api.next()
        try:
            result = json.dumps(handler(json.loads(event), context), default=to_json)
        except Exception as error:
            api.post(f"invocation/{context.aws_request_id}/error", report(error))
        else:
            api.post(f"invocation/{context.aws_request_id}/response", result)


if __name__ == "__main__":
    main()
