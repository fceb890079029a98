"""The IO of the client, with and without asyncio.

All else is written once, as coroutines. Those of the blocking transport never suspend, so they need no event loop."""

import asyncio
import threading
import time
from typing import Any, Protocol

import grpc

from ._streams import AsyncStream, BlockingStream, Metadata, Reply, Stream
from ._workers import Tasks, Threads, Workers

_OPTIONS = [
    # A frozen node is left within 10 seconds. Which of the two timeouts counts depends on the version of gRPC.
    ("grpc.keepalive_time_ms", 5000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.ping_timeout_ms", 5000),
    # Despite its name, this is how long an attempt to connect may take.
    ("grpc.min_reconnect_backoff_ms", 5000),
    # Otherwise a new client would inherit the connection of another, and with it that client's node.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.max_receive_message_length", 32 << 20),
    ("grpc.enable_retries", 0),
]


class Transport(Protocol):
    async def call(self, address: str, path: str, request: bytes, metadata: Metadata, seconds: float) -> Reply: ...

    def open(self, address: str, path: str, metadata: Metadata, reads_ahead: bool) -> Stream: ...

    async def sleep(self, seconds: float) -> None: ...

    def workers(self, count: int) -> Workers: ...

    async def close(self) -> None: ...


class Blocking:
    def __init__(self, credentials: grpc.ChannelCredentials | None) -> None:
        self._credentials = credentials
        self._channels: dict[str, grpc.Channel] = {}
        self._methods: dict[tuple[str, str], Any] = {}
        self._lock = threading.Lock()

    def _channel(self, address: str) -> grpc.Channel:
        with self._lock:
            if address not in self._channels and self._credentials:
                self._channels[address] = grpc.secure_channel(address, self._credentials, _OPTIONS)
            elif address not in self._channels:
                self._channels[address] = grpc.insecure_channel(address, _OPTIONS)
            return self._channels[address]

    async def call(self, address: str, path: str, request: bytes, metadata: Metadata, seconds: float) -> Reply:
        if (address, path) not in self._methods:
            self._methods[address, path] = self._channel(address).unary_unary(path)
        try:
            message, call = self._methods[address, path].with_call(request, seconds, metadata)
        except grpc.RpcError as error:
            return Reply.of_error(error)
        return Reply(message, dict(call.initial_metadata()))

    def open(self, address: str, path: str, metadata: Metadata, reads_ahead: bool) -> Stream:
        return BlockingStream(self._channel(address), path, metadata, reads_ahead)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def workers(self, count: int) -> Workers:
        return Threads(count)

    async def close(self) -> None:
        for channel in list(self._channels.values()):
            channel.close()


class Async:
    def __init__(self, credentials: grpc.ChannelCredentials | None) -> None:
        self._credentials = credentials
        self._channels: dict[str, grpc.aio.Channel] = {}

    def _channel(self, address: str) -> grpc.aio.Channel:
        if address not in self._channels and self._credentials:
            self._channels[address] = grpc.aio.secure_channel(address, self._credentials, _OPTIONS)
        elif address not in self._channels:
            self._channels[address] = grpc.aio.insecure_channel(address, _OPTIONS)
        return self._channels[address]

    async def call(self, address: str, path: str, request: bytes, metadata: Metadata, seconds: float) -> Reply:
        method: Any = self._channel(address).unary_unary(path)
        call = method(request, timeout=seconds, metadata=metadata)
        try:
            return Reply(await call, dict(iter(await call.initial_metadata())))
        except grpc.RpcError as error:
            return Reply.of_error(error)

    def open(self, address: str, path: str, metadata: Metadata, reads_ahead: bool) -> Stream:
        return AsyncStream(self._channel(address), path, metadata, reads_ahead)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def workers(self, count: int) -> Workers:
        return Tasks()

    async def close(self) -> None:
        for channel in list(self._channels.values()):
            await channel.close(None)
