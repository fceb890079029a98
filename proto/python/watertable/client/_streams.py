"""Streaming calls, with and without asyncio.

One thread or task owns the reads of each call. So a wait can time out or be interrupted without losing a message, and
any thread or signal handler can close the call."""

import asyncio
import collections
import contextlib
import queue
import threading
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import grpc

from ._workers import run_blocking

Metadata = Sequence[tuple[str, str]]


@dataclass
class Reply:
    """A message, or the end of a call with its status."""

    message: bytes | None
    metadata: dict[str, Any]
    code: str = "OK"
    details: str = ""

    @classmethod
    def of_error(cls, error: Any) -> "Reply":
        metadata = dict([*(error.initial_metadata() or ()), *(error.trailing_metadata() or ())])
        return cls(None, metadata, error.code().name, error.details() or "")


_CANCELLED = Reply(None, {}, "CANCELLED", "the call was cancelled")


class Stream(Protocol):
    """A stream that "reads ahead" takes all messages as they come. It is for calls whose client asks for each message.
    Any other stream is at most one message ahead, so that gRPC's flow control holds the node back."""

    async def receive(self, seconds: float | None) -> Reply | None:
        """Returns None if nothing has come in time."""

    def send(self, message: bytes | None) -> None:
        """None ends the client's side."""

    async def finish(self, seconds: float) -> None:
        """Ends the client's side of a stream that reads ahead, and waits until the node has ended its own."""

    def cancel(self) -> None: ...


def _read_blocking(call: Any, replies: queue.SimpleQueue[Reply], permits: queue.SimpleQueue[None] | None) -> None:
    end = _CANCELLED
    try:
        for message in call:
            replies.put(Reply(message, dict(call.initial_metadata() or ())))
            if permits is not None:
                permits.get()
        end = Reply(None, dict(call.initial_metadata() or ()))
    except grpc.RpcError as error:
        end = Reply.of_error(error)
    except ValueError:
        pass  # gRPC's word for a channel that is closed
    finally:
        replies.put(end)


class BlockingStream:
    """It uses only SimpleQueue, because a signal handler may call that while the main thread is inside it."""

    def __init__(self, channel: grpc.Channel, path: str, metadata: Metadata, reads_ahead: bool) -> None:
        self._requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._replies: queue.SimpleQueue[Reply] = queue.SimpleQueue()
        self._permits: queue.SimpleQueue[None] | None = None if reads_ahead else queue.SimpleQueue()
        method: Any = channel.stream_stream(path)
        self._call = method(iter(self._requests.get, None), metadata=metadata)
        # The thread does not refer to this object, so a stream that its program drops is cancelled.
        arguments = (self._call, self._replies, self._permits)
        self._reader = threading.Thread(target=_read_blocking, args=arguments, name="watertable-stream", daemon=True)
        self._reader.start()

    async def receive(self, seconds: float | None) -> Reply | None:
        try:
            reply = self._replies.get(timeout=seconds)
        except queue.Empty:
            return None
        self._permit_read()
        return reply

    def _permit_read(self) -> None:
        if self._permits is not None:
            self._permits.put(None)

    def send(self, message: bytes | None) -> None:
        self._requests.put(message)

    async def finish(self, seconds: float) -> None:
        self.send(None)
        self._reader.join(seconds)

    def cancel(self) -> None:
        self.send(None)
        self._call.cancel()
        self._permit_read()

    def __del__(self) -> None:
        if hasattr(self, "_call"):
            self.cancel()


async def _outgoing(requests: asyncio.Queue[bytes | None]) -> AsyncIterator[bytes]:
    while (message := await requests.get()) is not None:
        yield message


# The details of the status that grpc.aio gives to a call when a write fails.
_WRITE_FAILED = "Internal error from Core"
# How long to wait for the true status after a failed write. It follows at once, unless gRPC has refused the write.
_TRUE_STATUS_SECONDS = 1


class _TrueStatus:
    """The status that has really ended an asyncio call.

    A write fails if the node has just ended the call. grpc.aio then puts a status of its own in the place of the node's
    (https://github.com/grpc/grpc/issues/36066). A program would take a final refusal for a broken connection, and would
    join again. The call's callbacks run for each of the two statuses, in either order."""

    def __init__(self, call: Any) -> None:
        self._reply: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        call.add_done_callback(self._on_status)

    def _on_status(self, call: Any) -> None:
        # A task would read the status too late. These coroutines do not suspend, because the call has a status.
        details = run_blocking(call.details())
        if details == _WRITE_FAILED or self._reply.done():
            return
        code = run_blocking(call.code())
        initial_metadata = run_blocking(call.initial_metadata())
        trailing_metadata = run_blocking(call.trailing_metadata())
        metadata = dict([*initial_metadata, *trailing_metadata])
        self._reply.set_result(Reply(None, metadata, code.name, details or ""))

    async def correct(self, reported: Reply) -> Reply:
        """Returns the true status, if `reported` is that of a failed write."""
        if reported.details != _WRITE_FAILED:
            return reported
        await asyncio.wait([self._reply], timeout=_TRUE_STATUS_SECONDS)
        return self._reply.result() if self._reply.done() else reported


class _Inbox:
    """The replies that a task has read from a call."""

    def __init__(self, reads_ahead: bool) -> None:
        self._reads_ahead = reads_ahead
        self._replies: collections.deque[Reply] = collections.deque()
        self._has_reply = asyncio.Event()
        self._has_room = asyncio.Event()

    async def fill(self, call: Any, true_status: _TrueStatus) -> None:
        end = _CANCELLED
        try:
            # Unlike `read`, iteration goes on after a failed write. The node's status waits behind unread messages.
            async for message in call:
                self._put(Reply(message, dict(iter(await call.initial_metadata()))))
                if not self._reads_ahead:
                    await self._has_room.wait()
            end = Reply(None, dict(iter(await call.initial_metadata())))
        except grpc.RpcError as error:
            end = await true_status.correct(Reply.of_error(error))
        finally:
            self._put(end)

    def _put(self, reply: Reply) -> None:
        self._replies.append(reply)
        self._has_reply.set()
        self._has_room.clear()

    async def take(self, seconds: float | None) -> Reply | None:
        if not self._replies and seconds != 0:
            self._has_reply.clear()
            # Unlike asyncio.wait_for, this never swallows the cancellation of the waiting task.
            timer = None if seconds is None else asyncio.get_running_loop().call_later(seconds, self._has_reply.set)
            try:
                await self._has_reply.wait()
            finally:
                if timer:
                    timer.cancel()
        if not self._replies:
            return None
        self._has_room.set()
        return self._replies.popleft()


class AsyncStream:
    def __init__(self, channel: grpc.aio.Channel, path: str, metadata: Metadata, reads_ahead: bool) -> None:
        self._requests: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._inbox = _Inbox(reads_ahead)
        method: Any = channel.stream_stream(path)
        self._call = method(_outgoing(self._requests), metadata=metadata)
        # The task does not refer to this object, so a stream that its program drops is cancelled.
        self._reader = asyncio.ensure_future(self._inbox.fill(self._call, _TrueStatus(self._call)))

    async def receive(self, seconds: float | None) -> Reply | None:
        return await self._inbox.take(seconds)

    def send(self, message: bytes | None) -> None:
        self._requests.put_nowait(message)

    async def finish(self, seconds: float) -> None:
        self.send(None)
        await asyncio.wait([self._reader], timeout=seconds)

    def cancel(self) -> None:
        self.send(None)
        self._call.cancel()
        self._reader.cancel()

    def __del__(self) -> None:
        # The event loop may be closed by now.
        with contextlib.suppress(RuntimeError, AttributeError):
            self.cancel()
