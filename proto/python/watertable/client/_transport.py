"""The IO of the client, with and without asyncio.

All else is written once, as coroutines. Those of the blocking transport never suspend, so they need no event loop."""

import asyncio
import contextlib
import queue
import threading
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import grpc

Metadata = Sequence[tuple[str, str]]

_OPTIONS = [
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.max_receive_message_length", 32 << 20),
    ("grpc.enable_retries", 0),
]


@dataclass
class Reply:
    """A message, or the end of a call with its status."""

    message: bytes | None
    metadata: dict[str, Any]
    code: str = "OK"
    details: str = ""


class Stream(Protocol):
    async def receive(self) -> Reply: ...

    def send(self, message: bytes | None) -> None:
        """None ends the client's side."""

    def cancel(self) -> None: ...


class Transport(Protocol):
    async def call(self, address: str, path: str, request: bytes, metadata: Metadata, seconds: float) -> Reply: ...

    def open(self, address: str, path: str, metadata: Metadata) -> Stream: ...

    async def sleep(self, seconds: float) -> None: ...

    async def drain(self, stream: Stream, seconds: float) -> None:
        """Drops what a stream still brings, until it ends or the time is over."""

    async def close(self) -> None: ...


def _failure(error: Any) -> Reply:
    metadata = dict([*(error.initial_metadata() or ()), *(error.trailing_metadata() or ())])
    return Reply(None, metadata, error.code().name, error.details() or "")


async def _read_to_end(stream: Stream) -> None:
    while (await stream.receive()).message is not None:
        pass


class _BlockingStream:
    def __init__(self, channel: grpc.Channel, path: str, metadata: Metadata) -> None:
        self._requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        method: Any = channel.stream_stream(path)
        self._call = method(iter(self._requests.get, None), metadata=metadata)

    async def receive(self) -> Reply:
        try:
            return Reply(next(self._call, None), dict(self._call.initial_metadata() or ()))
        except grpc.RpcError as error:
            return _failure(error)

    def send(self, message: bytes | None) -> None:
        self._requests.put(message)

    def cancel(self) -> None:
        self._requests.put(None)
        self._call.cancel()

    __del__ = cancel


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
            return _failure(error)
        return Reply(message, dict(call.initial_metadata()))

    def open(self, address: str, path: str, metadata: Metadata) -> Stream:
        return _BlockingStream(self._channel(address), path, metadata)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def drain(self, stream: Stream, seconds: float) -> None:
        timer = threading.Timer(seconds, stream.cancel)
        timer.start()
        try:
            await _read_to_end(stream)
        finally:
            timer.cancel()

    async def close(self) -> None:
        for channel in self._channels.values():
            channel.close()


class _AsyncStream:
    def __init__(self, channel: grpc.aio.Channel, path: str, metadata: Metadata) -> None:
        self._requests: asyncio.Queue[bytes | None] = asyncio.Queue()
        method: Any = channel.stream_stream(path)
        self._call = method(self._outgoing(self._requests), metadata=metadata)
        self._reading: asyncio.Future[Reply] | None = None

    @staticmethod
    async def _outgoing(requests: asyncio.Queue[bytes | None]) -> AsyncIterator[bytes]:
        while (message := await requests.get()) is not None:
            yield message

    async def _read(self) -> Reply:
        try:
            message = await self._call.read()
            metadata = dict(iter(await self._call.initial_metadata()))
        except grpc.RpcError as error:
            return _failure(error)
        return Reply(message if isinstance(message, bytes) else None, metadata)

    async def receive(self) -> Reply:
        # gRPC cancels the call with a task that reads it, as `asyncio.wait_for` would do.
        self._reading = self._reading or asyncio.ensure_future(self._read())
        reply = await asyncio.shield(self._reading)
        self._reading = None
        return reply

    def send(self, message: bytes | None) -> None:
        self._requests.put_nowait(message)

    def cancel(self) -> None:
        self._requests.put_nowait(None)
        self._call.cancel()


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
            return _failure(error)

    def open(self, address: str, path: str, metadata: Metadata) -> Stream:
        return _AsyncStream(self._channel(address), path, metadata)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def drain(self, stream: Stream, seconds: float) -> None:
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(_read_to_end(stream), seconds)

    async def close(self) -> None:
        for channel in self._channels.values():
            await channel.close(None)
